"""``gorilla lock force-release`` and ``lift-gap`` affect only the intended holds."""

import json

from gorilla.cli.failures import ExitCode
from tests.support.cli.invoking import Terminal

FORCE = ("lock", "force-release", "a", "--reason", "it hangs")


def fencing_tokens(shell, resource: str = "a") -> dict[str, str]:
    """Return the fencing token of each holder."""
    holders = shell.json("lock", "show", resource)["holders"]
    return {one["owner"]: str(one["fencingToken"]) for one in holders}


def test_force_release_spares_a_holder_that_arrives_after_the_prompt(shell):
    token = shell.token("a", "--owner", "hung", "--reason", "release 4.2")

    terminal = Terminal(*FORCE, columns=200, **shell.environment)
    terminal.wait_for(r"Take a away from hung \(since 20.* UTC, for: release 4\.2, .* left\)\? \[")
    shell.done("lock", "release", "a", token)
    healthy = shell.token("a", "--owner", "healthy")
    terminal.type("y\n")

    assert terminal.end() == ExitCode.CONFLICT
    assert "'healthy' has the lock" in terminal.text
    assert shell("lock", "status", "a", healthy).code == 0


def test_confirmed_force_release_ends_exactly_the_listed_holds(shell):
    for owner in ("ann", "bob"):
        shell.token("a", "--owner", owner, "--shared")

    terminal = Terminal(*FORCE, columns=200, **shell.environment)
    terminal.wait_for(r"away from ann \(.*\), bob \(.*\)\? \[")
    shell.token("a", "--owner", "cay", "--shared")
    terminal.type("y\n")

    assert terminal.end() == 0
    assert "Took a away from 2 holders." in terminal.text
    assert list(fencing_tokens(shell)) == ["cay"]


def test_force_release_with_a_fencing_token_ends_only_that_hold(shell):
    for owner in ("ann", "bob"):
        shell.token("a", "--owner", owner, "--shared")
    ann = fencing_tokens(shell)["ann"]

    forced = shell(*FORCE, "--fencing-token", ann, "--yes", "-o", "json")
    again = shell(*FORCE, "--fencing-token", ann, "--yes")
    everybody = shell(*FORCE, "--yes")

    released = json.loads(forced.out)["released"]
    assert released == [{"owner": "ann", "fencingToken": int(ann)}]
    assert (again.code, again.out) == (ExitCode.CONFLICT, "")
    assert f"The hold with fencing token {ann} has ended: 'bob' has the lock" in again.err
    assert (everybody.code, everybody.err) == (0, "Took a away from 1 holder.\n")
    assert shell(*FORCE, "--fencing-token", ann, "--yes").code == ExitCode.NOT_FOUND


def test_waiving_the_minimum_gap_between_grants_emits_an_event(shell):
    shell.done("policy", "set", "a", "--min-gap", "30d", "--failed-runs-do-not-count")
    shell.done("lock", "release", "a", shell.token("a", "--owner", "ann"))
    lift = ("lock", "lift-gap", "a", "--reason", "the wrong month", "--by", "eve")

    refused = shell("lock", "acquire", "a", "--timeout", "9")
    lifted = shell(*lift)
    again = shell(*lift)
    events = shell.done("lock", "watch", "--since", "0", "--type", "gap_lifted", "--count", "1")

    assert refused.code == ExitCode.CONFLICT
    assert "The policy of 'a' allows the next grant in" in refused.err
    assert (lifted.code, lifted.out) == (0, "")
    assert again.code == ExitCode.NOT_FOUND
    assert events.split()[2:] == ["gap_lifted", "a", "eve", "the", "wrong", "month"]
    assert "30d after success" in shell.done("policy", "list")
    shell.token("a", "--owner", "bob")


def test_a_lock_delay_follows_a_forced_release_and_is_explained(shell):
    table = shell.done("policy", "set", "a", "--lock-delay", "10m")
    shell.token("a", "--owner", "ann")

    forced = shell(*FORCE, "--yes")
    refused = shell("lock", "acquire", "a", "--timeout", "9")
    explained = shell.done("lock", "explain", "a")
    shell.done("lock", "lift-gap", "a", "--reason", "ann has stopped")

    assert "10m" in table
    assert "Its policy keeps it free for " in forced.err
    assert refused.code == ExitCode.CONFLICT
    assert "'ann' lost 'a' without a release" in refused.err
    assert "'ann' lost it without a release" in explained
    shell.token("a", "--owner", "bob")


def test_failed_command_does_not_delay_the_next_grant_if_the_policy_ignores_failures(shell):
    run = ("run", "bill", "--no-wait", "--")
    shell.done("policy", "set", "bill", "--min-gap", "30d", "--failed-runs-do-not-count")

    codes = [shell(*run, *command).code for command in (["false"], ["no-such-command"], ["true"])]
    refused = shell(*run, "true")
    shell.done("policy", "drop", "bill")

    assert codes == [1, 127, 0]
    assert "The policy of 'bill' allows the next grant in" in refused.err
    assert shell(*run, "true").code == 0
