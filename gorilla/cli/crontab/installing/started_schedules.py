"""Finds out which schedules the crontabs of this machine may start."""

import re

from gorilla.cli.crontab.reading.invocations import Invocation, find_invocations, may_use_gorilla
from gorilla.cli.crontab.reading.lines import Cron, CronLine, Crontab, parse_crontab
from gorilla.cli.crontab.reading.own_line import is_ignored_name, is_system_crontab, list_crontabs
from gorilla.cli.crontab.reading.surroundings import find_surroundings
from gorilla.cli.crontab.reading.time_fields import expand_schedule, identify_schedule
from gorilla.wire.names import to_nfc
from gorilla.wire.schedules import split_zone_prefix


class StartedSchedules:
    """What a user's crontab and the system's crontabs start.

    A line that is not understood keeps every schedule that it could mean, because nobody would be
    told of a missed run after its schedule was left by mistake.
    """

    def __init__(self, user_crontab: Crontab, cron: Cron | None) -> None:
        self._schedules: set[tuple[str, object]] = set()
        self._names_with_unknown_schedule: set[str] = set()
        self._name_beginnings: set[str] = set()
        self._unparsed_commands: list[str] = []
        for line in _read_all_lines(user_crontab, cron):
            environment = find_surroundings(line, cron or Cron.DEBIAN).environment
            invocations = find_invocations(line, cron, environment)
            for invocation in invocations:
                self._add_invocation(line, invocation)
            if not invocations and may_use_gorilla(line):
                self._unparsed_commands.append(to_nfc(line.command))

    def may_include(self, name: str, schedule: str) -> bool:
        name = to_nfc(name)
        if (name, identify_schedule(schedule)) in self._schedules:
            return True
        if name in self._names_with_unknown_schedule:
            return True
        if name.startswith(tuple(self._name_beginnings)):
            return True
        return any(name in command for command in self._unparsed_commands)

    def _add_invocation(self, line: CronLine, invocation: Invocation) -> None:
        if invocation.name is None:
            return
        name = to_nfc(invocation.name.text)
        if not invocation.name.is_known:
            # `cron/sync-$(hostname)` may be any job whose name begins with `cron/sync-`.
            self._name_beginnings.add(re.split(r"[$`]", name)[0])
        schedule = _read_comparable_schedule(line, invocation)
        if schedule is None:
            self._names_with_unknown_schedule.add(name)
        else:
            self._schedules.add((name, identify_schedule(schedule)))


def _read_comparable_schedule(line: CronLine, invocation: Invocation) -> str | None:
    """Return the invocation's schedule, or None if only a node could compare it with another."""
    stated = invocation.options.get("--schedule")
    try:
        schedule = split_zone_prefix(stated.text)[1] if stated else line.schedule
        expand_schedule(schedule)
    except ValueError:
        return None
    return schedule


def _read_all_lines(user_crontab: Crontab, cron: Cron | None) -> list[CronLine]:
    lines: list[CronLine] = []
    for source, read in list_crontabs(user_crontab.encode()):
        if is_ignored_name(source, cron):
            continue
        try:
            lines += parse_crontab(read(), has_user_column=is_system_crontab(source)).jobs
        except ValueError:
            # A file that this user can't read can't have given a line to this user's gorilla cron.
            continue
    return lines
