"""An election between real processes behind a proxy, and the faults that it must outlast."""

import asyncio
import contextlib
import os
import random
import signal
import subprocess
import sys
from collections.abc import AsyncIterator, Callable
from itertools import pairwise
from typing import NamedTuple

from typing_extensions import override

from gorilla.client import AsyncClient
from tests.support.cli.invoking import clean
from tests.support.cluster.nodes import Nodes
from tests.support.network.lines import CHUNK_BYTES, Line
from tests.support.selection import sized
from tests.support.stress.election_programs import CANDIDATES, ELECTION, LEASE_S, OBSERVERS, STEP_S
from tests.support.tree import ROOT
from tests.support.waiting import eventually

RECOVERY_S_MAX = 90.0
"""Guards against a hang; ``elect`` pauses for up to 30 s after short terms."""

ELECT_OPTIONS = {"elect": (), "elect-in-session": ("--owner", "anna")}
COMMAND = f"""
trap '' HUP
while [ -e token ]; do echo "$GORILLA_FENCING_TOKEN $0 $$" >> work; sleep {STEP_S}; done &
until [ -e "fail-$GORILLA_FENCING_TOKEN" ]; do sleep {STEP_S}; done
exit 1
"""
"""A server whose child does the work, and would go on until the end of the test."""


class Step(NamedTuple):
    """A line of the file to which all leaders append their work."""

    term: int
    candidate: str
    pid: int


class Ingress(Line):
    """A proxy that responds with a 404 page of its own while it has no route."""

    _has_route = True

    async def set_route(self, *, exists: bool) -> None:
        self._has_route = exists
        await self._reset()

    @override
    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        if self._has_route:
            await super()._serve(reader, writer)
            return
        with contextlib.closing(writer), contextlib.suppress(OSError):
            await reader.read(CHUNK_BYTES)
            writer.write(b"HTTP/1.1 404 No\r\nContent-Length: 0\r\nConnection: close\r\n\r\n")
            await reader.read()


class Election:
    """Four candidates and two observers, which share a token file."""

    def __init__(self, nodes: Nodes, operator: AsyncClient, rng: random.Random) -> None:
        self._nodes, self._operator, self._rng = nodes, operator, rng
        self._directory = nodes.directory
        self._proxies = [Ingress(port) for port in nodes.http.values()]
        self._programs: dict[str, subprocess.Popen[bytes]] = {}

    async def start(self) -> None:
        for proxy in self._proxies:
            await proxy.open()
        made = await self._operator.tokens.create("office", [{"may": ["lock"]}])
        self._write_token(made.token)
        for name, options in ELECT_OPTIONS.items():
            elect = ("elect", ELECTION, "--restart", f"--timeout={LEASE_S}", *options)
            self._start_program(name, "gorilla.cli", *elect, "--", "sh", "-c", COMMAND, name)
        for name in CANDIDATES | OBSERVERS:
            self._start_program(name, "tests.support.stress.election_programs", name)

    async def close(self) -> None:
        (self._directory / "token").unlink(missing_ok=True)
        for program in self._programs.values():
            program.kill()
            program.wait()
        for proxy in self._proxies:
            await proxy.close()

    def _start_program(self, name: str, *words: str) -> None:
        settings = {
            "GORILLA_ENDPOINTS": ",".join(proxy.url for proxy in self._proxies),
            "GORILLA_TOKEN_FILE": str(self._directory / "token"),
            "PYTHONPATH": str(ROOT),
        }
        self._programs[name] = subprocess.Popen(
            [sys.executable, "-m", *words],
            cwd=self._directory, env=clean(settings), stdin=subprocess.DEVNULL,
            start_new_session=True,
        )  # fmt: skip

    def _write_token(self, token: str) -> None:
        draft = self._directory / "token.new"
        draft.touch(0o600)
        draft.write_text(token)
        draft.replace(self._directory / "token")

    # -- checks

    def _read_lines(self, file: str) -> list[str]:
        path = self._directory / file
        return path.read_text().split("\n")[:-1] if path.exists() else []

    def _read_work(self) -> list[Step]:
        """Return the work so far, after checking what must hold at all times."""
        for name, program in self._programs.items():
            assert program.poll() is None, f"{name} has exited with {program.returncode}"
        lines = map(str.split, self._read_lines("work"))
        steps = [Step(int(term), name, int(pid)) for term, name, pid in lines]
        for earlier, later in pairwise(steps):
            assert earlier == later or earlier.term < later.term, f"{later} worked after {earlier}"
        return steps

    async def _wait_for_work(self, is_wanted: Callable[[Step], bool] = bool) -> Step:
        done = len(self._read_work())

        def find() -> Step | None:
            return next(filter(is_wanted, self._read_work()[done:]), None)

        await eventually(find, "somebody leads again", RECOVERY_S_MAX)
        return self._read_work()[-1]

    async def check_recovery(self) -> None:
        """Wait until a leader works, and each observer names the cluster's leader."""

        async def is_leader_known() -> bool:
            leader, term = await self._operator.leader(ELECTION), self._read_work()[-1].term
            are_right = all(self._read_lines(name)[-1:] == [str(term)] for name in OBSERVERS)
            return are_right and leader is not None and leader.fencing_token == term

        await self._wait_for_work()
        await eventually(is_leader_known, "the observers know the leader", RECOVERY_S_MAX)

    async def check_all_campaign(self) -> None:
        """Wait until each candidate leads or is queued."""

        async def are_all_present() -> bool:
            self._read_work()
            state = await self._operator.show(f"elections/{ELECTION}")
            owners = {party.owner for party in (*state.holders, *state.waiters)}
            return len(owners) == len(CANDIDATES) + len(ELECT_OPTIONS)

        await eventually(are_all_present, "all candidates campaign", RECOVERY_S_MAX)

    # -- faults

    async def _fail_term(self, step: Step) -> Step:
        (self._directory / f"fail-{step.term}").touch()
        return await self._wait_for_work(lambda later: later.term > step.term)

    async def let_each_lead(self) -> None:
        """Fail terms until every candidate has led, and so knows that the cluster accepts it."""
        await self.check_all_campaign()
        step, waiting = await self._wait_for_work(), {*CANDIDATES, *ELECT_OPTIONS}
        async with asyncio.timeout(2 * RECOVERY_S_MAX):
            while waiting := waiting - {step.candidate}:
                step = await self._fail_term(step)

    async def _fail_until_command_leads(self) -> Step:
        await self.check_all_campaign()
        step = await self._wait_for_work()
        async with asyncio.timeout(RECOVERY_S_MAX):
            while step.candidate not in ELECT_OPTIONS:
                step = await self._fail_term(step)
        return step

    async def fail_command(self) -> None:
        await self._fail_term(await self._fail_until_command_leads())

    async def kill_command(self) -> None:
        step = await self._fail_until_command_leads()
        with contextlib.suppress(ProcessLookupError):  # a stall has just ended the term
            os.kill(step.pid, signal.SIGKILL)
        await self._wait_for_work(lambda later: later.term > step.term)

    async def reload(self) -> None:
        for name in ELECT_OPTIONS:
            self._programs[name].send_signal(signal.SIGHUP)

    async def lose_route(self) -> None:
        for proxy in self._proxies:
            await proxy.set_route(exists=False)
        await asyncio.sleep(LEASE_S + self._rng.uniform(2, 5))
        for proxy in self._proxies:
            await proxy.set_route(exists=True)

    async def renew_token_late(self) -> None:
        renewed = await self._operator.tokens.rotate("office", overlap=0)
        await asyncio.sleep(self._rng.uniform(6, 10))  # longer than a long poll
        self._write_token(renewed.token)

    async def restart_nodes(self) -> None:
        await self._take_nodes_down(self._nodes.stop)

    async def kill_nodes(self) -> None:
        await self._take_nodes_down(self._nodes.kill)

    async def _take_nodes_down(self, stop: Callable[..., object]) -> None:
        names = self._nodes.names
        await asyncio.to_thread(stop, *self._rng.sample(names, self._rng.randint(1, len(names))))
        await asyncio.sleep(self._rng.uniform(0, sized(2, 20)))  # a watch gives up after 15 s
        self._nodes.start()
        await self._nodes.until_ready()
        await self._fail_term(await self._wait_for_work())  # a change for the observers


FAULTS = (
    Election.fail_command,
    Election.kill_command,
    Election.reload,
    Election.lose_route,
    Election.renew_token_late,
    Election.restart_nodes,
    Election.kill_nodes,
)


@contextlib.asynccontextmanager
async def running_election(nodes: Nodes, rng: random.Random) -> AsyncIterator[Election]:
    """Start the nodes, which must enforce access, and the programs; kill all after the block."""
    with contextlib.closing(nodes):
        nodes.start()
        await nodes.until_ready()
        token = nodes.gorillad("token", "bootstrap", "--node", "n1").stdout.strip()
        async with AsyncClient(*map(nodes.url, nodes.names), token=token) as operator:
            election = Election(nodes, operator, rng)
            try:
                await election.start()
                yield election
            finally:
                await election.close()
