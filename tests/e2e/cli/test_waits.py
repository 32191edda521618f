"""``gorilla`` waits longer than one request may last, and keeps its place in the queue."""

import time

import pytest

from tests.support.cli.invoking import started
from tests.support.cli.shell import Shell
from tests.support.cluster.real_cluster import running_nodes
from tests.support.waiting import until

pytestmark = pytest.mark.e2e

LONG_POLL_S = 0.5
LOCK_WAIT_COMMANDS = (
    ("run", "job", "--timeout", "20", "--wait", "300", "--", "true"),
    ("lock", "acquire", "job", "--timeout", "2", "--wait", "300"),
    ("lock", "acquire", "job", "other", "--timeout", "2", "--wait", "300"),
    ("run", "job", "--timeout", "20", "--", "true"),
)
ELECTION_COMMANDS = (("elect", "billing", "--timeout", "20", "--", "true"),) * 2


@pytest.fixture(scope="module")
def shell(tmp_path_factory):
    with running_nodes(tmp_path_factory.mktemp("cluster")) as nodes:
        made = Shell(*[nodes.url(name) for name in nodes.names])
        made.environment["GORILLA_WAIT_SLICE"] = str(LONG_POLL_S)
        yield made


def waiters(shell: Shell, lock: str) -> list[tuple[str, str]]:
    seen = shell.json("lock", "show", lock)
    return [(one["owner"], one["since"]) for one in seen["waiters"]]


@pytest.mark.parametrize(
    ("lock", "commands"), [("job", LOCK_WAIT_COMMANDS), ("elections/billing", ELECTION_COMMANDS)]
)
def test_every_waiting_command_retains_its_queue_position_across_long_polls(
    shell: Shell, lock: str, commands: tuple[tuple[str, ...], ...]
):
    token = shell.token(lock, timeout="600")
    waiting = []
    for number, command in enumerate(commands, 1):
        waiting.append(started(*command, **shell.environment))
        until(lambda count=number: len(waiters(shell, lock)) == count, "it waits")
    seen = waiters(shell, lock)
    time.sleep(6 * LONG_POLL_S)

    assert waiters(shell, lock) == seen
    assert shell("lock", "release", lock, token).code == 0
    ended = [one.communicate(timeout=60) for one in waiting]
    assert [one.returncode for one in waiting] == [0] * len(waiting), ended
