"""Gorilla: a distributed lock service that a team sets up in minutes.

Import paths of earlier releases keep working: the two hooks here consult :mod:`gorilla.moved` when
a module or a name is not found. This module is loaded before ``sys.path`` is reordered
(:mod:`gorilla.module_path`), so it imports only modules that the interpreter has already loaded.

PYTEST_DONT_REWRITE: pytest would warn if a program loads this package before pytest's plugins.
"""

import sys

__version__ = "0.8.0.dev0"
"""The version, copied from ``pyproject.toml`` because reading the package metadata takes longer
than acquiring a lock."""

WINDOWS_UNSUPPORTED_MESSAGE = (
    "Gorilla does not run on Windows. Use WSL 2 or a Linux container, or the JavaScript client or"
    " the HTTP API."
)

TYPE_CHECKING = False
if TYPE_CHECKING:
    from importlib.machinery import ModuleSpec


def keep_old_names(module: str) -> None:
    """Keep a module's moved names and submodules importable; call this at the module's end."""
    own = vars(sys.modules[module])
    former = own.get("__getattr__")

    def missing(name: str) -> object:
        if name != "__all__" and (name.startswith("__") or not name.isidentifier()):
            raise AttributeError(f"module {module!r} has no attribute {name!r}")
        if former is not None:
            try:
                return former(name)
            except AttributeError:
                return _moved_attribute(module, name)
        return _moved_attribute(module, name)

    own["__getattr__"] = missing


def _moved_attribute(module: str, name: str) -> object:
    # `from package import module` calls this hook first. Try the submodule, so that an ordinary
    # import does not load the table of moved names.
    if "__path__" in vars(sys.modules[module]):
        try:
            __import__(f"{module}.{name}")
            return sys.modules[f"{module}.{name}"]
        except ModuleNotFoundError as error:
            if error.name != f"{module}.{name}":
                raise
    try:
        from gorilla.moved import resolve_moved_attribute  # noqa: PLC0415 - only for an old name
    except ModuleNotFoundError as error:
        raise AttributeError(f"module {module!r} has no attribute {name!r}") from error
    return resolve_moved_attribute(module, name)


class _MovedModuleFinder:
    """Finds moved modules. It is last in ``sys.meta_path``, so it sees only missing modules."""

    def find_spec(self, name: str, path: object, target: object = None) -> "ModuleSpec | None":  # noqa: ARG002
        # If the table itself is gone, as after an uninstall, importing it would recurse.
        if not name.startswith("gorilla.") or name == "gorilla.moved":
            return None
        try:
            from gorilla.moved import find_moved_spec  # noqa: PLC0415 - only for an old name
        except ModuleNotFoundError:
            return None  # the error then names the module that was wanted
        return find_moved_spec(name)


sys.meta_path.append(_MovedModuleFinder())
