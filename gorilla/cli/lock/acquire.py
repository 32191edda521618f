"""``gorilla lock acquire``, ``extend``, ``status`` and ``release``: the commands of a holder."""

import contextlib
from collections.abc import Callable, Iterator
from typing import Any, Final, TypedDict

import click
from typing_extensions import Unpack

from gorilla.cli.app import Cli
from gorilla.cli.completion.values import LOCK
from gorilla.cli.failures import CommandError, OutputClosed
from gorilla.cli.inputs import TOKEN_VARIABLE, json_or_text, secret
from gorilla.cli.lock import views as lock_views
from gorilla.cli.lock.request import Acquiring
from gorilla.cli.options import SECRET, TIMEOUT, WAIT, SecretVerb, Verb
from gorilla.cli.terminal.lowered import tell_of_lock
from gorilla.client.errors import OutcomeUnknown
from gorilla.shell import quoted
from gorilla.wire.bodies import HOLDERS_MAX, LockBody
from gorilla.wire.lock_requests import EXCLUSIVE, SHARED, GroupBody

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


VERBS: Final = (acquire, release, extend, status)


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
