"""The scratch directory, the scratch cluster and the time limit of a drill."""

import asyncio
import gc
import os
import signal
import subprocess
import sys
import time

import pytest

from gorilla.daemon.commands.drill import scratch as scratch_cluster
from gorilla.daemon.commands.drill.scratch import (
    DIRECTORY_PREFIX,
    ScratchCluster,
    check_free_space,
    scratch_directory,
)
from gorilla.daemon.commands.drill.time_limit import TimeLimitError, time_limit
from gorilla.daemon.failures import CommandError, ExitCode


def test_scratch_directory_is_private_and_removed_after_the_block(tmp_path):
    with scratch_directory(tmp_path) as made:
        (made.directory / "file").write_text("x")
        mode = made.directory.stat().st_mode & 0o777

    assert mode == 0o700
    assert list(tmp_path.iterdir()) == []


def test_abandoned_scratch_directories_are_removed_but_not_those_in_use(tmp_path):
    left, young = tmp_path / f"{DIRECTORY_PREFIX}left", tmp_path / f"{DIRECTORY_PREFIX}young"
    for directory in (left, young, tmp_path / "other"):
        directory.mkdir()
    os.utime(young, (time.time(), time.time()))  # the file system may have another clock
    os.utime(left, (1, 1))
    os.utime(tmp_path / "other", (1, 1))

    with scratch_directory(tmp_path) as used:
        os.utime(used.directory, (1, 1))
        with scratch_directory(tmp_path):
            assert used.directory.exists()
            assert not left.exists()

    assert {path.name for path in tmp_path.iterdir()} == {young.name, "other"}


def test_scratch_directory_remains_until_the_last_child_has_exited(tmp_path):
    with pytest.raises(KeyboardInterrupt), scratch_directory(tmp_path) as made:
        child = subprocess.Popen(
            [sys.executable, "-c", "input(); open('seen', 'w')"],
            stdin=subprocess.PIPE,
            cwd=made.directory,
            pass_fds=[made.lock],
        )
        assert child.stdin is not None
        child.stdin.write(b"\n")
        child.stdin.close()
        raise KeyboardInterrupt

    assert child.wait(10) == 0
    assert list(tmp_path.iterdir()) == []


def test_unusable_scratch_parent_is_a_usage_error(tmp_path):
    absent = scratch_directory(tmp_path / "absent")

    with pytest.raises(CommandError, match="name another directory with --scratch") as refused:
        absent.__enter__()

    assert refused.value.code == ExitCode.USAGE


def test_drill_is_refused_without_enough_free_space(tmp_path):
    check_free_space(tmp_path, 1)

    with pytest.raises(CommandError, match="as much must remain free") as refused:
        check_free_space(tmp_path, 1 << 60)

    assert refused.value.code == ExitCode.NO_ROOM


def test_scratch_nodes_use_no_port_of_the_real_cluster(tmp_path, monkeypatch):
    monkeypatch.setattr(scratch_cluster, "SCRATCH_PORT_RANGE", range(20_000, 20_040))
    taken = set(range(20_000, 20_030))

    with scratch_directory(tmp_path) as made:
        config = ScratchCluster(made, 1, taken).config
        with pytest.raises(CommandError, match="no free ports"):
            ScratchCluster(made, 5, taken | {20_030})

    ports = {address.port for m in config.members for address in (m.http_bind, m.peer_bind)}
    assert len(ports) == 2
    assert not ports & taken
    assert config.database.url is None or not config.database.url


def test_time_limit_interrupts_the_block():
    with pytest.raises(TimeLimitError), time_limit(0.01):
        asyncio.run(asyncio.sleep(60))


@pytest.mark.parametrize(
    ("number", "error"), [(signal.SIGTERM, KeyboardInterrupt), (signal.SIGALRM, TimeLimitError)]
)
def test_signal_during_a_finalizer_still_interrupts_the_block(number, error):
    class Garbage:
        def __del__(self):
            signal.raise_signal(number)

    def work():
        Garbage()
        time.sleep(10)

    with pytest.raises(KeyboardInterrupt) as caught, time_limit(60):
        work()

    assert caught.type is error


def test_interrupted_task_is_not_logged_as_an_error(caplog):
    async def interrupted():
        raise KeyboardInterrupt

    async def main():
        await asyncio.gather(interrupted(), asyncio.sleep(60))

    with pytest.raises(KeyboardInterrupt), time_limit(60):
        asyncio.run(main())
    gc.collect()

    assert caplog.text == ""


def test_half_constructed_task_is_not_logged_as_an_error(caplog):
    class HalfConstructed:
        def __repr__(self):
            raise RuntimeError

    async def main():
        context = {"message": "Task was destroyed", "task": HalfConstructed()}
        asyncio.get_running_loop().call_exception_handler(context)

    with time_limit(60):
        asyncio.run(main())

    assert caplog.text == ""
