"""How destinations are told apart, and how they explain a failed delivery."""

import base64
import io
import os
import socket
import threading
from contextlib import contextmanager

import pytest

from gorilla.cli.failures import CommandError
from gorilla.cli.jobs.notifier.destinations import Heartbeat, ShellLine, StandardOutput, Webhook
from gorilla.cli.jobs.notifier.messages import Message
from gorilla.cli.jobs.notify import choose_heartbeat
from gorilla.cli.terminal.output import Output
from tests.support.cli.invoking import DEAD, RUN_S_MAX
from tests.support.cli.webhooks import receiving
from tests.support.waiting import until

MESSAGE = Message(event="test", title="Test", topic="Jobs", ok=True)


class Terminal(io.StringIO):
    def isatty(self):
        return True


@pytest.fixture(autouse=True)
def no_proxy(monkeypatch):
    for name in ("http_proxy", "https_proxy", "no_proxy"):
        monkeypatch.delenv(name, raising=False)
        monkeypatch.delenv(name.upper(), raising=False)


def explain_failure(destination):
    with pytest.raises(CommandError) as caught:
        destination.deliver(MESSAGE)
    return str(caught.value)


def test_a_person_at_a_terminal_uses_up_no_message_of_the_mailbox():
    mailed, shown = (StandardOutput(Output(stdout=out)) for out in (io.StringIO(), Terminal()))

    assert mailed.identity != shown.identity


@pytest.mark.parametrize(
    ("line", "end"), [("exit 3", "exited with 3"), ("kill -9 $$", "was killed by signal 9")]
)
def test_a_failed_command_is_explained_by_its_end(line, end):
    text = explain_failure(ShellLine(line, wants_json=False))

    assert text == f"The message was not delivered: the command {end}."


def test_a_mailer_that_goes_on_in_the_background_is_not_killed(tmp_path):
    os.mkfifo(tmp_path / "go")
    with (tmp_path / "go").open("r+b", buffering=0) as go:
        ShellLine(f"cd {tmp_path}; (read _ < go; touch sent) &", wants_json=False).deliver(MESSAGE)
        go.write(b"\n")

        until((tmp_path / "sent").exists, "the mailer has finished", RUN_S_MAX)


def test_a_heartbeat_has_a_file_or_a_url_but_not_both():
    assert choose_heartbeat(None, DEAD) is not None
    with pytest.raises(CommandError, match="Give one of"):
        choose_heartbeat("/dev/null", DEAD)


def test_a_webhook_that_refuses_the_connection_has_certainly_got_no_message():
    assert explain_failure(Webhook(DEAD)) == (
        "The message was not delivered: the webhook could not be reached (Connection refused)."
    )


def test_a_failure_behind_a_proxy_may_be_the_proxys(monkeypatch):
    monkeypatch.setenv("http_proxy", DEAD)

    assert "the webhook or its proxy could not be reached" in explain_failure(Webhook(DEAD))


@contextmanager
def responding(data):
    """Yield the URL of a server that sends ``data``, and then waits until the client leaves."""

    def respond():
        with server.accept()[0] as connection:
            connection.sendall(data)
            while connection.recv(4_096):
                continue

    with socket.create_server(("127.0.0.1", 0)) as server:
        thread = threading.Thread(target=respond, daemon=True)
        thread.start()
        yield f"http://127.0.0.1:{server.getsockname()[1]}"
        thread.join()


def test_a_webhooks_status_counts_even_if_its_body_never_arrives():
    with responding(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n") as url:
        assert Webhook(url).deliver(MESSAGE) is None


def test_a_monitors_error_is_reported_even_if_its_body_never_arrives():
    head = b"HTTP/1.1 500 Broken\r\nContent-Length: 2\r\n\r\n"
    with responding(head) as url, pytest.raises(CommandError, match="status 500"):
        Heartbeat(url).send()


def test_a_message_is_declared_as_json_but_a_heartbeat_has_no_content():
    with receiving() as receiver:
        Webhook(receiver.url).deliver(MESSAGE)
        Heartbeat(receiver.url).send()

    types = [request.headers["Content-Type"] for request in receiver.requests]
    assert types == ["application/json", None]


def test_a_server_that_responds_without_http_may_have_got_the_message():
    with responding(b"hello\r\n") as url:
        text = explain_failure(Webhook(url))

    assert text == (
        "The message may not have been delivered: the webhook gave no valid response "
        "(BadStatusLine)."
    )


@pytest.mark.parametrize(("login", "pair"), [("key@", b"key:"), (":key@", b":key"), ("", None)])
def test_a_login_in_the_url_may_lack_its_password_or_its_user(login, pair):
    with receiving() as receiver:
        Webhook(receiver.url.replace("//", f"//{login}")).deliver(MESSAGE)

    header = receiver.requests[0].headers["Authorization"]
    assert (header and base64.b64decode(header.removeprefix("Basic "))) == pair
