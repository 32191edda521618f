"""``gorilla cluster``: shows the cluster, and changes its members and its leader."""

from collections.abc import Callable
from functools import partial
from typing import Any, Final

import click
from msgspec import structs

from gorilla.cli.cluster.changes import apply_cluster_change
from gorilla.cli.cluster.impact import RequestedClusterChange
from gorilla.cli.cluster.probe import fetch_leader_view, open_probe, query_members
from gorilla.cli.cluster.status import (
    build_member_table,
    build_status_document,
    format_survey,
    no_leader_remedy,
    watch as watch_status,
)
from gorilla.cli.failures import CommandError, ExitCode
from gorilla.cli.invocation import CliState, current_user
from gorilla.cli.options import CommandGroup, DurationType, flag, option
from gorilla.cli.policy import policy
from gorilla.cli.terminal.times import format_timestamp
from gorilla.text.quantities import format_duration
from gorilla.wire.membership import CHANGE_S_DEFAULT, CHANGE_S_MAX, CHANGE_S_MIN


@click.group(cls=CommandGroup)
def cluster() -> None:
    """Show the cluster, and change its members and its leader.

    Before a change is made, you see its steps and its effect on the quorum, and are asked to
    confirm. If a change fails, it is not retried automatically.
    """


cluster.add_command(policy)


# -- commands that show the cluster


@cluster.command(
    "status", examples=["gorilla cluster status", "gorilla cluster status --watch --interval 5"]
)
@flag("--watch", "Refresh the status until Ctrl-C.")
@option(
    "--interval SECONDS",
    "Time between two updates, with --watch.",
    DurationType(least=0.1),
    default=1,
)
@click.pass_obj
def status(cli: CliState, *, watch: bool, interval: float) -> int:
    """Show the leader, the members, how many members may fail, and what is wrong.

    The command asks all endpoints at the same time how they see the cluster, which takes at most
    four seconds. If there is no leader, or no endpoint responds, it shows what it could find out,
    and exits with 69.

    Alarms, such as the time without grants after a restore (the hold-off), are shown but don't
    change the exit code. To detect them in a script, use gorilla doctor.
    """
    probe = open_probe(cli)
    if watch:
        return 128 + watch_status(probe, cli.out, interval)
    survey = query_members(probe, cli.out.progress)
    cli.out.show(build_status_document(survey), *format_survey(survey))
    if survey.best_view is None:
        raise survey.no_view_error()
    return ExitCode.OK if survey.has_leader else ExitCode.UNAVAILABLE


@cluster.command("members", examples=["gorilla cluster members", "gorilla cluster members -o json"])
@click.pass_obj
def members(cli: CliState) -> int:
    """List the members with their addresses and ids.

    If there is no leader, the list shows the members as one node sees them, and the exit code is
    69.
    """
    survey = query_members(open_probe(cli), cli.out.progress)
    view = survey.best_view
    if view is None:
        raise survey.no_view_error()
    cli.out.show(view.members, build_member_table(view.members, with_addresses=True))
    if survey.has_leader:
        return ExitCode.OK
    cli.out.warn(f"there is no leader; this is what {view.node} knows. {no_leader_remedy(survey)}")
    return ExitCode.UNAVAILABLE


# -- commands that change the cluster


def _validate_timeout(_ctx: click.Context, _param: click.Parameter, value: float) -> float:
    if not CHANGE_S_MIN <= value <= CHANGE_S_MAX:
        raise click.BadParameter(f"must be {CHANGE_S_MIN:g} to {CHANGE_S_MAX:g} seconds")
    return value


_DRY_RUN_OPTION: Final = flag("--dry-run", "Show the steps of the change, but change nothing.")
_YES_OPTION: Final = flag("-y, --yes", "Do not ask for confirmation; required without a terminal.")
_WATCH_OPTION: Final = flag("--watch", "Afterwards, wait until the cluster is healthy.")
_TIMEOUT_OPTION: Final = option(
    "--timeout SECONDS",
    f"How long the change may take, up to {CHANGE_S_MAX:g} s.  [default: {CHANGE_S_DEFAULT:g}]",
    DurationType(),
    default=CHANGE_S_DEFAULT,
    show_default=False,
    callback=_validate_timeout,
)
_FORCE_OPTION: Final = flag(
    "--force",
    "Skip the checks that members are up and have caught up. This can leave the cluster "
    "permanently without a quorum.",
)
_peer_option: Final = partial(
    option, "--peer HOST:PORT", "The address at which the other members reach the node."
)
_http_option: Final = partial(option, "--http HOST:PORT", "Address of the node's REST API.")


def _add_change_options(command: Callable[..., None]) -> Callable[..., None]:
    return _DRY_RUN_OPTION(_YES_OPTION(_WATCH_OPTION(_TIMEOUT_OPTION(command))))


@cluster.command(
    "add",
    examples=[
        "gorilla cluster add n4 --peer 10.0.0.7:4100 --http 10.0.0.7:4000 --dry-run",
        "gorilla cluster add n4 --peer 10.0.0.7:4100 --http 10.0.0.7:4000 --watch",
    ],
)
@click.argument("name")
@_peer_option(required=True)
@_http_option(required=True)
@_add_change_options
@_FORCE_OPTION
@click.pass_obj
def add(cli: CliState, /, name: str, peer: str, http: str, **options: Any) -> None:
    """Add a node to the cluster.

    First start the new node, with the name NAME and an empty data directory. The node receives the
    cluster's data, and becomes a member once it has nearly caught up.
    """
    request = partial(cli.client().cluster.add, name, peer=peer, http=http)
    apply_cluster_change(
        cli, open_probe(cli), RequestedClusterChange(kind="add", member=name), request, **options
    )


@cluster.command(
    "replace",
    examples=[
        "gorilla cluster replace n3     # its disk is lost: same name, empty directory",
        "gorilla cluster replace n3 --with n4 --peer 10.0.0.9:4100 --http 10.0.0.9:4000",
    ],
)
@click.argument("member")
@option("--with NAME", "Name of the new node. [default: the name of MEMBER]", to="name")
@_peer_option()
@_http_option()
@_add_change_options
@_FORCE_OPTION
@click.pass_obj
def replace(
    cli: CliState,
    /,
    member: str,
    name: str | None,
    peer: str | None,
    http: str | None,
    **options: Any,
) -> None:
    """Replace a member with a new node.

    MEMBER is the name or id of the member that leaves.

    First start the new node, with an empty data directory. By default, the new node is expected to
    have the name and the addresses of MEMBER. Also use this command when a member has lost its
    disk: with an empty data directory, it counts as a new node.
    """
    seen = fetch_leader_view(open_probe(cli)).members
    old = next((one for one in seen if member in (one.id, one.name)), None)
    if old is None:
        names = ", ".join(one.name for one in seen)
        raise CommandError(f"No member has the name or id {member}. Members: {names}.")
    newcomer = name or old.name
    request = partial(
        cli.client().cluster.add,
        newcomer,
        peer=peer or old.peer,
        http=http or old.http,
        replaces=old.id,
    )
    change = RequestedClusterChange(kind="replace", member=newcomer, leaving=old.id)
    apply_cluster_change(cli, open_probe(cli), change, request, **options)


@cluster.command(
    "remove", examples=["gorilla cluster remove n4", "gorilla cluster remove n4 --yes"]
)
@click.argument("member")
@_add_change_options
@_FORCE_OPTION
@click.pass_obj
def remove(cli: CliState, /, member: str, **options: Any) -> None:
    """Remove a member from the cluster permanently.

    MEMBER is the member's name or id. The removed node exits, and its data directory can't be used
    again.
    """
    request = partial(cli.client().cluster.remove, member)
    apply_cluster_change(
        cli,
        open_probe(cli),
        RequestedClusterChange(kind="remove", member=member),
        request,
        **options,
    )


@cluster.command("move", examples=["gorilla cluster move n3 --peer 10.0.0.8:4100"])
@click.argument("member")
@_peer_option()
@_http_option()
@_add_change_options
@click.pass_obj
def move(cli: CliState, /, member: str, peer: str | None, http: str | None, **options: Any) -> None:
    """Change the addresses of a member.

    MEMBER is the member's name or id. Stop the node, run this command, then start the node with its
    new address.
    """
    if peer is None and http is None:
        raise click.UsageError("Give --peer, --http or both.")
    request = partial(cli.client().cluster.move, member, peer=peer, http=http)
    apply_cluster_change(
        cli, open_probe(cli), RequestedClusterChange(kind="move", member=member), request, **options
    )


@cluster.command("transfer", examples=["gorilla cluster transfer", "gorilla cluster transfer n2"])
@click.argument("member", required=False)
@_add_change_options
@_FORCE_OPTION
@click.pass_obj
def transfer(cli: CliState, /, member: str | None, **options: Any) -> None:
    """Transfer leadership to another member.

    MEMBER is the name or id of the new leader. The default is the member whose log is closest to
    the leader's, among those that are neither drained nor slow.
    """
    request = partial(cli.client().cluster.transfer, member)
    apply_cluster_change(
        cli,
        open_probe(cli),
        RequestedClusterChange(kind="transfer", member=member or ""),
        request,
        **options,
    )


@cluster.command("drain", examples=["gorilla cluster drain n2", "gorilla cluster drain n2 --yes"])
@click.argument("member")
@_add_change_options
@click.pass_obj
def drain(cli: CliState, /, member: str, **options: Any) -> None:
    """Keep requests and leadership away from a member.

    MEMBER is the member's name or id. The member's readiness check, /_ready, then fails, so load
    balancers send it no requests. The member still votes, and still serves requests that reach it.
    It stays drained until its process exits, or until you run gorilla cluster undrain.
    """
    request = partial(cli.client().cluster.drain, member)
    apply_cluster_change(
        cli,
        open_probe(cli),
        RequestedClusterChange(kind="drain", member=member),
        request,
        **options,
    )


@cluster.command("undrain", examples=["gorilla cluster undrain n2"])
@click.argument("member")
@_add_change_options
@click.pass_obj
def undrain(cli: CliState, /, member: str, **options: Any) -> None:
    """Stop draining a member.

    MEMBER is the member's name or id. Load balancers then send requests to the member again.
    """
    request = partial(cli.client().cluster.undrain, member)
    apply_cluster_change(
        cli,
        open_probe(cli),
        RequestedClusterChange(kind="undrain", member=member),
        request,
        **options,
    )


@cluster.command(
    "finalise", examples=["gorilla cluster finalise --dry-run", "gorilla cluster finalise"]
)
@_DRY_RUN_OPTION
@_YES_OPTION
@_TIMEOUT_OPTION
@click.pass_obj
def finalise(cli: CliState, /, timeout: float, *, dry_run: bool, yes: bool) -> None:
    """Finalise an upgrade, and turn on the features of the new release.

    This raises the cluster version, and can't be undone: afterwards, no member can run an older
    release. Every member must be up and run the new release. It is safe to repeat this command.
    """
    request = partial(cli.client().cluster.finalise, timeout=timeout)
    report = request(dry_run=True)
    if not report.steps:
        # A node finalises only to its own level, so an older one finds nothing to do.
        view = cli.client().cluster.status()
        newer = [
            one.name for one in view.members if (one.feature_level or 0) > view.cluster_version
        ]
        if newer:
            raise CommandError(
                "The upgrade is not finalised: a member runs an older release than "
                f"{', '.join(sorted(newer))}. Upgrade every member, and try again.",
                ExitCode.REFUSED,
            )
        cli.out.show(structs.replace(report, done=not dry_run), "The upgrade is already finalised.")
        return
    step = report.steps[0]
    plan = f"This will {step}. There is no way back: no member can run an older release afterwards."
    if dry_run:
        cli.out.show(report, plan)
        return
    cli.out.say(plan, "warn")
    cli.confirm("Finalise the upgrade?", yes=yes)
    cli.out.show(request(), "The upgrade is finalised.")


@cluster.command(
    "end-hold-off", examples=["gorilla cluster end-hold-off --reason 'all jobs were restarted'"]
)
@option(
    "--reason TEXT", "Why this is safe; recorded in the audit trail and the log.", required=True
)
@option("--by NAME", "The name to record as the author of this change. [default: your user@host]")
@_YES_OPTION
@click.pass_obj
def end_hold_off(cli: CliState, /, reason: str, by: str | None, *, yes: bool) -> None:
    """End the hold-off after a restore early, so that locks are granted again.

    A restored cluster grants no locks for some time, the hold-off, because jobs may still be using
    locks that are missing from the snapshot. Before you end the hold-off, make sure that every job
    that got a lock from the old cluster has stopped.

    If a client is still keeping a restored session alive, the hold-off lasts until the ttl of that
    session's last keepalive has passed.
    """
    cli.out.say(
        "Locks that the lost cluster granted after its snapshot are unknown here. If one of their "
        "holders is still at work, its lock can get a second holder.",
        "warn",
    )
    cli.confirm("End the hold-off?", yes=yes)
    report = cli.client().cluster.end_hold_off(by or current_user(), reason)
    if left := report.hold_off:
        text = (
            f"Locks are granted again in {format_duration(left.remaining)}, "
            f"at {format_timestamp(left.ends_at)} UTC, "
            "when the last keepalive of a restored session has run out. If its owner ends that "
            "session sooner, repeat this command."
        )
    elif report.shortened:
        text = "The hold-off is over. Jobs that were due meanwhile: gorilla job list --state missed"
    else:
        text = "No hold-off is running; nothing was changed."
    cli.out.show(report, text)
