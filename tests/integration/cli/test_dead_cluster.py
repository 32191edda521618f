"""No command hangs or prints a traceback if the endpoint is dead or is not Gorilla."""

import contextlib
import re
import socket
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import click
import pytest

from gorilla.cli.failures import ExitCode
from tests.support.cli.commands import VERBS, arguments_for
from tests.support.cli.invoking import DEAD, CommandResult, gorilla, process
from tests.support.selection import sized

DEADLINE_S = 1.0
SLACK_S = 10.0
"""Extra time for a busy machine, or for a second request."""
START_S_MAX = 30.0
"""Extra time for a command in a process of its own, of which several start at once."""

CONCURRENCY = 6
SAMPLING_STRIDE = sized(3, 1)
"""Each kind of server is tried with every n-th command, starting at a different offset."""

LOCAL_COMMANDS = ("gorilla completion", "gorilla context", "gorilla crontab convert")
"""Commands and groups that send no requests."""

GORILLAD_COMMANDS = {
    "gorilla snapshot verify",
    "gorilla snapshot restore",
    "gorilla snapshot drill",
}
"""Commands that send no requests either, because they exec gorillad."""

RETRYING_COMMANDS = {"gorilla elect"}
"""Commands that retry until Ctrl-C."""

INSTALLED_CRONTAB_COMMANDS = {"gorilla crontab uninstall", "gorilla job run"}
"""Commands that take their cluster from the user's crontab; their own tests have a dead one."""

OTHER_COMMANDS = GORILLAD_COMMANDS | RETRYING_COMMANDS | INSTALLED_CRONTAB_COMMANDS
NETWORK_COMMANDS = [one for one in VERBS if one.id not in OTHER_COMMANDS]

REPORTING_COMMANDS = {"doctor"}
"""Commands whose report of the problem is their output, on stdout."""

OWN_ARGUMENTS = {
    "gorilla cron": ["--schedule", "@yearly", "--started-at", "now", "--no-wait", "a", "true"],
    "gorilla crontab convert": ["-", "--gorilla", "gorilla"],
    "gorilla job notify": ["--test"],
}
"""By default, cron waits until the next due time, and notify is silent early in an outage."""

OWN_WAITS_S = {"gorilla job notify": 12}
"""A look allows a node time for its scan, and leaves a silent node as a waiter does."""

EXPECTED_EXIT_CODES = {ExitCode.UNAVAILABLE, ExitCode.UNKNOWN, ExitCode.REFUSED}


@contextlib.contextmanager
def serve_response(answer: bytes | None) -> Iterator[str]:
    """Serve the same response on every connection; with None, accept and never respond."""
    kept = []
    with socket.create_server(("127.0.0.1", 0)) as server:

        def serve() -> None:
            while True:
                try:
                    connection, _ = server.accept()
                except OSError:
                    return
                kept.append(connection)
                if answer is not None:
                    with contextlib.suppress(OSError):
                        connection.recv(65_536)
                        connection.sendall(answer)
                        connection.shutdown(socket.SHUT_WR)

        thread = threading.Thread(target=serve, daemon=True)
        thread.start()
        try:
            yield f"http://127.0.0.1:{server.getsockname()[1]}"
        finally:
            server.shutdown(socket.SHUT_RDWR)
            thread.join()
            for connection in kept:
                connection.close()


def http(status: str, body: str, kind: str = "text/html") -> bytes:
    head = f"HTTP/1.1 {status}\r\nContent-Type: {kind}\r\nContent-Length: {len(body)}\r\n\r\n"
    return (head + body).encode()


FOREIGN_RESPONSES = {
    "silence": None,
    "hanging up": b"",
    "no HTTP": b"220 mail.example ESMTP\r\n",
    "another service": http("404 Not Found", "<html>nginx</html>"),
    "a page of a proxy": http("502 Bad Gateway", "<html>bad gateway</html>"),
    "a page where JSON should be": http("200 OK", "<html>welcome</html>"),
    "other JSON": http("200 OK", "[1, 2]", "application/json"),
}


def make_crontab_programs(directory: Path) -> Path:
    """Return a directory with the programs of a machine whose user has no crontab yet."""
    directory.mkdir(exist_ok=True)
    for name in ("gorilla", "cron", "crontab"):
        (directory / name).write_text("#!/bin/sh\necho 'no crontab for anna' >&2; exit 1\n")
        (directory / name).chmod(0o755)
    return directory


def check_clean_failure(
    command: click.Command,
    context: click.Context,
    url: str,
    home: Path,
    run: Callable[..., CommandResult] = gorilla,
) -> None:
    """Run a command, and check that it fails as the reference page says."""
    arguments = OWN_ARGUMENTS.get(context.command_path) or arguments_for(command, context, home)
    path, endpoint, text = context.command_path.split()[1:], ["--endpoint", url], ""
    is_check = path in (["crontab", "check"], ["crontab", "install"])
    variables = {"XDG_STATE_HOME": str(home)}
    if is_check:  # these have only the crontab's settings
        variables["PATH"] = str(make_crontab_programs(home / "bin"))
        text = f"HOME={home}\nGORILLA_ENDPOINTS={url}\n@daily ~/bin/gorilla cron a -c true\n"
        arguments, endpoint = ["-", *(["--yes"] if "install" in path else [])], []

    options = (*endpoint, "--deadline", str(DEADLINE_S))

    ran = run(*path, *options, *arguments, home=home, text=text, **variables)

    said = f"gorilla {' '.join([*path, *arguments])}: {ran}"
    assert "Traceback" not in ran.out + ran.err, said
    assert "bug" not in ran.err, said
    tried_s_max = DEADLINE_S + SLACK_S + OWN_WAITS_S.get(context.command_path, 0)
    assert ran.took_s < tried_s_max + (START_S_MAX if run is process else 0), said
    assert all(float(s) < tried_s_max for s in re.findall(r"after ([\d.]+) s", ran.err)), said
    if context.command_path.startswith(LOCAL_COMMANDS):
        assert ran.code in {ExitCode.OK, ExitCode.USAGE, ExitCode.NOT_FOUND}, said
        return
    assert ran.code in ({ExitCode.CONFLICT} if is_check else EXPECTED_EXIT_CODES), said
    assert not is_check or "line 3: problem: in cron's environment" in ran.out + ran.err, said
    lines = ran.err.strip().splitlines()
    assert lines, said
    assert lines[-1].startswith("gorilla: ") or path[0] in REPORTING_COMMANDS, said
    assert lines[-1].endswith((".", "?")), said


@pytest.mark.parametrize(("command", "context"), NETWORK_COMMANDS)
def test_a_command_says_that_no_node_can_be_reached(command, context, tmp_path):
    check_clean_failure(command, context, DEAD, tmp_path)


@pytest.mark.parametrize("other", FOREIGN_RESPONSES)
def test_command_fails_cleanly_if_the_endpoint_is_not_gorilla(other, tmp_path):
    asking = NETWORK_COMMANDS[
        list(FOREIGN_RESPONSES).index(other) % SAMPLING_STRIDE :: SAMPLING_STRIDE
    ]
    # They mostly wait for a response, so several run concurrently, each in its own process.
    with serve_response(FOREIGN_RESPONSES[other]) as url, ThreadPoolExecutor(CONCURRENCY) as pool:
        checks = [
            pool.submit(check_clean_failure, *one.values, url, tmp_path, process) for one in asking
        ]
    for one in checks:
        one.result()


def test_a_notifier_fails_silently_at_the_beginning_of_an_outage(tmp_path):
    words = ("job", "notify", "--endpoint", DEAD, "--deadline", "0.2")

    ran = gorilla(*words, home=tmp_path, XDG_STATE_HOME=str(tmp_path))

    assert (ran.code, ran.out, ran.err) == (ExitCode.UNAVAILABLE, "", "")
