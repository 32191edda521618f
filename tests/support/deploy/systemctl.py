"""Stands in for ``systemctl`` on a machine of ``site.py``, for one service.

It runs the unit's ``ExecStartPre`` and ``ExecStart`` with its ``User``, ``EnvironmentFile``,
``StateDirectory`` and ``WorkingDirectory``. It neither restarts the service nor confines it.
"""

import os
import pwd
import re
import shutil
import signal
import subprocess
import sys
import time
from pathlib import Path

UNIT = Path("/etc/systemd/system/gorillad.service")
LOADED, PID = Path("/run/gorillad.service"), Path("/run/gorillad.pid")
LOG = Path("/var/log/gorillad.log")


def is_active() -> bool:
    return PID.exists() and Path("/proc", PID.read_text()).exists()


def settings(path: Path) -> dict[str, str]:
    return dict(re.findall(r"(?m)^(\w+)=(.*)$", path.read_text()))


def start() -> None:
    unit = settings(LOADED)
    user = pwd.getpwnam(unit["User"])
    state = Path("/var/lib", unit["StateDirectory"])
    state.mkdir(mode=int(unit["StateDirectoryMode"], 8), exist_ok=True)
    shutil.chown(state, unit["User"], unit["Group"])
    with LOG.open("a") as log:
        options = {
            "user": user.pw_uid,
            "group": unit["Group"],
            "extra_groups": [],
            "env": settings(Path(unit["EnvironmentFile"])),
            "cwd": unit["WorkingDirectory"],
            "stdin": subprocess.DEVNULL,
            "stdout": log,
            "stderr": log,
            "start_new_session": True,
        }
        # As with systemd, the service inherits no ignored signal from the caller.
        for number in (signal.SIGHUP, signal.SIGINT, signal.SIGTERM):
            signal.signal(number, signal.SIG_DFL)
        subprocess.run(unit["ExecStartPre"].split(), check=True, **options)
        PID.write_text(str(subprocess.Popen(unit["ExecStart"].split(), **options).pid))


def stop() -> None:
    os.kill(int(PID.read_text()), signal.SIGTERM)
    deadline = time.monotonic() + int(settings(LOADED)["TimeoutStopSec"])
    while is_active():
        assert time.monotonic() < deadline, "the service does not stop"
        time.sleep(0.05)


def main(verb: str) -> int:
    match verb:
        case "is-active":
            return 0 if is_active() else 3
        case "daemon-reload" if UNIT.exists():
            shutil.copy(UNIT, LOADED)
        case "daemon-reload":
            LOADED.unlink(missing_ok=True)
        case "enable":
            assert "WantedBy" in settings(UNIT)
        case "start" if not is_active():
            start()
        case "stop" | "disable" if is_active():
            stop()
        case _:
            assert verb in {"start", "stop", "disable"}, verb
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1]))
