"""Decides from a survey which findings are new, which remain, and which have ended. No I/O."""

from collections.abc import Iterator, Sequence
from typing import Final, Literal, NamedTuple

import msgspec
from msgspec.structs import replace

from gorilla.cli.jobs.notifier.cluster.survey import Report, Survey

SURVEY_INTERVAL_S: Final = 570
"""With a start every minute, every tenth check surveys the cluster."""

REMINDER_INTERVAL_S: Final = 7 * 86_400
_SOURCES_MAX: Final = 9
_CHECKPOINT_BYTES_MAX: Final = 4_000

_Kind = Literal["new", "remains", "ended"]


class Tracked(msgspec.Struct, frozen=True, rename="camel", omit_defaults=True):
    """A finding in the checkpoint, which has no room for its text.

    Attributes:
        at_s: When the finding was last reported; before that, when it was first seen.
        sources: Those whose latest report had the finding, each with its ``expires_at_s``.

    """

    check: str
    about: str
    at_s: int
    sources: dict[str, int | None] = {}
    is_bad: bool = False
    is_reported: bool = False


class News(NamedTuple):
    """What a message says about a finding; ``reports`` contain only that finding."""

    kind: _Kind
    tracked: Tracked
    reports: Sequence[Report]


def read_tracked(checkpoint: object) -> list[Tracked]:
    """Return a checkpoint's findings; after an unusable one, they are reported again."""
    try:
        return msgspec.convert(checkpoint, list[Tracked])
    except msgspec.ValidationError:
        return []


def track_findings(
    before: Sequence[Tracked], survey: Survey, now_s: int
) -> tuple[list[Tracked], list[News]]:
    """Return the next checkpoint, and what must be delivered before it is saved."""
    # One reminder covers all findings. After a clock was set back, it comes early, not never.
    is_reminding = any(
        one.is_reported and abs(now_s - one.at_s) >= REMINDER_INTERVAL_S for one in before
    )
    after: list[Tracked] = []
    news: list[News] = []
    for old in _add_first_sightings(before, survey, now_s):
        reports = list(_select_reports(old, survey))
        new = _update_sources(old, reports, survey, now_s)
        kind = _choose_kind(old, new, now_s, is_seen=bool(reports), is_reminding=is_reminding)
        if kind is not None:
            new = replace(new, at_s=now_s, is_reported=True)
        if new.sources:
            if len(msgspec.json.encode([*after, new])) > _CHECKPOINT_BYTES_MAX:
                continue  # a message that can't be recorded would be repeated for ever
            after.append(new)
        if kind is not None:
            news.append(News(kind, old if kind == "ended" else new, reports))
    return after, news


def _add_first_sightings(before: Sequence[Tracked], survey: Survey, now_s: int) -> list[Tracked]:
    known = {(one.check, one.about): one for one in before}
    for report in survey.reports:
        for one in report.findings:
            known.setdefault((one.check, one.about), Tracked(one.check, one.about, now_s))
    return list(known.values())


def _select_reports(tracked: Tracked, survey: Survey) -> Iterator[Report]:
    """Yield the reports that have a finding, except those of nodes that are not members."""
    key = tracked.check, tracked.about
    for report in survey.reports:
        findings = [one for one in report.findings if (one.check, one.about) == key]
        if findings and (report.expires_at_s is not None or report.source in survey.members):
            yield report._replace(findings=findings)


def _update_sources(old: Tracked, reports: Sequence[Report], survey: Survey, now_s: int) -> Tracked:
    """Silence ends no finding, unless its node is no member, or its credential has expired."""
    heard = {report.source for report in survey.reports if report.is_complete}
    silent = {
        source: expires_at_s
        for source, expires_at_s in old.sources.items()
        if source not in heard
        and (source in survey.members if expires_at_s is None else now_s < expires_at_s)
    }
    sources = silent | {report.source: report.expires_at_s for report in reports}
    is_bad = any(one.grade == "bad" for report in reports for one in report.findings)
    return replace(
        old,
        sources=dict(sorted(sources.items())[:_SOURCES_MAX]),
        is_bad=is_bad or (old.is_bad and bool(silent)),
    )


def _choose_kind(
    old: Tracked, new: Tracked, now_s: int, *, is_seen: bool, is_reminding: bool
) -> _Kind | None:
    """Return what a message must say about a finding, if anything."""
    if not old.is_reported:
        is_confirmed = is_seen and abs(now_s - old.at_s) >= SURVEY_INTERVAL_S
        return "new" if is_confirmed else None
    if not new.sources:
        return "ended"
    if new.is_bad and not old.is_bad:
        return "new"
    return "remains" if is_reminding else None
