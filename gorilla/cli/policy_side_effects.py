"""What ``gorilla policy set`` does besides setting its rules, because policies are not merged."""

import shlex
from collections.abc import Mapping, Sequence
from typing import Final

from gorilla.text.quantities import format_exact_duration
from gorilla.text.shell import format_command
from gorilla.wire.policies import PolicyBody

_PREFIXES_NAMED_MAX: Final = 10
_LOCKS_NAMED_MAX: Final = 100


def describe_side_effects(made: PolicyBody, before: Sequence[PolicyBody] | None) -> list[str]:
    """Return the warnings about the new policy ``made``.

    Args:
        made: The new policy.
        before: All policies before the change, or None if they are unknown.

    """
    if before is None:
        return ["The previous policies could not be read, so some of their rules may have ended."]
    warnings = (_describe_lost_rules(made, before), _describe_exempt_prefixes(made, before))
    return [warning for warning in warnings if warning]


def describe_raised_limits(
    made: PolicyBody, before: Sequence[PolicyBody] | None, old_limits: Mapping[str, int]
) -> list[str]:
    """Return the lines of a warning about the locks whose ``old_limits`` ``made`` has raised."""
    exempt = tuple(
        policy.prefix for policy in before or () if len(policy.prefix) > len(made.prefix)
    )
    raised = [
        f"  {lock!r}: from {limit} to {made.limit}"
        for lock, limit in old_limits.items()
        if limit < (made.limit or 0) and not lock.startswith(exempt)
    ]
    if not raised:
        return []
    if len(raised) > _LOCKS_NAMED_MAX:
        raised[_LOCKS_NAMED_MAX:] = [f"  and {len(raised) - _LOCKS_NAMED_MAX} more"]
    return [
        "This has raised the limit of held locks, so they may have more holders already:",
        *raised,
        "To change only one lock, set the policy for its full name.",
        f"To undo the change, which ends no hold: {_format_undo(made.prefix, before)}",
    ]


def _format_undo(prefix: str, before: Sequence[PolicyBody] | None) -> str:
    if before is None:
        return "set the previous policy again, or drop this one if there was none."
    previous = find_applicable_policy(before, prefix)
    if previous is None or previous.prefix != prefix:
        return format_command("gorilla policy drop", [prefix])
    options = shlex.split(" ".join(_format_options(previous).values())) or ["--no-rules"]
    return format_command("gorilla policy set", [prefix], *options)


def find_applicable_policy(policies: Sequence[PolicyBody], prefix: str) -> PolicyBody | None:
    """Return the policy with the longest prefix that ``prefix`` begins with, or None."""
    matching = [policy for policy in policies if prefix.startswith(policy.prefix)]
    return max(matching, key=lambda policy: len(policy.prefix), default=None)


def _describe_lost_rules(made: PolicyBody, before: Sequence[PolicyBody]) -> str | None:
    previous = find_applicable_policy(before, made.prefix)
    if previous is None:
        return None
    kept = _format_options(made)
    lost = [text for option, text in _format_options(previous).items() if option not in kept]
    if not lost:
        return None
    if previous.prefix == made.prefix:
        what = "This drops rules of the previous policy"
    else:
        what = f"For {made.prefix!r}, this hides rules of the policy for {previous.prefix!r}"
    return f"{what}: {' '.join(lost)}. To keep them, repeat the command with these options."


def _describe_exempt_prefixes(made: PolicyBody, before: Sequence[PolicyBody]) -> str | None:
    """Name the policies with a longer prefix, whose locks a new limit does not reach."""
    longer = [
        repr(policy.prefix)
        for policy in before
        if policy.prefix != made.prefix and policy.prefix.startswith(made.prefix)
    ]
    if not made.limit or not longer:
        return None
    names = ", ".join(longer[:_PREFIXES_NAMED_MAX])
    if len(longer) > _PREFIXES_NAMED_MAX:
        names += f" and {len(longer) - _PREFIXES_NAMED_MAX} more"
    return f"The limit does not apply to the locks that have a policy of their own: {names}."


def _format_options(policy: PolicyBody) -> dict[str, str]:
    """Return the rules of ``policy`` as a user would type them, by the name of the option."""
    durations = {
        "--max-timeout": policy.max_timeout,
        "--max-lifetime": policy.max_lifetime,
        "--max-wait": policy.max_wait,
        "--min-gap": policy.min_gap,
        "--lock-delay": policy.lock_delay,
    }
    options = {}
    for option, seconds in durations.items():
        if seconds:
            options[option] = f"{option} {format_exact_duration(seconds)}"
    for option, count in (("--max-holders", policy.max_holders), ("--limit", policy.limit)):
        if count:
            options[option] = f"{option} {count}"
    if policy.failed_runs_count is False:
        options["--failed-runs-do-not-count"] = "--failed-runs-do-not-count"
    if policy.reuse is False:
        options["--no-reuse"] = "--no-reuse"
    if policy.owners:
        options["--owner"] = " ".join(f"--owner {shlex.quote(owner)}" for owner in policy.owners)
    return options
