"""What a notifier's message consists of."""

from collections.abc import Sequence
from datetime import datetime

import msgspec


class Change(msgspec.Struct, frozen=True, kw_only=True, rename="camel"):
    """The facts about one job; times are ISO 8601 in the job's time zone."""

    job: str
    kind: str
    due_at: datetime | None = None
    machine: str | None = None
    why: str | None = None
    failure: str | None = None
    last_success_at: datetime | None = None
    url: str


class Entry(msgspec.Struct, frozen=True, kw_only=True):
    """A paragraph of a message's text. ``facts`` precede the job's output; ``closing`` follows."""

    headline: str
    jobs: int = 1
    facts: Sequence[str] = ()
    output: str = ""
    closing: Sequence[str] = ()
    url: str


class Message(msgspec.Struct, frozen=True, kw_only=True, rename="camel"):
    """A message. Mattermost gives a meaning to fields such as ``type`` and ``priority``.

    Attributes:
        topic: Equal in a message about a problem and in the message about its end.
        ok: Whether the topic has no problem left.
        counts: The number of changes of each kind, including those that ``changes`` omits.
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
    entries: Sequence[Entry] = ()
