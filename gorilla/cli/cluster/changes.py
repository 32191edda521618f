"""Applies a cluster change: shows its effects, asks for confirmation, and reports the result."""

from collections.abc import Callable
from typing import Any, Final

import msgspec

from gorilla.cli.cluster.impact import (
    ChangeImpact,
    RequestedClusterChange,
    build_plan_document,
    compute_impact,
    format_change_report,
    format_plan,
)
from gorilla.cli.cluster.probe import ClusterProbe, fetch_leader_view
from gorilla.cli.cluster.status import wait_until_healthy
from gorilla.cli.invocation import CliState
from gorilla.cli.terminal.output import terminal_width
from gorilla.cli.terminal.tables import render_view
from gorilla.client.errors import ChangeRefused, OutcomeUnknown, Unavailable
from gorilla.wire.membership import ChangeReportBody

_FORCE_WARNING: Final = (
    "--force skips the checks that members are up and have caught up. If this leaves the cluster "
    "without a quorum, all requests fail, and only a restore brings it back."
)
_UNKNOWN_OUTCOME_ADVICE: Final = (
    "The change may have been made, or may still be made. Check gorilla cluster status. You can "
    "request it again: what is already done is not repeated."
)

_NO_QUORUM_REASON: Final = "no_quorum"
"""The reason code with which the cluster refuses a change that would lose the quorum. For other
refusals, the change's effect on the quorum is not shown."""


def apply_cluster_change(
    cli: CliState,
    probe: ClusterProbe,
    change: RequestedClusterChange,
    request: Callable[..., ChangeReportBody],
    *,
    dry_run: bool,
    yes: bool,
    watch: bool,
    **options: Any,
) -> None:
    """Apply a change by calling ``request``, a method of ``client.cluster``, with ``options``.

    The request is sent only once. After a failure, the user decides whether to repeat it.

    Raises:
        CommandError: The user did not agree, or the cluster was not healthy in time.
        GorillaError: There is no leader, the change was refused, or its outcome is unknown.

    """
    view = fetch_leader_view(probe)
    if view.leader is None:
        raise Unavailable(f"{view.node} knows no leader, and changes need one")
    try:
        report = request(dry_run=True, **options)
    except ChangeRefused as error:
        if error.reason == _NO_QUORUM_REASON:
            _print_plan(cli, compute_impact(view, change, None), None)
        raise
    impact = compute_impact(view, change, report)
    if dry_run:
        cli.out.show(build_plan_document(impact, report), *format_plan(impact, report))
        return
    if report.steps:
        _print_plan(cli, impact, report)
        if options.get("force"):
            cli.out.say(_FORCE_WARNING, "bad")
        cli.confirm(_confirmation_question(impact), yes=yes)
        cli.out.say(f"Making the change, for at most {options['timeout']:g} s…", "dim")
        try:
            report = request(dry_run=False, **options)
        except OutcomeUnknown:
            cli.out.say(_UNKNOWN_OUTCOME_ADVICE, "warn")
            raise
    else:
        # The cluster is already in the desired state, so there is nothing to confirm or to do.
        report = msgspec.structs.replace(report, done=True)
    leader = view.leader.name if change.kind == "transfer" else None
    cli.out.show(report, *format_change_report(report, leader))
    if watch:
        wait_until_healthy(probe, cli.out)


def _print_plan(cli: CliState, impact: ChangeImpact, report: ChangeReportBody | None) -> None:
    for view in format_plan(impact, report, warnings=False):
        cli.out.say("\n".join([*render_view(view, terminal_width()), ""]))
    for text in impact.warnings:
        cli.out.say("\n".join(render_view(f"! {text}", terminal_width())), "warn")


def _confirmation_question(impact: ChangeImpact) -> str:
    if impact.loses_quorum:
        return "The cluster will have NO QUORUM. Continue anyway?"
    return (
        "Fewer members may fail after this. Continue?"
        if impact.reduces_fault_tolerance
        else "Continue?"
    )
