"""``gorilla lock acquire`` gets a hold that its owner already has."""

import pytest

from gorilla.cli.failures import ExitCode
from gorilla.client import Client, Unavailable
from gorilla.client.outer_holds import OUTER_HOLDS_VARIABLE, OuterHold, encode_outer_holds

ACQUIRE = ("lock", "acquire", "a", "--timeout", "60", "--owner", "me")


@pytest.mark.parametrize("more", [(), ("--shared",), ("--limit", "2"), ("--or", "b")])
def test_late_release_of_an_earlier_acquire_does_not_end_the_hold(shell, more):
    first, second = shell.json(*ACQUIRE, *more), shell.json(*ACQUIRE, *more)

    late = shell("lock", "release", "a", first["token"])

    assert late.code == ExitCode.NOT_FOUND
    assert (second["fencingToken"], second["repeated"]) == (first["fencingToken"], True)
    assert shell("lock", "release", "a", second["token"]).code == 0


def test_late_release_does_not_end_any_lock_of_a_group(shell):
    first, second = shell.json(*ACQUIRE, "b"), shell.json(*ACQUIRE, "b")

    whole = shell("lock", "release", "--group", first["group"])
    part = shell("lock", "release", "b", first["locks"][1]["token"])

    assert whole.code == part.code == ExitCode.NOT_FOUND
    assert shell("lock", "release", "b", second["locks"][1]["token"]).code == 0
    assert shell("lock", "release", "--group", second["group"]).code == 0


def test_late_release_of_a_group_does_not_end_a_lock_that_was_acquired_again_alone(shell):
    group, second = shell.json(*ACQUIRE, "b")["group"], shell.json(*ACQUIRE)

    assert shell("lock", "release", "--group", group).code == ExitCode.NOT_FOUND
    assert shell("lock", "release", "a", second["token"]).code == 0


def test_lock_of_a_session_gets_a_new_token_and_still_lasts_as_long_as_the_session(shell, served):
    session = shell.done("session", "open", "--ttl", "60", "--quiet").strip()
    first, second = (shell.json("lock", "acquire", "a", "--session", session) for _ in range(2))

    assert shell("lock", "release", "a", first["token"]).code == ExitCode.NOT_FOUND
    with Client(served.url) as client:
        # Only a lock without a timeout of its own accepts a shorter one.
        assert client.extend("a", second["token"], 1).timeout > 1


def test_group_whose_leases_outlast_its_session_gets_a_new_token(shell):
    session = shell.done("session", "open", "--ttl", "60", "--quiet").strip()

    first, second = (shell.token("a", "b", "--session", session, timeout="600") for _ in range(2))

    assert first != second


def test_longer_lease_and_checkpoint_are_kept(shell):
    token = shell.token("a", "--owner", "me", timeout="600")
    shell.done("checkpoint", "save", "7", "--lock", "a", "--lock-token", token)

    second = shell.json(*ACQUIRE)

    assert second["token"] != token
    assert 500 < second["timeout"] <= 601
    assert second["checkpoint"] == 7


def test_hold_that_is_shared_on_purpose_keeps_its_token(shell, served):
    token = shell.token("a", "--owner", "me")
    with Client(served.url) as client:
        outer = OuterHold.of(client.status("a", token))
    in_a_run = {OUTER_HOLDS_VARIABLE: encode_outer_holds([], outer)}

    assert shell.token("a", "--owner", "me", "--reuse") == token
    assert shell.token("a", "--owner", "me", "--idempotency-key", "k") == token
    assert shell.done(*ACQUIRE, "--quiet", **in_a_run).strip() == token


def test_lock_is_acquired_anew_if_the_late_release_arrives_before_the_extension(shell, monkeypatch):
    first, extend = shell.json(*ACQUIRE), Client.extend

    def release_first(client, resource, token, *rest):
        client.release(resource, token)
        return extend(client, resource, token, *rest)

    monkeypatch.setattr(Client, "extend", release_first)
    second = shell.json(*ACQUIRE)

    assert second["fencingToken"] > first["fencingToken"]
    assert shell("lock", "status", "a", second["token"]).code == 0


def test_no_token_is_printed_if_it_cannot_be_replaced(shell, monkeypatch):
    def fail(*_args):
        raise Unavailable("no node could do it")

    shell.done(*ACQUIRE)
    monkeypatch.setattr(Client, "extend", fail)

    ran = shell(*ACQUIRE, "--quiet")

    assert (ran.code, ran.out) == (ExitCode.UNKNOWN, "")
