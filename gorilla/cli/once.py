"""The options that make work happen once for a label, for ``run`` and ``lock acquire``."""

from collections.abc import Callable
from typing import Any, TypeVar

import click

from gorilla.cli.failures import CommandError
from gorilla.cli.options import option
from gorilla.cli.terminal.output import Output
from gorilla.cli.terminal.times import wall_now
from gorilla.durations import MINUTE_S
from gorilla.values.labels import label_slip
from gorilla.values.lengths import seconds_of

_F = TypeVar("_F", bound=Callable[..., Any])


def _period_s(ctx: click.Context, _option: click.Parameter, text: str | None) -> float | None:
    if text is None or ctx.resilient_parsing:
        return None
    try:
        seconds = seconds_of(text)
    except ValueError:
        raise click.BadParameter(
            f"{text!r} is not a period; use 15m, 1h, 1d or 7d, or else --schedule"
        ) from None
    if text.strip().isdigit() and 0 < seconds < MINUTE_S:
        Output().warn(
            f"--once-per {seconds:g} is {seconds:g} s, so machines that start a little apart each "
            f"do the work. Add the unit: {seconds:g}s, {seconds:g}h or {seconds:g}d."
        )
    return seconds


def once_options(command: _F) -> _F:
    """Declare the options that :func:`take_label` reads."""
    for declare in (
        option(
            "--time-zone ZONE",
            "Time zone in which the days of --once-per begin, like Europe/Berlin. [this machine's]",
        ),
        option(
            "--once-per PERIOD",
            "Like --once-for, with a label for the current period: 1d is today, 1h is this hour.",
            callback=_period_s,
        ),
        option("--once-for LABEL", "Only if no holder has succeeded for this label yet."),
    ):
        command = declare(command)
    return command


def take_label(given: dict[str, Any], *, is_exclusive: bool, is_any: bool) -> str | None:
    """Remove these options from ``given``, and return their label; None if there is none.

    Call it before any wait: a job that waits past midnight is still that of the day before.

    Raises:
        CommandError: The options contradict each other, or are invalid.

    """
    label: str | None = given.pop("once_for")
    period_s, zone = given.pop("once_per"), given.pop("time_zone")
    if zone is not None and period_s is None:
        raise CommandError("--time-zone goes with --once-per.")
    if label is None and period_s is None:
        return None
    if label is not None and period_s is not None:
        raise CommandError("Use either --once-for or --once-per, not both.")
    if is_any or not is_exclusive:
        raise CommandError(
            "A label needs a lock that excludes other runs: leave out --or, --shared and --limit."
        )
    if label is None:
        return _label_of_now(period_s, zone)
    if not label.strip():
        raise CommandError("--once-for: the label is empty. Is its variable set?")
    if slip := label_slip(label):
        options = " (--schedule, --once-per)" if "schedule" in slip else ""
        Output().warn(f"{slip}{options}.")
    return label


def _label_of_now(period_s: float, zone: str | None) -> str:
    now = wall_now()
    from gorilla.client import periods  # noqa: PLC0415 - most runs have no period

    try:
        found = None if zone is None else periods.zone_of(zone)
    except ValueError as error:
        raise CommandError(f"--time-zone: {str(error).removeprefix('time_zone: ')}.") from error
    try:
        return periods.label_of(period_s, now, found)
    except ValueError as error:
        raise CommandError(f"--once-per: {str(error).removeprefix('once_per: ')}.") from error
