"""Replays the metrics of a user's history through ``promtool``, with the shipped alerts.

A year has too many minutes. So a stretch in which nothing changes lasts at most ``STRETCH_MAX``
minutes, the history is cut where all is well, and similar parts are evaluated once.
"""

import json
from collections.abc import Iterable, Iterator, Sequence
from itertools import groupby, pairwise
from pathlib import Path

from tests.support.deploy.alerting import MINUTE_S, evaluate, rules, used_metrics
from tests.support.scheduled_year.machines import Look
from tests.support.scheduled_year.users import FAILING, FUTURE_RUN, MISSED, OFF_SCHEDULE, OVERRUN

ALERTS = {
    "GorillaJobsMissed": MISSED,
    "GorillaJobFailed": FAILING,
    "GorillaJobsOverrun": OVERRUN,
    "GorillaJobOffSchedule": OFF_SCHEDULE,
    "GorillaJobClockWrong": FUTURE_RUN,
}
CONCERNS_ALERT = "GorillaLocksNeedALook"

DELAY_MINUTES = 7
"""An alert must fire once its problem has lasted this long, and end as soon after it."""
STRETCH_MAX = DELAY_MINUTES + 2

_BATCH_MINUTES_MAX = 700
"""A query of ``promtool`` may load only 10,000 samples."""

_FIRING, _SILENT, _EITHER = 1, 0, -1


def job_rules() -> list[dict]:
    return [rule for rule in rules() if rule["alert"] in {*ALERTS, CONCERNS_ALERT}]


def job_metrics() -> set[str]:
    return used_metrics(rule["expr"] for rule in job_rules())


def check_alerts(directory: Path, name: str, looks: Sequence[Look], alerts: list[dict]) -> int:
    """Fail unless each alert fires just while its problem lasts; return the minutes evaluated."""
    shapes = {_shape(part): part for part in _cut(_minutes(looks))}
    parts = sorted(shapes.values(), key=len, reverse=True)
    path = directory / "rules.yaml"
    path.write_text(json.dumps({"groups": [{"name": "jobs", "rules": alerts}]}), encoding="utf-8")
    done = 0
    while done < len(parts):
        count = max(1, _BATCH_MINUTES_MAX // len(parts[done]))
        _check_parts(path, name, parts[done : done + count])
        done += count
    return sum(map(len, parts))


def _shape(part: Sequence[Look]) -> str:
    """Return what happens in a part, and whether each stretch is long enough for an alert."""
    stretches = groupby(part, key=lambda look: repr(look[1:]))
    return repr([(state, len(list(same)) > DELAY_MINUTES) for state, same in stretches])


def _check_parts(rule_file: Path, name: str, parts: Sequence[Sequence[Look]]) -> None:
    series: dict[str, str] = {}
    for part in parts:
        job = f'job="{name} from {part[0].at_s / 86_400:.3f}"'
        for metric, labels in part[0].metrics:
            values = (look.metrics[metric, labels] for look in part)
            series[f"{metric}{{{job},{labels}}}"] = _notation(values)
        for alert in (*ALERTS, CONCERNS_ALERT):
            series[f'expected{{{job},alertname="{alert}"}}'] = _notation(_expect(alert, part))
    minutes, firing = max(map(len, parts)), 'on (job, alertname) ALERTS{alertstate="firing"}'
    wrong = (f"expected == {_FIRING} unless {firing}", f"expected == {_SILENT} and {firing}")
    none = {f"count_over_time(({one})[{minutes + 1}m:1m])": {} for one in wrong}
    evaluate(rule_file.parent, series, minutes, none, [rule_file])


def _minutes(looks: Sequence[Look]) -> Iterator[Look]:
    """Yield what a scrape at each full minute finds, with long stretches shortened."""
    changes = [next(same) for _, same in groupby(looks, key=lambda look: look[1:])]
    for _, same in groupby(pairwise([*changes, looks[-1]]), key=lambda pair: pair[0].problems):
        played = []
        for look, later in same:
            # While a problem lasts, a minute is enough for a repeated value to reset an alert.
            most = 1 if look.problems and look.metrics in played else STRETCH_MAX
            count = min(most, int(later.at_s // MINUTE_S - look.at_s // MINUTE_S))
            played += [look.metrics] * (count == STRETCH_MAX)
            yield from [look] * count


def _cut(minutes: Iterable[Look]) -> Iterator[list[Look]]:
    part: list[Look] = []
    for look in minutes:
        part.append(look)
        if len(part) >= STRETCH_MAX and not any(
            one.problems or one.metrics != look.metrics for one in part[-STRETCH_MAX:]
        ):
            yield part
            part = []
    if part:
        yield part


def _expect(alert: str, part: Sequence[Look]) -> Iterator[int]:
    for minute in range(len(part)):
        recent = part[max(0, minute - DELAY_MINUTES) : minute + 1]
        if alert == CONCERNS_ALERT:
            yield _SILENT if all(look.is_correct for look in recent) else _EITHER
            continue
        count = sum(ALERTS[alert] in look.problems for look in recent)
        yield _FIRING if count > DELAY_MINUTES else _EITHER if count else _SILENT


def _notation(values: Iterable[float]) -> str:
    return " ".join([*(f"{value:g}".replace("nan", "NaN") for value in values), "stale"])
