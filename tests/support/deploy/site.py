"""Empty machines, an operator's machine and a PostgreSQL, on a network of their own.

A machine is a set of mount, process and network namespaces, with private directories such as /etc
and /srv. ``ssh`` is a script that enters them, and ``systemctl`` is ``systemctl.py``. pip is real,
and a directory stands in for its index. ``systemd.py`` starts machines with the real systemd.
"""

import contextlib
import functools
import os
import re
import shutil
import subprocess
import sys
from collections.abc import Callable, Iterator
from hashlib import sha256
from pathlib import Path

from gorilla.storage.embedded_programs import server_account
from gorilla.text.shell import shell_quote
from tests.support import needs
from tests.support.chaos.network import CLIENTS, Network
from tests.support.cli.invoking import CommandResult
from tests.support.deploy.installing import TOOLS
from tests.support.machine.namespaces import need_network
from tests.support.storage.postgres import reachable_directory
from tests.support.storage.servers import Server, every_version
from tests.support.tree import ROOT
from tests.support.waiting import until

COMMAND_S_MAX = 600
PASSWORD = "p$HOME 'a\"b\\c#ü"
PRIVATE = ("etc", "srv", "run", "usr/local/bin", "var/lib", "var/log")
SYSTEM_PATH = "/usr/sbin:/usr/bin:/sbin:/bin"

_SSH = """\
#!/bin/sh
holder=$(cat "{directory}/${{1#root@}}.pid") || exit 255
shift
exec nsenter --target "$holder" --mount --net --pid="/proc/$holder/ns/pid_for_children" env -i \\
    PATH="{directory}/machine-bin:{path}" HOME="{directory}/home" PYTHON="{python}" \\
    PIP_CONFIG_FILE=/dev/null PIP_NO_INDEX=1 PIP_FIND_LINKS="{directory}/index" sh -c "$*"
"""


@functools.cache
def machine_python() -> Path:
    """Return a Python that the machines' users can run; one in root's home directory won't do."""
    if os.geteuid() != 0:
        needs.lacks("root, which the machines need for their users", "run as root")
    for python in (Path(sys.executable).resolve(), Path("/usr/bin/python3")):
        with contextlib.suppress(OSError, subprocess.CalledProcessError):
            check = [python, "-I", "-c", "import ensurepip, tomllib"]
            subprocess.run(check, user="nobody", cwd="/", capture_output=True, check=True)
            return python
    return needs.lacks("a Python 3.11 that every user can run", "apt-get install python3-venv")


def download_packages(directory: Path, *lock_files: Path) -> Path:
    """Download, once, the packages of lock files and what builds those that have no wheel."""
    python, lock_files = machine_python(), (ROOT / "deploy/lock/build.txt", *lock_files)
    contents = (file.read_bytes() for file in lock_files)
    directory /= sha256(b"".join([bytes(python), *contents])).hexdigest()[:12]
    if (directory / "complete").exists():
        return directory / "packages"
    subprocess.run([python, "-m", "venv", directory / "venv"], check=True)
    download = [directory / "venv/bin/pip", "download", "--quiet", "--dest", directory / "packages"]
    # Releases before 0.5.0 build PySyncObj in isolation, for which an old pip wants `wheel`.
    for wanted in (*(["--no-deps", "--requirement", file] for file in lock_files), ["wheel"]):
        subprocess.run([*download, *wanted], check=True, timeout=COMMAND_S_MAX)
    (directory / "complete").touch()
    return directory / "packages"


def commands_in(text: str) -> list[str]:
    """Return the lines that ``gorillad init`` prints to be run, up to the doctor's."""
    lines = re.findall(r"(?m)^    (\S.*)$", text)
    return lines[: next(at for at, line in enumerate(lines) if " doctor " in line) + 1]


class InstallationSite:
    """The simulated machines of an installation, and the operator's shell.

    Attributes:
        hosts: The address of each machine.
        home: The operator's working directory.
        transcript: The operator's commands, each with its output.

    """

    def __init__(self, directory: Path, packages: Path, network: Network, names: list[str]) -> None:
        self.directory, self.home = directory, directory / "operator"
        self.hosts = {name: network.address(name) for name in names}
        self.address = network.address(CLIENTS)
        self.enter = ["nsenter", f"--net={network.spaces[CLIENTS]}"]
        self.packages = packages
        self.transcript: list[str] = []
        self.environment = {
            "PATH": f"{directory}/operator-bin:{SYSTEM_PATH}",
            "HOME": str(self.home),
            "LANG": "C.UTF-8",
            "UV_TOOL_BIN_DIR": f"{directory}/operator-bin",
            "UV_PYTHON": str(machine_python()),
            "UV_OFFLINE": "1",
            "UV_NO_CONFIG": "1",
            "UV_FIND_LINKS": str(packages),
        }
        for name in ("operator", "operator-bin", "machine-bin", "home"):
            (directory / name).mkdir()
        (directory / "operator-bin/uv").symlink_to(TOOLS / "uv")
        stand_in = Path(__file__).with_name("systemctl.py")
        for path, text in {
            "operator-bin/ssh": _SSH.format(
                directory=directory, path=SYSTEM_PATH, python=machine_python()
            ),
            "machine-bin/systemctl": f'#!/bin/sh\nexec "{machine_python()}" -I "{stand_in}" "$@"\n',
        }.items():
            (directory / path).write_text(text)
            (directory / path).chmod(0o755)

    def attempt(self, line: str) -> CommandResult:
        """Run a line in the operator's shell; ``out`` has both streams."""
        done = subprocess.run(
            [*self.enter, "sh", "-c", line],
            cwd=self.home,
            env=self.environment,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=COMMAND_S_MAX,
            check=False,
        )
        self.transcript.append(f"$ {line}\n{done.stdout}")
        print(self.transcript[-1], flush=True)
        return CommandResult(done.returncode, done.stdout, "")

    def run(self, line: str) -> str:
        ran = self.attempt(line)
        assert ran.code == 0, f"{line}\n{ran.out}"
        return ran.out

    def refuse(self, line: str) -> str:
        ran = self.attempt(line)
        assert ran.code == 1, f"{line}\n{ran.out}"
        return ran.out

    @contextlib.contextmanager
    def background(self, line: str) -> Iterator[subprocess.Popen]:
        command = [*self.enter, "sh", "-c", f"exec {line}"]
        with subprocess.Popen(command, cwd=self.home, env=self.environment) as process:
            try:
                yield process
            finally:
                process.terminate()

    def provide_index(self) -> None:
        (self.directory / "index").symlink_to(self.packages)

    def run_on(self, machine: str, line: str) -> str:
        return self.run(f"ssh root@{self.hosts[machine]} {shell_quote(line)}")

    def file(self, machine: str, path: str) -> Path:
        """Return where a machine's file is, seen from outside."""
        return self.directory / machine / path.lstrip("/")

    def process_ids(self) -> dict[str, str]:
        files = {name: self.file(name, "/run/gorillad.pid") for name in self.hosts}
        return {name: file.read_text() for name, file in files.items() if file.exists()}

    def copy_environments(self, source: str, *targets: str, home="/srv/gorilla-releases") -> None:
        """Give machines the environments that another has built, which saves pip's time."""
        for complete in self.file(source, home).glob("[0-9]*/complete"):
            for target in targets:
                copy = self.file(target, home) / complete.parent.name
                if not copy.exists():
                    shutil.copytree(complete.parent, copy, symlinks=True, copy_function=os.link)


@contextlib.contextmanager
def running_site(
    directory: Path,
    packages: Path,
    names: list[str],
    machine: Callable[[InstallationSite, str, str], contextlib.AbstractContextManager[None]]
    | None = None,
) -> Iterator[InstallationSite]:
    """Run a site; ``machine`` starts each machine, given its name and its network namespace."""
    need_network()
    with contextlib.ExitStack() as stack:
        network = Network(directory, names)
        stack.callback(network.close)
        site = InstallationSite(directory, packages, network, names)
        for name in names:
            stack.enter_context((machine or _machine)(site, name, network.spaces[name]))
        yield site


def _remove_test_accounts(etc: Path) -> None:
    """Remove the accounts that the tests create, in case this machine has them too."""
    for name in ("passwd", "shadow", "group", "gshadow"):
        with contextlib.suppress(FileNotFoundError):
            lines = (etc / name).read_bytes().splitlines(keepends=True)
            kept = (line for line in lines if not line.startswith((b"anna:", b"gorilla:")))
            (etc / name).unlink()  # a copied link would lead to this machine's own file
            (etc / name).write_bytes(b"".join(kept))


def make_private_directories(root: Path) -> None:
    """Create a machine's own directories, of which only /etc has contents."""
    shutil.copytree("/etc", root / "etc", symlinks=True, ignore=shutil.ignore_patterns("gorilla*"))
    _remove_test_accounts(root / "etc")
    for path in (*PRIVATE, "run/systemd/system", "etc/systemd/system"):
        (root / path).mkdir(parents=True, exist_ok=True)
    if machine_python().parent == Path("/usr/local/bin"):
        shutil.copy(machine_python(), root / "usr/local/bin")


@contextlib.contextmanager
def _machine(site: InstallationSite, name: str, network: str) -> Iterator[None]:
    root = site.directory / name
    make_private_directories(root)
    mounts = "".join(f"mount --bind '{root / path}' /{path}; " for path in PRIVATE)
    # As the first process, this shell also reaps the service.
    script = f"set -e; {mounts}: >/run/booted; while :; do sleep 3600 & wait; done"
    unshare = ["unshare", "--mount", "--pid", "--fork", "--mount-proc", "--kill-child"]
    with subprocess.Popen(["nsenter", f"--net={network}", *unshare, "sh", "-c", script]) as holder:
        try:
            until((root / "run/booted").exists, f"{name} has its mounts")
            (site.directory / f"{site.hosts[name]}.pid").write_text(str(holder.pid))
            yield
        finally:
            holder.kill()


@contextlib.contextmanager
def running_database(site: InstallationSite) -> Iterator[str]:
    """Run PostgreSQL on the operator's machine; provide its URL, with the password unescaped."""
    versions = every_version() or needs.lacks("PostgreSQL", "make programs")
    with reachable_directory() as directory:
        account = server_account(directory / "data")
        as_account = [
            "setpriv",
            f"--reuid={account.pw_uid}",
            f"--regid={account.pw_gid}",
            "--clear-groups",
        ]
        (directory / "password").write_text(PASSWORD)
        options = ["--auth=scram-sha-256", f"--pwfile={directory}/password", "--encoding=UTF8"]
        entering = [*site.enter, *as_account]
        server = Server(versions[max(versions)], directory, options, entering, site.address)
        try:
            yield f"postgresql://gorilla:{PASSWORD}@{site.address}:{server.port}/postgres"
        finally:
            server.stop()


def source_of_release(commit: str, directory: Path) -> Path:
    """Unpack the whole source tree of a release."""
    archive = [needs.program("git"), "archive", commit]
    packed = subprocess.run(archive, cwd=ROOT, capture_output=True, check=False)
    if packed.returncode != 0:
        needs.lacks("the history of this repository", "git fetch --unshallow, or clone it")
    subprocess.run(["tar", "-xf", "-", "-C", directory], input=packed.stdout, check=True)
    return directory
