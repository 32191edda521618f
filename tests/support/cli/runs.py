"""Runs of ``gorilla run`` and ``gorilla elect`` on a real cluster, as processes of their own."""

import os
import subprocess
import sys
from pathlib import Path
from typing import Any, Self

from tests.support.cluster.real_cluster import call
from tests.support.tree import ROOT
from tests.support.waiting import until


class Gorilla:
    """Starts ``gorilla`` against a cluster, in a directory of its own."""

    def __init__(self, urls: list[str], directory: Path) -> None:
        self.urls, self.directory = urls, directory
        self.started: list[subprocess.Popen[str]] = []

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        for process in self.started:
            with process:
                process.kill()

    def start(
        self, *words: object, urls: list[str] | None = None, build: Path = ROOT
    ) -> subprocess.Popen[str]:
        process = subprocess.Popen(
            [sys.executable, "-m", "gorilla.cli", *map(str, words)],
            cwd=self.directory,
            env={
                **{k: v for k, v in os.environ.items() if not k.startswith("GORILLA_")},
                "GORILLA_ENDPOINTS": ",".join(urls or self.urls),
                "PYTHONPATH": str(build),
            },
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
            start_new_session=True,
        )
        self.started.append(process)
        return process

    def __call__(self, *words: object) -> subprocess.CompletedProcess[str]:
        return ended(self.start(*words))

    def show(self, resource: str) -> dict[str, Any]:
        return call(self.urls[0], "GET", f"/api/v1/locks/{resource}").body

    def until_held(self, resource: str) -> None:
        until(lambda: self.show(resource)["held"], f"{resource} is held")

    def until_queued(self, resource: str, count: int = 1) -> None:
        until(lambda: len(self.show(resource)["waiters"]) == count, "it is waited for")


def ended(process: subprocess.Popen[str], within_s: float = 30) -> subprocess.CompletedProcess[str]:
    out, err = process.communicate(timeout=within_s)
    return subprocess.CompletedProcess(process.args, process.returncode, out, err)
