"""Machines with a real cron daemon. Each has its own name, processes, /etc, /run and spool."""

import os
import shlex
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from tests.support import needs
from tests.support.machine.namespaces import as_own_machine
from tests.support.tree import ROOT
from tests.support.waiting import until

ZONE = "Asia/Kolkata"
RUN_S_MAX = 120.0


def compile_shim(directory: Path) -> Path:
    source, target = Path(__file__).with_name("shim.c"), directory / "cron.so"
    command = [needs.program("cc"), "-shared", "-fPIC", "-o", str(target), str(source)]
    subprocess.run(command, check=True, timeout=RUN_S_MAX)
    return target


def compile_cronie_checker(target: Path, refused: str) -> None:
    """Build a ``crontab -T`` that refuses the lines that begin with ``refused``."""
    source = Path(__file__).with_name("cronie_checker.c")
    command = [needs.program("cc"), f'-DREFUSED="{refused}"', "-o", str(target), str(source)]
    subprocess.run(command, check=True, timeout=RUN_S_MAX)


class CronMachine:
    """A machine in ``ZONE`` whose only user is root. ``gorilla`` appends its stderr to a file."""

    def __init__(self, directory: Path, kind: str) -> None:
        """``kind`` is "debian" or "busybox"; the directory's name is the machine's."""
        self.directory, self.kind = directory, kind
        self.home, self.bin, self.etc = directory / "home", directory / "bin", directory / "etc"
        for name in ("home", "bin", "etc/pam.d", "etc/cron.d", "run", "spool/cron/crontabs"):
            (directory / name).mkdir(parents=True)
        (self.etc / "passwd").write_text(f"root:x:0:0::{self.home}:/bin/sh\n")
        (self.etc / "group").write_text("root:x:0:\ncrontab:x:0:\n")
        (self.etc / "localtime").symlink_to(f"/usr/share/zoneinfo/{ZONE}")
        (self.etc / "pam.d" / "other").write_text(
            "".join(f"{step} required pam_permit.so\n" for step in ("auth", "account", "session"))
        )
        with suppress(FileNotFoundError):
            shutil.copy("/etc/ld.so.cache", self.etc)
        self._stderr = directory / "stderr"
        self._stderr.touch()
        python = f"PYTHONPATH={shlex.quote(str(ROOT))} exec {shlex.quote(sys.executable)}"
        self.install("gorilla", f'{python} -m gorilla.cli "$@" 2>> {self._stderr}')
        if kind == "busybox":
            busybox = needs.program("busybox")
            if b"crond" not in subprocess.check_output([busybox, "--list"]).split():
                needs.lacks("a busybox with crond", "Debian: apt-get install busybox-static")
            self.install("crontab", f'exec {busybox} crontab "$@"')
            self._daemon = f"{busybox} crond -f"
        else:
            self.install("crontab", f'exec {needs.program("crontab")} "$@"')
            self._daemon = f"{needs.program('cron')} -f"

    @property
    def path(self) -> str:
        return f"{self.bin}:/usr/bin:/bin"

    def take_stderr(self) -> str:
        text = self._stderr.read_text()
        self._stderr.write_text("")
        return text

    def install(self, name: str, script: str) -> None:
        (self.bin / name).write_text(f"#!/bin/sh\n{script}\n")
        (self.bin / name).chmod(0o755)

    def _start(self, script: str) -> subprocess.Popen[str]:
        mounts = {"etc": "/etc", "run": "/run", "spool": "/var/spool"}
        setup = [f"mount -n --bind '{self.directory / own}' {path}" for own, path in mounts.items()]
        setup = ["set -e", f"hostname {self.directory.name}", *setup]
        return subprocess.Popen(
            [*as_own_machine(), "/bin/sh", "-c", "\n".join([*setup, script])],
            cwd=self.home,
            env={"PATH": self.path, "HOME": str(self.home)},
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        )

    def run(self, script: str) -> str:
        """Run a script that must succeed, and return its output."""
        with self._start(script) as shell:
            try:
                output, _ = shell.communicate(timeout=RUN_S_MAX)
            finally:
                shell.kill()
        assert shell.returncode == 0, output + self.take_stderr()
        return output

    @contextmanager
    def running_daemon(self, variables: str = "") -> Iterator[subprocess.Popen[str]]:
        """Run the daemon with these assignments; all its jobs end with the block."""
        with self._start(f"exec env {variables} {self._daemon}") as machine:
            try:
                yield machine
            finally:
                for daemon in _list_children(machine.pid):
                    os.kill(int(daemon), signal.SIGKILL)  # so that its parent can wait for it
                with suppress(subprocess.TimeoutExpired):
                    machine.wait(5)
                machine.kill()


def _list_children(pid: object) -> list[str]:
    with suppress(FileNotFoundError):
        return Path(f"/proc/{pid}/task/{pid}/children").read_text().split()
    return []


def until_jobs_ended(machine: subprocess.Popen[str]) -> None:
    """Wait until a daemon has no children that still run."""

    def is_running(pid: str) -> bool:
        with suppress(OSError):
            return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] != "Z"
        return False

    [daemon] = _list_children(machine.pid)
    until(lambda: not any(map(is_running, _list_children(daemon))), "all jobs ended", RUN_S_MAX)
