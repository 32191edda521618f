"""``gorillad up``: runs a whole cluster on this machine under one process.

It checks that the ports are free and that the database responds, migrates the tables and starts the
nodes. It stops them in reverse order. A node that exits is reported and stays down until SIGUSR1,
because a user who kills a node here wants to see the cluster without it.
"""

import argparse
import asyncio
import contextlib
import os
import signal
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Final, TextIO

import msgspec

from gorilla.config import ClusterConfig
from gorilla.daemon.commands.children import ChildProcess, build_gorillad_command, describe_exit
from gorilla.daemon.commands.database import (
    database_url,
    embedded_directory,
    embedded_location_note,
    upgrade_tables,
)
from gorilla.daemon.commands.local_client import LocalClient, member_url
from gorilla.daemon.commands.ports import check_addresses_free
from gorilla.daemon.commands.settings import (
    DATABASE_URL_VARIABLE,
    CommandSettings,
    LocalClusterFallback,
    add_config_options,
)
from gorilla.daemon.failures import ExitCode
from gorilla.service.background import wait_for_event
from gorilla.storage.embedded_programs import EmbeddedPostgresError, PostgresNotInstalledError
from gorilla.text.shell import shell_quote

SUPERVISOR_NAME: Final = "gorilla"
STOP_MARGIN_S: Final = 5.0
"""Extra time beyond ``node.stop_deadline_s`` that a stopping node gets before it is killed."""

LEADER_POLL_INTERVAL_S: Final = 0.5
STATUS_TIMEOUT_S: Final = 2.0
LEADERLESS_WARNING_S: Final = 15.0
"""How long the cluster may lack a leader before a warning is printed."""

_SLOW_DATABASE_NOTICE_S: Final = 10.0

BUILT_IN_CONFIG_NOTE: Final = (
    "built in, three nodes on this machine (to change it: gorillad example-config > cluster.toml)"
)

EPILOG: Final = """\
Without a configuration, it runs three nodes on the ports 4000 to 4002, with their data in .gorilla.
If no PostgreSQL is configured or installed, they run without snapshots and history. SIGUSR1 starts
the nodes that have ended again.
"""

MigrateFunction = Callable[[str], None]
NodeCommand = Callable[[str], Sequence[str]]


def declare_command(command: argparse.ArgumentParser) -> None:
    add_config_options(command)
    command.epilog = EPILOG
    command.set_defaults(run=up)


def up(arguments: argparse.Namespace) -> int:
    settings = CommandSettings(arguments, local=LocalClusterFallback.ALWAYS)
    settings.warn_about_altered_secrets()
    config_arguments = settings.child_process_arguments()

    def node_command(name: str) -> list[str]:
        return build_gorillad_command("run", *config_arguments, "--node", name, "--stop-with-stdin")

    supervisor = Supervisor(settings.config, settings.environment, node_command, upgrade_tables)
    source = BUILT_IN_CONFIG_NOTE if settings.is_local else settings.path or "the environment"
    supervisor.print_status(f"configuration: {source}")
    supervisor.print_status(f"data: {Path(settings.config.node.data_dir).absolute()}")
    return asyncio.run(supervisor.run())


class Supervisor:
    """Runs the configured members as child processes until a signal stops it."""

    def __init__(
        self,
        config: ClusterConfig,
        environment: Mapping[str, str],
        node_command: NodeCommand,
        migrate: MigrateFunction,
        out: TextIO = sys.stdout,
    ) -> None:
        """Create a supervisor; no process is started until :meth:`run`.

        Args:
            config: Names the nodes and the database.
            environment: Passed on to the nodes.
            node_command: Returns the command line that runs the member with a given name.
            migrate: A blocking function that migrates the database at the given URL.
            out: Receives the output of all processes.

        """
        self._config = config
        self._environment = {**environment, "PYTHONUNBUFFERED": "1"}
        self._node_command = node_command
        self._migrate = migrate
        self._out = out
        self._width = max(len(SUPERVISOR_NAME), *(len(member.name) for member in config.members))
        self._stop = asyncio.Event()
        self._kill_now = asyncio.Event()
        self._restart = asyncio.Event()
        self._children: dict[asyncio.Task[int], ChildProcess] = {}
        self._down: list[str] = []  # nodes that have exited and can be restarted
        self._failed = False

    async def run(self) -> ExitCode:
        """Run the cluster until SIGINT, SIGTERM or SIGHUP, or until no node is left.

        Raises:
            CommandError: A port is taken.
            GorillaError: The database can't be used.

        """
        check_addresses_free(list(self._config.members))
        with self._handle_signals():
            async with contextlib.AsyncExitStack() as stack:
                await self._open_database(stack)
                if not self._stop.is_set():
                    await self._run_nodes()
        self.print_status("stopped")
        return ExitCode.FAILED if self._failed or self._down else ExitCode.DONE

    async def _open_database(self, stack: contextlib.AsyncExitStack) -> None:
        """Open and migrate the configured or embedded database, if either is available."""
        database = database_url(self._config, may_create=True, is_cancelled=self._stop.is_set)
        notice = asyncio.get_running_loop().call_later(
            _SLOW_DATABASE_NOTICE_S,
            self.print_status,
            "database: PostgreSQL is still starting; on a busy machine, that can take minutes",
        )
        try:
            url = await asyncio.to_thread(database.__enter__)
        except PostgresNotInstalledError as error:
            self.print_status(
                "database: none, so there are no snapshots and no history; locks need neither"
            )
            self.print_status(f"  {error}, then start again")
            return
        except EmbeddedPostgresError:
            if self._stop.is_set():
                return
            raise
        finally:
            notice.cancel()

        async def close(*_: object) -> None:
            await asyncio.to_thread(database.__exit__, None, None, None)

        stack.push_async_exit(close)
        if self._config.database.url:
            self.print_status("database: the configured one (database.url)")
        else:
            directory = embedded_directory(self._config).absolute()
            self.print_status(f"database: an embedded PostgreSQL in {directory}")
        if note := embedded_location_note(self._config):
            self.print_status(note)
        await asyncio.to_thread(self._migrate, url)
        self._environment[DATABASE_URL_VARIABLE] = url

    async def _run_nodes(self) -> None:
        watching = asyncio.create_task(
            watch_cluster(self._config, self.print_status, self._stop, self._pids)
        )
        try:
            for member in self._config.members:
                await self._start(member.name)
            await self._supervise_until_stop()
        finally:
            self._stop.set()
            await self._stop_nodes()
            await watching

    async def _start(self, name: str) -> ChildProcess:
        child = await ChildProcess.start(
            name, self._node_command(name), self._environment, self._print
        )
        self._children[asyncio.create_task(child.wait())] = child
        return child

    def _pids(self) -> dict[str, int]:
        return {child.name: child.pid for child in self._children.values() if child.is_running}

    async def _supervise_until_stop(self) -> None:
        """Supervise the nodes until a stop signal arrives or the last node exits."""
        while self._children and not self._stop.is_set():
            signalled = [asyncio.create_task(event.wait()) for event in (self._stop, self._restart)]
            try:
                await asyncio.wait(
                    {*signalled, *self._children}, return_when=asyncio.FIRST_COMPLETED
                )
            finally:
                for task in signalled:
                    task.cancel()
            self._report_exits()
            if self._restart.is_set() and not self._stop.is_set():
                await self._restart_nodes()
        if not self._children:
            self.print_status("no node is running any more")

    def _report_exits(self) -> None:
        ended = [(child.name, task.result()) for task, child in self._pop_exited_children()]
        for name, code in ended:
            why = "; its log lines above say why" if code > 0 else ""
            self.print_status(f"{name} {describe_exit(code)}{why}")
            if code == ExitCode.REMOVED:
                self._failed = True
            else:
                self._down.append(name)
        if ended and self._children:
            running = ", ".join(sorted(child.name for child in self._children.values()))
            self.print_status(f"still running: {running}")
            if self._down:
                down = " and ".join(sorted(self._down))
                self.print_status(f"to start {down} again: kill -USR1 {os.getpid()}")

    async def _restart_nodes(self) -> None:
        self._restart.clear()
        if not self._down:
            self.print_status("there is no node to start again")
        while self._down:
            child = await self._start(self._down.pop(0))
            self.print_status(f"{child.name} is starting again, pid {child.pid}")

    async def _stop_nodes(self) -> None:
        """Send SIGTERM to every node; kill those left at the deadline, or at a second Ctrl-C."""
        if self._children:
            self.print_status("stopping the nodes (a second Ctrl-C kills them)")
        for child in self._children.values():
            child.terminate()
        kill_now = asyncio.create_task(self._kill_now.wait())
        deadline_s = self._config.node.stop_deadline_s + STOP_MARGIN_S
        deadline_at_s = asyncio.get_running_loop().time() + deadline_s
        while self._children and not self._kill_now.is_set():
            left_s = deadline_at_s - asyncio.get_running_loop().time()
            if left_s <= 0:
                break
            await asyncio.wait(
                {kill_now, *self._children}, timeout=left_s, return_when=asyncio.FIRST_COMPLETED
            )
            self._report_failed_stops()
        kill_now.cancel()
        await self._kill_nodes()

    def _report_failed_stops(self) -> None:
        for task, child in self._pop_exited_children():
            # A node that is still importing its modules dies of SIGTERM, which is harmless.
            if task.result() not in {ExitCode.DONE, -signal.SIGTERM}:
                self.print_status(f"{child.name} {describe_exit(task.result())}")
                self._failed = True

    async def _kill_nodes(self) -> None:
        for child in self._children.values():
            self.print_status(f"{child.name} did not stop in time: it is killed")
            self._failed = True
            child.kill()
        if self._children:
            await asyncio.wait(self._children)
            self._children.clear()

    def _pop_exited_children(self) -> Iterator[tuple[asyncio.Task[int], ChildProcess]]:
        for task in [task for task in self._children if task.done()]:
            yield task, self._children.pop(task)

    @contextlib.contextmanager
    def _handle_signals(self) -> Iterator[None]:
        loop = asyncio.get_running_loop()
        handlers = {
            signal.SIGINT: self._on_interrupt,
            signal.SIGTERM: self._stop.set,  # may arrive twice: make forwards its group's signals
            signal.SIGUSR1: self._restart.set,
        }
        if signal.getsignal(signal.SIGHUP) is not signal.SIG_IGN:  # nohup ignores it
            handlers[signal.SIGHUP] = self._stop.set
        for number, handler in handlers.items():
            loop.add_signal_handler(number, handler)
        try:
            yield
        finally:
            for number in handlers:
                loop.remove_signal_handler(number)

    def _on_interrupt(self) -> None:
        if self._stop.is_set():
            self._kill_now.set()
        self._stop.set()

    def print_status(self, line: str) -> None:
        """Print a line under the supervisor's own name."""
        self._print(SUPERVISOR_NAME, line)

    def _print(self, name: str, line: str) -> None:
        with contextlib.suppress(OSError):  # a closed pipe or terminal must not stop the supervisor
            self._out.write(f"{name:<{self._width}} | {line}\n")
            self._out.flush()


class _LeaderStatus(msgspec.Struct, frozen=True):
    name: str


class _ClusterStatus(msgspec.Struct, frozen=True):
    """The fields that are read from ``GET /api/v1/cluster``."""

    term: int
    leader: _LeaderStatus | None


async def watch_cluster(
    config: ClusterConfig,
    print_status: Callable[[str], None],
    stop: asyncio.Event,
    pids: Callable[[], Mapping[str, int]] = dict,
) -> None:
    """Report the first leader with the nodes' URLs, then each leader change, until ``stop``."""
    loop = asyncio.get_running_loop()
    known: tuple[str, int] | None = None
    leader_seen_s = loop.time()
    clients = [LocalClient(config, member) for member in config.members]
    while not stop.is_set():
        seen = await _find_leader(clients)
        if seen is not None:
            leader_seen_s = loop.time()
            if known is None:
                print_ready(config, seen, print_status, pids())
            elif seen != known:
                print_status(f"{seen[0]} leads now (term {seen[1]})")
            known = seen
        elif loop.time() - leader_seen_s > LEADERLESS_WARNING_S:
            leader_seen_s = loop.time()
            print_status(
                f"no leader for {LEADERLESS_WARNING_S:.0f} s; the log lines of the nodes say why"
            )
        await wait_for_event(stop, LEADER_POLL_INTERVAL_S)


async def _find_leader(clients: Sequence[LocalClient]) -> tuple[str, int] | None:
    """Return the name and term of the newest leader that any node reports."""
    responses = await asyncio.gather(
        *(client.try_get("/api/v1/cluster", _ClusterStatus, STATUS_TIMEOUT_S) for client in clients)
    )
    known = [(a.term, a.leader.name) for a in responses if a is not None and a.leader is not None]
    if not known:
        return None
    term, name = max(known)
    return name, term


def print_ready(
    config: ClusterConfig,
    leader: tuple[str, int],
    print_status: Callable[[str], None],
    pids: Mapping[str, int] | None = None,
) -> None:
    """Print the first leader, each node's URL and pid, and an example request."""
    members = config.members
    urls = [member_url(config, member) for member in members]
    print_status(f"ready: {leader[0]} leads {len(members)} nodes (term {leader[1]})")
    width = max(len(member.name) for member in members)
    for member, url in zip(members, urls, strict=True):
        process = f"   pid {pids[member.name]}" if pids and member.name in pids else ""
        print_status(f"  {member.name:<{width}}   {url}/{process}")
    # By default, clients use only the first node, because they can't know that the other local
    # nodes belong to the same cluster.
    print_status(f"in other terminals: export GORILLA_ENDPOINTS={shell_quote(','.join(urls))}")
    if config.tls.required:
        print_status("and GORILLA_CA_FILE, if this machine does not trust the nodes' certificates")
    demo = shell_quote(f"{urls[0]}/api/v1/locks/demo")
    print_status(f"try: curl -X POST {demo} -H 'Content-Type: application/json' \\")
    print_status("""       -d '{"owner": "me", "timeout": 60, "reuse": false}'""")
    print_status("Ctrl-C stops everything; the locks are still there at the next start")
