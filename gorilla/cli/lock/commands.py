"""``gorilla lock``: the commands that hold, show and repair locks."""

import math
import time
from collections.abc import Callable, Sequence
from contextlib import nullcontext, suppress
from functools import partial
from itertools import islice
from typing import TYPE_CHECKING, Any, Final, TypeVar

import click

from gorilla.cli.failures import CommandError, ExitCode, OutputClosed, explain_error
from gorilla.cli.invocation import CliState, current_user
from gorilla.cli.lock import views
from gorilla.cli.lock.keeper import start_keeper
from gorilla.cli.lock.top import top
from gorilla.cli.lock.watch import watch
from gorilla.cli.options import (
    HOLDER_LIMIT_OPTION,
    PREFIX_OPTION,
    REASON_OPTION,
    RESOURCE_ARGUMENT,
    SECRET_TYPE,
    STALE_OPTION,
    TIMEOUT_TYPE,
    WAIT_TYPE,
    YES_OPTION,
    CommandGroup,
    CommandWithSecret,
    IntegerRange,
    check_lock_names,
    complete_lock_names,
    flag,
    limit_option,
    option,
    parse_json_or_keep_text,
    read_secret,
    resolve_lock_mode,
    selector_option,
)
from gorilla.cli.run_once import RUN_ONCE_OPTIONS, add_run_once_options, pop_run_once_options
from gorilla.cli.terminal.notices import (
    LockWaitLogger,
    refuse_endless_wait,
    warn_if_timeout_lowered,
)
from gorilla.cli.terminal.tables import Column, Table
from gorilla.cli.terminal.times import format_timestamp
from gorilla.client import Client
from gorilla.client.core.clock import now_s
from gorilla.client.errors import (
    CoolingDown,
    GorillaError,
    LockHeld,
    LockNotFound,
    OutcomeUnknown,
    RequestRefused,
    SessionNotFound,
    Unavailable,
    WaitTimeout,
)
from gorilla.client.outer_holds import TOKEN_VARIABLE, HeldOutside, may_be_held_by_enclosing_process
from gorilla.text.quantities import format_count, format_duration
from gorilla.text.shell import shell_quote
from gorilla.wire.bodies import HeldLockBody, LockBody, LockStateBody
from gorilla.wire.lock_requests import EXCLUSIVE, SHARED, GroupBody
from gorilla.wire.lock_views import ForcedBody
from gorilla.wire.results import EXIT_CODE_MAX, FAILED, SUCCEEDED

if TYPE_CHECKING:
    from gorilla.client.core.start_queue import QueuedStart

T = TypeVar("T")

_TOKEN_HELP: Final = (
    f"TOKEN is the token that acquire printed. To hide it from `ps`, pass `-` to read it from "
    f"stdin, or leave it out and set {TOKEN_VARIABLE}."
)

LIST_LIMIT_DEFAULT: Final = 100

PAGE_SIZE_MAX: Final = 1_000

_PID_MAX: Final = (1 << 31) - 1

_RETRY_PAUSE_S: Final = 0.5
"""Seconds between two retries during an outage."""

_RELEASE_BY_FENCING_TOKEN_VERSION: Final = 2
"""The first cluster version that can force-release a single hold."""

_TOKEN_ARGUMENT: Final = click.argument("token", required=False, type=SECRET_TYPE)
_GROUP_OPTION: Final = selector_option(
    "--group TOKEN",
    "The group token that acquire printed for several locks. Use it instead of RESOURCE and TOKEN.",
)
_REQUIRED_REASON_OPTION: Final = option(
    "--reason TEXT", "The reason; recorded in events and history.", required=True
)
_BY_OPTION: Final = option(
    "--by NAME", "The name to record as the author of this change. [default: your user@host]"
)


@click.group(cls=CommandGroup)
def lock() -> None:
    """Acquire, release, inspect and repair locks.

    To hold a lock for as long as a command runs, use gorilla run.
    """


# -- commands that hold locks


@lock.command(
    "acquire",
    examples=[
        "gorilla lock acquire orders/42 --timeout 60",
        "TOKEN=$(gorilla lock acquire orders/42 --timeout 60 --wait 30 --quiet)",
        "gorilla lock acquire gpu --limit 4 --timeout 1h --reason 'train the model'",
        "gorilla lock acquire accounts/7 accounts/9 --timeout 10",
        "gorilla lock acquire gpu/0 --or gpu/1 --timeout 1h",
        "gorilla lock acquire deploy/prod --timeout 60 --keep-alive 2h --while-pid 4711 --quiet",
    ],
)
@click.argument(
    "resources", metavar="RESOURCE...", nargs=-1, required=True, shell_complete=complete_lock_names
)
@option(
    "--or RESOURCE",
    "Take this lock instead if it becomes free first; repeat the option for more locks. With "
    "--quiet, the name of the lock that you got is printed after the token.",
    to="alternatives",
    multiple=True,
    shell_complete=complete_lock_names,
)
@option("--timeout SECONDS", "How long to hold the lock, unless you extend it.", TIMEOUT_TYPE)
@option(
    "--keep-alive SECONDS",
    "Extend the lock in the background until you release it, but for at most this long.",
    TIMEOUT_TYPE,
)
@option(
    "--while-pid PID",
    "With --keep-alive: extend the lock only while this process is running. In a pipeline, give "
    "the runner's process, such as $PPID.",
    IntegerRange(1, _PID_MAX),
)
@add_run_once_options
@option(
    "--wait SECONDS",
    "Longest time to wait for the lock, including time in which the cluster is unavailable. "
    "[default: 0, don't wait]",
    WAIT_TYPE,
    default=0,
)
@option(
    "--mode",
    "Hold the lock alone (the default), or share it with other shared holders.",
    click.Choice([EXCLUSIVE, SHARED]),
)
@flag("--shared", "Same as --mode shared.")
@HOLDER_LIMIT_OPTION
@option(
    "--owner NAME",
    "Name of the holder. [default: the session's owner, or else a new name each time]",
)
@option(
    "--reuse/--no-reuse",
    "What happens if the same owner already holds the lock. With --reuse, you get the existing "
    "hold. With --no-reuse, the lock counts as held by somebody else. [default: reuse, with a "
    "warning]",
    default=None,
)
@option(
    "--metadata JSON", "Data to attach to the lock. Anything that is not JSON is stored as text."
)
@REASON_OPTION
@option("--session ID", "Hold the lock for as long as this session lives.")
@option(
    "--idempotency-key TEXT",
    "A unique key for this request. If you repeat the command with the same key, the request is "
    "carried out only once.",
)
@flag("-q, --quiet", "Print only the token, and don't report who holds the lock.")
@click.pass_obj
def acquire(
    cli: CliState,
    /,
    resources: tuple[str, ...],
    *,
    alternatives: tuple[str, ...],
    keep_alive: float | None,
    while_pid: int | None,
    shared: bool,
    quiet: bool,
    **options: Any,
) -> None:
    """Acquire a lock, and print its token and fencing token.

    The lock is held until you release it or it expires. You need the token to extend or release it.
    If you name several locks, you get all of them or none.

    By default, each call uses a new owner name, so two calls exclude each other. Two calls with the
    same --owner or --session count as one holder and both get the lock, unless you add --no-reuse.

    With --keep-alive, a background process extends the lock, and the token stays the same. If that
    process or its machine dies, the lock expires within --timeout.

    With --schedule, --once-for or --once-per, the due time or the label is recorded as done when
    you release the lock with --outcome succeeded. If it is done already, you don't get the lock,
    and the exit code is 1. The exit code is 3 if gorilla gives up because of --skip-overdue, or if
    all --attempts are used up.
    """
    options = _resolve_acquire_options(cli, resources, alternatives, options, shared=shared)
    names, is_any = resources + alternatives, bool(alternatives)
    until_s = now_s() + options["wait"]
    acquire_with = partial(_acquire_and_show_locks, cli, names, until_s, is_any=is_any, quiet=quiet)
    if keep_alive is None:
        if while_pid is not None:
            raise CommandError("--while-pid goes with --keep-alive.")
        acquire_with(options)
        return
    if options["session"] is not None or options["idempotency_key"] is not None:
        raise CommandError("--keep-alive can't be combined with --session or --idempotency-key.")
    owner, timeout_s = options["owner"] or cli.new_owner_name(), options["timeout"]
    options |= {"owner": owner, "timeout": None}
    with start_keeper(
        cli, owner, timeout_s, keep_alive_s=keep_alive, while_pid=while_pid
    ) as opener:
        while True:
            session = _retry_during_outage(
                cli, opener, until_s, _queue_start(cli, resources[0], options)
            )
            try:
                granted = acquire_with(options | {"session": session.id}, is_kept_alive=True)
            except SessionNotFound:  # an outage has lasted longer than the session
                if now_s() >= until_s:
                    raise
            else:
                _warn_of_max_lifetime(cli, granted, keep_alive)
                return


def _resolve_acquire_options(
    cli: CliState,
    resources: tuple[str, ...],
    alternatives: tuple[str, ...],
    given: dict[str, Any],
    *,
    shared: bool,
) -> dict[str, Any]:
    """Validate the lock names and options of ``acquire``, and return the options to send."""
    options, is_any = dict(given), bool(alternatives)
    if options["timeout"] is None and options["session"] is None:
        raise CommandError(
            "Use --timeout SECONDS or --session ID to say how long to hold the lock."
        )
    if shared and options["mode"] == EXCLUSIVE:
        raise CommandError("Use either --shared or --mode exclusive, not both.")
    options["mode"] = resolve_lock_mode(
        shared=shared or options["mode"] == SHARED, limit=options["limit"]
    )
    if options["metadata"] is not None:
        options["metadata"] = parse_json_or_keep_text(options["metadata"])
    if is_any and len(resources) > 1:
        raise CommandError("Name either several locks to get all, or one with --or to get any.")
    check_lock_names(cli.out, resources + alternatives, added=alternatives)
    is_exclusive = options["mode"] == EXCLUSIVE and options["limit"] in {None, 1}
    has_idempotency_key = options["idempotency_key"] is not None
    once = pop_run_once_options(
        options, is_exclusive=is_exclusive, is_any=is_any, has_idempotency_key=has_idempotency_key
    )
    if once and options["reuse"] is None:
        # The cluster's default: two runs of one owner must not both do the work.
        options["reuse"] = False
    return options | once


def _queue_start(cli: CliState, resource: str, options: dict[str, Any]) -> "QueuedStart | None":
    """Let a scheduled start that waits see the other starts on this machine; return its place."""
    if "schedule" not in options or not options["wait"] or options["idempotency_key"] is not None:
        return None
    from gorilla.cli.run.start_directory import queue_start  # noqa: PLC0415 - most locks have no schedule

    return queue_start(cli.client(), cli.out.warn, resource, options["schedule"], options["wait"])


def _retry_during_outage(
    cli: CliState, call: Callable[[], T], until_s: float, queued: "QueuedStart | None" = None
) -> T:
    """Call ``call``, and retry it during an outage until the wait's deadline ``until_s``."""
    has_warned, unknown = False, None
    try:
        while True:
            try:
                return call()
            except (Unavailable, OutcomeUnknown) as error:
                # Prefer OutcomeUnknown: Unavailable would claim that the earlier calls had no
                # effect either.
                unknown = error if isinstance(error, OutcomeUnknown) else unknown
                if now_s() + _RETRY_PAUSE_S >= until_s:
                    raise unknown or error from None
                if queued is not None:
                    queued.enter_or_yield(unknown or error)
                if not has_warned:
                    left = format_duration(until_s - now_s())
                    cli.out.warn(f"{explain_error(error).sentence} Trying again for up to {left}.")
                has_warned = True
                time.sleep(_RETRY_PAUSE_S)
    finally:
        if queued is not None:
            queued.leave()


def _warn_of_max_lifetime(cli: CliState, grant: LockBody | GroupBody, keep_alive_s: float) -> None:
    """Warn if a policy's maximum lifetime will end the lock before ``--keep-alive`` runs out."""
    try:
        policies = cli.client().policies.list().policies
    except GorillaError as error:
        cli.out.warn(f"A policy may end the lock early: {explain_error(error).sentence}")
        return
    for one in grant.locks if isinstance(grant, GroupBody) else [grant]:
        matching = (policy for policy in policies if one.resource.startswith(policy.prefix))
        policy = max(matching, key=lambda policy: len(policy.prefix), default=None)
        if policy and policy.max_lifetime and policy.max_lifetime < keep_alive_s:
            cli.out.warn(
                f"{one.resource!r} ends after {format_duration(policy.max_lifetime)}, not "
                f"{format_duration(keep_alive_s)}: the policy of {policy.prefix!r} allows no more "
                "(--max-lifetime). Nothing stops your work then."
            )


def _acquire_and_show_locks(
    cli: CliState,
    resources: Sequence[str],
    until_s: float,
    options: dict[str, Any],
    *,
    is_any: bool,
    quiet: bool,
    is_kept_alive: bool = False,
) -> LockBody | GroupBody:
    owner, session, reuse = options["owner"], options["session"], options["reuse"]
    is_new_owner = owner is None and session is None
    queued = _queue_start(cli, resources[0], options)
    if is_new_owner:
        owner = cli.new_owner_name()
    elif owner is None:
        owner = _retry_during_outage(
            cli, partial(cli.client().sessions.show, session), until_s, queued
        ).owner
    # Suppress the client's warning about a repeated grant: this command prints its own warning,
    # which names the command-line options.
    options |= {"owner": owner, "reuse": reuse is not False}
    try:
        granted = _acquire_locks(cli, resources, until_s, options, is_any=is_any, quiet=quiet)
    except OutcomeUnknown:
        if is_new_owner and reuse is not False:
            cli.out.say(
                f"If it was acquired, {owner} holds it. Run this again with "
                f"--reuse --owner {shell_quote(owner)}"
            )
        raise
    if granted.repeated is True and reuse is None:
        cli.out.warn(
            f"{owner!r} already held {', '.join(map(repr, resources))}: if another job has the "
            "same owner, both are at work now. Use --no-reuse to exclude it, or --reuse if this "
            "is intended."
        )
    try:
        _show_granted_locks(cli, granted, quiet=quiet, with_name=is_any)
        cli.out.flush()
    except (OutputClosed, CommandError):  # the token could not be printed
        started = not (options.keys() & RUN_ONCE_OPTIONS.keys())
        # Another job with the same owner, session or key may share this grant, even if it is new.
        if not (
            is_new_owner or is_kept_alive or (reuse is False and not options["idempotency_key"])
        ):
            cli.out.warn(f"The lock is not released: another job of {owner!r} may be using it.")
        elif isinstance(granted, GroupBody):
            cli.client().release_group(granted.group, started=started)
        else:
            cli.client().release(granted.resource, granted.token, started=started)
        raise
    warn_if_timeout_lowered(
        cli.client(), cli.out, options["timeout"], _first_lock_to_expire(granted)
    )
    return granted


def _acquire_locks(
    cli: CliState,
    resources: Sequence[str],
    until_s: float,
    options: dict[str, Any],
    *,
    is_any: bool,
    quiet: bool,
) -> LockBody | GroupBody:
    """Acquire one or more locks with the given ``options``, and log why the request is waiting."""
    client, wait_s, has_key = cli.client(), options["wait"], options["idempotency_key"] is not None

    def request(seconds: float) -> LockBody | GroupBody:
        arguments: dict[str, Any] = options | {"wait": seconds}
        if is_any:
            return client.acquire_any(resources, **arguments)
        if len(resources) > 1:
            return client.acquire_all(resources, **arguments)
        return client.acquire(resources[0], **arguments)

    if not wait_s:
        return request(wait_s)
    # An idempotency key covers only a single request.
    if may_be_held_by_enclosing_process(resources) and not has_key:
        refuse = partial(refuse_endless_wait, client, resources, options["mode"], is_any=is_any)
        try:
            _retry_during_outage(cli, refuse, until_s)
        except HeldOutside:
            with suppress(LockHeld, CoolingDown):
                return request(0)  # the owner may be granted its existing hold again
            raise
    log = LockWaitLogger(client, cli.out, resources, options["owner"], is_any=is_any)
    cli.out.say_on_terminal(f"Waiting for {log.name}, up to {format_duration(wait_s)}.")
    with nullcontext() if quiet else log:
        try:
            # An outage may have used up part of the wait, but an idempotency key requires an
            # identical request each time.
            return request(wait_s if has_key else min(wait_s, math.ceil(max(until_s - now_s(), 1))))
        except WaitTimeout as error:
            if has_key and error.waited_s and error.waited_s < wait_s - 1:
                cli.out.warn(
                    f"The wait took {format_duration(error.waited_s)}, not "
                    f"{format_duration(wait_s)}: with --idempotency-key there is only one request, "
                    "and it can't wait any longer."
                )
            raise


def _show_granted_locks(
    cli: CliState, grant: LockBody | GroupBody, *, quiet: bool, with_name: bool = False
) -> None:
    if quiet and with_name and isinstance(grant, LockBody):
        both = {"token": grant.token, "resource": grant.resource}
        cli.out.show_stream_item(both, " ".join(both.values()))
    elif quiet:
        token = grant.group if isinstance(grant, GroupBody) else grant.token
        cli.out.show(token, token)
    elif isinstance(grant, GroupBody):
        cli.out.show(grant, *views.format_lock_group(grant))
    else:
        cli.out.show(grant, views.format_own_lock(grant))


def _first_lock_to_expire(grant: LockBody | GroupBody) -> LockBody:
    if isinstance(grant, GroupBody):
        return min(grant.locks, key=lambda one: one.timeout)
    return grant


@lock.command(
    "release",
    cls=CommandWithSecret,
    epilog=_TOKEN_HELP,
    examples=[
        'gorilla lock release orders/42 "$TOKEN"',
        "GORILLA_LOCK_TOKEN=$TOKEN gorilla lock release orders/42",
        'gorilla lock release --group "$GROUP"',
        'gorilla lock release deploy/prod "$TOKEN" --outcome succeeded',
    ],
)
@click.argument("resource", required=False, shell_complete=complete_lock_names)
@_TOKEN_ARGUMENT
@_GROUP_OPTION
@option(
    "--outcome",
    "How the work ended, for the history. If the lock was acquired for a due time or a label, "
    '"succeeded" records that as done.',
    click.Choice([SUCCEEDED, FAILED]),
)
@option(
    "--exit-code N",
    "The exit code of the work. 0 counts as succeeded, and any other code as failed.",
    IntegerRange(0, EXIT_CODE_MAX),
)
@click.pass_obj
def release(
    cli: CliState, /, resource: str | None, token: str | None, group: str | None, **result: Any
) -> None:
    """Release a lock."""
    if group is not None:
        cli.client().release_group(_read_group_token(group), **result)
        cli.out.say("Released.")
        return
    name, secret = _require_lock_and_token(resource, token)
    cli.client().release(name, secret, **result)
    cli.out.say(f"Released {name}.")


@lock.command(
    "extend",
    cls=CommandWithSecret,
    epilog=_TOKEN_HELP,
    examples=[
        'gorilla lock extend orders/42 "$TOKEN" --timeout 60',
        'TOKEN=$(gorilla lock extend orders/42 "$TOKEN" --timeout 60 --quiet)',
        'gorilla lock extend --group "$GROUP" --timeout 60',
    ],
)
@click.argument("resource", required=False, shell_complete=complete_lock_names)
@_TOKEN_ARGUMENT
@option("--timeout SECONDS", "How long to hold the lock from now on.", TIMEOUT_TYPE, required=True)
@option("--owner NAME", "Fail if somebody else holds the lock.")
@_GROUP_OPTION
@flag("-q, --quiet", "Print only the new token.")
@click.pass_obj
def extend(
    cli: CliState,
    *,
    resource: str | None,
    token: str | None,
    timeout: float,
    owner: str | None,
    group: str | None,
    quiet: bool,
) -> None:
    """Extend a lock. You get a new token, and the old one becomes invalid."""
    granted: LockBody | GroupBody
    if group is not None:
        granted = cli.client().extend_group(_read_group_token(group), timeout=timeout, owner=owner)
    else:
        name, secret = _require_lock_and_token(resource, token)
        granted = cli.client().extend(name, secret, timeout, owner=owner)
    _show_granted_locks(cli, granted, quiet=quiet)
    warn_if_timeout_lowered(cli.client(), cli.out, timeout, _first_lock_to_expire(granted))


@lock.command(
    "status",
    cls=CommandWithSecret,
    epilog=_TOKEN_HELP,
    examples=['gorilla lock status orders/42 "$TOKEN"'],
)
@RESOURCE_ARGUMENT
@_TOKEN_ARGUMENT
@click.pass_obj
def status(cli: CliState, /, resource: str, token: str | None) -> None:
    """Check that you still hold a lock, and show it."""
    name, secret = _require_lock_and_token(resource, token)
    held = cli.client().status(name, secret)
    cli.out.show(held, views.format_own_lock(held, with_token=False))


def _require_lock_and_token(resource: str | None, token: str | None) -> tuple[str, str]:
    if resource is None:
        raise CommandError("The lock is missing. Give RESOURCE and TOKEN, or --group TOKEN.")
    return resource, read_secret(token, TOKEN_VARIABLE, "the token")


def _read_group_token(token: str) -> str:
    return read_secret(token, TOKEN_VARIABLE, "the group token")


# -- commands that show locks


@lock.command(
    "list",
    examples=[
        "gorilla lock list",
        "gorilla lock list --prefix orders/ --all -o json",
        "gorilla lock list --owner worker-3",
    ],
)
@PREFIX_OPTION
@selector_option("--owner NAME", "Only locks that this owner holds.")
@limit_option(LIST_LIMIT_DEFAULT)
@flag("--all", "List all locks, however many there are.", to="everything")
@STALE_OPTION
@click.pass_obj
def list_(
    cli: CliState,
    *,
    prefix: str | None,
    owner: str | None,
    limit: int,
    everything: bool,
    stale: bool,
) -> None:
    """List the locks that are held, sorted by name."""
    most = None if everything else limit
    found = cli.client().list_locks(
        prefix=prefix, owner=owner, page=page_size_for_limit(most), stale=stale
    )
    count = cli.out.show_all(islice(found, most), views.LIST_COLUMNS, views.format_list_row)
    if not count:
        cli.out.say_on_terminal("No such lock is held." if prefix or owner else "No lock is held.")
    if next(found, None) is not None:
        cli.out.say(f"These are the first {count}; --limit N or --all shows more.")


def page_size_for_limit(limit: int | None) -> int:
    """Return the page size for a listing: one more than the limit, to detect further locks."""
    return PAGE_SIZE_MAX if limit is None else min(limit + 1, PAGE_SIZE_MAX)


@lock.command("show", examples=["gorilla lock show orders/42"])
@RESOURCE_ARGUMENT
@STALE_OPTION
@click.pass_obj
def show(cli: CliState, /, resource: str, *, stale: bool) -> None:
    """Show who holds a lock, and who waits for it, in order."""
    body = cli.client().show(resource, stale=stale)
    job = None
    if body.last_run and not stale and cli.out.form == "table":
        with suppress(RequestRefused):  # release 0.3.0, or the job was just removed
            job = cli.client().jobs.show(resource)
    cli.out.show(body, *views.format_lock_state(body, job))


@lock.command(
    "explain",
    examples=["gorilla lock explain orders/42", "gorilla lock explain orders/42 --owner worker-3"],
)
@RESOURCE_ARGUMENT
@option("--owner NAME", "Explain why this owner can't get the lock. [default: a new owner]")
@click.pass_obj
def explain(cli: CliState, /, resource: str, owner: str | None) -> None:
    """Explain why you can't get a lock now, and when it may become available."""
    body = cli.client().explain(resource, owner=owner)
    tree = [views.format_explanation_tree(body)] if body.holders or body.ahead else []
    cli.out.show(body, body.sentence, *tree)


# -- commands that repair locks


@lock.command(
    "request-release",
    examples=["gorilla lock request-release orders/42 --reason 'a deployment waits'"],
)
@RESOURCE_ARGUMENT
@option(
    "--owner NAME", "The name to show to the holders as the requester. [default: your user@host]"
)
@option("--reason TEXT", "The reason; shown to the holders.")
@click.pass_obj
def request_release(cli: CliState, /, resource: str, owner: str | None, reason: str | None) -> None:
    """Ask the holders of a lock to release it.

    The holders see the request when they next extend the lock. They are free to ignore it.
    """
    body = cli.client().request_release(resource, owner=owner or current_user(), reason=reason)
    cli.out.show(
        body, Table([Column("ASKED", flexible=True)], [[holder] for holder in body.holders])
    )
    cli.out.say(f"Asked {format_count(len(body.holders), 'holder')} of {resource} to release it.")


@lock.command(
    "force-release",
    examples=[
        "gorilla lock force-release orders/42 --reason 'its machine burned down'",
        "gorilla lock force-release orders/42 --reason 'it hangs' --fencing-token 41 --yes",
    ],
)
@RESOURCE_ARGUMENT
@_REQUIRED_REASON_OPTION
@_BY_OPTION
@selector_option(
    "--fencing-token N",
    "Release only the hold with this fencing token. If that hold has already ended, nothing is "
    "done.",
    IntegerRange(1, (1 << 53) - 1),
)
@YES_OPTION
@click.pass_obj
def force_release(
    cli: CliState,
    /,
    resource: str,
    reason: str,
    by: str | None,
    fencing_token: int | None,
    *,
    yes: bool,
) -> None:
    """Take a lock away from its holders, so that the next waiter gets it.

    At a terminal, you first see the holders and are asked to confirm. Only the holders that you saw
    lose the lock. With --yes, whoever holds the lock at that moment loses it, unless you select one
    holder with --fencing-token.

    The holder's program is not stopped. It notices the loss when it next extends or checks the
    lock, and may continue to work until then. The system that the lock protects is safe only if it
    rejects old fencing tokens.
    """
    client = cli.client()
    meant = [fencing_token] if fencing_token is not None else []

    def question() -> str:
        holders = _select_holders(client.show(resource), fencing_token)
        text = f"Take {resource} away from {', '.join(map(_describe_holder, holders))}?"
        if (
            fencing_token is None
            and client.cluster.status().cluster_version < _RELEASE_BY_FENCING_TOKEN_VERSION
        ):
            # An older cluster would revoke the lock from a new holder too, so the question says so.
            return f"{text} (Until the upgrade is finalised, a newer holder would lose it too.)"
        meant[:] = [holder.fencing_token for holder in holders]
        return text

    cli.confirm(question, yes=yes)
    by = by or current_user()
    if meant:
        body = _force_release_holds(cli, client, resource, reason, by, meant)
    else:
        body = client.force_release(resource, reason=reason, by=by)
    columns = [Column("RELEASED", flexible=True), Column("FENCING", right=True)]
    cli.out.show(body, Table(columns, [[hold.owner, hold.fencing_token] for hold in body.released]))
    cli.out.say(f"Took {resource} away from {format_count(len(body.released), 'holder')}.")
    if body.lock_delay:
        cli.out.say(
            f"Its policy keeps it free for {format_duration(body.lock_delay)}. If the holder has "
            "stopped, `gorilla lock lift-gap` ends that."
        )


def _force_release_holds(
    cli: CliState, client: Client, resource: str, reason: str, by: str, tokens: Sequence[int]
) -> ForcedBody:
    """Force-release the holds with these fencing tokens; fail only if all have already ended."""
    ended: list[ForcedBody] = []
    over: list[LockHeld | LockNotFound] = []
    for token in tokens:
        try:
            body = client.force_release(resource, reason=reason, by=by, fencing_token=token)
        except (LockHeld, LockNotFound) as error:
            over.append(error)
        else:
            ended.append(body)
    if not ended:
        raise over[-1]
    for one in over:
        cli.out.warn(explain_error(one).sentence)
    released = tuple(hold for body in ended for hold in body.released)
    return ForcedBody(resource=resource, released=released, lock_delay=ended[-1].lock_delay)


def _select_holders(state: LockStateBody, fencing_token: int | None) -> Sequence[HeldLockBody]:
    """Return the holders that would lose the lock.

    Raises:
        CommandError: Nobody holds the lock, or no holder has ``fencing_token``.

    """
    holders = state.holders
    if not holders:
        raise CommandError(f"Nobody holds {state.resource}.", ExitCode.NOT_FOUND)
    if fencing_token is None:
        return holders
    meant = [holder for holder in holders if holder.fencing_token == fencing_token]
    if not meant:
        now = ", ".join(map(_describe_holder, holders))
        over = f"The hold with fencing token {fencing_token} has ended"
        raise CommandError(f"{over}: {state.resource} is held by {now}.", ExitCode.CONFLICT)
    return meant


def _describe_holder(holder: HeldLockBody) -> str:
    """Describe a holder: owner, start time, reason and remaining time."""
    reason = views.unset_to_none(holder.reason)
    why = f"for: {reason}, " if reason else ""
    return (
        f"{holder.owner} (since {format_timestamp(holder.created_at)} UTC, "
        f"{why}{format_duration(holder.timeout)} left)"
    )


@lock.command(
    "lift-gap",
    examples=["gorilla lock lift-gap monthly/bill --reason 'the run failed'"],
)
@RESOURCE_ARGUMENT
@_REQUIRED_REASON_OPTION
@_BY_OPTION
@click.pass_obj
def lift_gap(cli: CliState, /, resource: str, reason: str, by: str | None) -> None:
    """Let a lock be granted now, although its policy's --min-gap or --lock-delay has not passed.

    This works only once. The policy does not change, so its --min-gap applies again from the next
    grant.
    """
    cli.client().lift_gap(resource, owner=by or current_user(), reason=reason)
    cli.out.say(f"Its policy no longer delays the next grant of {resource}.")


lock.add_command(watch)
lock.add_command(top)
