"""What a notifier's message consists of."""

from collections.abc import Sequence
from datetime import datetime
from typing import Final, Literal

import msgspec

_OUTAGE_LEAD_MS: Final = 120_000
_OUTAGE_TAIL_MS: Final = 60_000


class Change(msgspec.Struct, frozen=True, kw_only=True, rename="camel"):
    """The facts about one job; times are ISO 8601 in the job's time zone."""

    job: str
    description: str | None = None
    kind: str
    cause: str | None = None
    schedule: str | None = None
    due_at: datetime | None = None
    machine: str | None = None
    why: str | None = None
    remedy: str | None = None
    command: str | None = None
    failure: str | None = None
    last_success_at: datetime | None = None
    url: str


class Entry(msgspec.Struct, frozen=True, kw_only=True):
    """A paragraph of a message's text, about one job, one machine's jobs, or the cluster.

    The text has the fields in this order.
    """

    headline: str
    facts: Sequence[str] = ()
    output: str = ""
    closing: Sequence[str] = ()
    command: str = ""
    url: str
    jobs: int = 1


class Incident(msgspec.Struct, frozen=True):
    """What a pager should do with the incident that has this key."""

    key: str
    action: Literal["trigger", "resolve"]
    severity: Literal["error", "warning"] = "error"


class Message(msgspec.Struct, frozen=True, kw_only=True, rename="camel"):
    """A message. Mattermost gives a meaning to fields such as ``type`` and ``priority``.

    Attributes:
        topic: Equal in a message about a problem and in the message about its end.
        ok: Whether the topic has no problem or warning left.
        counts: The number of changes of each kind, including those that ``changes`` omits.
        incidents: None for one incident, which is open until the topic is ``ok``.
        entries: The changes in words; the JSON has them only within its text.

    """

    event: str
    title: str
    topic: str
    ok: bool
    note: str = ""
    counts: dict[str, int] = {}
    changes: Sequence[Change] = ()
    url: str = ""
    incidents: Sequence[Incident] | None = None
    entries: Sequence[Entry] = ()


class Outage(msgspec.Struct, frozen=True, rename="camel"):
    """The first and the last of a machine's consecutive checks that did not reach the cluster."""

    machine: str
    from_ms: int
    until_ms: int

    def covers(self, at_ms: float) -> bool:
        """Return whether the outage may have lasted at a time; checks are about a minute apart.

        If the checks from 10:00 to 10:05 have failed, that is so from 09:58 to 10:06.
        """
        return self.from_ms - _OUTAGE_LEAD_MS <= at_ms <= self.until_ms + _OUTAGE_TAIL_MS
