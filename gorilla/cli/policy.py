"""``gorilla policy``: rules for all locks whose names share a prefix."""

from collections.abc import Sequence
from itertools import islice
from typing import Any, Final

import click
from msgspec import UNSET, UnsetType

from gorilla.cli.failures import CommandError, ExitCode, explain_error
from gorilla.cli.invocation import CliState
from gorilla.cli.options import (
    STRICT_OWNER_TYPE,
    STRICT_PREFIX_TYPE,
    TIMEOUT_TYPE,
    WAIT_TYPE,
    CommandGroup,
    IntegerRange,
    flag,
    option,
    selector_option,
)
from gorilla.cli.policy_side_effects import (
    describe_raised_limits,
    describe_side_effects,
    find_applicable_policy,
)
from gorilla.cli.terminal.tables import Cell, Column, StyledText
from gorilla.cli.terminal.times import seconds_between
from gorilla.client.errors import GorillaError, NotFound, RequestRefused
from gorilla.text.quantities import format_duration, format_exact_duration
from gorilla.wire.bodies import HOLDERS_MAX, HeldLockBody
from gorilla.wire.policies import PolicyBody

AFFECTED_LOCKS_CHECKED_MAX: Final = 100_000
AFFECTED_LOCKS_LISTED_MAX: Final = 100
"""How many held locks are checked against a new policy, and how many of them the warning lists."""
PAGE_SIZE: Final = 1_000


@click.group(cls=CommandGroup)
def policy() -> None:
    """Set rules for all locks whose names share a prefix.

    If several policies match a lock, only the policy with the longest prefix applies; policies are
    not merged. These commands are also available as gorilla cluster policy.
    """


@policy.command(
    "list", examples=["gorilla policy list", "gorilla policy list --resource deploy/shop"]
)
@selector_option("--resource NAME", "Show only the policy that applies to this lock.")
@click.pass_obj
def list_(cli: CliState, resource: str | None) -> None:
    """List the policies."""
    found = cli.client().policies.list(resource).policies
    count = cli.out.show_all(found, _COLUMNS, _format_policy_row)
    if not count:
        cli.out.say("No policy applies to that lock." if resource else "There are no policies.")


@policy.command(
    "set",
    examples=[
        "gorilla policy set deploy/ --max-timeout 15m --max-wait 60 --owner 'ci-*' --owner anna",
        "gorilla policy set '' --max-timeout 1h       # all locks",
        "gorilla policy set monthly/ --min-gap 25d --failed-runs-do-not-count",
        "gorilla policy set printer/ --lock-delay 30s",
        "gorilla policy set exports/pdf --limit 8     # whatever limit the workers request",
        "gorilla policy set deploy/free/ --no-rules   # exempt from the rules of deploy/",
    ],
)
@click.argument("prefix", type=STRICT_PREFIX_TYPE)
@option(
    "--max-timeout SECONDS",
    "The longest timeout of a lock. A request for a longer timeout gets this one.",
    TIMEOUT_TYPE,
)
@option(
    "--max-lifetime SECONDS",
    "The longest time for which a holder can keep a lock, however often it extends the lock.",
    TIMEOUT_TYPE,
)
@option(
    "--max-wait SECONDS",
    "The longest time that one HTTP request waits for a lock. This does not limit the --wait of "
    "gorilla run, which sends further requests until its own wait is over.",
    WAIT_TYPE,
)
@option(
    "--max-holders N",
    "The most holders that a shared or counted lock may have at once. A request with a higher "
    "--limit is refused.",
    IntegerRange(1, HOLDERS_MAX),
)
@option(
    "--limit N",
    "The limit of the counted locks, instead of the limits that their requests state. It applies "
    "only to requests with a --limit of 2 or more. Lowering it takes no lock away.",
    IntegerRange(1, HOLDERS_MAX),
)
@option("--min-gap SECONDS", "Minimum time from one grant to the next.", WAIT_TYPE)
@option(
    "--failed-runs-do-not-count",
    "With --min-gap: a failed run may be repeated immediately.",
    bool,
    to="failed_runs_count",
    flag_value=False,
    default=None,
)
@option(
    "--lock-delay SECONDS",
    "After a lock has expired or was force-released, don't grant it for this long, so that its old "
    "holder has time to stop. At most 1h.",
    TIMEOUT_TYPE,
)
@option(
    "--owner NAME",
    "An owner that may acquire the locks: a name, or a prefix followed by *. Repeat the option for "
    "more owners. All other owners are refused.",
    STRICT_OWNER_TYPE,
    to="owners",
    multiple=True,
)
@option(
    "--no-reuse",
    "Make requests with the same owner name exclude each other, instead of counting as one holder.",
    bool,
    to="reuse",
    flag_value=False,
    default=None,
)
@flag(
    "--no-rules",
    "Set a policy without rules, to exempt PREFIX from the policy of a shorter prefix.",
)
@click.pass_obj
def set_(
    cli: CliState, /, *, prefix: str, owners: tuple[str, ...], no_rules: bool, **rules: Any
) -> None:
    """Set the rules for all locks whose names begin with PREFIX.

    The empty prefix '' matches all locks. The new rules replace all previous rules of that prefix,
    and apply to every grant from now on. Policies are not merged, so a warning names the rules that
    no longer apply.

    A lock that is already held keeps its remaining time, but --max-timeout and --max-lifetime limit
    its extensions. That can terminate a running job, so a warning lists the locks that are
    affected.

    --limit also raises the limit of each counted lock with this prefix that has a lower one, so
    give a lock's full name to throttle it. A warning lists the held locks whose limit has risen.

    If a lock is waiting for its minimum gap to pass, the new --min-gap applies to that gap, counted
    from the lock's last grant. A lock delay that has already begun keeps its length.
    """
    given = {name: value for name, value in rules.items() if value is not None}
    if owners:
        given["owners"] = owners
    if bool(given) == no_rules:
        raise click.UsageError(
            "--no-rules can't be combined with rules."
            if no_rules
            else "Give at least one rule, or --no-rules to exempt the prefix."
        )
    before = _try_list_policies(cli)
    old_limits = _try_read_limits(cli, prefix) if given.get("limit", 1) > 1 else {}
    made = cli.client().policies.set(prefix, **given)
    cli.out.show_all([made], _COLUMNS, _format_policy_row)
    for warning in describe_side_effects(made, before):
        cli.out.warn(warning)
    if old_limits and (raised := describe_raised_limits(made, before, old_limits)):
        cli.out.warn(raised[0])
        cli.out.say("\n".join(raised[1:]))
    if made.max_timeout or made.max_lifetime:
        _try_warn_of_shortened_holds(cli, made.prefix)


def _try_list_policies(cli: CliState) -> Sequence[PolicyBody] | None:
    """Return the policies, or None if they can't be read, which must not prevent a change."""
    try:
        return cli.client().policies.list().policies
    except RequestRefused:
        return None


def _try_read_limits(cli: CliState, prefix: str) -> dict[str, int]:
    """Return the limit of each held counted lock; an error must not prevent the change."""
    limits: dict[str, int] = {}
    try:
        holds = cli.client().list_locks(prefix=prefix or None, page=PAGE_SIZE)
        for hold in islice(holds, AFFECTED_LOCKS_CHECKED_MAX):
            if hold.limit_in_force:
                limits[hold.resource] = hold.limit_in_force.limit
        if next(holds, None) is not None:
            cli.out.warn(
                f"Only the first {AFFECTED_LOCKS_CHECKED_MAX:,} held locks were checked for a "
                "limit that rises."
            )
    except GorillaError as error:
        cli.out.warn(f"The limit of held locks may rise unnoticed: {explain_error(error).sentence}")
    return limits


def _try_warn_of_shortened_holds(cli: CliState, prefix: str) -> None:
    try:
        _warn_of_shortened_holds(cli, prefix)
    except GorillaError as error:  # the policy has changed, so the command has succeeded
        cli.out.warn(f"The effect on current holds is unknown: {explain_error(error).sentence}")


def _warn_of_shortened_holds(cli: CliState, prefix: str) -> None:
    """Warn about current holds under ``prefix`` that the applicable policy will shorten."""
    client = cli.client()
    policies = client.policies.list().policies
    made = find_applicable_policy(policies, prefix)
    if made is None or not (made.max_timeout or made.max_lifetime):
        return
    longer = tuple(
        one.prefix for one in policies if one.prefix.startswith(prefix) and one is not made
    )
    found = client.list_locks(prefix=prefix or None, page=PAGE_SIZE)
    lines = [
        f"  {one.resource!r}, held by {one.owner!r}{' and others' if one.holders else ''}: {effect}"
        for one in islice(found, AFFECTED_LOCKS_CHECKED_MAX)
        if not one.resource.startswith(longer) and (effect := _describe_policy_effect(made, one))
    ]
    if lines:
        cli.out.warn(f"The policy for {made.prefix!r} now limits current holds, and may end jobs:")
        more = (
            [f"  and {len(lines) - AFFECTED_LOCKS_LISTED_MAX} more"]
            if len(lines) > AFFECTED_LOCKS_LISTED_MAX
            else []
        )
        cli.out.say("\n".join(lines[:AFFECTED_LOCKS_LISTED_MAX] + more))
    if next(found, None) is not None:
        cli.out.warn(
            f"Only the first {AFFECTED_LOCKS_CHECKED_MAX:,} held locks were checked "
            "against the policy."
        )


def _describe_policy_effect(policy: PolicyBody, hold: HeldLockBody) -> str | None:
    """Describe how a policy will shorten this hold; other holders of the lock may last longer."""
    # The list does not say whether a hold in a session has a timeout of its own.
    unless = ", unless it lasts as long as its session" if hold.session else ""
    if policy.max_lifetime:
        age_s = seconds_between(hold.created_at, hold.expire_at) - hold.timeout
        return (
            f"ends within {format_duration(max(hold.timeout, policy.max_lifetime - age_s))}{unless}"
        )
    timeout_s = seconds_between(hold.updated_at, hold.expire_at)
    if policy.max_timeout and (hold.holders or timeout_s > policy.max_timeout + 1):  # whole seconds
        return (
            f"is extended by at most {format_exact_duration(policy.max_timeout)} at a time{unless}"
        )
    return None


@policy.command("drop", examples=["gorilla policy drop deploy/"])
@click.argument("prefix")
@click.pass_obj
def drop(cli: CliState, prefix: str) -> None:
    """Delete the policy of PREFIX.

    Its locks then follow the policy with the next shorter matching prefix, if there is one. If that
    policy limits locks that are held now, a warning lists them.

    If a lock is waiting for its minimum gap to pass, the --min-gap of that other policy now
    applies, counted from the lock's last grant. If no --min-gap applies any more, the gap ends
    immediately.
    """
    try:
        cli.client().policies.drop(prefix)
    except NotFound as error:
        raise CommandError(f"There is no policy for {prefix!r}.", ExitCode.NOT_FOUND) from error
    cli.out.say(f"Dropped the policy for {prefix!r}.")
    _try_warn_of_shortened_holds(cli, prefix)


_COLUMNS: Final[Sequence[Column]] = (
    Column("PREFIX", flexible=True),
    Column("TIMEOUT", right=True),
    Column("LIFETIME", right=True),
    Column("WAIT", right=True),
    Column("HOLDERS", right=True),
    Column("GAP", right=True),
    Column("DELAY", right=True),
    Column("OWNERS", flexible=True),
)


def _format_policy_row(policy: PolicyBody) -> list[Cell]:
    owners: Cell = StyledText("anybody", "dim")
    if policy.owners is not UNSET:
        owners = ", ".join(policy.owners)
    if policy.reuse is False:
        owners = f"{'anybody' if policy.owners is UNSET else owners} (no reuse)"
    return [
        policy.prefix or StyledText("all locks", "dim"),
        _format_optional_duration(policy.max_timeout),
        _format_optional_duration(policy.max_lifetime),
        _format_optional_duration(policy.max_wait),
        _format_holders(policy),
        _format_min_gap(policy),
        _format_optional_duration(policy.lock_delay),
        owners,
    ]


def _format_holders(policy: PolicyBody) -> Cell:
    if policy.limit is UNSET:
        return None if policy.max_holders is UNSET else policy.max_holders
    if policy.max_holders is UNSET:
        return f"limit {policy.limit}"
    return f"{policy.max_holders}, limit {policy.limit}"


def _format_min_gap(policy: PolicyBody) -> str | None:
    length = _format_optional_duration(policy.min_gap)
    return length if policy.failed_runs_count is not False else f"{length} after success"


def _format_optional_duration(seconds: float | UnsetType) -> str | None:
    return None if seconds is UNSET else format_exact_duration(seconds)
