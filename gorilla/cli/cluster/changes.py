"""Makes a change of the cluster: shows its effects, asks for consent, and reports the result."""

from typing import Final, Protocol

import msgspec

from gorilla.cli.cluster.impact import Kind, Outlook, Stage, Wanted, outlook
from gorilla.cli.cluster.probe import ClusterProbe, leaders_view
from gorilla.cli.cluster.status import plan_views, report_views, until_healthy
from gorilla.cli.invocation import Cli
from gorilla.cli.terminal.output import terminal_width
from gorilla.cli.terminal.tables import laid_out
from gorilla.client.errors import ChangeRefused, OutcomeUnknown, Unavailable
from gorilla.wire.cluster import ClusterBody
from gorilla.wire.membership import ChangeReportBody

_STERN: Final = (
    "--force skips the checks that members are up and have caught up. If this leaves the cluster "
    "without a quorum, all requests fail, and only a restore brings it back."
)


_NO_QUORUM: Final = "no_quorum"
"""The only reason for a refusal that the outlook explains."""


class CommonOptions(msgspec.Struct, frozen=True, kw_only=True):
    """The common options of all changes."""

    dry_run: bool
    yes: bool
    force: bool
    watch: bool
    timeout_s: float


class StageBody(msgspec.Struct, frozen=True, kw_only=True, rename="camel"):
    """The quorum at one stage of a change, as in ``-o json``."""

    when: str
    members: tuple[str, ...]
    up: int
    quorum: int
    may_fail: int


class PlanBody(msgspec.Struct, frozen=True, kw_only=True, rename="camel"):
    """The document that ``--dry-run -o json`` prints."""

    steps: tuple[str, ...]
    stages: tuple[StageBody, ...]
    warnings: tuple[str, ...]


class Ask(Protocol):
    """A function that requests the change."""

    def __call__(self, *, dry_run: bool) -> ChangeReportBody:
        """Request the change once."""


def change(cli: Cli, looker: ClusterProbe, wanted: Wanted, how: CommonOptions, ask: Ask) -> None:
    """Make a change.

    It is requested only once. After a failure, the user decides whether to repeat it.

    Args:
        cli: The command line.
        looker: The probe for the state of the cluster.
        wanted: The change, for the outlook.
        how: The options of the change.
        ask: Requests the change.

    Raises:
        CommandError: The user did not agree, or the cluster was not healthy in time.
        GorillaError: There is no leader, the change was refused, or its outcome is unknown.

    """
    view = leaders_view(looker)
    if view.leader is None:
        raise Unavailable(f"{view.node} knows no leader, and changes need one")
    try:
        report = ask(dry_run=True)
    except ChangeRefused as error:
        if error.reason == _NO_QUORUM:
            _tell(cli, outlook(view, wanted, None), None)
        raise
    found = outlook(view, wanted, report)
    if how.dry_run:
        cli.out.show(_plan_body(found, report), *plan_views(found, report))
        return
    if report.steps:
        _tell(cli, found, report)
        if how.force:
            cli.out.say(_STERN, "bad")
        cli.confirm(_question(found), yes=how.yes)
        cli.out.say(f"Making the change, for at most {how.timeout_s:g} s…", "dim")
        report = _made(cli, ask)
    else:
        # The cluster is already as wanted, so there is nothing to confirm or to do.
        report = msgspec.structs.replace(report, done=True)
    cli.out.show(report, *report_views(report, _already(view, wanted)))
    if how.watch:
        until_healthy(looker, cli.out)


def _already(view: ClusterBody, wanted: Wanted) -> str:
    """Describe the existing state if there was nothing to do."""
    if wanted.kind is Kind.TRANSFER and view.leader is not None:
        return f"{view.leader.name} is already the leader"
    return "the cluster is already in this state"


def _made(cli: Cli, ask: Ask) -> ChangeReportBody:
    try:
        return ask(dry_run=False)
    except OutcomeUnknown:
        cli.out.say(
            "The change may have been made, or may still be made. Check gorilla cluster status. "
            "You can request it again: what is already done is not repeated.",
            "warn",
        )
        raise


def _tell(cli: Cli, found: Outlook, report: ChangeReportBody | None) -> None:
    for view in plan_views(found, report, warnings=False):
        cli.out.say("\n".join([*laid_out(view, terminal_width()), ""]))
    for text in found.warnings:
        cli.out.say("\n".join(laid_out(f"! {text}", terminal_width())), "warn")


def _question(found: Outlook) -> str:
    if found.loses_quorum:
        return "The cluster will have NO QUORUM. Continue anyway?"
    return "Fewer members may fail after this. Continue?" if found.bears_less else "Continue?"


def _plan_body(found: Outlook, report: ChangeReportBody) -> PlanBody:
    return PlanBody(
        steps=report.steps, stages=tuple(map(_stage_body, found.stages)), warnings=found.warnings
    )


def _stage_body(stage: Stage) -> StageBody:
    return StageBody(
        when=stage.when,
        members=stage.members,
        up=stage.up,
        quorum=stage.quorum,
        may_fail=stage.spare,
    )
