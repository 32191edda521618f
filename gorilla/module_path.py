"""Orders ``sys.path`` so that a user's modules can't shadow those of Gorilla's programs.

By default, ``PYTHONPATH``, the user's site directory and the program's own directory come before
the installed packages, so a job's ``secrets.py`` would be loaded instead of Python's own. These
entries are meant for the job that ``gorilla run`` starts, whose environment is left unchanged.

This module is loaded first, so it imports only modules that the interpreter has already loaded.
"""

import os
import sys

REIMPORTED_DEPENDENCIES = frozenset(
    {"click", "msgspec", "tomlkit", "typing_extensions", "wcwidth", "yaml"}
)
"""Dependencies that are imported again if a ``sitecustomize`` has loaded the user's own copies."""


def put_own_modules_first() -> None:
    """Put the modules of Python and of this program first in ``sys.path``, and all others last."""
    own, foreign = _split_search_path()
    home = os.path.dirname(os.path.dirname(os.path.abspath(__file__)))
    if home in own:
        _restart_without_python_home()
        sys.path[:] = own + foreign
        _unload_modules(foreign)
        return
    # This program itself is in a user-added directory, so only the standard library goes first.
    standard = [entry for entry in own if _is_stdlib_path(entry)]
    sys.path[:] = standard + foreign + [entry for entry in own if entry not in standard]


def _split_search_path() -> tuple[list[str], list[str]]:
    """Split ``sys.path`` into Python's own entries and those from the user or environment."""
    own = list(sys.path)
    # The directory of the program, or the one where `python -m` was called.
    foreign = [] if sys.flags.safe_path else [own.pop(0)]
    text = "" if sys.flags.ignore_environment else os.environ.get("PYTHONPATH", "")
    added = {os.path.abspath(entry) for entry in text.split(os.pathsep)} if text else set()
    site = sys.modules.get("site")
    if getattr(site, "ENABLE_USER_SITE", False):
        added.add(getattr(site, "USER_SITE", None) or "")
    foreign += [entry for entry in own if entry in added]
    return [entry for entry in own if entry not in added], foreign


def _is_stdlib_path(entry: str) -> bool:
    library = os.path.dirname(os.__file__)
    return entry.endswith(".zip") or entry in {library, os.path.join(library, "lib-dynload")}


def _unload_modules(foreign: list[str]) -> None:
    """Unload modules imported from ``foreign`` paths, so that the right ones get imported."""
    places = tuple(os.path.join(entry, "") for entry in foreign if entry)
    for name, module in list(sys.modules.items()):
        if (getattr(module, "__file__", None) or "").startswith(places):
            top = name.partition(".")[0]
            if top in REIMPORTED_DEPENDENCIES or top in sys.stdlib_module_names:
                del sys.modules[name]


def _restart_without_python_home() -> None:
    """Re-execute with ``-E`` if ``PYTHONHOME`` is set, as it may name another Python's library."""
    if os.environ.get("PYTHONHOME") and not sys.flags.ignore_environment:
        os.execv(sys.executable, [sys.executable, "-E", *sys.orig_argv[1:]])  # noqa: S606 - itself
