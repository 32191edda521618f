"""Lays out a notifier's message as plain text, and as JSON with a text for chats."""

from collections.abc import Callable, Iterator
from typing import Final

import msgspec

from gorilla.cli.jobs.notifier.messages import Entry, Incident, Message
from gorilla.text.unicode import escape_invisible

TEXT_BYTES_MAX: Final = 3_900
"""Slack splits a message of over 4,000 characters, and ntfy makes a file of over 4,096 bytes."""

_DETAILED_JOBS_MAX: Final = 5
_LINE_CHARS_MAX: Final = 300
_SENTENCES_CHARS_MAX: Final = 600
_OUTPUT_LINES_MAX: Final = 8

# Slack wants &lt; where Mattermost would show just that, so similar characters replace the markup
# of both. A zero-width space breaks up mentions, character references and
# labelled links. No replacement means anything to a shell, because remedies quote commands.
_CHAT_REPLACEMENTS: Final = str.maketrans(
    {"<": "\u2039", ">": "\u203a", "`": "\u02cb", "@": "@\u200b", "&": "&\u200b"}
)


class _Style(msgspec.Struct, frozen=True):
    escape: Callable[[str], str]
    quote: Callable[[list[str]], list[str]]
    show_command: Callable[[str], list[str]]

    def clean(self, *lines: str, chars_max: int = _LINE_CHARS_MAX) -> list[str]:
        return [self.escape(_fit_line(line, chars_max)) for line in lines if line]


_PLAIN: Final = _Style(
    str, lambda lines: [f"> {line}" for line in lines], lambda line: [f"$ {line}"]
)
_CHAT: Final = _Style(
    lambda line: line.translate(_CHAT_REPLACEMENTS).replace("](", "]\u200b("),
    lambda lines: ["```", *lines, "```"],
    lambda line: ["```", line, "```"],
)


def render_subject(message: Message) -> str:
    """Return the first line. Its start is fixed, so it is neither a mail header nor an option."""
    return _fit_line(f"[Gorilla] {message.title}")


def render_text(message: Message) -> str:
    return _render(message, _PLAIN)


def render_json(message: Message) -> bytes:
    if message.incidents is None:
        incident = Incident(message.topic, "resolve" if message.ok else "trigger")
        message = msgspec.structs.replace(message, incidents=[incident])
    fields = msgspec.to_builtins(message) | {"title": render_subject(message)}
    del fields["entries"]
    return msgspec.json.encode({"text": _render(message, _CHAT), **fields})


def _render(message: Message, style: _Style) -> str:
    """Return as much of a message as fits. No line begins with a user's text, except in quotes."""
    for detailed, named in _list_sizes(len(message.entries)):
        text = _compose(message, style, detailed, named)
        if len(text.encode()) < TEXT_BYTES_MAX:
            return text
    return _compose(message, style, detailed=0, named=0)


def _list_sizes(entries: int) -> Iterator[tuple[int, int]]:
    """Yield how many entries get details, and how many are named, from the longest text on.

    All details but the first give way, then names, and the first entry's details last. For three
    entries, that is (3, 3), (2, 3), (1, 3), (1, 2), (1, 1), (0, 3), (0, 2), (0, 1).
    """
    most = entries if entries <= _DETAILED_JOBS_MAX else 2
    for detailed in range(most, 1, -1):
        yield detailed, entries
    for detailed in (1, 0):
        for named in range(entries, 0, -1):
            yield detailed, named


def _compose(message: Message, style: _Style, detailed: int, named: int) -> str:
    """Return a text with details of the first entries, headlines up to ``named``, and a count."""
    lines = [style.escape(render_subject(message)), *style.clean(*message.note.split("\n"))]
    # A message about the cluster counts no jobs.
    changed_jobs = sum(message.counts.values()) or len(message.entries)
    for entry in message.entries[:detailed]:
        if entry.jobs < changed_jobs:  # otherwise its headline is the subject
            lines += ["", *style.clean(f"• {entry.headline}")]
        lines += _render_details(entry, style)
    rest = style.clean(*(f"• {entry.headline}" for entry in message.entries[detailed:named]))
    unnamed = changed_jobs - sum(entry.jobs for entry in message.entries[:named])
    if unnamed > 0:
        rest.append(f"… and {unnamed:,} more")
    if rest:
        lines += ["", *rest, message.url]
    return "\n".join(lines)


def _render_details(entry: Entry, style: _Style) -> list[str]:
    lines = style.clean(*entry.facts, chars_max=_SENTENCES_CHARS_MAX)
    if output := style.clean(*entry.output.splitlines()):
        lines += style.quote(output[-_OUTPUT_LINES_MAX:])
    lines += style.clean(*entry.closing, chars_max=_SENTENCES_CHARS_MAX)
    # A command that was shortened or escaped would do something else; the link leads to it.
    if style.clean(entry.command) == [entry.command]:
        lines += style.show_command(entry.command)
    return [*lines, entry.url]


def _fit_line(text: str, chars_max: int = _LINE_CHARS_MAX) -> str:
    line = escape_invisible(text.expandtabs(4))
    half = chars_max // 2
    return line if len(line) <= chars_max else f"{line[:half]}…{line[-half:]}"
