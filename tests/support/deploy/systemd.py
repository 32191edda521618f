"""A machine of ``site.py`` whose first process is the real systemd.

It can write only its private directories and a control group of its own. It sees neither this
machine's units nor its devices, and can't change the kernel's settings, modules or clock.
"""

import contextlib
import os
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path

from tests.support import needs
from tests.support.deploy.site import PRIVATE, InstallationSite, make_private_directories
from tests.support.waiting import until

UNITS = "/etc/systemd/system"
LOG = "/var/log/units.log"
"""The output of all services; the machine has no journal."""

_SYSTEMD = Path("/lib/systemd/systemd")
_TARGETS = ("sysinit", "basic", "timers", "network-online", "multi-user", "shutdown")
_CAPABILITIES = (
    "CHOWN DAC_OVERRIDE DAC_READ_SEARCH FOWNER FSETID KILL MKNOD SETGID SETPCAP SETUID SYS_ADMIN "
    "SYS_CHROOT SYS_PTRACE"
)
_VARIABLES = {
    "container": "test",
    "SYSTEMD_UNIT_PATH": UNITS,
    "SYSTEMD_GENERATOR_PATH": "/nonexistent",
    "SYSTEMD_ENVIRONMENT_GENERATOR_PATH": "/nonexistent",
}
_BOOT = f"""\
for shared in /proc/sys/fs/file-max /sys /usr /var; do
    if [ -w $shared ]; then echo "$shared is writable" >&2; exit 1; fi
done
# Credentials reach a service through shared mounts. These are shared only within this namespace.
mount --make-rshared / || exit
exec {_SYSTEMD} --system --unit=multi-user.target --log-target=null
"""


@contextlib.contextmanager
def machine_with_systemd(site: InstallationSite, name: str, network: str) -> Iterator[None]:
    if not _SYSTEMD.exists():
        needs.lacks("systemd", "install it (Debian: apt-get install systemd); it need not run")
    sandbox = [needs.program("bwrap"), *_sandbox_options(site, name)]
    make_private_directories(site.directory / name)
    _replace_units(site.file(name, UNITS))
    with _own_control_group() as group:
        join = ["sh", "-c", 'echo $$ >"$0/cgroup.procs" && exec "$@"', group]
        boot = [*sandbox, "--bind", group, "/sys/fs/cgroup", "--remount-ro", "/sys"]
        command = [*join, "nsenter", f"--net={network}", *boot, "sh", "-c", _BOOT]
        with subprocess.Popen(command, stdin=subprocess.DEVNULL) as holder:
            try:
                socket = site.file(name, "/run/systemd/private")
                until(lambda: socket.exists() or holder.poll() is not None, "systemd starts", 60)
                assert holder.poll() is None, "systemd has exited"
                children = Path(f"/proc/{holder.pid}/task/{holder.pid}/children")
                [systemd] = children.read_text().split()
                (site.directory / f"{site.hosts[name]}.pid").write_text(systemd)
                yield
            finally:
                holder.kill()  # systemd dies with its parent, and all services with systemd
                with contextlib.suppress(FileNotFoundError):
                    print(site.file(name, LOG).read_text())


def _sandbox_options(site: InstallationSite, name: str) -> list[str | Path]:
    options: list[str | Path] = ["--ro-bind", "/", "/", "--dev", "/dev", "--proc", "/proc"]
    options += ["--ro-bind", "/proc/sys", "/proc/sys", "--tmpfs", "/sys"]
    for path in ("/tmp", "/var/tmp"):
        options += ["--perms", "1777", "--tmpfs", path]
    for path in PRIVATE:
        options += ["--bind", site.directory / name / path, f"/{path}"]
    # Hides the stand-in for systemctl.
    options += ["--bind", site.directory, site.directory, "--tmpfs", site.directory / "machine-bin"]
    options += ["--unshare-pid", "--unshare-ipc", "--unshare-uts", "--unshare-cgroup", "--as-pid-1"]
    options += ["--hostname", name, "--new-session", "--die-with-parent", "--chdir", "/"]
    options += ["--clearenv", "--cap-drop", "ALL"]
    for capability in _CAPABILITIES.split():
        options += ["--cap-add", f"CAP_{capability}"]
    for variable, value in _VARIABLES.items():
        options += ["--setenv", variable, value]
    return options


def _replace_units(units: Path) -> None:
    """Replace the copies of this machine's units with empty targets."""
    shutil.rmtree(units)
    (units / "service.d").mkdir(parents=True)
    (units / "service.d/log.conf").write_text(f"[Service]\nStandardOutput=append:{LOG}\n")
    for target in _TARGETS:
        (units / f"{target}.target").write_text("[Unit]\nDefaultDependencies=no\n")


@contextlib.contextmanager
def _own_control_group() -> Iterator[Path]:
    """Create a control group below that of this process, and remove it afterwards."""
    mounts = (line.split() for line in Path("/proc/mounts").read_text().splitlines())
    top = next((place for _, place, kind, *_ in mounts if kind == "cgroup2"), None)
    own = Path("/proc/self/cgroup").read_text().rpartition("0::")[2].strip()
    if top is None or not os.access(top + own, os.W_OK):
        needs.lacks("a writable cgroup2 hierarchy", "run as root, outside a container")
    group = Path(tempfile.mkdtemp(prefix="gorilla-test-", dir=top + own))
    group.chmod(0o755)
    try:
        yield group
    finally:
        events = group / "cgroup.events"
        until(lambda: "populated 0" in events.read_text(), "the machine's processes end", 60)
        for directory, _, _ in os.walk(group, topdown=False):
            Path(directory).rmdir()
