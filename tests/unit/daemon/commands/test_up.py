"""``gorillad up``: starting, reporting and stopping. Its nodes are tiny fake programs."""

import asyncio
import contextlib
import io
import os
import signal
import socket
import sys
import threading

import pytest
from aiohttp import web

from gorilla.client.settings import ENDPOINT_DEFAULT
from gorilla.config import ClusterConfig, MemberConfig, load_config
from gorilla.daemon.commands.ports import check_addresses_free
from gorilla.daemon.commands.up import Supervisor, print_ready
from gorilla.daemon.failures import CommandError, ExitCode
from gorilla.storage.embedded_programs import EmbeddedPostgresError
from tests.support import needs
from tests.support.cluster.local_cluster import free_ports
from tests.support.waiting import eventually

DEADLINE_S = 20

NODE = """
import signal, sys
signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGTERM})
print(f"{sys.argv[1]} is up", flush=True)
signal.sigwait({signal.SIGTERM})
print(f"{sys.argv[1]} stops in order", flush=True)
"""
STUBBORN = """
import signal, sys
signal.signal(signal.SIGTERM, signal.SIG_IGN)
print(f"{sys.argv[1]} is up", flush=True)
sys.stdin.read()
"""
LOADING = """
import sys
print(f"{sys.argv[1]} is loading", flush=True)
sys.stdin.read()
"""
FAILS = """
import sys
print("no disk", file=sys.stderr)
sys.exit(3)
"""
TALKS = """
import os
os.write(1, b"x" * 200_000 + b"\\nthe last words, \\xff and no newline")
"""
CLOSED_PORTS = "n1=127.0.0.1:{0}/127.0.0.1:{1},n2=127.0.0.1:{2}/127.0.0.1:{3}"


class CapturedOutput(io.StringIO):
    """Keeps what is written, and lets a test wait for it."""

    def __init__(self):
        super().__init__()
        self.written = asyncio.Event()

    def write(self, text):
        self.written.set()
        return super().write(text)

    async def until(self, *wanted):
        async with asyncio.timeout(DEADLINE_S):
            while not all(text in self.getvalue() for text in wanted):
                self.written.clear()
                await self.written.wait()


def two_members(stop_deadline_s=5.0, ports=None):
    return load_config(
        None,
        {
            "GORILLA_MEMBERS": CLOSED_PORTS.format(*(ports or free_ports(4))),
            "GORILLA_DATABASE_URL": "postgresql://not-asked/here",
            "GORILLA_NODE_STOP_DEADLINE_S": str(stop_deadline_s),
        },
    )


def supervise(config: ClusterConfig, programs, migrated=None):
    """Start a supervisor whose nodes run ``programs[name]``; return its task and its lines."""
    lines = CapturedOutput()
    supervisor = Supervisor(
        config,
        dict(os.environ),
        lambda name: [sys.executable, "-c", programs.get(name, NODE), name],
        migrate=(migrated if migrated is not None else []).append,
        out=lines,
    )
    return asyncio.create_task(supervisor.run()), lines


async def finished(task):
    async with asyncio.timeout(DEADLINE_S):
        return await task


def send(number=signal.SIGTERM):
    os.kill(os.getpid(), number)


@pytest.fixture
def hang_up():
    """Keep SIGHUP from ending the tests, and undo a nohup around them."""
    before = signal.signal(signal.SIGHUP, lambda *_: None)
    yield
    signal.signal(signal.SIGHUP, before)


@pytest.mark.usefixtures("hang_up")
async def test_sighup_stays_ignored_under_nohup():
    signal.signal(signal.SIGHUP, signal.SIG_IGN)
    task, lines = supervise(two_members(), {})
    await lines.until("n1 is up", "n2 is up")

    handler = signal.getsignal(signal.SIGHUP)
    send()

    assert (handler, await finished(task)) == (signal.SIG_IGN, ExitCode.DONE)


@pytest.mark.parametrize("taken", ["127.0.0.1", "::1"])
def test_wildcard_port_must_be_free_in_both_ipv4_and_ipv6(taken):
    if not socket.has_dualstack_ipv6():
        needs.lacks("IPv6", "use a kernel that has it")
    http, peer = free_ports(2)
    member = MemberConfig(name="n1", http="a:1", peer=f"127.0.0.1:{peer}", bind_http=f"*:{http}")
    family = socket.AF_INET6 if ":" in taken else socket.AF_INET
    check_addresses_free([member])

    with (
        socket.create_server((taken, http), family=family),
        pytest.raises(CommandError, match="is already in use"),
    ):
        check_addresses_free([member])


@pytest.mark.usefixtures("hang_up")
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT, signal.SIGHUP])
async def test_signal_stops_every_node_gracefully(number):
    migrated = []
    task, lines = supervise(two_members(), {}, migrated)
    await lines.until("n1 is up", "n2 is up")

    send(number)

    assert await finished(task) == ExitCode.DONE
    assert migrated == ["postgresql://not-asked/here"]
    assert "n1      | n1 stops in order" in lines.getvalue()
    assert "n2      | n2 stops in order" in lines.getvalue()
    assert lines.getvalue().endswith("gorilla | stopped\n")


async def test_node_terminated_while_still_loading_does_not_count_as_failed():
    task, lines = supervise(two_members(), {"n1": LOADING})
    await lines.until("n1 is loading", "n2 is up")

    send()

    assert await finished(task) == ExitCode.DONE
    assert "n1 was ended" not in lines.getvalue()


async def test_exit_of_one_node_is_reported_and_the_others_keep_running():
    task, lines = supervise(two_members(), {"n1": FAILS})

    await lines.until("n1 ended with exit code 3", "n2 is up")
    send()

    assert await finished(task) == ExitCode.FAILED
    assert "n1      | no disk" in lines.getvalue()
    assert "n2      | n2 stops in order" in lines.getvalue()


async def test_sigusr1_restarts_only_the_nodes_that_exited():
    programs = {"n1": FAILS}
    task, lines = supervise(two_members(), programs)
    await lines.until(f"to start n1 again: kill -USR1 {os.getpid()}\n", "n2 is up")
    programs["n1"] = NODE

    send(signal.SIGUSR1)
    await lines.until("n1 is up")
    send(signal.SIGUSR1)
    await lines.until("there is no node to start again")
    send()

    assert await finished(task) == ExitCode.DONE
    assert lines.getvalue().count(" is up") == 2
    assert "n1      | n1 stops in order" in lines.getvalue()


async def test_a_node_that_was_removed_from_its_cluster_is_not_started_again():
    task, lines = supervise(two_members(), {"n1": f"raise SystemExit({ExitCode.REMOVED:d})"})
    await lines.until("n1 ended with exit code 71", "n2 is up")

    send(signal.SIGUSR1)
    await lines.until("there is no node to start again")
    send()

    assert await finished(task) == ExitCode.FAILED
    assert "kill -USR1" not in lines.getvalue()


@pytest.fixture
def without_postgresql(monkeypatch, tmp_path):
    monkeypatch.setattr("gorilla.storage.embedded_programs.find_installed_versions", lambda _: {})
    monkeypatch.setattr("gorilla.storage.embedded_programs.find_wheel_versions", dict)
    members = CLOSED_PORTS.format(*free_ports(4))
    return load_config(None, {"GORILLA_MEMBERS": members, "GORILLA_NODE_DATA_DIR": str(tmp_path)})


async def test_nodes_run_with_a_warning_when_postgresql_is_not_installed(without_postgresql):
    migrated = []
    task, lines = supervise(without_postgresql, {}, migrated)
    await lines.until("n1 is up", "n2 is up")

    send()

    assert await finished(task) == ExitCode.DONE
    assert migrated == []
    assert "database: none, so there are no snapshots and no history" in lines.getvalue()
    assert "apt-get install postgresql" in lines.getvalue()


async def test_slow_start_of_the_database_is_announced_and_awaited(monkeypatch):
    may_finish = threading.Event()

    @contextlib.contextmanager
    def start_slowly(config, **options):
        may_finish.wait(DEADLINE_S)
        yield "postgresql://not-asked/here"

    monkeypatch.setattr("gorilla.daemon.commands.up.database_url", start_slowly)
    monkeypatch.setattr("gorilla.daemon.commands.up._SLOW_DATABASE_NOTICE_S", 0.01)
    task, lines = supervise(two_members(), {})

    await lines.until("PostgreSQL is still starting")
    may_finish.set()
    await lines.until("n1 is up", "n2 is up")
    send()

    assert await finished(task) == ExitCode.DONE


@pytest.mark.parametrize("hanging", ["initdb", "postgres"])
async def test_a_signal_ends_a_start_of_the_database_that_hangs(
    without_postgresql, monkeypatch, tmp_path, hanging
):
    for name in ("initdb", "postgres"):
        script = "touch hangs; exec sleep 600" if name == hanging else ""
        (tmp_path / name).write_text(f"#!/bin/sh\n{script}\n")
        (tmp_path / name).chmod(0o755)
    monkeypatch.setattr("gorilla.storage.embedded.find_programs", lambda *_: tmp_path)
    monkeypatch.setattr("gorilla.storage.embedded.server_account", lambda _: None)
    task, lines = supervise(without_postgresql, {})
    await eventually((tmp_path / "postgresql" / "hangs").exists, "the program has started")

    send()

    assert await finished(task) == ExitCode.DONE
    assert lines.getvalue() == "gorilla | stopped\n"


async def test_startup_fails_if_no_installed_postgresql_can_open_the_existing_data(
    without_postgresql, tmp_path
):
    data = tmp_path / "postgresql" / "data"
    data.mkdir(parents=True)
    (data / "PG_VERSION").write_text("16\n")
    task, lines = supervise(without_postgresql, {})

    with pytest.raises(EmbeddedPostgresError, match="written by PostgreSQL 16"):
        await finished(task)

    assert "is up" not in lines.getvalue()


async def test_supervisor_exits_when_no_node_is_left():
    task, lines = supervise(two_members(), {"n1": FAILS, "n2": FAILS})

    assert await finished(task) == ExitCode.FAILED
    assert "no node is running any more" in lines.getvalue()


async def test_second_ctrl_c_kills_the_nodes_that_have_not_stopped():
    task, lines = supervise(two_members(stop_deadline_s=600), {"n1": STUBBORN})
    await lines.until("n1 is up", "n2 is up")

    send(signal.SIGINT)
    await lines.until("n2 stops in order")
    send(signal.SIGINT)

    assert await finished(task) == ExitCode.FAILED
    assert "n1 did not stop in time" in lines.getvalue()


async def test_a_second_sigterm_kills_nothing_before_the_deadline(monkeypatch):
    """make forwards the SIGTERM that was sent to its whole process group."""
    monkeypatch.setattr("gorilla.daemon.commands.up.STOP_MARGIN_S", 0.5)
    task, lines = supervise(two_members(stop_deadline_s=0.5), {"n1": STUBBORN})
    await lines.until("n1 is up", "n2 is up")
    loop = asyncio.get_running_loop()
    began_s = loop.time()

    send()
    await lines.until("stopping the nodes")
    send()

    await finished(task)
    assert loop.time() - began_s >= 0.95


async def test_a_node_that_does_not_stop_is_killed_after_the_deadline(monkeypatch):
    monkeypatch.setattr("gorilla.daemon.commands.up.STOP_MARGIN_S", 0.1)
    task, lines = supervise(two_members(stop_deadline_s=0.1), {"n1": STUBBORN})
    await lines.until("n1 is up", "n2 is up")

    send()

    assert await finished(task) == ExitCode.FAILED
    assert "n1 did not stop in time" in lines.getvalue()


async def test_overlong_lines_and_invalid_utf8_from_a_node_are_forwarded():
    task, lines = supervise(two_members(), {"n1": TALKS})

    await lines.until("n1      | the last words, \ufffd and no newline")
    send()

    await finished(task)
    assert lines.getvalue().count("x") >= 200_000


async def test_failed_migration_aborts_before_any_node_is_started():
    def refuse(_url):
        raise CommandError("the database refuses")

    lines = CapturedOutput()
    supervisor = Supervisor(two_members(), {}, lambda _: ["false"], migrate=refuse, out=lines)

    with pytest.raises(CommandError, match="the database refuses"):
        await supervisor.run()

    assert "stopping the nodes" not in lines.getvalue()


async def test_port_in_use_is_reported_with_the_setting_that_changes_it():
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
        config = two_members(ports=[*free_ports(3), port])
        task, _ = supervise(config, {})

        with pytest.raises(CommandError) as caught:
            await finished(task)

    assert caught.value.code == ExitCode.USAGE
    assert str(caught.value) == (
        f"127.0.0.1:{port} (peer of n2) is already in use: stop the program that listens there "
        f"(ss -ltnp 'sport = :{port}'), or change peer of member n2 (or GORILLA_MEMBER_N2_PEER)"
    )


async def test_first_leader_is_printed_with_the_urls_and_leader_changes_are_reported():
    answer = {"term": 3, "leader": {"name": "n2", "http": "x"}, "members": []}

    async def cluster(_request):
        return web.json_response(answer)

    ports = free_ports(4)
    task, lines = supervise(two_members(ports=ports), {})
    await lines.until("n1 is up")  # the ports were found free by now
    app = web.Application()
    app.router.add_get("/api/v1/cluster", cluster)
    runner = web.AppRunner(app)
    await runner.setup()
    await web.TCPSite(runner, "127.0.0.1", ports[2]).start()

    await lines.until(
        "ready: n2 leads 2 nodes (term 3)",
        f"http://127.0.0.1:{ports[0]}/",
        f" export GORILLA_ENDPOINTS=http://127.0.0.1:{ports[0]},http://127.0.0.1:{ports[2]}\n",
    )
    answer.update(term=4, leader={"name": "n1", "http": "x"})
    await lines.until("n1 leads now (term 4)")

    send()
    assert await finished(task) == ExitCode.DONE
    await runner.cleanup()


def test_ready_message_lists_each_nodes_url_and_pid():
    config, told = two_members(ports=[4000, 4100, 4001, 4101]), []

    print_ready(config, ("n1", 1), told.append, {"n1": 1234})

    assert told[1:4] == [
        "  n1   http://127.0.0.1:4000/   pid 1234",
        "  n2   http://127.0.0.1:4001/",
        f"in other terminals: export GORILLA_ENDPOINTS={ENDPOINT_DEFAULT},http://127.0.0.1:4001",
    ]
