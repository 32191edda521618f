"""Mistakes with checkpoints, labels and several locks are refused before any request."""

import json
import shlex
import socket
import struct
from datetime import UTC, datetime

import msgspec
import pytest

from gorilla.cli.failures import CommandError
from gorilla.cli.once import take_label
from gorilla.cli.run import saving
from gorilla.client import LockLost, LossReason
from tests.support.cli.invoking import DEAD, gorilla


@pytest.mark.parametrize(
    ("line", "code", "told"),
    [
        ("run a --and b --or c true", 2, "either --and or --or"),
        ("run a no-b no-c -- true", 127, "gorilla run a --and no-b --and no-c -- COMMAND"),
        ("run a --once-for -- true", 2, "--once-for needs a value"),
        ("run a --once-for '' true", 2, "the label is empty"),
        ("run a --once-for x --once-per 1d true", 2, "either --once-for or --once-per"),
        ("run a --once-for x --limit 2 true", 2, "excludes other runs"),
        ("run a --once-for x --or b true", 2, "excludes other runs"),
        ("run a --once-per 7h true", 2, "--once-per: must divide a day"),
        ("run a --once-per 1d --time-zone Mars true", 2, "--time-zone: 'Mars' is no time zone"),
        ("run a --time-zone UTC true", 2, "goes with --once-per"),
        ("lock acquire a b --or c --timeout 5", 2, "either several locks"),
        ("lock acquire a --timeout 5 --while-pid 1", 2, "goes with --keep-alive"),
        ("lock acquire a --session s --keep-alive 1h", 2, "can't be combined"),
        ("lock acquire a --timeout 5 --keep-alive 1h --while-pid 2147483647", 2, "no process"),
        ("checkpoint save 1", 2, "not under gorilla run"),
        ("checkpoint save 1 --lock a", 2, "No gorilla run around this command holds 'a'"),
        ("checkpoint save '' --lock a", 2, "save null"),
        ("checkpoint save {page:3} --lock a", 2, "single quotes"),
        ("checkpoint save --clear --lock a", 2, "no option --clear"),
        ("label forget a", 2, "either LABEL or --all"),
        ("label forget a '' --all", 2, "either LABEL or --all"),
        ("label forget a --all", 2, "add --yes"),
    ],
)
def test_a_mistake_is_told_with_its_remedy(line, code, told):
    ran = gorilla(*shlex.split(line), GORILLA_ENDPOINTS=DEAD)

    assert ran.code == code
    assert told in ran.err


def test_the_days_of_a_period_are_those_of_its_time_zone():
    def today(zone):
        given = {"once_for": None, "once_per": 86_400, "time_zone": zone}
        return datetime.fromisoformat(take_label(given, is_exclusive=True, is_any=False))

    behind, ahead = today("Etc/GMT+12"), today("Etc/GMT-14")

    assert behind < ahead
    assert abs((behind.replace(tzinfo=UTC) - datetime.now(UTC)).days) <= 2


def test_a_save_gets_the_wrappers_answer_and_fails_once_the_run_is_over():
    saved = []

    def save_one(resource, value):
        if resource == "lost":
            raise LockLost(resource, 7, LossReason.NOT_FOUND)
        saved.append((resource, bytes(value)))

    def save(value, *more):
        around = variable | {"GORILLA_LOCK_RESOURCE": "a"}
        return gorilla("checkpoint", "save", value, *more, text='\ufeff{"b": 1.50}\r\n', **around)

    with saving.serving(["a", "lost"], save_one) as variable:
        codes = [save(value).code for value in ("007", "null", "-")]
        lost, released = save("1", "--lock", "lost"), save("1", "--release")
    late = save("2")

    assert saved == [("a", b'"007"'), ("a", b"null"), ("a", b'{"b":1.50}')]
    assert [*codes, lost.code, released.code, late.code] == [0, 0, 0, 79, 2, 79]


def test_a_process_that_the_wrapper_does_not_trust_is_refused(monkeypatch):
    with saving.serving(["a"], print) as variable:
        address = json.loads(variable[saving.VARIABLE])["a"]
        # As the kernel reports a stranger: no descendant, and another user.
        monkeypatch.setattr("socket.socket.getsockopt", lambda *_: struct.pack("iII", 1, 4711, 0))

        with pytest.raises(CommandError, match="another user's"):
            saving.save(address, "a", msgspec.Raw(b"1"))


def test_the_name_of_the_socket_which_everybody_can_list_is_not_enough_to_save(monkeypatch):
    saved, names, bind = [], [], socket.socket.bind
    monkeypatch.setattr(socket.socket, "bind", lambda one, to: (names.append(to), bind(one, to)))

    with (
        saving.serving(["a"], lambda *save: saved.append(save)),
        socket.socket(socket.AF_UNIX) as neighbour,  # like a container with this network and user
    ):
        neighbour.connect(*names)
        neighbour.sendall(b'{"resource": "a", "checkpoint": 1, "secret": "guessed"}\n')
        answer = json.loads(neighbour.recv(1024))

    assert (saved, answer["code"]) == ([], 77)


def test_a_run_without_a_socket_never_passes_a_save_to_the_run_around_it(monkeypatch):
    def forbidden(*_):
        raise PermissionError

    monkeypatch.setenv(saving.VARIABLE, '{"a": "@outer", "b": "@outer"}')
    monkeypatch.setattr("socket.socket", forbidden)

    with saving.serving(["a"], print) as variable:
        found = json.loads(variable[saving.VARIABLE])

    assert found["b"] == "@outer"
    with pytest.raises(CommandError, match="no Unix socket"):
        saving.save(found["a"], "a", msgspec.Raw(b"1"))
