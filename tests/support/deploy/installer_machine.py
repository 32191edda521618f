"""A machine in a directory, on which the installer runs without root.

Scripts stand in for systemctl, runuser and for building an environment, and small HTTP servers for
the members. tests/e2e/deploy/test_installation.py has real nodes, accounts and packages.
"""

import contextlib
import grp
import http.server
import json
import os
import pwd
import sys
import threading
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path

from installer.machine import Machine
from tests.support.deploy.installing import TOOLS

USER, GROUP = pwd.getpwuid(os.getuid()).pw_name, grp.getgrgid(os.getgid()).gr_name

_SYSTEMCTL = """\
#!/bin/sh
[ "$1" = is-active ] && exec test -e {root}/running
echo "$1" >>{root}/systemctl.log
[ ! -e {root}/during-$1 ] || sh {root}/during-$1 || exit
case $1 in
start) touch {root}/running ;;
stop | disable) rm -f {root}/running ;;
esac
"""

_RUNUSER = """\
#!/bin/sh
while [ "$1" != -- ]; do shift; done
shift
exec "$@"
"""

# A wheel's content is its feature level.
_PYTHON = """\
#!/bin/sh
for last; do :; done
case "$*" in
-V) echo Python 3.11.0 ;;
*"-m venv "*)
    mkdir -p "$last/bin" "$last/lib/python3.{minor}/site-packages"
    cp "$0" "$last/bin/python"
    echo "$0" >"$last/pyvenv.cfg"
    cp {gorilla} "$last/bin/gorilla" ;;
*"-m pip "*)
    echo "$*" >>{root}/pip.log
    [ ! -e {root}/during-pip ] || sh {root}/during-pip || exit
    case $last in *.whl) cp "$last" "$0.level" ;; esac ;;
*FEATURE_LEVEL*) cat "$0.level" ;;
*check-config*)
    [ ! -e {root}/during-check-config ] || sh {root}/during-check-config || exit
    ! grep -H INVALID "$PWD/env" ;;
*"import gorilla") ;;
*sys.executable*) echo "$0" ;;
*) exec {python} "$@" ;;
esac
"""


@dataclass
class Member:
    """What a member responds. ``tokens`` has the identity of each valid token."""

    address: str = ""
    is_up: bool = True
    failed_checks: tuple[str, ...] = ()
    reason: str = ""
    cluster_version: int | None = 4
    metrics: dict[str, int] = field(
        default_factory=lambda: {"raft_members": 3, "raft_peers_connected": 2}
    )
    tokens: dict[str, str] = field(default_factory=dict)

    def respond(self, path: str, token: str) -> tuple[int, object]:
        if path == "/metrics":
            self.metrics["tls_file_checks_total"] = self.metrics.get("tls_file_checks_total", 0) + 2
            return 200, "".join(f"gorilla_{name} {n}.0\n" for name, n in self.metrics.items())
        if path == "/api/v1/cluster":
            return 200 if self.cluster_version else 503, {"clusterVersion": self.cluster_version}
        if path.startswith("/_ready"):
            checks = [{"name": name, "ok": False} for name in self.failed_checks]
            body = {"checks": checks, "detail": "Not ready.", "reason": self.reason}
            return 503 if checks else 200, body
        if token not in self.tokens:
            return 401, {"status": 401, "code": "unauthenticated", "detail": "Unknown token."}
        return 200, {"mode": "enforce", "identity": self.tokens[token], "grants": []}


@contextlib.contextmanager
def serving_member() -> Iterator[Member]:
    member = Member()

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            if not member.is_up:
                return
            token = self.headers.get("Authorization", "").removeprefix("Bearer ")
            status, body = member.respond(self.path, token)
            content = (body if isinstance(body, str) else json.dumps(body)).encode()
            self.send_response(status)
            self.send_header("Content-Type", f"application/{'problem+' * (status != 200)}json")
            self.send_header("Content-Length", str(len(content)))
            self.end_headers()
            self.wfile.write(content)

        def log_message(self, *_: object) -> None:
            pass

    with http.server.HTTPServer(("127.0.0.1", 0), Handler) as server:
        member.address = f"127.0.0.1:{server.server_port}"
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        try:
            yield member
        finally:
            server.shutdown()
            thread.join()


class InstallerMachine:
    """The machine, with a folder that has the files which nodes and clients share."""

    def __init__(self, directory: Path) -> None:
        self.root, self.folder = directory.resolve() / "machine", directory / "folder"
        self.machine = Machine(self.root, USER, GROUP, USER)
        for path in (self.root / "run/systemd/system", self.root / "bin", self.folder):
            path.mkdir(parents=True)
        scripts = {"systemctl": _SYSTEMCTL, "runuser": _RUNUSER, "python": _PYTHON}
        for name, text in (scripts | dict.fromkeys(("useradd", "groupadd"), _SYSTEMCTL)).items():
            script = self.root / "bin" / name
            programs = {"gorilla": TOOLS / "gorilla", "python": sys.executable}
            script.write_text(text.format(root=self.root, minor=sys.version_info.minor, **programs))
            script.chmod(0o755)
        self.variables = {
            "PATH": f"{self.root}/bin:/usr/bin:/bin",
            "PYTHON": f"{self.root}/bin/python",
            "WAIT_S": "0",
        }
        for name in ("install.sh", "installer.zip", "runtime.txt", "build.txt", "ca.pem"):
            self.write(name, name)
        self.offer("0.4.0", level=4)

    def write(self, name: str, text: str) -> None:
        (self.folder / name).write_text(text)

    def offer(self, version: str, level: int = 4) -> None:
        for wheel in self.folder.glob("*.whl"):
            wheel.unlink()
        self.write(f"gorilla_lock-{version}-py3-none-any.whl", str(level))

    def during(self, step: str, script: str) -> None:
        """Run a script with pip, check-config or a verb of systemctl; its failure is theirs."""
        (self.root / f"during-{step}").write_text(script)

    def set_selinux(self, *, is_enforcing: bool, label: str | None) -> None:
        """Give the machine SELinux, and all files the type ``label``, or none that can be read."""
        mode, stat = self.root / "sys/fs/selinux/enforce", self.root / "bin/stat"
        mode.parent.mkdir(parents=True, exist_ok=True)
        mode.write_text(str(int(is_enforcing)))
        answer = f"echo unconfined_u:object_r:{label}:s0" if label else "echo '?'; exit 1"
        stat.write_text(f'#!/bin/sh\necho "$*" >>{self.root}/stat.log\n{answer}\n')
        stat.chmod(0o755)

    def take_log(self, program: str) -> list[str]:
        """Return the calls of pip, stat or systemctl since the last time."""
        log = self.root / f"{program}.log"
        lines = log.read_text().splitlines() if log.exists() else []
        log.unlink(missing_ok=True)
        return lines

    def command(self) -> list[str]:
        """Return the command that runs the installer here in a process of its own."""
        code = (
            "import sys; from pathlib import Path, PosixPath; "
            f"sys.path.insert(0, {str(Path(sys.modules['installer'].__file__).parents[1])!r}); "
            "from installer.command_line import Machine, main; "
            f"sys.exit(main(sys.argv[1:], {self.folder!r}, {self.machine!r}))"
        )
        return [sys.executable, "-c", code]
