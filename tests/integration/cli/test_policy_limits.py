"""``gorilla policy set --limit``, and what the other commands show of it, on the real API."""

import shlex

import pytest

from gorilla.cli.failures import ExitCode


def acquire(shell, owner: str, limit: int):
    return shell(
        "lock", "acquire", "pool/a", "--owner", owner, "--limit", str(limit), "--timeout", "600"
    )


def explain(shell) -> str:
    return " ".join(shell.done("lock", "explain", "pool/a").split())


def test_a_refused_limit_names_the_policy_that_lets_old_and_new_workers_run(shell):
    acquire(shell, "old", 2)
    before = explain(shell)
    refused = acquire(shell, "new", 3)

    made = shell("policy", "set", "pool/", "--limit", "3")

    assert "Its limit is 2, as requested." in before
    assert "gorilla policy set pool/a --limit N" in refused.err
    assert "limit 3" in made.out
    assert [acquire(shell, owner, limit).code for owner, limit in (("new", 3), ("b", 2))] == [0, 0]
    assert "The policy for 'pool/' sets its limit to 3." in explain(shell)
    shown = shell.done("lock", "show", "pool/a")
    assert ("held by 3 of 3" in shown, shown.count("limit 2")) == (True, 2)
    assert "limit 3 (requested: 2)" in shell.done("lock", "list")
    state, listed = shell.json("lock", "show", "pool/a"), shell.json("lock", "list")[0]
    assert [holder["limit"] for holder in state["holders"]] == [2, 3, 2]
    assert state["limitInForce"] == listed["limitInForce"] == {"limit": 3, "policy": "pool/"}

    shell.done("policy", "drop", "pool/")
    assert shell.json("lock", "explain", "pool/a")["limitInForce"] == {"limit": 2}


def test_a_limit_above_max_holders_is_refused_and_changes_nothing(shell):
    refused = shell("policy", "set", "pool/", "--limit", "3", "--max-holders", "2")

    assert refused.code == ExitCode.USAGE
    assert "must not be above" in refused.err
    assert shell.json("policy", "list") == []


def test_a_throttle_names_the_rules_that_it_hides_or_drops_and_the_locks_that_it_misses(shell):
    rules = ["--lock-delay", "30s", "--no-reuse", "--owner", "ci-*"]
    shell.done("policy", "set", "pool/", *rules)

    hiding = shell("policy", "set", "pool/a", "--limit", "1")
    dropping = shell("policy", "set", "pool/", "--limit", "1", "--no-reuse")
    restoring = shell("policy", "set", "pool/", "--limit", "1", *rules)

    hidden = "hides rules of the policy for 'pool/': --lock-delay 30s --no-reuse --owner 'ci-*'."
    assert hidden in hiding.err
    assert "drops rules of the previous policy: --lock-delay 30s --owner 'ci-*'." in dropping.err
    assert "have a policy of their own: 'pool/a'." in dropping.err
    assert "rules" not in restoring.err


@pytest.mark.parametrize("rules", [[], ["--no-rules"], ["--owner", "ci-*", "--lock-delay", "30s"]])
def test_a_throttle_names_the_locks_whose_limit_it_raises_and_the_undo_works(shell, rules):
    if rules:
        shell.done("policy", "set", "exports/", *rules)
    shell.done("policy", "set", "exports/own", "--no-rules")
    for name, limit in (("pdf", "10"), ("erp", "2"), ("same", "4"), ("one", "1"), ("own", "2")):
        shell.done(
            "lock", "acquire", f"exports/{name}", "--owner=ci-1", "--limit", limit, "--timeout=600"
        )
    before = shell.json("policy", "list")

    lines = shell("policy", "set", "exports/", "--limit", "4").err.splitlines()
    shell.done(*shlex.split(lines[-1].partition(": gorilla ")[2]))

    assert [line for line in lines if ": from " in line] == ["  'exports/erp': from 2 to 4"]
    assert shell.json("policy", "list") == before
    assert "raised" not in shell("policy", "set", "exports/pdf", "--limit", "4").err
