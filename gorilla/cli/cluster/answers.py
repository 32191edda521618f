"""Reports which nodes answered a status request, and what to do if nobody leads. No I/O."""

from collections.abc import Sequence
from typing import Final

import msgspec

from gorilla.cli.cluster.evidence import Address, Around
from gorilla.cli.cluster.impact import stage_of
from gorilla.cli.terminal.tables import Cell, Column, Styled, Table, counted
from gorilla.diagnosis.members import is_up
from gorilla.wire.cluster import ClusterBody


class QueriedAddress(msgspec.Struct, frozen=True, kw_only=True, rename="camel"):
    """An address that was asked, as in ``-o json``."""

    url: str
    node: str | None = None
    """The node that answered; null if none did."""
    role: str | None = None
    term: int | None = None
    leader: str | None = None
    """The leader according to this node."""
    failure: str | None = None


def queried_addresses(answers: Sequence[Address]) -> tuple[QueriedAddress, ...]:
    """Return the answers in the form for programs."""
    return tuple(map(_queried_address, answers))


def _queried_address(one: Address) -> QueriedAddress:
    view = one.view
    if view is None:
        return QueriedAddress(url=one.url, failure=one.failure)
    leader = None if view.leader is None else view.leader.name
    return QueriedAddress(
        url=one.url, node=view.node, role=view.role, term=view.term, leader=leader
    )


_REFUSED: Final = (
    "The nodes refuse this client; gorilla context show says where its token comes from."
)
_STARTING: Final = "No node has started yet; their logs have the details."
_SILENT: Final = (
    "No node answers. Check that the nodes are running and that the endpoints are right; "
    "gorilla context show says where they come from."
)


def remedy_of(around: Around) -> str:
    """Return what to do if nobody leads, or an empty text if somebody does."""
    best = around.best
    if best is None:
        is_starting = any(one.starting for one in around.addresses)
        return _REFUSED if around.denied else _STARTING if is_starting else _SILENT
    if around.has_leader:
        return ""
    if not best.cluster_id:
        return f"{best.node} is not in a cluster yet; its log has the details."
    starting = [one.view.node for one in around.addresses if one.view and one.view.starting]
    if starting:
        return (
            f"Still starting: {', '.join(starting)}. This takes a while if there are many locks; "
            "try again in a moment."
        )
    answering = {one.view.node for one in around.addresses if one.view is not None}
    # What a node says of the others is some seconds old, so our own answers count too.
    down = [one.name for one in best.members if one.name not in answering or not is_up(one)]
    missing = stage_of(best).quorum - (len(best.members) - len(down))
    if missing <= 0:
        return (
            "Enough members are up to elect a leader, which takes a few seconds. If there is "
            "still none, check their logs and run gorilla doctor."
        )
    more = counted(missing, "more member")
    return (
        f"Without a quorum, all requests fail, but nothing is lost. Start {_either(down)}, or "
        f"repair the network to it: {more} must be up. Only if their disks are lost for good: "
        "gorilla snapshot restore."
    )


def _either(names: Sequence[str]) -> str:
    return " or ".join([", ".join(names[:-1]), names[-1]] if len(names) > 1 else names)


def answers_table(answers: Sequence[Address]) -> Table:
    """Return a table of the addresses and what each answer says about the leader."""
    columns = [
        Column("ASKED", flexible=True),
        Column("NODE"),
        Column("SAYS", flexible=True),
    ]
    return Table(columns, [_answer_row(one) for one in answers])


def _answer_row(one: Address) -> list[Cell]:
    view = one.view
    if one.starting is not None:
        node = None if view is None else view.node
        return [one.url, node, Styled(f"it is starting: {one.starting}", "warn")]
    if view is None:
        what = "refused" if one.is_denied else "no answer"
        return [one.url, None, Styled(f"{what}: {one.failure.rstrip('.')}", "bad")]
    if view.leader is None:
        says = Styled(f"no leader in term {view.term}, {_up_in_words(view)}", "bad")
    elif view.role == "leader":
        says = Styled(f"it leads term {view.term}, {_up_in_words(view)}", "good")
    else:
        says = Styled(f"{view.leader.name} leads term {view.term}", "")
    return [one.url, view.node, says]


def _up_in_words(view: ClusterBody) -> str:
    stage = stage_of(view)
    return f"{stage.up} of {len(stage.members)} members up"
