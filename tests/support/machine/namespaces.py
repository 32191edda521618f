"""Runs commands in private mount namespaces, so that no test leaves a mount behind."""

import functools
import subprocess
from collections.abc import Mapping, Sequence
from pathlib import Path

from tests.support import needs


@functools.cache
def _unshare() -> tuple[str, ...]:
    """Return the prefix for a command in a new mount namespace, or skip the test."""
    program = needs.program("unshare")
    needs.program("mount")
    for options in (["--mount"], ["--map-root-user", "--mount"]):
        try:
            subprocess.run([program, *options, "true"], check=True, capture_output=True)
        except (OSError, subprocess.CalledProcessError):
            continue
        return program, *options
    return needs.lacks("mount namespaces", "run as root, or allow unprivileged user namespaces")


def need_network() -> None:
    """Skip a test unless it can join network namespaces with the switch of ``chaos``."""
    for name in ("cc", "nsenter"):
        needs.program(name)
    network = [*_unshare(), "--net", "--pid", "--fork", "--mount-proc"]
    tried = subprocess.run(
        [*network, "sh", "-c", ": <>/dev/net/tun"], capture_output=True, check=False
    )
    if tried.returncode != 0:
        needs.lacks("network namespaces with /dev/net/tun", "run as root, outside a container")


def with_mounts(script: str) -> Sequence[str]:
    """Return what to put before a command for it to run after ``script``, in its own namespace."""
    return [*_unshare(), "/bin/sh", "-c", f'{script}\nexec "$0" "$@"']


def read_only(directory: Path) -> Sequence[str]:
    """Return the prefix for a command that finds ``directory`` mounted read-only."""
    return with_mounts(
        f"set -e; mount --bind '{directory}' '{directory}'; mount -o remount,bind,ro '{directory}'"
    )


def full(directory: Path) -> Sequence[str]:
    """Return the prefix for a command that finds a copy of ``directory`` on a full file system."""
    return with_mounts(
        "set -e; held=$(mktemp -d); trap 'rmdir \"$held\"' EXIT;"
        f" mount --bind '{directory}' \"$held\";"
        f" mount -t tmpfs -o mode=700,size=512k tmpfs '{directory}';"
        f' cp -p "$held"/* \'{directory}\'; umount "$held"; rmdir "$held"; trap - EXIT;'
        f" cat /dev/zero > '{directory}/filler' 2>/dev/null || true"
    )


def placed(places: Mapping[Path, Path], aside: Path) -> Sequence[str]:
    """Return the prefix for a command that finds directories at other paths, such as /etc/gorilla.

    Args:
        places: For each path, the directory that is found there. The parent of the path exists.
        aside: A new directory, for the other contents of these parents.

    """
    aside.mkdir()
    lines = ["set -e"]
    for number, (path, directory) in enumerate(places.items()):
        there, shown = aside / f"there-{number}", aside / f"shown-{number}"
        for made in (there, shown, shown / path.name):
            made.mkdir()
        for other in path.parent.iterdir():
            if other.name != path.name:
                (shown / other.name).symlink_to(there / other.name)
        lines += [
            f"mount --rbind '{path.parent}' '{there}'",
            f"mount --bind '{directory}' '{shown / path.name}'",
            f"mount --rbind '{shown}' '{path.parent}'",
        ]
    return with_mounts("\n".join(lines))


@functools.cache
def as_own_machine() -> Sequence[str]:
    """Return the prefix for a command with its own mounts, host name and processes."""
    prefix = [*_unshare(), "--uts", "--pid", "--kill-child", "--mount-proc"]
    if subprocess.run([*prefix, "true"], capture_output=True, check=False).returncode != 0:
        needs.lacks("UTS and PID namespaces", "run as root, outside a container")
    return prefix
