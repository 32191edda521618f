"""gorillad init --wheelhouse, with real pip and a directory as its index."""

import io
import os
import re
import subprocess
import sys
import tarfile
import zipfile
from hashlib import sha256
from importlib.metadata import distribution
from pathlib import Path

import pytest

from gorilla.daemon.command_line import main
from gorilla.daemon.commands.init import release
from gorilla.daemon.commands.init.download import PackageDownloader
from gorilla.daemon.commands.init.locked_packages import MachineType, parse_lock_file
from tests.support.deploy.installing import placeholder_wheel, transitive_dependencies
from tests.support.tree import ROOT

pytestmark = pytest.mark.integration

PURE = "pure_one-1.0-py2.py3-none-any.whl"
INTEL = "binary-1.0-cp311-cp311-manylinux2014_x86_64.manylinux_2_17_x86_64.whl"
ARM = "binary-1.0-cp312-abi3-manylinux_2_28_aarch64.whl"
MAC = "binary-1.0-cp311-cp311-macosx_11_0_arm64.whl"
SOURCE = "pysyncobj-1.0.tar.gz"
NEXT = "pure_one-2.0-py3-none-any.whl"


def write_wheel(path: Path) -> None:
    name, version = path.name.split("-")[:2]
    with zipfile.ZipFile(path, "w") as archive:
        metadata = f"Metadata-Version: 2.1\nName: {name}\nVersion: {version}\n"
        archive.writestr(f"{name}-{version}.dist-info/METADATA", metadata)
        archive.writestr(f"{name}-{version}.dist-info/WHEEL", "Wheel-Version: 1.0\n")


def write_source_package(path: Path, build_tool_version: str) -> None:
    """Write a package that only the locked setuptools, unpacked by init, can build."""
    script = (
        "import setuptools\n"
        f"assert setuptools.__version__ == {build_tool_version!r}\n"
        "assert 'site-packages' not in setuptools.__file__\n"
        "setuptools.setup(name='pysyncobj', version='1.0')\n"
    ).encode()
    with tarfile.open(path, "w:gz") as archive:
        entry = tarfile.TarInfo("pysyncobj-1.0/setup.py")
        entry.size = len(script)
        archive.addfile(entry, io.BytesIO(script))


def lock_entry(requirement: str, *files: Path) -> str:
    hashes = (f"--hash=sha256:{sha256(file.read_bytes()).hexdigest()}" for file in files)
    return " \\\n    ".join([requirement, *hashes]) + "\n"


class Index:
    """A directory of packages, and two releases of Gorilla that lock them."""

    def __init__(self, directory: Path) -> None:
        self.path = path = directory / "index"
        path.mkdir()
        installed = distribution("setuptools")
        self.tool = f"setuptools-{installed.version}-py3-none-any.whl"
        with zipfile.ZipFile(path / self.tool, "w") as archive:
            for file in installed.files:
                if file.suffix not in {".pyc", ".exe"} and "tests" not in file.parts:
                    archive.writestr(str(file), file.read_binary())
        for name in (PURE, INTEL, ARM, MAC, NEXT):
            write_wheel(path / name)
        write_source_package(path / SOURCE, installed.version)
        self.build_lock = directory / "build.txt"
        self.build_lock.write_text(lock_entry(f"setuptools=={installed.version}", path / self.tool))
        common = (
            lock_entry(
                "binary==1.0 ; sys_platform == 'linux'", path / INTEL, path / ARM, path / MAC
            )
            + lock_entry("windows==1.0 ; sys_platform == 'win32'", path / MAC)
            + lock_entry("pysyncobj==1.0", path / SOURCE)
        )
        self.first, self.second = (
            f"--wheel={placeholder_wheel(directory, version, runtime=common + entry)}"
            for version, entry in {
                "0.4.0": lock_entry("pure-one==1.0", path / PURE),
                "0.5.0": lock_entry("pure-one==2.0", path / NEXT),
            }.items()
        )


@pytest.fixture(scope="module")
def index(tmp_path_factory) -> Index:
    return Index(tmp_path_factory.mktemp("packages"))


@pytest.fixture(autouse=True)
def _operator(index, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    for name in [name for name in os.environ if name.startswith(("PIP_", "GORILLA_DATABASE"))]:
        monkeypatch.delenv(name)
    monkeypatch.setenv("PIP_CONFIG_FILE", os.devnull)
    monkeypatch.setenv("PIP_NO_INDEX", "1")
    monkeypatch.setenv("PIP_FIND_LINKS", str(index.path))
    # The real file has the hash of a download.
    monkeypatch.setattr(release, "_BUILD_LOCK_PATH", str(index.build_lock))


def init(*arguments: str) -> int:
    return main(["init", "--directory=made", *arguments])


def stored() -> set[str]:
    return {path.name for path in Path("made/wheelhouse").iterdir()} - {"wheelhouse.json"}


def test_packages_are_downloaded_for_the_machines_and_not_for_this_one(index):
    assert init("n1=10.0.0.1", index.first, "--wheelhouse", "--wheelhouse-for=3.13,arm64") == 0

    assert stored() == {index.tool, PURE, ARM, SOURCE}


def test_download_works_without_pip_in_the_environment(index, tmp_path, monkeypatch):
    site_packages = str(distribution("pip").locate_file(""))
    with monkeypatch.context() as without_pip:
        without_pip.setattr(sys, "path", [one for one in sys.path if one != site_packages])
        without_pip.delitem(sys.modules, "pip", raising=False)
        wanted = parse_lock_file(lock_entry("pure-one==1.0", index.path / PURE).encode())
        PackageDownloader(tmp_path).download(wanted, MachineType("3.11", "x86_64"))

    assert (tmp_path / "venv/bin/pip").exists()
    assert [path.name for path in (tmp_path / "packages").iterdir()] == [PURE]


def test_a_package_that_the_index_lacks_is_named_and_nothing_is_written(index, capsys):
    assert init("n1=10.0.0.1", index.first, "--wheelhouse", "--wheelhouse-for=3.14") == 1

    assert re.search("(?s)Python 3.14 on x86_64 can't be.*binary==1.0", capsys.readouterr().err)
    assert not Path("made").exists()


def test_every_printed_line_sends_the_one_wheelhouse_also_after_an_update(index, capsys):
    assert init("n1=10.0.0.1", index.first, f"--wheelhouse={index.path}") == 0
    assert init("--add=n2=10.0.0.2") == init("--renew") == init("--refresh", index.first) == 0

    assert stored() == {index.tool, PURE, INTEL, ARM, SOURCE}
    assert len(list(Path("made").rglob(PURE))) == 1
    out = capsys.readouterr().out
    assert "serves Python 3.11 on x86_64 and Python 3.12, 3.13, 3.14 on aarch64." in out
    lines = set(re.findall(r"(?m)^    (tar .*) \| ssh", out))
    assert len(lines) == 3
    for line in lines:
        with tarfile.open(fileobj=io.BytesIO(subprocess.check_output(["sh", "-c", line]))) as sent:
            assert {"./install.sh", f"wheelhouse/{PURE}"} <= set(sent.getnames())


def test_upgrade_names_the_new_packages_and_replaces_only_the_obsolete_ones(index, capsys):
    source = f"--wheelhouse={index.path}"
    assert init("n1=10.0.0.1", index.first, source, "--wheelhouse-for=3.11") == 0
    Path("made/wheelhouse/notes").touch()

    assert init("--refresh", index.second) == 1
    assert re.search(": pure-one==2.0\n.*Add --wheelhouse", capsys.readouterr().err)
    assert not list(Path("made").glob("*/*0.5.0*"))

    assert init("--refresh", index.second, source) == 0
    assert stored() == {index.tool, NEXT, INTEL, SOURCE, "notes"}


def test_a_prepared_directory_must_have_every_package_with_its_locked_hash(index, capsys):
    Path("prepared").mkdir()
    for name in (index.tool, MAC, SOURCE):
        Path("prepared", name).symlink_to(index.path / name)
    Path("prepared", PURE).write_text("truncated")

    assert init("n1=10.0.0.1", index.first, "--wheelhouse=prepared") == 1

    assert "Python 3.11 on x86_64: binary==1.0, pure-one==1.0\n" in capsys.readouterr().err
    assert not Path("made").exists()


@pytest.mark.parametrize(
    ("arguments", "expected"),
    [
        ("--wheelhouse n1=10.0.0.1 n2=10.0.0.2", "after the members"),
        ("n1=10.0.0.1 --wheelhouse nowhere", "is not a directory"),
        ("n1=10.0.0.1 --wheelhouse-for 3.9", "like 3.11"),
        ("wheelhouse=10.0.0.1 --wheelhouse", "another name"),
    ],
)
def test_invalid_options_are_refused(index, capsys, arguments, expected):
    assert init(index.first, *arguments.split()) == 2
    assert expected in capsys.readouterr().err


def test_a_member_may_be_called_wheelhouse_if_there_is_none(index):
    assert init("wheelhouse=10.0.0.1", index.first) == init("--renew") == 0


@pytest.mark.parametrize(
    ("marker", "expected"),
    [
        ("python_full_version < '3.12'", False),
        ("python_full_version == '3.12.*' and platform_machine != 'x86_64'", True),
        ("sys_platform == 'darwin' or (os_name == 'nt' and python_version >= '3.9')", False),
        ("'generic' in platform_release", True),
    ],
)
def test_markers_are_evaluated_for_the_machine(marker, expected):
    [package] = parse_lock_file(f"a==1 ; {marker} \\\n    --hash=sha256:0\n".encode())

    assert package.is_needed_on(MachineType("3.12", "aarch64")) is expected


def test_a_wheelhouse_for_the_nodes_also_serves_the_client():
    node, client = (
        set(parse_lock_file((ROOT / "deploy/lock" / name).read_bytes()))
        for name in ("runtime.txt", "client.txt")
    )

    assert client < node
    assert {package.name for package in client} == transitive_dependencies("cli")
