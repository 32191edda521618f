"""``gorilla lock list``, ``watch``, ``top`` and more, ``session``, ``history``, on the real API."""

import json
import re
import signal
import subprocess
import time

import pytest
import yaml
from wcwidth import width

from gorilla.cli.failures import ExitCode
from tests.support.api.served import ThreadedApi
from tests.support.cli.invoking import PROGRAM, Terminal, at_terminal, clean, process, started
from tests.support.service.old_names import OldNode

LONG = "long/name/of/many/parts/that/fits/no/column/日本語のロック/" + "x" * 60
LONG_OWNER = "somebody-with-a-rather-long-name@some-host.example.internal:12345"
BIDI_OVERRIDE_NAME = "evil\u202etxt.exe"


async def hold_legacy_lock(served: ThreadedApi) -> None:
    """Hold a lock with a name that only an earlier release accepted."""
    OldNode(served.past.api.node).holds(BIDI_OVERRIDE_NAME)


# -- listing and showing


def test_lock_list_applies_its_limit_and_reports_the_truncation(shell):
    for name in ("orders/1", "orders/2", "orders/3", "other"):
        shell.token(name, "--owner", "me")

    cut = shell("lock", "list", "--limit", "2")
    all_ = shell.json("lock", "list", "--all")
    some = shell.json("lock", "list", "--prefix", "orders/", "--limit", "3", "--stale")
    none = shell("lock", "list", "--owner", "nobody")

    assert cut.err == "These are the first 2; --limit N or --all shows more.\n"
    assert len(cut.out.splitlines()) == 3
    assert [one["resource"] for one in all_] == ["orders/1", "orders/2", "orders/3", "other"]
    assert [one["resource"] for one in some] == ["orders/1", "orders/2", "orders/3"]
    assert (none.code, none.out) == (0, "")


def test_long_lock_name_is_not_truncated_in_json_yaml_or_a_pipe(shell):
    shell.token(LONG, "--owner", LONG_OWNER, "--reason", "because " * 20)

    (as_json,) = shell.json("lock", "list")
    (as_yaml,) = yaml.safe_load(shell.done("lock", "list", "-o", "yaml"))
    lines = shell.done("lock", "list").splitlines()

    assert (as_json["resource"], as_json["owner"]) == (LONG, LONG_OWNER)
    assert as_yaml["resource"] == LONG
    assert len(lines) == 2
    assert LONG in lines[1]
    assert LONG_OWNER in lines[1]


@pytest.mark.parametrize("columns", [80, 120])
@pytest.mark.parametrize(
    "command",
    [
        ("lock", "list"),
        ("lock", "show", LONG),
        ("lock", "explain", LONG),
        ("lock", "top", "--once"),
        ("lock", "watch", "--since", "0", "--count", "4"),
        ("history",),
        ("history", "--waits"),
        ("election", "list"),
        ("context", "show"),
    ],
    ids=" ".join,
)
@pytest.mark.in_turn("columns")
def test_no_line_is_wider_than_the_terminal(served, shell, columns, command):
    shell.token(LONG, "--owner", LONG_OWNER, "--reason", "because it is needed " * 8)
    served.run(lambda: hold_legacy_lock(served))
    shell.token("elections/" + LONG[:200], "--owner", LONG_OWNER)
    assert shell("lock", "acquire", LONG, "--wait", "1ms", "--timeout", "5").code == 1
    waiter = shell.waiting(LONG, "--reason", "wanted " * 20)
    served.write_history()

    text = at_terminal(*command, columns=columns, **shell.environment)
    waiter.send_signal(signal.SIGINT)
    waiter.communicate(timeout=20)

    assert text.strip()
    assert "\u202e" not in text
    wide = [line for line in text.splitlines() if width(line) > columns]
    assert wide == []


def test_a_lock_is_shown_with_holders_and_waiters_in_their_order(shell):
    shell.token("a", "--owner", "holder", "--reason", "deploy")
    waiters = [shell.waiting("a", "--owner", f"waiter-{n}") for n in (1, 2)]

    shown = shell.done("lock", "show", "a")
    listed = shell.done("lock", "list")
    for waiter in waiters:
        waiter.send_signal(signal.SIGINT)
        waiter.communicate(timeout=20)

    assert re.search(r"holder +1 .*deploy", shown)
    assert re.search(r"1  waiter-1 .*\n2  waiter-2 ", shown)
    assert re.search(r"a +holder +1 .* 2  deploy", listed)


def test_explain_prints_a_sentence_and_a_tree_of_waits(shell):
    shell.token("a", "--owner", "anna")
    shell.token("b", "--owner", "bert")
    waiter = shell.waiting("b", "--owner", "anna")

    shown = shell.done("lock", "explain", "a")
    free = shell.done("lock", "explain", "free")
    waiter.send_signal(signal.SIGINT)
    waiter.communicate(timeout=20)

    assert shown.startswith("'anna' holds 'a'")
    assert "└─ held by anna since" in shown
    assert "   └─ anna waits for b, held by bert" in shown
    assert "'free'" in free


# -- repairs


def test_release_request_is_visible_to_the_holder(shell):
    token = shell.token("a", "--owner", "holder")

    asked = shell("lock", "request-release", "a", "--owner", "boss", "--reason", "a release waits")
    status = shell.done("lock", "status", "a", token)

    assert asked.out == "ASKED\nholder\n"
    assert asked.err == "Asked 1 holder of a to release it.\n"
    assert re.search(r"release requested +by boss, .* UTC: a release waits", status)
    assert "release requested by boss" in shell.done("lock", "list")


def test_force_release_requires_confirmation(shell):
    token = shell.token("a", "--owner", "holder")
    command = ("lock", "force-release", "a", "--reason", "burned down")

    silent = shell(*command)
    terminal = Terminal(*command, **shell.environment)
    terminal.wait_for(r"Take a away from holder \(.* left\)\? \[y/N\]")
    terminal.type("n\n")
    said_no = terminal.end()
    still = shell("lock", "status", "a", token)
    forced = shell(*command, "--yes", "--by", "me")

    assert (silent.code, said_no, still.code) == (ExitCode.USAGE, ExitCode.CONFLICT, 0)
    assert "Nothing was done." in terminal.text
    assert (forced.code, forced.err) == (0, "Took a away from 1 holder.\n")
    assert shell("lock", "status", "a", token).code == ExitCode.NOT_FOUND


# -- events


def test_watch_prints_one_line_per_event(shell):
    watcher = started("lock", "watch", "--since", "0", "--count", "3", **shell.environment)
    token = shell.token("a", "--owner", "me", "--reason", "why")
    shell.done("lock", "extend", "a", token, "--timeout", "90")
    shell.done("lock", "force-release", "a", "--reason", "r", "--by", "boss", "--yes")

    out, err = watcher.communicate(timeout=20)

    assert (watcher.returncode, err) == (0, "")
    first, second, third = out.splitlines()
    assert re.fullmatch(
        r"20\d\d-\d\d-\d\d \d\d:\d\d:\d\d  acquired  a  me  #1, for 1m 00s, why", first
    )
    assert second.endswith("extended  a  me  #1, for 1m 30s")
    assert re.search(r"forced  a  me  #1, held \S+, by boss, r$", third)


def test_watch_filters_events_and_prints_one_json_line_each(shell):
    token = shell.token("orders/1", "--owner", "me")
    shell.token("other", "--owner", "me")
    shell.done("lock", "release", "orders/1", token)

    out = shell.done(
        "lock", "watch", "--since", "0", "--prefix", "orders/", "--type", "released",
        "--type", "forced", "--count", "1", "-o", "json",
    )  # fmt: skip

    (line,) = out.splitlines()
    assert json.loads(line)["type"] == "released"
    assert shell("lock", "watch", "--type", "nonsense").code == ExitCode.USAGE


def test_watch_stops_at_ctrl_c_and_says_how_to_resume(shell):
    shell.token("a", "--owner", "me")
    terminal = Terminal("lock", "watch", "--since", "0", **shell.environment)
    terminal.wait_for("acquired")

    terminal.type("\x03")

    assert terminal.end() == ExitCode.INTERRUPTED
    assert "Stopped. To continue from here, use --since 1." in terminal.text


def test_top_refreshes_its_page_and_restores_the_screen(shell):
    shell.token("first")
    terminal = Terminal("lock", "top", "--interval", "0.2", **shell.environment)
    terminal.wait_for("first")
    shell.token("second")
    terminal.wait_for("second")

    terminal.type("\x03")

    assert terminal.end() == ExitCode.INTERRUPTED, terminal.text
    assert terminal.raw.index("\x1b[?1049h") < terminal.raw.index("\x1b[?1049l")


def test_top_prints_successive_pages_in_a_pipe(shell):
    shell.token("a", "--owner", "me")
    pages = started("lock", "top", "--interval", "0.2", "-o", "json", **shell.environment)
    assert pages.stdout is not None
    found = [json.loads(pages.stdout.readline()) for _ in range(2)]

    pages.send_signal(signal.SIGINT)
    pages.communicate(timeout=20)

    assert pages.returncode == ExitCode.INTERRUPTED
    assert [page["holds"][0]["resource"] for page in found] == ["a", "a"]


# -- sessions, elections, history


def test_a_session_holds_locks_until_it_is_ended(shell, served):
    served.past.api.node.clock.stop()
    session = shell.done("session", "open", "--ttl", "30", "--owner", "me", "--quiet").strip()
    shell.done("lock", "acquire", "a", "--session", session, "--reason", "why")

    shown = shell.done("session", "show", session)
    listed = shell.done("session", "list")
    kept = shell.json("session", "keep", session)
    ended = shell("session", "end", GORILLA_SESSION=session)
    gone = shell("session", "keep", session)

    assert re.search(r"HOLDS +FENCING +HELD +REASON\na +1 +\S+ +why", shown)
    assert re.search(r"OWNER +LOCKS .*\nme +1 ", listed)
    assert session not in listed
    assert kept["remaining"] > 29
    assert (ended.code, ended.err) == (0, "Ended.\n")
    assert shell.json("lock", "show", "a")["held"] is False
    assert gone.code == ExitCode.NOT_FOUND


def test_session_keep_command_with_watch_sends_heartbeats_until_the_session_ends(shell):
    session = shell.done("session", "open", "--ttl", "15", "--quiet").strip()
    lock = shell.json("session", "show", session)
    with started("session", "keep", session, "--watch", **shell.environment) as keeper:
        try:
            while shell.json("session", "show", session)["updatedAt"] <= lock["createdAt"]:
                assert keeper.poll() is None
                time.sleep(0.1)

            shell.done("session", "end", session)
            _, err = keeper.communicate(timeout=30)
        finally:
            keeper.kill()

    assert keeper.returncode == ExitCode.LOST
    assert "There is no live session with that id" in err


def test_election_leader_is_listed_and_shown(shell):
    shell.token("elections/scheduler", "--owner", "n1")

    listed = shell.done("election", "list")

    assert re.search(r"ELECTION +LEADER +TERM .*\nscheduler +n1 +1 ", listed)
    assert shell.json("election", "show", "scheduler")["holders"][0]["owner"] == "n1"


def test_the_history_says_who_held_a_lock_and_how_it_ended(served, shell):
    shell.token("a", "--owner", "first", "--reason", "why")
    shell.done("lock", "force-release", "a", "--reason", "stuck", "--by", "boss", "--yes")
    shell.token("a", "--owner", "second")
    served.write_history()

    all_ = shell("history", "a")
    forced = shell.json("history", "--ended", "forced", "--since", "2020-01-01")
    now = shell.json("history", "a", "--at", "now")
    past = shell("history", "a", "--at", "2020-01-01 3:12")
    cut = shell("history", "--limit", "1")

    lines = all_.out.splitlines()
    assert re.search(r" still +still +a +second +2", lines[1])
    assert re.search(r"a +first +1 +forced; by boss; stuck; for: why$", lines[2])
    assert [one["owner"] for one in forced] == ["first"]
    assert [one["owner"] for one in now] == ["second"]
    assert (past.code, past.err) == (
        0,
        "Nothing in the history matches.\nLooked at 2020-01-01 03:12:00 UTC.\n",
    )
    assert cut.err == "These are the latest 1; --limit N shows more.\n"


def test_history_shows_whether_each_labelled_job_run_succeeded(served, shell):
    for code in ("3", "0"):
        token = shell.token("a", "--once-for", "day 1")
        shell.done("checkpoint", "save", code, "--lock", "a", "--lock-token", token)
        shell.done("lock", "release", "a", token, "--exit-code", code)
    served.write_history()

    _, last, first = shell.done("history", "a").splitlines()

    assert "released; succeeded; label day 1; checkpoint saved at 2023-" in last
    assert "released; failed with exit code 3; label day 1" in first
    assert [one["exitCode"] for one in shell.json("history", "--outcome", "failed")] == [3]


def test_history_finds_a_hold_by_its_displayed_time(served, shell):
    shell.token("a")
    served.write_history()
    from_ = shell.done("history", "a").splitlines()[1][: len("2023-11-14 22:13:20")]

    found = shell("history", "a", "--at", f"{from_} UTC")
    by_then = shell("history", "a", "--until", from_)

    assert (found.out.count(from_), by_then.out.count(from_)) == (1, 1)
    assert found.err == f"Looked at {from_} UTC.\n"


@pytest.mark.parametrize(
    ("times", "count"),
    [
        (("--at", "2023-11-14"), 1),
        (("--at", "2023-11-13"), 0),
        (("--at", "2023-11-15 +02:00"), 1),
        (("--at", "2023-11-14", "--since", "2023-11-14 22:00"), 1),
        (("--since", "2023-11-14", "--until", "2023-11-14"), 1),
        (("--since", "2023-11-13", "--until", "2023-11-14"), 0),
    ],
)
def test_history_can_be_queried_for_a_whole_day_or_part_of_a_day(served, shell, times, count):
    shell.token("a")  # on 2023-11-14 at 22:13:20, by the cluster's clock
    served.write_history()

    as_json, as_table = shell("history", *times, "-o", "json"), shell("history", *times)

    assert len(json.loads(as_json.out)) == count
    assert "Looked" not in as_json.err
    assert re.search(r"(?m)^Looked from 2023-11-1\d \d\d:00:00 UTC up to 2023-11-1", as_table.err)


# -- pipes and stdin


def test_lock_list_piped_into_head_exits_silently(shell):
    for number in range(30):
        shell.token(f"lock-{number}")
    script = f"{' '.join(PROGRAM)} lock list -o json --all | head -1; echo ${{PIPESTATUS[0]}}"

    done = subprocess.run(
        ["bash", "-c", script],
        capture_output=True,
        text=True,
        env=clean(shell.environment),
        check=False,
    )

    first, code = done.stdout.splitlines()
    assert (first, code in {"0", "141"}, done.stderr) == ("[", True, "")


def test_a_command_needs_no_stdin(shell):
    assert process("lock", "list", **shell.environment).code == 0
