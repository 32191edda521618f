"""A cluster change is previewed, requested once, and its result is reported accurately."""

import io
import json
import os
import signal

import pytest

from gorilla.cli.cluster.changes import apply_cluster_change
from gorilla.cli.cluster.impact import RequestedClusterChange, compute_impact
from gorilla.cli.cluster.status import wait_until_healthy, watch
from gorilla.cli.failures import CommandError, ExitCode
from gorilla.cli.terminal.output import Output
from gorilla.client.core.ports import NotSent
from gorilla.client.errors import ChangeRefused, OutcomeUnknown, Refusal, Unavailable
from gorilla.diagnosis.problems import QuorumStatus
from gorilla.wire.problem_body import ProblemBody
from tests.support.cli.cluster_views import FakeProbe, report, view


class FakeCli:
    """A fake ``CliState`` that captures the output, with a user who confirms or declines."""

    def __init__(self, *, form="table", says=True):
        self.stdout, self.stderr = io.StringIO(), io.StringIO()
        self.out = Output(form, color=False, stdout=self.stdout, stderr=self.stderr)
        self.questions = []
        self.says = says

    def confirm(self, question, *, yes):
        self.questions.append((question, yes))
        if not (yes or self.says):
            raise CommandError("Nothing was done.", ExitCode.CONFLICT)


def change_options(**changes):
    options = {"dry_run": False, "yes": False, "force": False, "watch": False, "timeout": 30.0}
    return {**options, **changes}


class ScriptedChange:
    """A fake change request that returns scripted results and records each ``dry_run`` flag."""

    def __init__(self, *answers):
        self.answers = list(answers)
        self.asked = []

    def __call__(self, *, dry_run, timeout, force):
        assert timeout == 30
        self.asked.append(dry_run)
        found = self.answers.pop(0)
        if isinstance(found, Exception):
            raise found
        return found


REMOVE = RequestedClusterChange(kind="remove", member="n3")
STEPS = ("remove n3",)


def change_refused_error(reason):
    problem = ProblemBody(
        type="urn:x", title="x", status=409, detail="No.", code="change_refused",
        error_message="No.", request_id="1", reason=reason,
    )  # fmt: skip
    return ChangeRefused(Refusal(code="change_refused", status=409, detail="No.", problem=problem))


def test_change_is_previewed_confirmed_and_applied_once():
    screen = FakeCli()
    ask = ScriptedChange(
        report("n1", "n2", steps=STEPS), report("n1", "n2", steps=STEPS, done=True)
    )

    apply_cluster_change(screen, FakeProbe(view(3)), REMOVE, ask, **change_options())

    assert ask.asked == [True, False]
    assert screen.questions == [("Fewer members may fail after this. Continue?", False)]
    assert "Steps:\n  1. remove n3" in screen.stderr.getvalue()
    assert screen.stdout.getvalue().startswith("Done:\n  remove n3\n")


def test_declined_confirmation_applies_no_change():
    screen, ask = FakeCli(says=False), ScriptedChange(report("n1", "n2", steps=STEPS))

    with pytest.raises(CommandError):
        apply_cluster_change(screen, FakeProbe(view(3)), REMOVE, ask, **change_options())

    assert ask.asked == [True]


def test_change_without_steps_needs_no_confirmation():
    screen, ask = FakeCli(says=False), ScriptedChange(report("n1", "n2", "n3"))

    apply_cluster_change(
        screen,
        FakeProbe(view(3)),
        RequestedClusterChange(kind="transfer", member="n1"),
        ask,
        **change_options(),
    )

    assert ask.asked == [True]
    assert screen.questions == []


@pytest.mark.parametrize("form", ["table", "json"])
def test_transfer_to_the_current_leader_is_reported_as_done(form):
    screen, ask = FakeCli(form=form), ScriptedChange(report("n1", "n2", "n3"))

    apply_cluster_change(
        screen,
        FakeProbe(view(3)),
        RequestedClusterChange(kind="transfer", member="id-n1"),
        ask,
        **change_options(),
    )

    told = screen.stdout.getvalue()
    if form == "json":
        assert json.loads(told)["done"] is True
    else:
        assert told.startswith("Nothing to do: n1 is already the leader.\n")


def test_dry_run_of_a_no_op_change_lists_no_steps():
    screen, ask = FakeCli(form="json"), ScriptedChange(report("n1", "n2", "n3"))

    apply_cluster_change(
        screen,
        FakeProbe(view(3)),
        RequestedClusterChange(kind="transfer", member="n1"),
        ask,
        **change_options(dry_run=True),
    )

    assert json.loads(screen.stdout.getvalue())["steps"] == []


def test_dry_run_json_has_the_quorum_at_each_stage():
    screen, ask = FakeCli(form="json"), ScriptedChange(report("n1", "n2", steps=STEPS))

    apply_cluster_change(screen, FakeProbe(view(3)), REMOVE, ask, **change_options(dry_run=True))

    assert json.loads(screen.stdout.getvalue())["stages"] == [
        {"when": "now", "members": ["n1", "n2", "n3"], "up": 3, "quorum": 2, "mayFail": 1},
        {"when": "after it", "members": ["n1", "n2"], "up": 2, "quorum": 2, "mayFail": 0},
    ]


def test_change_with_an_unknown_outcome_is_not_retried():
    screen = FakeCli()
    ask = ScriptedChange(report("n1", "n2", steps=STEPS), OutcomeUnknown("no response"))

    with pytest.raises(OutcomeUnknown):
        apply_cluster_change(screen, FakeProbe(view(3)), REMOVE, ask, **change_options(yes=True))

    assert ask.asked == [True, False]
    assert "Check gorilla cluster status" in screen.stderr.getvalue()


@pytest.mark.parametrize(("reason", "shown"), [("no_quorum", True), ("exists", False)])
def test_quorum_table_is_shown_only_for_a_no_quorum_refusal(reason, shown):
    screen, ask = FakeCli(), ScriptedChange(change_refused_error(reason))

    with pytest.raises(ChangeRefused):
        apply_cluster_change(
            screen, FakeProbe(view(3, down=("n2",))), REMOVE, ask, **change_options(yes=True)
        )

    assert ("no quorum" in screen.stderr.getvalue()) == shown
    assert ask.asked == [True]


def test_force_prints_a_warning_and_the_prompt_mentions_quorum_loss():
    screen = FakeCli()
    ask = ScriptedChange(
        report("n1", "n2", steps=STEPS), report("n1", "n2", steps=STEPS, done=True)
    )

    apply_cluster_change(
        screen, FakeProbe(view(3, down=("n2",))), REMOVE, ask, **change_options(force=True)
    )

    assert "--force skips the checks" in screen.stderr.getvalue()
    assert screen.questions[0][0].startswith("The cluster will have NO QUORUM.")


def test_no_change_is_requested_without_a_leader():
    ask = ScriptedChange()

    with pytest.raises(Unavailable, match="n1 knows no leader"):
        apply_cluster_change(
            FakeCli(), FakeProbe(view(3, leader=None)), REMOVE, ask, **change_options()
        )

    assert ask.asked == []


# -- watching


def test_waiting_for_health_reports_each_problem_once_until_healthy():
    cluster = FakeProbe(
        view(3, down=("n3",)), view(3, down=("n3",)), NotSent("connection refused"), view(3)
    )
    screen, pauses = FakeCli(), []

    wait_until_healthy(cluster, screen.out, pause=pauses.append)

    assert screen.stderr.getvalue().splitlines() == [
        "Waiting: n3 can't be reached.",
        "Waiting: No node responds (http://balancer:4000: connection refused). Nothing was done.",
        "The cluster is healthy.",
    ]
    assert len(pauses) == 3


def test_waiting_for_health_fails_after_its_time_limit():
    cluster = FakeProbe(view(3, down=("n3",)))
    screen, pauses = FakeCli(), []

    with pytest.raises(CommandError, match="Not healthy after 5 s: n3") as ended:
        wait_until_healthy(cluster, screen.out, limit_s=5, pause=pauses.append)

    assert ended.value.code == ExitCode.CONFLICT
    assert "itself was made" in str(ended.value)


@pytest.mark.parametrize("form", ["table", "json"])
def test_status_watch_prints_successive_pages_and_reports_an_outage(form):
    class Interrupted(FakeProbe):
        """Sends Ctrl-C during the fourth query."""

        def fetch_view(self, url, timeout_s):
            if len(self.asked) == 3:
                os.kill(os.getpid(), signal.SIGINT)
            return super().fetch_view(url, timeout_s)

    before = signal.getsignal(signal.SIGINT)
    cluster = Interrupted(view(3), NotSent("connection refused"), view(3, node="n1"))
    screen = FakeCli(form=form)

    assert watch(cluster, screen.out, 0.01) == signal.SIGINT

    assert signal.getsignal(signal.SIGINT) is before
    told = screen.stdout.getvalue()
    assert "\x1b" not in told
    if form == "json":
        pages = [json.loads(line) for line in told.splitlines()]
        assert [page.get("healthy") for page in pages[:3]] == [True, None, True]
        assert len(pages) in {3, 4}
    else:
        assert told.count("MEMBER") >= 2
        assert "unavailable: connection refused" in told


def make_change_spec(kind, member="", leaving=""):
    return RequestedClusterChange(kind=kind, member=member, leaving=leaving)


def stage_counts(stages):
    return [(when, stage.up, len(stage.members), stage.needed) for when, stage in stages.items()]


@pytest.mark.parametrize(
    ("count", "quorum", "tolerates"),
    [(1, 1, 0), (2, 2, 0), (3, 2, 1), (4, 3, 1), (5, 3, 2), (6, 4, 2), (7, 4, 3)],
)
def test_quorum_and_fault_tolerance_follow_from_the_cluster_size(count, quorum, tolerates):
    stage = QuorumStatus.of(view(count).members)

    assert (stage.needed, stage.tolerates, stage.spare_members) == (quorum, tolerates, tolerates)
    said = report(*stage.members)
    assert (said.quorum, said.tolerates) == (quorum, tolerates)


def test_adding_a_fourth_member_warns_that_fault_tolerance_does_not_grow():
    found = compute_impact(view(3), make_change_spec("add", "n4"), report("n1", "n2", "n3", "n4"))

    assert stage_counts(found.stages) == [("now", 3, 3, 2), ("after it", 4, 4, 3)]
    assert found.warnings == (
        "4 members tolerate the loss of 1, no more than 3 do. Use an odd number, such as 5.",
    )


def test_adding_a_fifth_member_gives_no_warning():
    found = compute_impact(
        view(4), make_change_spec("add", "n5"), report("n1", "n2", "n3", "n4", "n5")
    )

    assert stage_counts(found.stages) == [("now", 4, 4, 3), ("after it", 5, 5, 3)]
    assert found.warnings == ()


def test_a_member_that_is_added_again_changes_nothing():
    found = compute_impact(view(3), make_change_spec("add", "n3"), report("n1", "n2", "n3"))

    assert found.stages["now"].members == found.stages["after it"].members
    assert found.warnings == ()


def test_shrinking_to_two_members_warns_that_no_failure_is_tolerated():
    found = compute_impact(view(3), make_change_spec("remove", "id-n3"), report("n1", "n2"))

    assert stage_counts(found.stages) == [("now", 3, 3, 2), ("after it", 2, 2, 2)]
    assert found.reduces_fault_tolerance
    assert not found.loses_quorum
    assert found.warnings == (
        "Fewer members may fail than now: none instead of 1.",
        "Two members tolerate no loss: both must be up. Add a third one at once.",
        "n3 is up: its process will exit, and its data directory can't be used again.",
    )


def test_shrinking_to_one_member_warns_about_the_only_copy_of_the_data():
    found = compute_impact(view(2), make_change_spec("remove", "n2"), report("n1"))

    assert found.warnings[0] == "One member is left: its disk holds the only copy of the locks."


def test_replacing_a_dead_member_restores_fault_tolerance():
    found = compute_impact(
        view(3, down=("n3",)), make_change_spec("replace", "n4", "n3"), report("n1", "n2", "n4")
    )

    assert stage_counts(found.stages) == [
        ("now", 2, 3, 2),
        ("for a moment", 2, 2, 2),
        ("after it", 3, 3, 2),
    ]
    assert found.stages["after it"].members == ("n1", "n2", "n4")
    assert found.warnings == ()


def test_replacing_a_member_warns_that_both_remaining_members_must_stay_up():
    found = compute_impact(
        view(3), make_change_spec("replace", "n4", "n3"), report("n1", "n2", "n4")
    )

    assert "Between the two steps, for the length of one commit, n1 and n2 must be up." in (
        found.warnings
    )


def test_removing_a_live_member_while_another_is_down_gives_a_warning():
    found = compute_impact(
        view(5, down=("n5",)), make_change_spec("remove", "n4"), report("n1", "n2", "n3", "n5")
    )

    assert stage_counts(found.stages) == [("now", 4, 5, 3), ("after it", 3, 4, 3)]
    assert "Fewer members may fail than now: none instead of 1." in found.warnings
    assert "n5 can't be reached: did you mean that one?" in found.warnings


def test_removal_that_loses_the_quorum_gives_a_warning():
    found = compute_impact(view(3, down=("n3",)), make_change_spec("remove", "n2"), None)

    assert found.loses_quorum
    assert found.warnings[0] == (
        "1 of 2 members would be up, and 2 are needed: all requests would fail, and you could not "
        "undo the change."
    )


def test_removing_or_draining_the_leader_warns_of_the_leadership_transfer():
    for kind, leaving in (("remove", ""), ("drain", ""), ("replace", "n1")):
        found = compute_impact(
            view(3), make_change_spec(kind, "n4" if leaving else "n1", leaving), None
        )

        assert "n1 leads: it hands over leadership first" in " ".join(found.warnings)


@pytest.mark.parametrize(
    ("field", "words"), [("lagging", "n2 lags far behind"), ("slow_disk", "n2 has a far slower")]
)
def test_transfer_warns_of_a_slow_target(field, words):
    seen = view(3, members={"n2": {field: True}})

    [warning] = compute_impact(seen, make_change_spec("transfer", "n2"), None).warnings

    assert warning.startswith(words)
    assert compute_impact(seen, make_change_spec("transfer", "n3"), None).warnings == ()


def test_move_transfer_and_drain_show_a_single_quorum_stage():
    for kind in ("move", "transfer", "drain", "undrain"):
        found = compute_impact(view(3), make_change_spec(kind, "n2"), None)

        assert stage_counts(found.stages) == [("now", 3, 3, 2)]


def test_moving_a_running_member_warns_to_stop_it_first():
    up = compute_impact(view(3), make_change_spec("move", "n2"), None)
    down = compute_impact(view(3, down=("n2",)), make_change_spec("move", "n2"), None)

    assert [text for text in up.warnings if "Stop it first" in text]
    assert down.warnings == ()


def test_draining_warns_if_only_one_member_would_serve_requests():
    drained = {"n3": {"draining": True}}
    found = compute_impact(view(3, members=drained), make_change_spec("drain", "n2"), None)

    assert found.warnings == ("After this, only n1 gets new requests.",)
