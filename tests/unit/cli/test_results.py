"""Mistakes with checkpoints, labels and several locks are refused before any request."""

import json
import shlex
import socket
import struct
from datetime import UTC, datetime

import msgspec
import pytest

from gorilla.cli.failures import CommandError
from gorilla.cli.run import checkpoint_socket
from gorilla.cli.run_once import RUN_ONCE_OPTIONS, pop_run_once_options
from gorilla.client import LockLost, LossReason
from gorilla.wire.lock_requests import SCHEDULE_OPTIONS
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
        ("run a --time-zone UTC true", 2, "goes with --schedule or --once-per"),
        ("run a --once-per 1d --grace 1h true", 2, "--grace goes with --schedule"),
        ("run a --once-per 1d --skip-overdue true", 2, "--skip-overdue goes with --schedule"),
        ("lock acquire a --timeout 5 --attempts 1", 2, "--attempts goes with --schedule"),
        ("run a --schedule @daily --attempts 11 true", 2, "1<=x<=10"),
        ("run a --schedule 'TZ=Mars @daily' true", 2, "--schedule: 'Mars' is no time zone"),
        ("run a --schedule 'TZ=UTC @daily' --time-zone CET true", 2, "--time-zone: contradicts"),
        ("run a", 2, "give a COMMAND, or -c LINE"),
        ("run a -c ' '", 2, "the line is empty"),
        ("run a -c rm -- -r x", 2, "put the whole line between quotes"),
        ("run a -c --quiet", 2, "-c needs a value before --quiet"),
        ("run a --schedule @daily --once-per 1d true", 2, "either --schedule or --once-per"),
        ("run a --schedule @daily --or b true", 2, "-- gorilla run A --or B -- COMMAND"),
        ("run a --schedule --wait 6h true", 2, "--schedule needs a value before --wait"),
        ("run a --schedule 0 22 bin bin bin -- true", 2, "between quotes"),
        ("lock acquire a --schedule 0 22 b c d --timeout 5", 2, "between quotes"),
        ("run a --schedule @daily --started-at 2025-05-04 true", 2, "not a date with a time"),
        ("run a --schedule @daily --started-at 0001-01-01T00:00+01 true", 2, "not a date with"),
        ("run a --once-per daily true", 2, "use 15m, 1h, 1d or 7d"),
        ("run a --once-for --quiet -- true", 2, "--once-for needs a value before --quiet"),
        ("run a --or --wait=5 true", 2, "--or needs a value before --wait=5"),
        ("lock acquire a --owner --no-reuse --timeout 5", 2, "write --owner=--no-reuse"),
        ("lock list --prefix --all", 2, "--prefix needs a value before --all"),
        ("run a --or 'g/*' true", 2, "not a pattern"),
        ("run a --and g/{1..3} true", 2, "not a pattern"),
        ("lock acquire a --or 'g/*' --timeout 5", 2, "not a pattern"),
        ("run a --or b no-c -- true", 127, "gorilla run a --or b --or no-c -- COMMAND"),
        ("run a --and b no-c -- true", 127, "gorilla run a --and b --and no-c -- COMMAND"),
        ("lock list --limit 99999999999999999999", 2, "must be at most"),
        ("checkpoint save '{\"a\": 1,}' --lock a", 2, "trailing comma"),
        ("checkpoint save '[2026-12-26] done' --lock a", 2, "make it a JSON string"),
        ("checkpoint save [NaN] --lock a", 2, "Correct it"),
        (f"checkpoint save {'[' * 20_000} --lock a", 2, "nested too deeply"),
        (f"checkpoint save @{__file__} --lock a", 2, "checkpoint save - < FILE"),
        ("lock acquire a b --or c --timeout 5", 2, "either several locks"),
        ("lock acquire a --timeout 5 --while-pid 1", 2, "goes with --keep-alive"),
        ("lock acquire a --session s --keep-alive 1h", 2, "can't be combined"),
        ("lock acquire a --timeout 5 --keep-alive 1h --while-pid 2147483647", 2, "no process"),
        ("checkpoint save 1", 2, "not under gorilla run"),
        ("checkpoint save 1 --lock a", 2, "No gorilla run around this command holds 'a'"),
        ("checkpoint save '' --lock a", 2, "save null"),
        ("checkpoint save {page:3} --lock a", 2, "single quotes"),
        ("checkpoint save 1 --clear --lock a", 2, "No such option '--clear'"),
        ("checkpoint save [1e999] --lock a", 2, "number that is too large"),
        ("checkpoint save \udcff --lock a", 2, "not UTF-8"),
        (f"checkpoint save {'[' * 9_000}{']' * 9_000} --lock a", 2, "nested too deeply"),
        ("checkpoint save 1 -h --lock a", 2, "Nothing was saved"),
        ("checkpoint save -h --lock a", 2, "gorilla checkpoint save -- -h"),
        ("lock acquire a --timeout 5 --metadata '{\"a\": [-1e999]}'", 2, "too large"),
        ("session open --ttl 5 --metadata [1e999]", 2, "too large"),
        ("lock acquire -host1 --timeout 5", 2, "-host1 is not an option"),
        ("label forget a -hotfix", 2, "-hotfix is not an option"),
        ("label forget a", 2, "either LABEL or --all"),
        ("label forget a '' --all", 2, "either LABEL or --all"),
        ("label forget a --all", 2, "add --yes"),
    ],
    ids=lambda value: ascii(value)[:60],
)
def test_invalid_arguments_are_rejected_with_a_remedy(line, code, told):
    ran = gorilla(*shlex.split(line), GORILLA_ENDPOINTS=DEAD)

    assert ran.code == code
    assert told in ran.err


@pytest.mark.parametrize(
    ("options", "warning"),
    [
        ("--once-for 1d", "--once-per"),
        ("--once-for '$(date +%F)'", "nothing has expanded"),
        ("--once-for 'v1 '", "white space"),
        ("--once-per 24", "Add the unit"),
        ("--and b,c", "not a list"),
        ("--or 'b c'", "not a list"),
        ("--reason --no-wait", "taken as the reason"),
        ("--once-for=--quiet --reason=--quiet --and b", None),
        ("--once-per 24s", None),
        ("--once-per 86400", None),
    ],
)
def test_suspicious_option_value_gives_a_warning_even_with_quiet(options, warning):
    # The lease is too short, so that no request is sent.
    ran = gorilla("run", "a", "--quiet", "--timeout", "0.1", *shlex.split(options), "--", "true")

    assert "too short to extend the lock" in ran.err
    assert (warning in ran.err) if warning else ("warning" not in ran.err)


@pytest.mark.parametrize("slip", ["--once-for 17d", "x,y"])
def test_client_does_not_repeat_the_warning_about_a_suspicious_value(slip, caplog):
    words = ["lock", "acquire", "a", "--timeout", "5", *slip.split()]

    ran = gorilla(*words, GORILLA_ENDPOINTS=DEAD, GORILLA_DEADLINE="0.01")

    assert ran.err.count("warning") == 1
    assert caplog.messages == []


def parse_once_options(*, has_idempotency_key=False, **given):
    return pop_run_once_options(
        given, is_exclusive=True, is_any=False, has_idempotency_key=has_idempotency_key
    )


def test_every_option_of_a_schedule_is_on_the_command_line():
    assert SCHEDULE_OPTIONS.keys() <= RUN_ONCE_OPTIONS.keys()


@pytest.mark.parametrize(
    "typed", ["2025-05-04 22:00", "2025-05-04T22:00:00", "2025-05-04T20:00Z", "2025-05-04T21:00+01"]
)
@pytest.mark.parametrize(
    "job", [{"time_zone": "Europe/Berlin"}, {"schedule": "CRON_TZ=Europe/Berlin @daily"}], ids=str
)
def test_a_start_time_without_an_offset_is_in_the_zone_of_the_job(typed, job):
    start = parse_once_options(**{"schedule": "@daily"} | job, started_at=typed)["schedule"]

    assert (start.started_at, start.is_explicit) == (datetime(2025, 5, 4, 20, tzinfo=UTC), True)


def test_the_start_time_defaults_to_now_unless_an_idempotency_key_is_given():
    before = datetime.now(UTC)
    start, period = parse_once_options(schedule="@daily"), parse_once_options(once_per=60)

    assert before <= start["schedule"].started_at <= period["started_at"] <= datetime.now(UTC)
    assert not start["schedule"].is_explicit
    keyed = {"has_idempotency_key": True}
    assert parse_once_options(schedule="@daily", **keyed)["schedule"].started_at is None
    assert parse_once_options(once_per=60, **keyed) == {"once_per": 60}


def test_checkpoint_save_returns_the_wrappers_result_and_fails_after_the_run():
    saved = []

    def save_checkpoint(resource, value):
        if resource == "lost":
            raise LockLost(resource, 7, LossReason.NOT_FOUND)
        saved.append((resource, bytes(value)))

    def save(value, *more):
        around = variable | {"GORILLA_LOCK_RESOURCE": "a"}
        return gorilla("checkpoint", "save", value, *more, text='\ufeff{"b": 1.50}\r\n', **around)

    with checkpoint_socket.serve_checkpoint_saves(["a", "lost"], save_checkpoint) as variable:
        codes = [save(value).code for value in ("007", "null", "-")]
        lost, released = save("1", "--lock", "lost"), save("1", "--release")
    late = save("2")

    assert saved == [("a", b'"007"'), ("a", b"null"), ("a", b'{"b":1.50}')]
    assert [*codes, lost.code, released.code, late.code] == [0, 0, 0, 79, 2, 79]


def save_under_a_run(*arguments):
    saved = []
    with checkpoint_socket.serve_checkpoint_saves(
        ["a"], lambda _, value: saved.append(bytes(value).decode())
    ) as variable:
        ran = gorilla("checkpoint", "save", *arguments, GORILLA_LOCK_RESOURCE="a", **variable)
    return ran.code, saved


@pytest.mark.parametrize(
    "value", ["-NhX3kPq9aZ_bC1dE2fG", "-hx", "-ox", "-ojson", "--abc", "--abc=1", "--rel", "---"]
)
def test_a_value_that_begins_with_a_dash_is_saved(value):
    for arguments in ([value], [value, "--lock=a"], ["--lock", "a", "-o", "json", value]):
        assert save_under_a_run(*arguments) == (0, [f'"{value}"'])


@pytest.mark.parametrize(
    ("arguments", "code", "saved"),
    [
        (["-5", "-ojson"], 0, ["-5"]),
        (["-0"], 0, ["-0"]),
        (
            ["[1e-999, 123456789012345678901234567890]"],
            0,
            ["[1e-999,123456789012345678901234567890]"],
        ),
        (["1e999"], 0, ['"1e999"']),
        (["--", "-h"], 0, ['"-h"']),
        (["--", "--release"], 0, ['"--release"']),
        (["-h"], 2, []),
        (["--help"], 2, []),
        (["--no-color"], 2, []),
        (["--"], 2, []),
    ],
)
def test_checkpoint_save_inside_gorilla_run_succeeds_only_if_it_saved_the_exact_value(
    arguments, code, saved
):
    assert save_under_a_run(*arguments) == (code, saved)


def test_checkpoint_save_from_another_users_process_is_refused(monkeypatch):
    with checkpoint_socket.serve_checkpoint_saves(["a"], print) as variable:
        address = json.loads(variable[checkpoint_socket.RUN_SOCKETS_ENV_VARIABLE])["a"]
        # The kernel's report for an untrusted peer: not a descendant, and another user.
        monkeypatch.setattr("socket.socket.getsockopt", lambda *_: struct.pack("iII", 1, 4711, 0))

        with pytest.raises(CommandError, match="another user's"):
            checkpoint_socket.request_save(address, "a", msgspec.Raw(b"1"))


def test_checkpoint_socket_refuses_a_save_with_the_wrong_secret(monkeypatch):
    saved, names, bind = [], [], socket.socket.bind
    monkeypatch.setattr(socket.socket, "bind", lambda one, to: (names.append(to), bind(one, to)))

    with (
        checkpoint_socket.serve_checkpoint_saves(["a"], lambda *save: saved.append(save)),
        socket.socket(socket.AF_UNIX) as neighbour,  # like a container with this network and user
    ):
        neighbour.connect(*names)
        neighbour.sendall(b'{"resource": "a", "checkpoint": 1, "secret": "guessed"}\n')
        answer = json.loads(neighbour.recv(1024))

    assert (saved, answer["code"]) == ([], 77)


def test_nested_run_without_a_socket_never_saves_a_checkpoint_to_the_outer_run(monkeypatch):
    def forbidden(*_):
        raise PermissionError

    monkeypatch.setenv(checkpoint_socket.RUN_SOCKETS_ENV_VARIABLE, '{"a": "@outer", "b": "@outer"}')
    monkeypatch.setattr("socket.socket", forbidden)

    with checkpoint_socket.serve_checkpoint_saves(["a"], print) as variable:
        found = json.loads(variable[checkpoint_socket.RUN_SOCKETS_ENV_VARIABLE])

    assert found["b"] == "@outer"
    with pytest.raises(CommandError, match="no Unix socket"):
        checkpoint_socket.request_save(found["a"], "a", msgspec.Raw(b"1"))
