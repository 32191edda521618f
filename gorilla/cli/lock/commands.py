"""``gorilla lock``: the commands about locks."""

import contextlib
import itertools
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import TYPE_CHECKING, Any, Final, TypedDict, TypeVar

import click
from typing_extensions import Unpack, override

from gorilla.cli.failures import CommandError, Exit, OutputClosed, explained
from gorilla.cli.invocation import Cli, person
from gorilla.cli.lock import views as lock_views
from gorilla.cli.lock.top import top
from gorilla.cli.lock.views import given
from gorilla.cli.lock.watch import watch
from gorilla.cli.options import (
    LOCK,
    SECRET,
    TIMEOUT,
    TOKEN_VARIABLE,
    WAIT,
    Noun,
    SecretVerb,
    Verb,
    json_or_text,
    secret,
)
from gorilla.cli.terminal.notices import WaitNews, tell_of_lock
from gorilla.cli.terminal.tables import Column, Table, View, count_of
from gorilla.cli.terminal.times import duration, shown
from gorilla.client.errors import CoolingDown, LockHeld, LockNotFound, OutcomeUnknown, WaitTimeout
from gorilla.client.outer_holds import holds_of, outer_holds, refuse_endless
from gorilla.shell import quoted
from gorilla.wire.bodies import HOLDERS_MAX, HeldLockBody, LockBody, LockStateBody
from gorilla.wire.lock_requests import EXCLUSIVE, SHARED, GroupBody
from gorilla.wire.lock_views import ForcedBody, ReleasedHoldBody

if TYPE_CHECKING:
    from gorilla.client import Client


@click.group(cls=Noun)
def lock() -> None:
    """Acquire, release, inspect and repair locks.

    To hold a lock for as long as a command runs, use gorilla run.
    """


_TOKEN_HELP: Final = (
    f"TOKEN is the token that acquire printed. To hide it from `ps`, pass `-` to read it from "
    f"stdin, or leave it out and set {TOKEN_VARIABLE}."
)


class _AcquireRequest(TypedDict):
    """The options of ``acquire``, named like the client's arguments."""

    timeout: float | None
    wait: float
    mode: str | None
    limit: int | None
    owner: str | None
    reuse: bool | None
    metadata: str | None
    reason: str | None
    session: str | None
    idempotency_key: str | None


class _Extending(TypedDict):
    """The options of ``extend``."""

    timeout: float
    owner: str | None
    group: str | None
    quiet: bool


@click.command(
    "acquire",
    cls=Verb,
    examples=[
        "gorilla lock acquire orders/42 --timeout 60",
        "TOKEN=$(gorilla lock acquire orders/42 --timeout 60 --wait 30 --quiet)",
        "gorilla lock acquire gpu --limit 4 --timeout 1h --reason 'train the model'",
        "gorilla lock acquire accounts/7 accounts/9 --timeout 10",
    ],
)
@click.argument("resources", metavar="RESOURCE...", nargs=-1, required=True, shell_complete=LOCK)
@click.option(
    "--timeout",
    metavar="SECONDS",
    type=TIMEOUT,
    help="How long to hold the lock, unless you extend it.",
)
@click.option(
    "--wait",
    metavar="SECONDS",
    type=WAIT,
    default=0,
    help="Longest time to wait for the lock. [0: don't wait]",
)
@click.option(
    "--mode",
    type=click.Choice([EXCLUSIVE, SHARED]),
    help="Hold the lock alone (the default), or share it with other shared holders.",
)
@click.option("--shared", is_flag=True, help="Same as --mode shared.")
@click.option(
    "--limit",
    metavar="N",
    type=click.IntRange(1, HOLDERS_MAX),
    help="How many may hold the lock at once.",
)
@click.option(
    "--owner",
    metavar="NAME",
    help="Name of the holder. [the session's owner, or a new name each time]",
)
@click.option(
    "--reuse/--no-reuse",
    default=None,
    help="If the owner holds the lock already, get that hold again, or treat it as somebody "
    "else's. [get it again, with a warning]",
)
@click.option(
    "--metadata",
    metavar="JSON",
    help="Data to attach to the lock. Anything that is not JSON is stored as text.",
)
@click.option(
    "--reason", metavar="TEXT", help="What you need the lock for; shown to those who wait."
)
@click.option("--session", metavar="ID", help="Hold the lock for as long as this session lives.")
@click.option(
    "--idempotency-key", metavar="TEXT", help="A key that makes it safe to run this command again."
)
@click.option(
    "-q", "--quiet", is_flag=True, help="Print only the token, and don't report who holds the lock."
)
@click.pass_obj
def acquire(
    cli: Cli,
    /,
    resources: tuple[str, ...],
    *,
    shared: bool,
    quiet: bool,
    **asked: Unpack[_AcquireRequest],
) -> None:
    """Acquire a lock, and print its token and fencing token.

    The lock is held until you release it or its timeout has passed. If you name several RESOURCES,
    you get all of them or none. Without --owner, each run has a new owner, so two runs never share
    a lock. With --owner or --session they do, unless you add --no-reuse.
    """
    options = _checked(asked, shared=shared)
    owner = _owner(cli, asked["session"]) if options["owner"] is None else options["owner"]
    is_new = options["owner"] is None and asked["session"] is None
    try:
        given = Acquiring(cli, resources, {**options, "owner": owner}, is_quiet=quiet).acquired()
    except OutcomeUnknown:
        if is_new and options["reuse"]:
            cli.out.say(
                f"If it was acquired, {owner} holds it. Run this again with "
                f"--reuse --owner {quoted(owner)}"
            )
        raise
    if given.repeated is True and asked["reuse"] is None:
        cli.out.warn(
            f"{owner!r} already held {', '.join(map(repr, resources))}: if another job has the "
            "same owner, both are at work now. Use --no-reuse to exclude it, or --reuse if this "
            "is intended."
        )
    if isinstance(given, GroupBody):
        _show_group(cli, given, quiet=quiet)
    else:
        _show_lock(cli, given, quiet=quiet)
    shortest = min(given.locks, key=_timeout) if isinstance(given, GroupBody) else given
    tell_of_lock(cli.client(), cli.out, asked["timeout"], shortest)


def _timeout(lock: LockBody) -> float:
    return lock.timeout


def _show_lock(cli: Cli, lock: LockBody, *, quiet: bool) -> None:
    with _given_back(lambda: cli.client().release(lock.resource, lock.token)):
        cli.out.show(lock.token if quiet else lock, lock.token if quiet else lock_views.owned(lock))
        cli.out.flush()


def _show_group(cli: Cli, group: GroupBody, *, quiet: bool) -> None:
    views = (group.group,) if quiet else lock_views.group(group)
    with _given_back(lambda: cli.client().release_group(group.group)):
        cli.out.show(group.group if quiet else group, *views)
        cli.out.flush()


@contextlib.contextmanager
def _given_back(release: Callable[[], None]) -> Iterator[None]:
    """Release what was acquired if its token can't be printed."""
    try:
        yield
    except (OutputClosed, CommandError):
        release()
        raise


@click.command(
    "extend",
    cls=SecretVerb,
    epilog=_TOKEN_HELP,
    examples=[
        'gorilla lock extend orders/42 "$TOKEN" --timeout 60',
        'TOKEN=$(gorilla lock extend orders/42 "$TOKEN" --timeout 60 --quiet)',
        'gorilla lock extend --group "$GROUP" --timeout 60',
    ],
)
@click.argument("resource", required=False, shell_complete=LOCK)
@click.argument("token", required=False, type=SECRET)
@click.option(
    "--timeout",
    metavar="SECONDS",
    type=TIMEOUT,
    required=True,
    help="How long to hold the lock from now on.",
)
@click.option("--owner", metavar="NAME", help="Fail if somebody else holds the lock.")
@click.option(
    "--group",
    metavar="TOKEN",
    help="Group token of several locks, instead of RESOURCE and TOKEN.",
)
@click.option("-q", "--quiet", is_flag=True, help="Print only the new token.")
@click.pass_obj
def extend(
    cli: Cli, /, resource: str | None, token: str | None, **more: Unpack[_Extending]
) -> None:
    """Extend a lock. You get a new token, and the old one becomes invalid."""
    seconds, owner, quiet = more["timeout"], more["owner"], more["quiet"]
    if more["group"] is not None:
        group = cli.client().extend_group(_group(more["group"]), timeout=seconds, owner=owner)
        views = (group.group,) if quiet else lock_views.group(group)
        cli.out.show(group.group if quiet else group, *views)
        tell_of_lock(cli.client(), cli.out, seconds, min(group.locks, key=_timeout))
        return
    name, proof = _named(resource, token)
    lock = cli.client().extend(name, proof, seconds, owner=owner)
    cli.out.show(lock.token if quiet else lock, lock.token if quiet else lock_views.owned(lock))
    tell_of_lock(cli.client(), cli.out, seconds, lock)


@click.command(
    "release",
    cls=SecretVerb,
    epilog=_TOKEN_HELP,
    examples=[
        'gorilla lock release orders/42 "$TOKEN"',
        "GORILLA_LOCK_TOKEN=$TOKEN gorilla lock release orders/42",
        'gorilla lock release --group "$GROUP"',
    ],
)
@click.argument("resource", required=False, shell_complete=LOCK)
@click.argument("token", required=False, type=SECRET)
@click.option(
    "--group",
    metavar="TOKEN",
    help="Group token of several locks, instead of RESOURCE and TOKEN.",
)
@click.pass_obj
def release(cli: Cli, /, resource: str | None, token: str | None, group: str | None) -> None:
    """Release a lock."""
    if group is not None:
        cli.client().release_group(_group(group))
        cli.out.say("Released.")
        return
    name, proof = _named(resource, token)
    cli.client().release(name, proof)
    cli.out.say(f"Released {name}.")


@click.command(
    "status",
    cls=SecretVerb,
    epilog=_TOKEN_HELP,
    examples=['gorilla lock status orders/42 "$TOKEN"'],
)
@click.argument("resource", shell_complete=LOCK)
@click.argument("token", required=False, type=SECRET)
@click.pass_obj
def status(cli: Cli, /, resource: str, token: str | None) -> None:
    """Check that you still hold a lock, and show it."""
    name, proof = _named(resource, token)
    lock = cli.client().status(name, proof)
    cli.out.show(lock, lock_views.owned(lock, with_token=False))


def _checked(asked: _AcquireRequest, *, shared: bool) -> dict[str, Any]:
    """Return the arguments for the client; refuse options that contradict each other."""
    if asked["timeout"] is None and asked["session"] is None:
        raise CommandError(
            "Use --timeout SECONDS or --session ID to say how long to hold the lock."
        )
    if shared and asked["mode"] == EXCLUSIVE:
        raise CommandError("Use either --shared or --mode exclusive, not both.")
    mode = SHARED if shared else asked["mode"] or EXCLUSIVE
    if mode == SHARED and asked["limit"] is not None and asked["limit"] > 1:
        raise CommandError("A shared lock has no limit: leave out --limit or --shared.")
    metadata = None if asked["metadata"] is None else json_or_text(asked["metadata"])
    # The client is not to warn: the command does, in terms of its options.
    return {**asked, "mode": mode, "metadata": metadata, "reuse": asked["reuse"] is not False}


def _owner(cli: Cli, session: str | None) -> str:
    """Return the default owner: that of the session, or else a new name."""
    return cli.owner() if session is None else cli.client().sessions.show(session).owner


def _named(resource: str | None, token: str | None) -> tuple[str, str]:
    """Return the lock and its token, which may come from the environment or stdin."""
    if resource is None:
        raise CommandError("The lock is missing. Give RESOURCE and TOKEN, or --group TOKEN.")
    return resource, secret(token, TOKEN_VARIABLE, "the token")


def _group(token: str) -> str:
    return secret(token, TOKEN_VARIABLE, "the group token")


class Acquiring:
    """A request for one or several locks."""

    def __init__(
        self, cli: Cli, resources: Sequence[str], options: dict[str, Any], *, is_quiet: bool
    ) -> None:
        """Prepare the request; nothing is sent yet.

        Args:
            cli: The command line.
            resources: The names of the locks.
            options: The arguments for the client.
            is_quiet: Whether not to report who is in the way.

        """
        self._cli = cli
        self._client = cli.client()
        self._resources = resources
        self._options = options
        self._is_quiet = is_quiet

    def acquired(self) -> "LockBody | GroupBody":
        """Acquire the locks, waiting if requested, and return them.

        Raises:
            GorillaError: The locks can't be acquired.

        """
        wait_s = self._options["wait"]
        if not wait_s:
            return self._acquire(wait_s)
        if (given := self._before_waiting()) is not None:
            return given
        names = ", ".join(self._resources)
        self._cli.out.remark(f"Waiting for {names}, up to {duration(wait_s)}.")
        if self._is_quiet:
            return self._waited(wait_s)
        with WaitNews(self._client, self._cli.out, self._resources, self._options["owner"]):
            return self._waited(wait_s)

    def _before_waiting(self) -> "LockBody | GroupBody | None":
        """Below a ``gorilla run`` with one of the locks, check whether a wait could ever end."""
        around = holds_of(self._resources, outer_holds())
        if not around or self._options["idempotency_key"] is not None:
            return None  # the key stands for a single request
        try:
            return self._acquire(0)
        except (LockHeld, CoolingDown):
            for name in {one.resource for one in around}:
                refuse_endless(around, self._client.show(name), self._options["mode"])
        return None

    def _waited(self, wait_s: float) -> "LockBody | GroupBody":
        try:
            return self._acquire(wait_s)
        except WaitTimeout as error:
            waited_s = error.waited_s
            if self._options["idempotency_key"] is not None and waited_s and waited_s < wait_s - 1:
                self._cli.out.warn(
                    f"The wait took {duration(waited_s)}, not {duration(wait_s)}: with "
                    "--idempotency-key there is only one request, and it can't wait any longer."
                )
            raise

    def _acquire(self, wait_s: float) -> "LockBody | GroupBody":
        options = {**self._options, "wait": wait_s}
        if len(self._resources) > 1:
            return self._client.acquire_all(self._resources, **options)
        return self._client.acquire(self._resources[0], **options)


_T = TypeVar("_T")

LIMIT_DEFAULT: Final = 100
PAGE_MAX: Final = 1_000

STALE: Final = click.option(
    "--stale",
    is_flag=True,
    help="Read a node's own copy: fast, works without a majority, may be outdated.",
)


class Limited(Iterable[_T]):
    """The first items of a long sequence; ``has_more`` says afterwards whether there were more."""

    def __init__(self, items: Iterator[_T], limit: int | None) -> None:
        """Take up to ``limit`` items; None for all."""
        self._items = items
        self._limit = limit
        self.has_more = False

    @override
    def __iter__(self) -> Iterator[_T]:
        """Yield the items, then check whether there is another one."""
        if self._limit is None:
            yield from self._items
            return
        yield from itertools.islice(self._items, self._limit)
        self.has_more = next(self._items, None) is not None


def page_of(limit: int | None) -> int:
    """Return the size of the pages to request."""
    return PAGE_MAX if limit is None else min(limit + 1, PAGE_MAX)


@click.command(
    "list",
    cls=Verb,
    examples=[
        "gorilla lock list",
        "gorilla lock list --prefix orders/ --all -o json",
        "gorilla lock list --owner worker-3",
    ],
)
@click.option(
    "--prefix",
    metavar="TEXT",
    help="Only locks whose names begin with this text.",
    shell_complete=LOCK,
)
@click.option("--owner", metavar="NAME", help="Only locks that this owner holds.")
@click.option(
    "--limit",
    metavar="N",
    type=click.IntRange(min=1),
    default=LIMIT_DEFAULT,
    show_default=True,
    help="Show at most this many.",
)
@click.option("--all", "everything", is_flag=True, help="List all locks, however many there are.")
@STALE
@click.pass_obj
def list_(
    cli: Cli, /, prefix: str | None, owner: str | None, *, limit: int, everything: bool, stale: bool
) -> None:
    """List the locks that are held, sorted by name."""
    most = None if everything else limit
    found = Limited(
        cli.client().list_locks(prefix=prefix, owner=owner, page=page_of(most), stale=stale), most
    )
    count = cli.out.show_all(found, lock_views.LIST_COLUMNS, lock_views.list_row)
    if not count:
        cli.out.remark("No such lock is held." if prefix or owner else "No lock is held.")
    if found.has_more:
        cli.out.say(f"These are the first {count}; --limit N or --all shows more.")


@click.command("show", cls=Verb, examples=["gorilla lock show orders/42"])
@click.argument("resource", shell_complete=LOCK)
@STALE
@click.pass_obj
def show(cli: Cli, /, resource: str, *, stale: bool) -> None:
    """Show who holds a lock, and who waits for it, in order."""
    body = cli.client().show(resource, stale=stale)
    cli.out.show(body, *lock_views.state(body))


@click.command(
    "explain",
    cls=Verb,
    examples=["gorilla lock explain orders/42", "gorilla lock explain orders/42 --owner worker-3"],
)
@click.argument("resource", shell_complete=LOCK)
@click.option("--owner", metavar="NAME", help="Explain it for this owner. [a new owner]")
@click.pass_obj
def explain(cli: Cli, /, resource: str, owner: str | None) -> None:
    """Explain why you can't get a lock now, and when you may."""
    body = cli.client().explain(resource, owner=owner)
    views: list[View] = [body.sentence]
    if body.holders or body.ahead:
        views.append(lock_views.explanation(body))
    cli.out.show(body, *views)


@click.command(
    "request-release",
    cls=Verb,
    examples=["gorilla lock request-release orders/42 --reason 'a deployment waits'"],
)
@click.argument("resource", shell_complete=LOCK)
@click.option("--owner", metavar="NAME", help="Who asks. [you]")
@click.option("--reason", metavar="TEXT", help="Why you ask; shown to the holders.")
@click.pass_obj
def request_release(cli: Cli, /, resource: str, owner: str | None, reason: str | None) -> None:
    """Ask the holders of a lock to release it.

    They see the request when they next extend the lock, and decide for themselves.
    """
    body = cli.client().request_release(resource, owner=owner or person(), reason=reason)
    cli.out.show(body, Table([Column("ASKED", flexible=True)], [[one] for one in body.holders]))
    cli.out.say(f"Asked {count_of(body.holders, 'holder')} of {resource} to release it.")


@click.command(
    "lift-gap",
    cls=Verb,
    examples=["gorilla lock lift-gap monthly/bill --reason 'the run failed'"],
)
@click.argument("resource", shell_complete=LOCK)
@click.option(
    "--reason", metavar="TEXT", required=True, help="Why you do this; kept in events and history."
)
@click.option("--by", metavar="NAME", help="Who does this. [you]")
@click.pass_obj
def lift_gap(cli: Cli, /, resource: str, reason: str, by: str | None) -> None:
    """Allow the next grant before the --min-gap has passed.

    The policy of the lock does not change: the next grant begins a new gap.
    """
    cli.client().lift_gap(resource, owner=by or person(), reason=reason)
    cli.out.say(f"The gap no longer delays the next grant of {resource}.")


_ONE_HOLD_VERSION: Final = 2
"""The first cluster version that can end a single hold."""

_FENCING_TOKEN: Final = click.IntRange(1, (1 << 53) - 1)


@click.command(
    "force-release",
    cls=Verb,
    examples=[
        "gorilla lock force-release orders/42 --reason 'its machine burned down'",
        "gorilla lock force-release orders/42 --reason 'it hangs' --fencing-token 41 --yes",
    ],
)
@click.argument("resource", shell_complete=LOCK)
@click.option(
    "--reason", metavar="TEXT", required=True, help="Why you do this; kept in events and history."
)
@click.option("--by", metavar="NAME", help="Who does this. [you]")
@click.option(
    "--fencing-token",
    type=_FENCING_TOKEN,
    metavar="N",
    help="End only the hold with this fencing token; if it has ended, nothing is done.",
)
@click.option("-y", "--yes", is_flag=True, help="Do not ask for confirmation.")
@click.pass_obj
def force_release(
    cli: Cli,
    /,
    resource: str,
    reason: str,
    by: str | None,
    fencing_token: int | None,
    *,
    yes: bool,
) -> None:
    """Take a lock away from its holders. The next in the queue gets it.

    On a terminal, you see the holders first, and only their holds are ended. With --yes, all holds
    that exist by then are ended, unless you choose one with --fencing-token.

    The holder is not stopped: it notices when it next extends or checks the lock, and may continue
    to work until then. What the lock protects is safe from it only if old fencing tokens are
    refused.
    """
    client = cli.client()
    meant = [fencing_token] if fencing_token is not None else []

    def question() -> str:
        holders = _holders(client.show(resource), fencing_token)
        text = f"Take {resource} away from {', '.join(map(_described, holders))}?"
        if fencing_token is None and client.cluster.status().cluster_version < _ONE_HOLD_VERSION:
            # An older cluster would revoke it from a new holder too, so the question says so.
            return f"{text} (Until the upgrade is finalised, a newer holder would lose it too.)"
        meant[:] = [one.fencing_token for one in holders]
        return text

    cli.confirm(question, yes=yes)
    by = by or person()
    if meant:
        body = _end_each(cli, client, resource, reason, by, meant)
    else:
        body = client.force_release(resource, reason=reason, by=by)
    columns = [Column("RELEASED", flexible=True), Column("FENCING", right=True)]
    cli.out.show(body, Table(columns, [[one.owner, one.fencing_token] for one in body.released]))
    cli.out.say(f"Took {resource} away from {count_of(body.released, 'holder')}.")


def _end_each(
    cli: Cli, client: "Client", resource: str, reason: str, by: str, tokens: Sequence[int]
) -> ForcedBody:
    """End exactly these holds. It is an error only if all of them have ended already."""
    released: list[ReleasedHoldBody] = []
    over: list[LockHeld | LockNotFound] = []
    for token in tokens:
        try:
            body = client.force_release(resource, reason=reason, by=by, fencing_token=token)
        except (LockHeld, LockNotFound) as error:
            over.append(error)
        else:
            released += body.released
    if not released:
        raise over[-1]
    for one in over:
        cli.out.warn(explained(one).sentence)
    return ForcedBody(resource=resource, released=tuple(released))


def _holders(state: LockStateBody, fencing_token: int | None) -> Sequence[HeldLockBody]:
    """Return the holders that would lose the lock.

    Raises:
        CommandError: Nobody holds the lock, or not the hold that was named.

    """
    holders = state.holders
    if not holders:
        raise CommandError(f"Nobody holds {state.resource}.", Exit.NOT_FOUND)
    if fencing_token is None:
        return holders
    meant = [one for one in holders if one.fencing_token == fencing_token]
    if not meant:
        now = ", ".join(map(_described, holders))
        over = f"The hold with fencing token {fencing_token} has ended"
        raise CommandError(f"{over}: {state.resource} is held by {now}.", Exit.CONFLICT)
    return meant


def _described(one: HeldLockBody) -> str:
    """Describe a holder: who it is, since when and what for."""
    reason = given(one.reason)
    why = f"for: {reason}, " if reason else ""
    return f"{one.owner} (since {shown(one.created_at)} UTC, {why}{duration(one.timeout)} left)"


for _verb in (
    acquire,
    release,
    extend,
    status,
    list_,
    show,
    explain,
    request_release,
    force_release,
    lift_gap,
    watch,
    top,
):
    lock.add_command(_verb)
