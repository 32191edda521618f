"""``gorilla lock`` against the real API: holding locks and waiting for them."""

import re
import signal
import socket
import subprocess
import time
from urllib.parse import urlsplit

import pytest

from gorilla.cli.failures import ExitCode
from gorilla.client import Client, Conflict
from tests.support.cli.invoking import PROGRAM, Terminal, clean, process, started
from tests.support.network.lines import Lines, State
from tests.support.waiting import until

# -- a holder


def test_a_lock_is_acquired_extended_and_released_with_its_token(shell):
    lock = shell.json(
        "lock", "acquire", "a", "--timeout", "1m", "--owner", "me", "--reason", "why",
        "--metadata", '{"build": 7}',
    )  # fmt: skip
    token = shell.done("lock", "extend", "a", lock["token"], "--timeout", "2m", "-q").strip()
    status = shell.json("lock", "status", "a", token)
    released = shell("lock", "release", "a", token)

    assert (lock["owner"], lock["metadata"]) == ("me", [{"build": 7}])
    assert 50 < lock["timeout"] <= 60  # less if the response came late
    assert (lock["reason"], lock["fencingToken"]) == ("why", 1)
    assert status["timeout"] > 100
    assert (released.code, released.out, released.err) == (0, "", "Released a.\n")
    assert shell("lock", "status", "a", token).code == ExitCode.NOT_FOUND


@pytest.mark.parametrize(
    ("typed", "kept"),
    [
        ("4.10", "4.10"),
        ("1E5", "1E5"),
        ("5", "5"),
        ("-0", "-0"),
        ("true", "true"),
        ('{"version": 4.10, "of": "a  b"}', '{"version":4.10,"of":"a  b"}'),
        ("n=5", '"n=5"'),
        ("n=true", '"n=true"'),
        ("n=null", '"n=null"'),
        ("007", '"007"'),
        ("1e999", '"1e999"'),
        ("4.10.1", '"4.10.1"'),
        ("null", ""),
    ],
)
def test_metadata_is_kept_as_it_was_typed(shell, typed, kept):
    lock = shell.done("lock", "acquire", "a", "--timeout", "9", "--metadata", typed, "-o", "json")
    session = shell.done("session", "open", "--ttl", "9", "--metadata", typed, "-o", "json")

    for shown in (lock, session):
        found = re.search(r'"metadata": (\[.*?\]),\n  "created', shown, re.DOTALL)
        assert found is not None, shown
        assert re.sub(r"\n *|(?<=:) ", "", found[1]) == f"[{kept}]"


def test_second_acquire_by_one_owner_warns_and_is_refused_with_no_reuse(shell):
    acquire = ("lock", "acquire", "a", "--timeout", "60", "--owner", "me", "--quiet")

    first, again, meant = shell(*acquire), shell(*acquire), shell(*acquire, "--reuse")
    refused = shell(*acquire, "--no-reuse")
    policy = shell.done("policy", "set", "a", "--no-reuse")
    ruled = shell(*acquire)

    assert first.out == again.out == meant.out
    assert first.err == meant.err == ""
    assert "'me' already held 'a'" in again.err
    assert "--no-reuse" in again.err
    assert "(no reuse)" in policy
    assert [(one.code, one.out) for one in (refused, ruled)] == [(ExitCode.CONFLICT, "")] * 2
    assert "same owner name" in refused.err


def test_acquire_shows_the_token_fencing_token_and_time_left(shell, served):
    served.past.api.node.clock.stop()
    shown = shell.done("lock", "acquire", "a", "--timeout", "90", "--owner", "me", "--shared")

    lines = dict(re.split(r"  +", line, maxsplit=1) for line in shown.splitlines())
    assert lines.keys() == {"resource", "owner", "token", "fencing token", "left", "mode"}
    assert lines["left"].startswith("1m 30s, until 20")
    assert (lines["fencing token"], lines["mode"]) == ("1", "shared")


def test_lock_token_can_come_from_the_environment_or_stdin(shell):
    first, second = shell.token("a"), shell.token("b")

    assert shell("lock", "release", "a", GORILLA_LOCK_TOKEN=first).code == 0
    assert shell("lock", "release", "b", "-", text=f"{second}\n").code == 0
    nowhere = shell("lock", "release", "b")

    assert nowhere.code == ExitCode.USAGE
    assert "on stdin (with `-`), or in GORILLA_LOCK_TOKEN" in nowhere.err


def test_each_invocation_gets_a_distinct_default_owner(shell):
    shell.token("a")

    refused = shell("lock", "acquire", "a", "--timeout", "60")

    assert refused.code == ExitCode.CONFLICT
    assert re.search(r"'\S+@\S+:\d+-\w{6}' holds 'a' for", refused.err)
    assert refused.out == ""


def test_acquire_repeated_with_one_idempotency_key_returns_the_same_lock(shell):
    first = shell.token("a", "--owner", "me", "--idempotency-key", "k1")

    assert shell.token("a", "--owner", "me", "--idempotency-key", "k1") == first
    other = shell("lock", "acquire", "b", "--timeout", "60", "--idempotency-key", "k1")
    assert other.code == ExitCode.REFUSED


def test_several_locks_are_acquired_all_or_none(shell):
    shell.token("c")

    none = shell("lock", "acquire", "a", "b", "c", "--timeout", "60")
    held = shell.json("lock", "acquire", "a", "b", "--timeout", "60", "--owner", "me")
    table = shell.done("lock", "extend", "--group", held["group"], "--timeout", "90")
    group = re.search(r"group token +(\S+)", table)

    assert none.code == ExitCode.CONFLICT
    assert [one["resource"] for one in held["locks"]] == ["a", "b"]
    assert group is not None
    assert shell("lock", "release", "--group", group[1]).code == 0
    assert [one["resource"] for one in shell.json("lock", "list")] == ["c"]


def test_semaphore_admits_holders_up_to_its_limit_and_refuses_a_shared_request(shell):
    shell.token("gpu", "--limit", "2")
    shell.token("gpu", "--limit", "2")

    full = shell("lock", "acquire", "gpu", "--limit", "2", "--timeout", "60")
    otherwise = shell("lock", "acquire", "gpu", "--shared", "--timeout", "60")

    assert (full.code, otherwise.code) == (ExitCode.CONFLICT, ExitCode.REFUSED)
    assert "held by 2 of 2" in shell.done("lock", "show", "gpu")


@pytest.mark.parametrize(
    ("arguments", "said"),
    [
        (("a",), "Use --timeout SECONDS or --session ID to say how long to hold the lock."),
        (("a", "--timeout", "5", "--shared", "--limit", "4"), "A shared lock has no limit"),
        (("a", "--timeout", "5", "--shared", "--mode", "exclusive"), "not both"),
        (("", "--timeout", "5"), "resource: must have 1 to 255 characters."),
        (("a\nb", "--timeout", "5"), "resource: must not contain control characters."),
        (("a", "--timeout", "5", "--owner", ""), "owner: must have 1 to 255 characters."),
        (("a", "a", "--timeout", "5"), "resources: must name each lock once."),
    ],
)
def test_invalid_acquire_arguments_are_usage_errors(shell, arguments, said):
    ran = shell("lock", "acquire", *arguments)

    assert (ran.code, ran.out) == (ExitCode.USAGE, "")
    assert said in ran.err


# -- waiting


def test_a_wait_gets_the_lock_when_it_becomes_free(shell):
    token = shell.token("a")
    waiter = shell.waiting("a")

    shell.done("lock", "release", "a", token)
    out, err = waiter.communicate(timeout=20)

    assert (waiter.returncode, err) == (0, "")
    assert shell.json("lock", "status", "a", out.strip())["waited"] > 0


def test_wait_that_times_out_names_the_holder(shell):
    shell.token("a", "--owner", "holder")

    ran = shell("lock", "acquire", "a", "--timeout", "5", "--wait", "300ms")

    assert ran.code == ExitCode.CONFLICT
    assert "'holder' holds 'a'" in ran.err


@pytest.mark.parametrize(
    ("number", "code"), [(signal.SIGINT, 130), (signal.SIGTERM, 143)], ids=["Ctrl-C", "SIGTERM"]
)
def test_interrupted_waiter_leaves_the_queue(shell, number, code):
    shell.token("a")
    waiter = shell.waiting("a")

    waiter.send_signal(number)
    out, err = waiter.communicate(timeout=20)

    assert (waiter.returncode, out) == (code, "")
    assert "Traceback" not in err
    while shell.json("lock", "show", "a")["waiters"]:
        continue


def test_wait_is_announced_on_a_terminal(shell):
    token = shell.token("a")
    terminal = Terminal(
        "lock", "acquire", "a", "--timeout", "60", "--wait", "60", **shell.environment
    )
    terminal.wait_for("Waiting for a, up to 1m 00s.")

    shell.done("lock", "release", "a", token)

    assert terminal.end() == 0
    assert "fencing token  2" in terminal.text


@pytest.fixture
def lines(served):
    made = Lines({"n1": urlsplit(served.url).port})
    yield made
    made.close()


def kept_alive(lines, keep_alive, *arguments):
    words = ("lock", "acquire", "a", "--wait", "60", "--keep-alive", keep_alive, "-q", *arguments)
    return started(*words, "--endpoint", lines.urls[0])


def test_acquire_waits_out_an_outage_and_warns_if_a_policy_caps_the_keep_alive_time(shell, lines):
    shell.done("policy", "set", "", "--max-lifetime", "1h")
    shell.done("policy", "set", "a", "--max-lifetime", "4")
    lines.set(State.DEAD, "n1")

    with kept_alive(lines, "5", "--timeout", "60", "--deadline", "1") as waiter:
        warning = waiter.stderr.readline()
        lines.set(State.OPEN, "n1")
        out, err = waiter.communicate(timeout=60)

    assert "Trying again for up to" in warning
    assert (waiter.returncode, bool(out)) == (0, True), err
    assert "'a' ends after 4s, not 5s: the policy of 'a'" in err


@pytest.mark.parametrize(
    "command",
    ["lock acquire a --timeout 60 --keep-alive 60 --wait 2", "run a --wait 2 -- true"],
    ids=["lock acquire", "run"],
)
def test_command_exits_with_outcome_unknown_if_the_node_dies_before_responding(command):
    with socket.create_server(("127.0.0.1", 0)) as server:
        endpoint = f"http://127.0.0.1:{server.getsockname()[1]}"
        waiter = started("--deadline", "0.5", "--endpoint", endpoint, *command.split())
        connection, _ = server.accept()
        with connection:
            connection.recv(65_536)
    waiter.communicate(timeout=60)

    assert waiter.returncode == ExitCode.UNKNOWN


def test_acquire_with_keep_alive_replaces_a_session_that_expired_during_an_outage(shell, lines):
    token = shell.token("a")

    with kept_alive(lines, "60", "--timeout", "6", "--deadline", "60") as waiter:
        until(lambda: shell.json("lock", "show", "a")["waiters"], "the command waits")
        lines.set(State.DEAD, "n1")
        until(lambda: not shell.json("session", "list")["count"], "its session has expired")
        shell.done("lock", "release", "a", token)
        lines.set(State.OPEN, "n1")
        out, err = waiter.communicate(timeout=60)

    assert waiter.returncode == 0, err
    first = shell.json("lock", "status", "a", out.strip())["expireAtMs"]
    until(lambda: shell.json("lock", "status", "a", out.strip())["expireAtMs"] > first, "kept")
    shell.done("lock", "release", "a", out.strip())
    until(lambda: not shell.json("session", "list")["count"], "the keeper has ended the session")


def test_wait_for_a_lock_whose_token_is_in_the_environment_is_refused_at_once(shell):
    wait = ("--timeout", "60", "--wait", "1")
    token = shell.token("a")
    shell.token("other")

    own = shell("lock", "acquire", "a", *wait, GORILLA_LOCK_TOKEN=token)
    other = shell("lock", "acquire", "other", *wait, GORILLA_LOCK_TOKEN=token)

    assert (own.code, other.code) == (ExitCode.USAGE, ExitCode.CONFLICT)
    assert "'a' is already held around this command" in own.err


def test_deadlock_is_refused_and_its_cycle_is_shown(shell):
    shell.token("a", "--owner", "anna")
    shell.token("b", "--owner", "bert")
    waiter = shell.waiting("b", "--owner", "anna")

    ran = shell("lock", "acquire", "a", "--timeout", "60", "--wait", "60", "--owner", "bert")
    waiter.send_signal(signal.SIGINT)
    waiter.communicate(timeout=20)

    assert ran.code == ExitCode.CONFLICT
    assert "bert waits for a, held by anna" in ran.err


def test_lock_token_is_never_sent_as_the_callers_credential():
    heard: list[bytes] = []
    with socket.create_server(("127.0.0.1", 0)) as server:
        url = f"http://127.0.0.1:{server.getsockname()[1]}"
        asking = started(
            "lock", "release", "a", "secret-of-the-lock", "--token", "me", "--endpoint", url,
            "--deadline", "3",
        )  # fmt: skip
        connection, _ = server.accept()
        with connection:
            heard.append(connection.recv(65_536))
        asking.communicate(timeout=20)

    (request,) = heard
    assert request.startswith(b"DELETE /api/v1/locks/a/secret-of-the-lock HTTP/1.1")
    assert b"Authorization: Bearer me\r\n" in request


@pytest.mark.parametrize("resources", [("a",), ("a", "b")], ids=["one", "several"])
def test_lock_is_released_if_its_token_cannot_be_printed(shell, resources):
    with open("/dev/full", "w") as full:  # noqa: PTH123 - a device
        done = subprocess.run(
            [*PROGRAM, "lock", "acquire", *resources, "--timeout", "600"],
            stdout=full,
            stderr=subprocess.PIPE,
            text=True,
            env=clean(shell.environment),
            check=False,
        )

    assert (done.returncode, shell.json("lock", "list")) == (ExitCode.IO, [])
    assert done.stderr == "gorilla: The output can't be written: No space left on device.\n"


@pytest.mark.parametrize("shared_by", ["--owner", "--session"])
def test_reused_lock_is_not_released_if_its_token_cannot_be_printed(shell, shared_by):
    name = shell.done("session", "open", "--ttl", "60", "--quiet").strip()
    token = shell.token("a", shared_by, name)

    with open("/dev/full", "w") as full:  # noqa: PTH123 - a device
        done = subprocess.run(
            [*PROGRAM, "lock", "acquire", "a", "--timeout", "60", "--reuse", shared_by, name],
            stdout=full,
            stderr=subprocess.PIPE,
            text=True,
            env=clean(shell.environment),
            check=False,
        )

    assert (done.returncode, shell("lock", "status", "a", token).code) == (ExitCode.IO, 0)
    assert "is not released" in done.stderr


def test_checkpoint_save_with_a_lock_token_uses_the_time_as_its_sequence_number(shell, served):
    token = shell.token("a")
    save = ("checkpoint", "save", "--lock", "a", "--lock-token", token)
    earlier = time.time_ns() // 1_000

    shell.done(*save, "2")

    with Client(served.url) as client:
        for release in (False, True):
            with pytest.raises(Conflict, match="larger sequence"):
                client.checkpoints.save("a", token, 1, sequence=earlier, release=release)
        client.checkpoints.save("a", token, 3, sequence=earlier + 3_600_000_000)
    behind = shell(*save, "4")
    assert (behind.code, shell.done("checkpoint", "show", "a", "-q")) == (ExitCode.CONFLICT, "3\n")
    assert "clock" in behind.err


def test_policy_set_lists_the_holds_that_the_new_policy_ends_or_shortens(shell):
    shell.done("policy", "set", "job/free/", "--no-rules")
    for name, timeout in {"job/long": 600, "job/short": 20, "job/free/1": 600, "x": 600}.items():
        shell.token(name, "--owner", "me", timeout=str(timeout))

    def named(*rules):
        ran = shell("policy", "set", "job/", *rules)
        assert ran.code == 0
        return re.findall(r"^  '(.+)', held by 'me': (.+)", ran.err, re.MULTILINE)

    assert named("--max-wait", "5") == []
    assert named("--max-timeout", "30") == [("job/long", "is extended by at most 30s at a time")]
    (long, long_end), (short, short_end) = named("--max-lifetime", "5m")
    assert (long, short) == ("job/long", "job/short")
    assert re.fullmatch(r"ends within (9m \d+s|10m 00s)", long_end)
    assert re.fullmatch(r"ends within (4m \d+s|5m 0\ds)", short_end)


def test_policy_set_checks_all_pages_of_held_locks_but_truncates_its_report(shell, monkeypatch):
    monkeypatch.setattr("gorilla.cli.policy.PAGE_SIZE", 2)
    monkeypatch.setattr("gorilla.cli.policy.AFFECTED_LOCKS_LISTED_MAX", 3)
    shell.token(*(f"job/{number}" for number in range(7)))

    ran = shell("policy", "set", "job/", "--max-lifetime", "5m")
    monkeypatch.setattr("gorilla.cli.policy.AFFECTED_LOCKS_CHECKED_MAX", 6)
    partly = shell("policy", "set", "job/", "--max-lifetime", "5m")

    assert ran.err.count("held by") == 3
    assert ran.err.endswith("and 4 more\n")
    assert "Only the first 6 held locks were checked" in partly.err


def test_policy_drop_lists_the_holds_that_the_parent_prefix_policy_will_end(shell):
    shell.done("policy", "set", "job/", "--max-lifetime", "5m")
    for prefix in ("job/free/", "job/free/still/"):
        shell.done("policy", "set", prefix, "--no-rules")
    shell.token("job/1", "job/free/1", "job/free/still/1")

    ran = shell("policy", "drop", "job/free/")

    assert re.findall(r"'(.+)', held by", ran.err) == ["job/free/1"]
    assert "held by" not in shell("policy", "drop", "job/").err


def test_acquire_with_an_unknown_outcome_explains_how_to_retry():
    with socket.create_server(("127.0.0.1", 0)) as server:
        port = server.getsockname()[1]
        ran = process(
            "lock", "acquire", "a", "--timeout", "60", "--deadline", "1",
            "--endpoint", f"http://127.0.0.1:{port}",
        )  # fmt: skip

    first, second = ran.err.splitlines()
    assert ran.code == ExitCode.UNKNOWN
    owner = re.fullmatch(
        r"If it was acquired, (\S+) holds it. Run this again with --reuse --owner \1", first
    )
    assert owner is not None
    assert second.endswith("or try again: both are safe.")
