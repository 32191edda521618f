"""What ends a command at a time limit or a signal."""

import asyncio
import gc

import pytest

from gorilla.daemon.commands.drill.time_limit import OverdueError, time_limit


def test_a_block_ends_when_its_time_is_up():
    with pytest.raises(OverdueError), time_limit(0.01):
        asyncio.run(asyncio.sleep(60))


def test_a_task_that_is_interrupted_is_not_reported_as_a_fault(caplog):
    async def interrupted():
        raise KeyboardInterrupt

    async def main():
        await asyncio.gather(interrupted(), asyncio.sleep(60))

    with pytest.raises(KeyboardInterrupt), time_limit(60):
        asyncio.run(main())
    gc.collect()

    assert caplog.text == ""
