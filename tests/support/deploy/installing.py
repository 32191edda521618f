"""Installs the wheel with chosen extras offline, copying packages from this environment."""

import re
import shutil
import subprocess
import sys
import tomllib
import zipfile
from importlib.metadata import PackageNotFoundError, distribution
from pathlib import Path

from tests.support.tree import ROOT

PROJECT_NAME = "gorilla-lock"
INSTALL_S_MAX = 60.0
TOOLS = Path(sys.executable).parent


def built_wheel(directory: Path) -> Path:
    """Build the wheel of this tree into ``directory``."""
    _run(str(TOOLS / "hatchling"), "build", "--target", "wheel", "--directory", str(directory))
    [wheel] = directory.glob("*.whl")
    return wheel


def placeholder_wheel(directory: Path, version: str = "0.4.0", **lock_files: str) -> Path:
    """Write a wheel with only lock files, for tests of ``init`` that install nothing."""
    wheel = directory / f"gorilla_lock-{version}-py3-none-any.whl"
    with zipfile.ZipFile(wheel, "w") as archive:
        for name, text in ({"runtime": f"# {version}\n"} | lock_files).items():
            archive.writestr(zipfile.ZipInfo(f"gorilla/daemon/examples/{name}.txt"), text)
    return wheel


def environment_with(wheel: Path, directory: Path, *extras: str) -> Path:
    """Create a virtual environment with the wheel and its dependencies; return its ``bin``."""
    _run(sys.executable, "-m", "venv", "--without-pip", str(directory))
    programs = directory / "bin"
    [packages] = (directory / "lib").glob("python*/site-packages")
    for name in sorted(transitive_dependencies(*extras)):
        _copy(name, packages)
    python = str(programs / "python")
    _run(str(TOOLS / "uv"), "pip", "install", "--quiet", "--offline", "--no-deps", "--no-cache",
         "--python", python, str(wheel))  # fmt: skip
    return programs


def transitive_dependencies(*extras: str) -> set[str]:
    """Return the transitive dependencies of an installation with these extras."""
    project = _project()
    todo = list(project["dependencies"])
    for extra in extras:
        todo += project["optional-dependencies"][extra]
    found: set[str] = set()
    while todo:
        requirement = todo.pop()
        name = requirement_name(requirement)
        chosen = re.findall(r"^[\w.-]+\[(\w+)\]", requirement)
        if "extra ==" in requirement or (name in found and not chosen) or name == PROJECT_NAME:
            continue
        try:
            requires = distribution(name).requires or []
        except PackageNotFoundError:
            continue  # for another system, or another Python
        # Also those of its own extras, as in sqlalchemy[asyncio].
        todo += requires + [
            one.partition(";")[0]
            for one in requires
            if any(re.search(rf"extra == .{extra}.$", one) for extra in chosen)
        ]
        found.add(name)
    return found


def declared(extra: str) -> set[str]:
    """Return the packages that an extra names, with those of the extras that it includes."""
    found: set[str] = set()
    for requirement in _project()["optional-dependencies"][extra]:
        own = re.fullmatch(rf"{PROJECT_NAME}\[(.+)\]", requirement)
        found.update(
            *(map(declared, own[1].split(",")) if own else [{requirement_name(requirement)}])
        )
    return found


def requirement_name(requirement: str) -> str:
    """Return the normalized name of the package that a requirement asks for."""
    return re.sub(r"[-_.]+", "-", re.split(r"[\[<>=~! (;]", requirement.strip())[0]).lower()


def _project() -> dict:
    return tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))["project"]


def _copy(name: str, packages: Path) -> None:
    for file in distribution(name).files or []:
        if ".." not in file.parts and file.suffix != ".pyc":
            target = packages / file
            target.parent.mkdir(parents=True, exist_ok=True)
            shutil.copy2(str(file.locate()), target)


def _run(*command: str) -> None:
    done = subprocess.run(
        command, cwd=ROOT, capture_output=True, text=True, timeout=INSTALL_S_MAX, check=False
    )
    assert done.returncode == 0, done.stdout + done.stderr
