"""The release files for each machine: the wheel, its dependency lock file, and the installer."""

import base64
import csv
import hashlib
import importlib.metadata
import importlib.util
import io
import re
import subprocess
import sys
import tempfile
import zipfile
from pathlib import Path
from typing import Final

from gorilla import __version__
from gorilla.daemon.commands.examples import EXAMPLES, find_example_file
from gorilla.daemon.failures import CommandError
from gorilla.text.extras import DISTRIBUTION_NAME

BUILD_TIMEOUT_S: Final = 300

_INSTALLER_FILES: Final = ("deploy/install/install.sh", "deploy/install/install_checks.py")
_LOCK_FILE: Final = "runtime.txt"
_WHEEL_NAME: Final = re.compile(r"gorilla_lock-\d[\w.+]*-py3-none-any\.whl")
_INSTALLER_ADDED_PATHS: Final = re.compile(
    r"\.\./.*bin/[^/]+|.*\.pyc|.*\.dist-info/(RECORD|INSTALLER|REQUESTED|[^/]+\.json)"
)
_WHEEL_REMEDY: Final = "specify a wheel with --wheel FILE"


def collect_release_files(wheel: Path | None) -> dict[str, bytes]:
    """Return the release files for each folder: from ``wheel``, or else the running release."""
    root = Path(__file__).resolve().parents[4]
    if wheel is None and not (root / "gorilla/daemon/examples").is_dir():
        with tempfile.TemporaryDirectory() as place:
            return collect_release_files(_build_wheel(root, Path(place)))
    name, content = (wheel.name, wheel.read_bytes()) if wheel else _repack_installation(root)
    scripts = (find_example_file(path) for path in (*_INSTALLER_FILES, EXAMPLES["service"]))
    files = {script.name: script.read_bytes() for script in scripts}
    return files | {name: content, _LOCK_FILE: _read_lock_file(wheel or root / name, content)}


def refuse_downgrade(installed_wheel: Path) -> None:
    """Raise ``CommandError`` if the running release is older than the ``installed_wheel`` wheel."""
    version = installed_wheel.name.split("-")[1]
    ours, theirs = ([int(n) for n in re.findall(r"\d+", one)[:3]] for one in (__version__, version))
    if ours < theirs:
        raise CommandError(
            f"the folders have Gorilla {version}, and this is {__version__}: install {version} "
            f"here, or {_WHEEL_REMEDY}"
        )


def _read_lock_file(wheel: Path, content: bytes) -> bytes:
    """Return the dependency lock file of the wheel's release; any other may be incompatible."""
    if not _WHEEL_NAME.fullmatch(wheel.name):
        raise CommandError(f"{wheel}: name a file like gorilla_lock-VERSION-py3-none-any.whl")
    try:
        with zipfile.ZipFile(io.BytesIO(content)) as archive:
            return archive.read(f"gorilla/daemon/examples/{_LOCK_FILE}")
    except zipfile.BadZipFile as error:
        raise CommandError(f"{wheel} is damaged: copy it again") from error
    except KeyError:
        if wheel.with_name(_LOCK_FILE).is_file():
            return wheel.with_name(_LOCK_FILE).read_bytes()
        raise CommandError(
            f"{wheel} is older than 0.4.0, and contains no lock file: put deploy/lock/{_LOCK_FILE} "
            "of its release beside it"
        ) from None


def _build_wheel(checkout: Path, output: Path) -> Path:
    build = ["hatchling", "build", "--target", "wheel", "--directory", str(output)]
    if importlib.util.find_spec("hatchling") is None:
        build = ["pip", "wheel", "--no-deps", "--wheel-dir", str(output), "."]
    try:
        subprocess.run(  # noqa: S603
            [sys.executable, "-m", *build],
            cwd=checkout,
            capture_output=True,
            timeout=BUILD_TIMEOUT_S,
            check=True,
        )
    except (subprocess.CalledProcessError, subprocess.TimeoutExpired) as error:
        reason = (error.stderr or b"timeout").decode(errors="replace").strip().rpartition("\n")[2]
        raise CommandError(
            f"no wheel can be built in {checkout} ({reason}): {_WHEEL_REMEDY}"
        ) from error
    return next(output.glob("*.whl"))


def _repack_installation(packages: Path) -> tuple[str, bytes]:
    """Return a wheel of the installed files, each checked against the hash that pip recorded.

    The result is reproducible, so that a refresh restarts no node needlessly.
    """
    found = next(
        iter(importlib.metadata.distributions(name=DISTRIBUTION_NAME, path=[str(packages)])), None
    )
    if found is None or not (recorded := found.read_text("RECORD")):
        raise CommandError(f"this installation has no record of its files: {_WHEEL_REMEDY}")
    stem = f"gorilla_lock-{found.version}"
    packed, record = io.BytesIO(), io.StringIO()
    with zipfile.ZipFile(packed, "w") as archive:
        for path, expected, _ in sorted(csv.reader(recorded.splitlines())):
            if _INSTALLER_ADDED_PATHS.fullmatch(path):
                continue
            content = (packages / path).read_bytes() if (packages / path).is_file() else None
            digest = base64.urlsafe_b64encode(hashlib.sha256(content or b"").digest())
            if content is None or expected != f"sha256={digest.decode().rstrip('=')}":
                raise CommandError(
                    f"{packages / path} is not as it was installed: install Gorilla again, or "
                    f"{_WHEEL_REMEDY}"
                )
            name = re.sub(r"^(\.\./)+", f"{stem}.data/data/", path)  # the man pages
            archive.writestr(zipfile.ZipInfo(name), content, zipfile.ZIP_DEFLATED)
            csv.writer(record).writerow((name, expected, len(content)))
        name = f"{stem}.dist-info/RECORD"
        archive.writestr(zipfile.ZipInfo(name), f"{record.getvalue()}{name},,\r\n")
    return f"{stem}-py3-none-any.whl", packed.getvalue()
