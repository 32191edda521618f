"""The release files for each machine: the wheel, its lock files, and the installer."""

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
import zlib
from pathlib import Path
from typing import Final, NamedTuple

from gorilla import __version__
from gorilla.daemon.commands.examples import EXAMPLES, find_example_file
from gorilla.daemon.commands.init.directory import STORED_BYTES_MAX
from gorilla.daemon.failures import CommandError
from gorilla.text.extras import DISTRIBUTION_NAME
from gorilla.values.files import FILE_BYTES_MAX, read_small_file

BUILD_TIMEOUT_S: Final = 300
LOCK_FILE: Final = "runtime.txt"
BUILD_LOCK_FILE: Final = "build.txt"

_INSTALL_SCRIPT_PATH: Final = "deploy/install/install.sh"
_BUILD_LOCK_PATH: Final = f"deploy/lock/{BUILD_LOCK_FILE}"
_CLIENT_LOCK_FILE: Final = "client.txt"
_WHEEL_NAME: Final = re.compile(r"gorilla_lock-\d[\w.+]*-py3-none-any\.whl")
_INSTALLER_ADDED_PATHS: Final = re.compile(
    r"\.\./.*bin/[^/]+|.*\.pyc|.*\.dist-info/(RECORD|INSTALLER|REQUESTED|[^/]+\.json)"
)
_WHEEL_REMEDY: Final = "specify a wheel with --wheel FILE"


class ReleaseFiles(NamedTuple):
    """The content of each file, by its name in a machine's folder."""

    node: dict[str, bytes]
    client: dict[str, bytes]


def collect_release_files(wheel: Path | None) -> ReleaseFiles:
    """Return the release files for the folders: from ``wheel``, or else the running release.

    The installer, its build tools and the unit always come from the running release.
    """
    root = Path(__file__).resolve().parents[4]
    if wheel is None and not (root / "gorilla/daemon/examples").is_dir():
        with tempfile.TemporaryDirectory() as place:
            return collect_release_files(_build_wheel(root, Path(place)))
    name, content = (wheel.name, _read_wheel(wheel)) if wheel else _repack_installation(root)
    wheel = wheel or root / name
    common = _read_example_files(_INSTALL_SCRIPT_PATH, _BUILD_LOCK_PATH)
    common |= {"installer.zip": _pack_installer(), name: content}
    lock = _read_packed_file(wheel, content, LOCK_FILE) or _read_lock_file_beside(wheel)
    return ReleaseFiles(
        node=common | _read_example_files(EXAMPLES["service"]) | {LOCK_FILE: lock},
        client=common | {LOCK_FILE: _read_packed_file(wheel, content, _CLIENT_LOCK_FILE) or lock},
    )


def refuse_downgrade(installed_wheel: Path) -> None:
    """Raise ``CommandError`` if the running release is older than the ``installed_wheel`` wheel."""
    version = installed_wheel.name.split("-")[1]
    ours, theirs = ([int(n) for n in re.findall(r"\d+", one)[:3]] for one in (__version__, version))
    if ours < theirs:
        raise CommandError(
            f"the folders have Gorilla {version}, and this is {__version__}: install {version} "
            f"here, or {_WHEEL_REMEDY}"
        )


def _read_example_files(*paths: str) -> dict[str, bytes]:
    return {file.name: file.read_bytes() for file in map(find_example_file, paths)}


def _pack_installer() -> bytes:
    """Return the package beside ``install.sh`` as a reproducible archive that Python can run."""
    package = find_example_file(_INSTALL_SCRIPT_PATH).with_name("installer")
    packed = io.BytesIO()
    with zipfile.ZipFile(packed, "w") as archive:
        archive.writestr(zipfile.ZipInfo("__main__.py"), (package / "__main__.py").read_bytes())
        for module in sorted(package.glob("*.py")):
            archive.writestr(zipfile.ZipInfo(f"installer/{module.name}"), module.read_bytes())
    return packed.getvalue()


def _read_wheel(wheel: Path) -> bytes:
    if not _WHEEL_NAME.fullmatch(wheel.name):
        raise CommandError(f"{wheel}: name a file like gorilla_lock-VERSION-py3-none-any.whl")
    with wheel.open("rb") as file:
        content = file.read(STORED_BYTES_MAX + 1)
    if len(content) > STORED_BYTES_MAX:
        raise CommandError(
            f"{wheel} has more than {STORED_BYTES_MAX >> 20} MiB, so it is not a wheel of Gorilla: "
            "copy it again"
        )
    return content


def _read_packed_file(wheel: Path, content: bytes, name: str) -> bytes | None:
    """Return a lock file of the wheel's own release; any other may be incompatible."""
    try:
        with (
            zipfile.ZipFile(io.BytesIO(content)) as archive,
            archive.open(f"gorilla/daemon/examples/{name}") as file,
        ):
            packed = file.read(FILE_BYTES_MAX + 1)
    except KeyError:
        return None
    except (zipfile.BadZipFile, zlib.error, EOFError, ValueError, RuntimeError) as error:
        raise CommandError(f"{wheel} is damaged: copy it again") from error
    if len(packed) > FILE_BYTES_MAX:
        raise CommandError(f"{wheel} is damaged: its {name} is too large")
    return packed


def _read_lock_file_beside(wheel: Path) -> bytes:
    if not wheel.with_name(LOCK_FILE).is_file():
        raise CommandError(
            f"{wheel} is older than 0.4.0, and contains no lock file: put deploy/lock/{LOCK_FILE} "
            "of its release beside it"
        )
    return read_small_file(wheel.with_name(LOCK_FILE))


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
