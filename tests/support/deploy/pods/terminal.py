"""Starts the cluster, and gives a test an operator's shell in its network."""

import contextlib
import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

from tests.support import needs
from tests.support.tree import ROOT
from tests.support.waiting import until

COMMAND_S_MAX = 1_200
PROGRAMS = (
    "bash", "bwrap", "coredns", "etcd", "helm", "ip", "kube-apiserver", "kube-controller-manager",
    "kube-scheduler", "kubectl", "mount", "nsenter", "openssl", "unshare",
)  # fmt: skip
KUBECTL_EXEC = """kubectl() {
    [ "${3:-}" = exec ] || { command kubectl "$@"; return; }
    local namespace=$2
    shift 3
    if [ "$1" = -i ]; then
        sh "$HOME/exec/$namespace.$2" "${@:4}"
    else
        sh "$HOME/exec/$namespace.$1" "${@:3}" </dev/null
    fi
}
"""


class Terminal:
    """Runs shell commands in a directory that has ``deploy/``, and logs them in terminal.log."""

    def __init__(self, directory: Path, pid: int) -> None:
        self.directory, self._pid = directory, pid

    def run(self, script: str, *, fails: bool = False) -> str:
        """Return the script's output, together with its error output."""
        enter = ["nsenter", f"--target={self._pid}", "--net", "--mount"]
        enter.append(f"--pid=/proc/{self._pid}/ns/pid_for_children")
        done = subprocess.run(
            [*enter, "bash", "-ec", f"cd\n{KUBECTL_EXEC}{script}"],
            # Nothing else of the environment: it may name a real cluster.
            env={
                "PATH": os.environ["PATH"],
                "HOME": str(self.directory),
                "KUBECONFIG": str(self.directory / "kubeconfig"),
            },
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=COMMAND_S_MAX,
            check=False,
        )
        with (self.directory / "terminal.log").open("a") as log:
            log.write(f"$ {script}\n{done.stdout}\n")
        assert bool(done.returncode) == fails, f"{script}\n{done.stdout}\nsee {self.directory}"
        return done.stdout

    def wait_for(self, text: str, script: str) -> None:
        until(lambda: text in self.run(f"{script} || :"), f"{script}: {text}", 600, every_s=3)


@contextlib.contextmanager
def kubernetes_with_pods(directory: Path) -> Iterator[Terminal]:
    for name in PROGRAMS:
        needs.program(name)
    if os.geteuid() != 0:
        needs.lacks("root", "run the tests as root")
    (directory / "deploy").symlink_to(ROOT / "deploy")
    isolate = ["unshare", "--net", "--mount", "--pid", "--fork", "--kill-child"]
    log = directory / "kubelet.log"
    with (
        log.open("wb") as output,
        subprocess.Popen(
            [*isolate, "--mount-proc", sys.executable, "-m", __package__, directory],
            cwd=ROOT,
            stdin=subprocess.PIPE,
            stdout=output,
            stderr=output,
        ) as process,
    ):
        started = directory / "started"
        until(lambda: started.exists() or process.poll() is not None, "Kubernetes runs", 600)
        assert started.exists(), log.read_text()
        yield Terminal(directory, process.pid)
