"""``gorilla cluster``: shows the cluster, and changes its members and its leader."""

from collections.abc import Callable
from functools import partial
from typing import Any, Final

import click

from gorilla.cli.cluster.changes import CommonOptions, change
from gorilla.cli.cluster.impact import Kind, Wanted
from gorilla.cli.cluster.probe import leaders_view, looker_of, query_members
from gorilla.cli.cluster.status import (
    around_views,
    document_of,
    member_table,
    remedy_of,
    watch as watched,
)
from gorilla.cli.failures import CommandError, Exit
from gorilla.cli.invocation import Cli
from gorilla.cli.options import Noun, Seconds, flag, option
from gorilla.cli.policy import policy
from gorilla.wire.membership import CHANGE_S_DEFAULT, CHANGE_S_MAX, CHANGE_S_MIN, ChangeReportBody

_INTERVAL_S_MIN: Final = 0.1


@click.group(cls=Noun)
def cluster() -> None:
    """Show the cluster, and change its members and its leader.

    Before a change is made, you see its steps and its effect on the quorum, and are asked to
    confirm. A change is tried only once: if it fails, you decide what to do.
    """


cluster.add_command(policy)


# -- showing


@cluster.command(
    "status", examples=["gorilla cluster status", "gorilla cluster status --watch --interval 5"]
)
@flag("--watch", "Keep showing it until Ctrl-C.")
@option(
    "--interval SECONDS",
    "Time between two updates, with --watch.",
    Seconds(least=_INTERVAL_S_MIN),
    default=1,
)
@click.pass_obj
def status(cli: Cli, *, watch: bool, interval: float) -> int:
    """Show the leader, the members, how many may fail, and what is wrong.

    All endpoints are asked at the same time, each for its own view; this takes at most four
    seconds. The exit code is 69 if there is no leader or no answer. What is known is still shown.
    """
    looker = looker_of(cli)
    if watch:
        return 128 + watched(looker, cli.out, interval)
    around = query_members(looker, cli.out.progress)
    cli.out.show(document_of(around), *around_views(around))
    if around.best is None:
        raise around.no_answer()
    return Exit.OK if around.has_leader else Exit.UNAVAILABLE


@cluster.command("members", examples=["gorilla cluster members", "gorilla cluster members -o json"])
@click.pass_obj
def members(cli: Cli) -> int:
    """List the members with their addresses and ids.

    If there is no leader, the list is what one member knows, and the exit code is 69.
    """
    around = query_members(looker_of(cli), cli.out.progress)
    view = around.best
    if view is None:
        raise around.no_answer()
    cli.out.show(view.members, member_table(view.members, places=True))
    if around.has_leader:
        return Exit.OK
    cli.out.warn(f"there is no leader; this is what {view.node} knows. {remedy_of(around)}")
    return Exit.UNAVAILABLE


# -- changing


def _timeout(_ctx: click.Context, _param: click.Parameter, value: float) -> float:
    if not CHANGE_S_MIN <= value <= CHANGE_S_MAX:
        raise click.BadParameter(f"must be {CHANGE_S_MIN:g} to {CHANGE_S_MAX:g} seconds")
    return value


def _options(*, force: bool) -> Callable[[Callable[..., None]], Callable[..., None]]:
    """Return a decorator that adds the options of every change to a command."""
    made = [
        flag("--dry-run", "Show what it would do; change nothing."),
        flag("-y, --yes", "Do not ask for confirmation; required without a terminal."),
        flag("--watch", "Afterwards, wait until the cluster is healthy."),
        option(
            "--timeout SECONDS",
            f"How long the change may take, up to {CHANGE_S_MAX:g}.  [default: "
            f"{CHANGE_S_DEFAULT:g}]",
            Seconds(),
            default=CHANGE_S_DEFAULT,
            show_default=False,
            callback=_timeout,
        ),
    ]
    if force:
        made.append(
            flag(
                "--force",
                "Skip the checks that members are up and have caught up. This can leave the "
                "cluster without a quorum for good.",
            )
        )

    def given(command: Callable[..., None]) -> Callable[..., None]:
        for add in reversed(made):
            command = add(command)
        return command

    return given


_ADDRESS_HELP: Final = {
    "peer": "Address of the node for the other members.",
    "http": "Address of the node's REST API.",
}


def _address(name: str, *, required: bool = False) -> Callable[..., Any]:
    return click.option(
        f"--{name}", metavar="HOST:PORT", required=required, help=_ADDRESS_HELP[name]
    )


def _common_options(options: dict[str, Any]) -> CommonOptions:

    return CommonOptions(
        dry_run=options["dry_run"],
        yes=options["yes"],
        force=options.get("force", False),
        watch=options["watch"],
        timeout_s=options["timeout"],
    )


def _make(
    cli: Cli, wanted: Wanted, options: dict[str, Any], ask: "Callable[..., ChangeReportBody]"
) -> None:
    """Make a change; ``ask`` is a method of ``client.cluster`` with its own arguments bound."""
    how = _common_options(options)
    more = {"force": how.force} if "force" in options else {}

    def asked(*, dry_run: bool) -> ChangeReportBody:
        return ask(dry_run=dry_run, timeout=how.timeout_s, **more)

    change(cli, looker_of(cli), wanted, how, asked)


@cluster.command(
    "add",
    examples=[
        "gorilla cluster add n4 --peer 10.0.0.7:4100 --http 10.0.0.7:4000 --dry-run",
        "gorilla cluster add n4 --peer 10.0.0.7:4100 --http 10.0.0.7:4000 --watch",
    ],
)
@click.argument("name")
@_address("peer", required=True)
@_address("http", required=True)
@_options(force=True)
@click.pass_obj
def add(cli: Cli, /, name: str, peer: str, http: str, **options: Any) -> None:
    """Add a node to the cluster.

    Start the node first, under NAME and with an empty data directory. It receives the data, and
    becomes a member once it has nearly all of it.
    """
    ask = partial(cli.client().cluster.add, name, peer=peer, http=http)
    _make(cli, Wanted(kind=Kind.ADD, member=name), options, ask)


@cluster.command(
    "replace",
    examples=[
        "gorilla cluster replace n3     # its disk is lost: same name, empty directory",
        "gorilla cluster replace n3 --with n4 --peer 10.0.0.9:4100 --http 10.0.0.9:4000",
    ],
)
@click.argument("member")
@option("--with NAME", "Name of the new node; by default the same.", to="name")
@_address("peer")
@_address("http")
@_options(force=True)
@click.pass_obj
def replace(
    cli: Cli,
    /,
    member: str,
    name: str | None,
    peer: str | None,
    http: str | None,
    **options: Any,
) -> None:
    """Replace a member with a new node.

    MEMBER is the name or id of the member that leaves.

    Start the new node first, with an empty data directory. By default, it has the name and the
    addresses of MEMBER. A node that has lost its disk counts as a new one: replace it too.
    """
    seen = leaders_view(looker_of(cli)).members
    old = next((one for one in seen if member in (one.id, one.name)), None)
    if old is None:
        names = ", ".join(one.name for one in seen)
        raise CommandError(f"No member has the name or id {member}. Members: {names}.")
    newcomer = name or old.name
    ask = partial(
        cli.client().cluster.add,
        newcomer,
        peer=peer or old.peer,
        http=http or old.http,
        replaces=old.id,
    )
    wanted = Wanted(kind=Kind.REPLACE, member=newcomer, leaving=old.id)
    _make(cli, wanted, options, ask)


@cluster.command(
    "remove", examples=["gorilla cluster remove n4", "gorilla cluster remove n4 --yes"]
)
@click.argument("member")
@_options(force=True)
@click.pass_obj
def remove(cli: Cli, /, member: str, **options: Any) -> None:
    """Remove a member from the cluster for good.

    MEMBER is its name or id. Its process exits, and its data directory can't be used again.
    """
    ask = partial(cli.client().cluster.remove, member)
    _make(cli, Wanted(kind=Kind.REMOVE, member=member), options, ask)


@cluster.command("move", examples=["gorilla cluster move n3 --peer 10.0.0.8:4100"])
@click.argument("member")
@_address("peer")
@_address("http")
@_options(force=False)
@click.pass_obj
def move(
    cli: Cli,
    /,
    member: str,
    peer: str | None,
    http: str | None,
    **options: Any,
) -> None:
    """Change the addresses of a member.

    MEMBER is its name or id. Stop the node, run this command, then start it with its new address.
    """
    if peer is None and http is None:
        raise click.UsageError("Give --peer, --http or both.")
    ask = partial(cli.client().cluster.move, member, peer=peer, http=http)
    _make(cli, Wanted(kind=Kind.MOVE, member=member), options, ask)


@cluster.command("transfer", examples=["gorilla cluster transfer", "gorilla cluster transfer n2"])
@click.argument("member", required=False)
@_options(force=True)
@click.pass_obj
def transfer(cli: Cli, /, member: str | None, **options: Any) -> None:
    """Transfer leadership to another member.

    MEMBER is its name or id; by default, the member whose log is closest to the leader's.
    """
    ask = partial(cli.client().cluster.transfer, member)
    _make(cli, Wanted(kind=Kind.TRANSFER, member=member or ""), options, ask)


@cluster.command("drain", examples=["gorilla cluster drain n2", "gorilla cluster drain n2 --yes"])
@click.argument("member")
@_options(force=False)
@click.pass_obj
def drain(cli: Cli, /, member: str, **options: Any) -> None:
    """Keep requests and leadership away from a member.

    MEMBER is its name or id. Its /_ready fails, so load balancers send it no requests. It still
    votes, and serves requests that reach it. The draining ends when its process exits.
    """
    ask = partial(cli.client().cluster.drain, member)
    _make(cli, Wanted(kind=Kind.DRAIN, member=member), options, ask)


@cluster.command("undrain", examples=["gorilla cluster undrain n2"])
@click.argument("member")
@_options(force=False)
@click.pass_obj
def undrain(cli: Cli, /, member: str, **options: Any) -> None:
    """Stop draining a member.

    MEMBER is its name or id. Load balancers send it requests again.
    """
    ask = partial(cli.client().cluster.undrain, member)
    _make(cli, Wanted(kind=Kind.UNDRAIN, member=member), options, ask)
