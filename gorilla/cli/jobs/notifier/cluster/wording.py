"""Puts the news about a cluster's findings into one message, in the doctor's own sentences."""

from collections.abc import Iterator, Sequence
from typing import Final

from gorilla.cli.jobs.notifier.cluster.survey import Survey
from gorilla.cli.jobs.notifier.cluster.tracking import News
from gorilla.cli.jobs.notifier.messages import Entry, Incident, Message
from gorilla.cli.jobs.notifier.scope import Scope
from gorilla.text.quantities import format_count

_HEADLINES: Final = {
    "new": "needs attention",
    "remains": "still needs attention",
    "ended": "no longer reported",
}


def describe_news(news: Sequence[News], survey: Survey, scope: Scope, remaining: int) -> Message:
    """Return the message; ``remaining`` counts the reported findings that have not ended."""
    name, url = f"Cluster {survey.cluster}", f"{scope.page_url}/#/cluster"
    topic = f"{name}, seen by the notifier of {scope.prefix}" if scope.prefix else name
    news = sorted(news, key=lambda one: list(_HEADLINES).index(one.kind))
    alike: dict[tuple[str, ...], list[News]] = {}
    for one in news:
        alike.setdefault((one.kind, one.tracked.check, *_list_facts(one, survey)), []).append(one)
    entries = [
        Entry(headline=_write_headline(same), facts=facts, url=url)
        for (_, _, *facts), same in alike.items()
    ]
    foremost = [one for one in news if one.kind == news[0].kind]
    note = f"{format_count(remaining, 'open finding')}; for details, run gorilla doctor."
    incidents = [Incident(topic, "trigger" if remaining else "resolve", "warning")]
    is_partial_end = remaining and news[0].kind == "ended"
    return Message(
        event="findings",
        title=f"{name}: {_write_headline(foremost)}",
        topic=topic,
        ok=not remaining,
        note=note if remaining else "",
        url=url,
        incidents=[] if is_partial_end else incidents,
        entries=entries,
    )


def _write_headline(news: Sequence[News]) -> str:
    """Name findings of one kind, as in "needs attention: n1, n2 (tls); n3 (disk)"."""
    subjects: dict[str, list[str]] = {}
    for one in news:
        subjects.setdefault(one.tracked.check, []).append(one.tracked.about)
    named = (f"{', '.join(sorted(names))} ({check})" for check, names in subjects.items())
    return f"{_HEADLINES[news[0].kind]}: {'; '.join(named)}"


def _list_facts(news: News, survey: Survey) -> Iterator[str]:
    sources = news.tracked.sources
    if news.kind == "ended":
        heard = {report.source for report in survey.reports}
        for source, expires_at_s in sources.items():
            if expires_at_s is None and source not in survey.members:
                yield f"Why: {source} is no longer a member."
            elif source not in heard:
                yield f"Why: {source} has expired, and no replacement was seen."
        return
    if not news.reports:
        yield f"Why: its end is not confirmed for {', '.join(sources)}."
        return
    report = news.reports[0]
    if report.expires_at_s is not None:
        yield f"Concerns: {', '.join(sources)}"
    for finding in report.findings:
        yield f"Why: {finding.text}"
        if finding.remedy:
            yield f"Do: {finding.remedy}"
