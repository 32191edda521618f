"""Which changes of the cluster are refused, and the steps of those that are not."""

import msgspec
import pytest

from gorilla.consensus.membership.plan import (
    LAG_ENTRIES_MAX,
    LeaderView,
    MemberState,
    is_change_in_effect,
    plan,
    resolve_replaced_member_id,
    split_off_completed_steps,
)
from gorilla.service.errors import ChangeRefusedError, MemberNotFoundError
from gorilla.service.ports import (
    AddMember,
    DrainMember,
    Member,
    MoveMember,
    RemoveMember,
    TransferLeadership,
)


def member(name):
    return Member(id=f"id-{name}", name=name, peer=f"{name}:1", http=f"{name}:2")


def cluster(names="abc", *, down="", behind=None, drained="", lossy="", **more):
    members = tuple(
        MemberState(
            member(n), n not in down, (behind or {}).get(n, 0), n in drained, n not in lossy
        )
        for n in names
    )
    return LeaderView(f"id-{names[0]}", members, **more)


def add(name="d", **more):
    return AddMember(**({"name": name, "peer": f"{name}:1", "http": f"{name}:2"} | more))


def steps(plan_):
    return [
        (
            type(s).__name__,
            getattr(s, "kind", None),
            getattr(s, "member", getattr(s, "to", None)).name,
        )
        for s in plan_.steps
    ]


@pytest.mark.parametrize(
    ("reason", "seen", "change"),
    [
        ("under_way", cluster(has_pending_change=True), RemoveMember(member="b")),
        ("exists", cluster(newcomer="id-x"), add("b", peer="x:1", http="x:2")),
        ("exists", cluster(newcomer="id-d"), add(peer="b:1")),
        ("exists", cluster(newcomer="id-d"), add(http="b:1")),
        ("exists", cluster(newcomer="id-b"), add()),
        ("exists", cluster(newcomer="id-d"), add(http="d:1")),
        ("exists", cluster(newcomer="id-d"), add(peer="B.:1")),
        ("exists", cluster(newcomer="id-d"), add(peer="localhost:1", http="127.0.0.1:1")),
        ("exists", cluster(), MoveMember(member="a", http="C:2")),
        ("exists", cluster(), MoveMember(member="a", http="A:1")),
        ("exists", cluster(), MoveMember(member="a", http="c:2")),
        ("exists", cluster(), MoveMember(member="a", http="a:1")),
        ("removed", cluster(newcomer="id-d", removed=frozenset({"id-d"})), add()),
        ("newcomer_not_up", cluster(), add()),
        ("last_member", cluster("a"), RemoveMember(member="a")),
        ("last_member", cluster("a", newcomer="id-d"), add(replaces="a")),
        ("unreachable", cluster(down="b"), TransferLeadership(to="b")),
        ("unreachable", cluster(down="bc"), TransferLeadership()),
        ("unreachable", cluster(down="b"), DrainMember(member="b", draining=True)),
        ("last_serving", cluster(down="bc"), DrainMember(member="a", draining=True)),
        (
            "last_serving",
            cluster("abc", down="c", drained="b"),
            DrainMember(member="a", draining=True),
        ),
        # A member that is recovering from data loss has no vote, and needs a majority of the
        # others.
        ("no_quorum", cluster(lossy="b"), RemoveMember(member="c")),
        ("no_quorum", cluster(lossy="b", newcomer="id-d"), add(replaces="c")),
        ("not_caught_up", cluster(lossy="b"), TransferLeadership(to="b")),
        ("last_serving", cluster(lossy="b", down="c"), DrainMember(member="a", draining=True)),
    ],
)
def test_invalid_change_is_refused_even_with_force(reason, seen, change):
    for force in (False, True):
        with pytest.raises(ChangeRefusedError) as refused:
            plan(seen, change, force=force)
        assert refused.value.reason == reason


@pytest.mark.parametrize(
    ("reason", "seen", "change"),
    [
        ("no_quorum", cluster(down="c"), RemoveMember(member="b")),
        ("no_quorum", cluster("abcd", down="cd", newcomer="id-e"), add("e", replaces="b")),
        ("no_quorum", cluster("abcde", down="cde", newcomer="id-f"), add("f")),
        ("no_quorum", cluster("abcde", down="c", lossy="d"), RemoveMember(member="b")),
        ("not_caught_up", cluster(behind={"b": LAG_ENTRIES_MAX + 1}), TransferLeadership(to="b")),
    ],
)
def test_force_skips_the_checks_that_only_protect_availability(reason, seen, change):
    with pytest.raises(ChangeRefusedError) as refused:
        plan(seen, change, force=False)
    assert refused.value.reason == reason
    assert plan(seen, change, force=True).steps


@pytest.mark.parametrize(
    "change",
    [
        RemoveMember(member="z"),
        MoveMember(member="z"),
        TransferLeadership(to="z"),
        add(replaces="z"),
    ],
)
def test_change_of_an_unknown_member_raises_member_not_found(change):
    with pytest.raises(MemberNotFoundError, match="'z'"):
        plan(cluster(newcomer="id-d"), change, force=True)


def test_new_node_is_a_learner_before_it_becomes_a_voter():
    made = plan(cluster(newcomer="id-d"), add(), force=False)
    assert steps(made) == [("AddLearner", None, "d"), ("ProposeChange", "add", "d")]
    report = made.report(done=False)
    assert [m.name for m in report.members] == list("abcd")
    assert (report.done, report.quorum, report.tolerates) == (False, 3, 1)


def test_dead_member_is_removed_only_after_its_replacement_has_caught_up():
    made = plan(cluster(down="c", newcomer="id-n"), add("n", replaces="c"), force=False)
    assert steps(made) == [
        ("AddLearner", None, "n"),
        ("ProposeChange", "rem", "c"),
        ("ProposeChange", "add", "n"),
    ]
    assert [m.name for m in made.members] == list("abn")


def test_replacement_may_reuse_the_name_and_addresses_of_the_old_member():
    made = plan(cluster(down="c", newcomer="id-new"), add("c", replaces="id-c"), force=False)
    assert [m.id for m in made.members] == ["id-a", "id-b", "id-new"]


def test_removed_leader_hands_over_to_the_most_up_to_date_member():
    made = plan(cluster(behind={"b": 3}), RemoveMember(member="id-a"), force=False)
    assert steps(made) == [("HandOverLeadership", None, "c"), ("ProposeChange", "rem", "a")]
    assert [str(step) for step in made.steps] == ["hand leadership over to c", "remove a"]


def test_leadership_transfer_avoids_a_member_recovering_from_data_loss():
    made = plan(cluster(behind={"c": 3}, lossy="b"), TransferLeadership(), force=False)
    assert steps(made) == [("HandOverLeadership", None, "c")]


def test_leadership_transfer_avoids_a_slow_member():
    seen = cluster(behind={"c": 3})
    leader, slow, fast = seen.members
    members = (leader, msgspec.structs.replace(slow, is_slow=True), fast)
    made = plan(msgspec.structs.replace(seen, members=members), TransferLeadership(), force=False)
    assert steps(made) == [("HandOverLeadership", None, "c")]


def test_member_recovering_from_data_loss_can_be_replaced():
    made = plan(cluster(lossy="b", newcomer="id-n"), add("n", replaces="b"), force=False)
    assert steps(made) == [
        ("AddLearner", None, "n"),
        ("ProposeChange", "rem", "b"),
        ("ProposeChange", "add", "n"),
    ]


def test_a_dead_member_of_three_can_be_removed():
    made = plan(cluster(down="c"), RemoveMember(member="c"), force=False)
    assert steps(made) == [("ProposeChange", "rem", "c")]
    assert made.report(done=True).tolerates == 0


def test_move_changes_only_the_given_address():
    made = plan(cluster(), MoveMember(member="b", peer="new:1"), force=False)
    assert made.steps[0].member == msgspec.structs.replace(member("b"), peer="new:1")
    assert plan(cluster(), MoveMember(member="b", peer="b:1"), force=False).steps == ()


def test_a_transfer_to_the_leader_itself_has_no_steps():
    assert plan(cluster(), TransferLeadership(to="a"), force=False).steps == ()
    assert steps(plan(cluster(), TransferLeadership(to="b"), force=False)) == [
        ("HandOverLeadership", None, "b")
    ]


def replaced(name="c"):
    """Return the leader's view after a new node has replaced the member of the same name."""
    seen = cluster()
    new = msgspec.structs.replace(member(name), id="id-new")
    members = (*(one for one in seen.members if one.member.name != name), MemberState(new))
    return msgspec.structs.replace(seen, members=members)


def test_same_name_replacement_is_complete_only_when_the_member_id_has_changed():
    change = resolve_replaced_member_id(
        add("c", replaces="c"), [one.member for one in cluster().members]
    )
    assert change.replaces == "id-c"
    assert not is_change_in_effect(cluster(), change)
    assert not is_change_in_effect(cluster("ab"), change)
    assert is_change_in_effect(replaced(), change)


def test_resumed_change_skips_the_completed_removal():
    change = add(replaces="id-c")
    assert split_off_completed_steps(cluster(), change) == (change, ())
    assert split_off_completed_steps(cluster("ab"), change) == (add(), ("remove id-c",))
    assert is_change_in_effect(cluster("ab"), RemoveMember(member="c"))
    assert not is_change_in_effect(cluster(), RemoveMember(member="c"))


def test_member_with_duplicate_addresses_can_change_one_address_at_a_time():
    twin = Member(id="id-z", name="z", peer="B:1", http="B:2")
    seen = LeaderView("id-a", (*cluster().members, MemberState(twin)))

    moved = plan(seen, MoveMember(member="z", http="z:2"), force=False)

    assert (moved.members[-1].peer, moved.members[-1].http) == ("B:1", "z:2")
