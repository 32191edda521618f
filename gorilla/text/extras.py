"""Builds the shell command that installs an optional extra, for missing-package messages.

Gorilla is not on PyPI, so a command that names it would fail, or fetch whatever somebody else
publishes under its name. The command names the extra's requirements instead.
"""

import re
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final

from gorilla.text.shell import shell_join, shell_quote

DISTRIBUTION_NAME: Final = "gorilla-lock"


def install_command(extra: str) -> str:
    """Return a shell command that installs the packages of ``extra`` for the running Python."""
    from importlib import metadata  # noqa: PLC0415 - slow to load, and rarely needed

    try:
        declared = metadata.requires(DISTRIBUTION_NAME) or []
    except metadata.PackageNotFoundError:
        declared = []
    # Without metadata, this is a checkout that was never installed.
    checkout = f"{Path(__file__).resolve().parents[2]}[{extra}]"
    wanted = list(dict.fromkeys(_find_requirements(declared, extra))) or [checkout]
    return f"{_pip_install_command()} {shell_join(*wanted)}"


def _find_requirements(declared: Sequence[str], extra: str) -> Iterator[str]:
    """Yield the requirements of ``extra`` among the ``Requires-Dist`` lines of the metadata."""
    for line in declared:
        found = re.fullmatch(rf"(.+?) *; *(?:(.+) and )?extra == ['\"]{extra}['\"]", line)
        if found is None:
            continue
        requirement, marker = found.groups()
        if own := re.match(rf"{DISTRIBUTION_NAME}\[(.+)\]", requirement):
            for included in own[1].split(","):
                yield from _find_requirements(declared, included.strip())
        elif marker:
            yield f"{requirement}; {marker}".replace("'", '"')  # easier to read in a shell's quotes
        else:
            yield requirement


def _pip_install_command() -> str:
    """Return the install command without its packages. Environments made by uv have no pip."""
    import importlib.util  # noqa: PLC0415 - as above
    import shutil  # noqa: PLC0415

    python = shell_quote(sys.executable)
    if importlib.util.find_spec("pip") is not None:
        return f"{python} -m pip install"
    if shutil.which("uv"):
        return f"uv pip install --python {python}"
    return f"{python} -m ensurepip && {python} -m pip install"
