"""Lays out tables and name-value lists as text. No I/O, and independent of the terminal."""

import re
from collections.abc import Iterable, Sequence
from typing import Final, NamedTuple

from gorilla.text.unicode import escape_invisible

COLUMN_GAP: Final = "  "
WRAPPED_COLUMN_WIDTH_MIN: Final = 12
"""Minimum width in cells of a wrapped column. With less room, rows are shown as name-value lists.
"""

STYLES: Final = {
    "good": "32",
    "warn": "33",
    "bad": "31",
    "dim": "2",
    "strong": "1",
    "remedy": "1",
}
_OUTER_SPACES_PATTERN: Final = r"\A +| +\Z"
_BREAK_AFTER_CHARS: Final = "/-_.:,;@+"
_PROSE_AFTER_OPTION_PATTERN: Final = r"(?:[A-Za-z][A-Za-z']*|\d)(?! --)(?:[.,:;)]+$|[.,:;)]* )"
"""Matches a plain word or a digit that punctuation or more prose follows."""
_COMMAND_START_PATTERN: Final = (
    r"(?<![^\s(`])(?:(?:gorillad?|chmod|chown|curl|export|kill|pip|uv) \S|GRANT |CREATE )"
    r"|/gorilla (?:cron|job|run|--)|crontab (?:- <|-r &&)|(?<=: )cd \S"
    r"|^-?(?:@[a-z]+|[\d*][\d*/,~-]* +[\d*][\d*/,~-]*) |(?<=Write: )\S"
    rf"|(?<![^\s(`])--[a-z-]+ (?!{_PROSE_AFTER_OPTION_PATTERN})\S"
)
"""Matches the start of a shell command, of a crontab line, or of an option to paste, in a message
from this program or from a node."""


class StyledText(NamedTuple):
    """The text of a table cell with its style, which is a key of ``STYLES``."""

    text: str
    style: str


Cell = str | int | float | StyledText | None


class Column(NamedTuple):
    """A column: its title, whether it is aligned to the right, and whether it may be wrapped."""

    title: str
    right: bool = False
    flexible: bool = False


class Table(NamedTuple):
    """Rows under column titles. Long text is wrapped, or truncated if ``cuts`` is set."""

    columns: Sequence[Column]
    rows: Sequence[Sequence[Cell]]
    cuts: bool = False


class NameValueList(NamedTuple):
    """Name-value pairs, one per line. Pairs with the value None are omitted."""

    pairs: Sequence[tuple[str, Cell]]


View = str | Table | NameValueList


def display_width(text: str) -> int:
    """Return how many cells of a terminal a text takes."""
    if text.isascii() and text.isprintable():
        return len(text)
    from wcwidth import width  # noqa: PLC0415 - most commands print only ASCII

    # The width of a leading combining mark depends on whether a column gap precedes it.
    return max(width(text, control_codes="ignore"), width(f" {text}", control_codes="ignore") - 1)


def escape_outer_spaces(text: str) -> str:
    """Return a printable text in which leading and trailing spaces are visible too."""
    return re.sub(
        _OUTER_SPACES_PATTERN, lambda found: "\\x20" * len(found[0]), escape_invisible(text)
    )


def render_view(view: View, width: int | None, *, color: bool = False) -> list[str]:
    """Return the lines of a view.

    Args:
        view: A text, a table, or a list of name-value pairs.
        width: The line width in cells, or None to put every row on one line, however long.
        color: Whether cells are coloured.

    """
    if isinstance(view, str):
        return _wrap_paragraphs(view, width)
    if isinstance(view, NameValueList):
        return _render_name_value_list(view.pairs, width, color=color)
    cells = [[sanitize_cell(cell) for cell in row] for row in view.rows]
    widths = _column_widths(view.columns, cells, width)
    if widths is None:
        return _render_as_records(view.columns, cells, width, color=color)
    head = [StyledText(column.title, "strong") for column in view.columns]
    right = [place for place, column in enumerate(view.columns) if column.right]
    lines = []
    for row in [head, *cells]:
        if view.cuts:
            row = [  # noqa: PLW2901 - the same row, as it fits
                StyledText(truncate_middle(cell.text, room), cell.style)
                for cell, room in zip(row, widths, strict=True)
            ]
        lines += render_row(row, widths, right=right, color=color)
    return lines


def sanitize_cell(cell: Cell) -> StyledText:
    """Return the text of a cell without characters that would control the terminal."""
    if isinstance(cell, StyledText):
        return StyledText(escape_outer_spaces(cell.text), cell.style)
    return StyledText("-" if cell is None else escape_outer_spaces(str(cell)), "")


def _column_widths(
    columns: Sequence[Column], cells: Sequence[Sequence[StyledText]], width: int | None
) -> list[int] | None:
    """Return the width of each column, or None if there is too little room for a table."""
    natural = [
        max(display_width(column.title), *(display_width(row[place].text) for row in cells), 0)
        for place, column in enumerate(columns)
    ]
    gaps = len(COLUMN_GAP) * (len(columns) - 1)
    if width is None or sum(natural) + gaps <= width:
        return natural
    flexible = [place for place, column in enumerate(columns) if column.flexible]
    left = width - gaps - sum(natural) + sum(natural[place] for place in flexible)
    if not flexible:
        return None
    shares = allocate_fair_shares([natural[place] for place in flexible], left)
    for place, share in zip(flexible, shares, strict=True):
        if share < min(natural[place], WRAPPED_COLUMN_WIDTH_MIN):
            return None
        natural[place] = share
    return natural


def allocate_fair_shares(demands: Sequence[int], capacity: int) -> list[int]:
    """Split ``capacity`` by max-min fairness: small demands are met, large ones share the rest."""
    shares = [0] * len(demands)
    order = sorted(range(len(demands)), key=lambda place: demands[place])
    for done, place in enumerate(order):
        shares[place] = min(demands[place], capacity // (len(order) - done))
        capacity -= shares[place]
    return shares


def render_row(
    cells: Sequence[Cell],
    widths: Sequence[int],
    *,
    right: Sequence[int] = (),
    color: bool = False,
) -> list[str]:
    """Return the lines of a row.

    Args:
        cells: The cells from left to right.
        widths: The width of each column; longer text is wrapped.
        right: Indexes of the columns that are aligned to the right.
        color: Whether cells are coloured.

    """
    row = [sanitize_cell(cell) for cell in cells]
    wrapped = [_wrap_cell(cell, width) for cell, width in zip(row, widths, strict=True)]
    lines = []
    for number in range(max(map(len, wrapped), default=0)):
        parts = []
        for place, (cell, pieces) in enumerate(zip(row, wrapped, strict=True)):
            text = pieces[number] if number < len(pieces) else ""
            space = " " * (widths[place] - display_width(text))
            painted_text = colorize(text, cell.style, color=color)
            parts.append(space + painted_text if place in right else painted_text + space)
        lines.append(COLUMN_GAP.join(parts).rstrip())
    return lines


def _render_as_records(
    columns: Sequence[Column],
    cells: Sequence[Sequence[StyledText]],
    width: int | None,
    *,
    color: bool,
) -> list[str]:
    lines: list[str] = []
    for row in cells:
        pairs = [(column.title, cell) for column, cell in zip(columns, row, strict=True)]
        lines += [*([""] if lines else []), *_render_name_value_list(pairs, width, color=color)]
    return lines


def _render_name_value_list(
    pairs: Sequence[tuple[str, Cell]], width: int | None, *, color: bool
) -> list[str]:
    shown = [(name, sanitize_cell(cell)) for name, cell in pairs if cell is not None]
    margin = max((display_width(name) for name, _ in shown), default=0) + len(COLUMN_GAP)
    room = None if width is None else max(width - margin, 1)
    lines = []
    for name, cell in shown:
        pieces = _wrap_cell(cell, room)
        first = colorize(name, "strong", color=color) + " " * (margin - display_width(name))
        for start, piece in zip([first, *[" " * margin] * len(pieces)], pieces, strict=False):
            lines.append((start + colorize(piece, cell.style, color=color)).rstrip())
    return lines


def _wrap_paragraphs(text: str, width: int | None) -> list[str]:
    return [
        piece for line in text.split("\n") for piece in _wrap_prose(escape_invisible(line), width)
    ]


def _wrap_cell(cell: StyledText, width: int | None) -> list[str]:
    """Wrap a cell, except for a shell command in a ``remedy`` cell, which must be the last cell."""
    return (_wrap_prose if cell.style == "remedy" else wrap_text)(cell.text, width)


def _wrap_prose(text: str, width: int | None) -> list[str]:
    """Wrap a text up to its first shell command, and leave the rest on one line.

    Pasted into a shell, each piece of a wrapped command would run by itself.
    """
    found = re.search(_COMMAND_START_PATTERN, text)
    if found is None or width is None or display_width(text) <= width:
        return wrap_text(text, width)
    start = text.rfind(" ", 0, found.start()) + 1
    before = text[:start].rstrip()
    return [*wrap_text(before, width), text[start:]] if before else [text]


def colorize(text: str, style: str, *, color: bool) -> str:
    """Return the text with the escape codes of its style."""
    return f"\x1b[{STYLES[style]}m{text}\x1b[0m" if color and style and text else text


def wrap_text(text: str, width: int | None) -> list[str]:
    """Split a text into pieces of at most ``width`` cells, between words if possible."""
    if width is None or display_width(text) <= width:
        return [text]
    pieces = []
    while display_width(text) > width:
        end = _find_break(text, _count_fitting_chars(text, width))
        pieces.append(text[:end].rstrip())
        text = text[end:].lstrip(" ")
    return [*pieces, text] if text else pieces


def _find_break(text: str, end: int) -> int:
    """Return where to break a line, at most at ``end``: at a space, or else after punctuation."""
    if text[end : end + 1] == " ":
        return end
    for good in (" ", _BREAK_AFTER_CHARS):
        found = [place for place in range(end // 2, end) if text[place] in good]
        if found:
            return found[-1] + 1
    return end


def truncate_middle(text: str, width: int) -> str:
    """Shorten a text to ``width`` cells by replacing its middle with ``…``."""
    if display_width(text) <= width:
        return text
    head = text[: _count_fitting_chars(text, max((width - 1) // 2, 1))]
    left = width - 1 - display_width(head)
    start = len(text)
    while left > 0 and start > len(head) and display_width(text[start - 1 :]) <= left:
        start -= 1
    while start < len(text) and not display_width(text[start]):  # an accent without its letter
        start += 1
    tail = text[start:]
    return f"{head}…{tail}" if display_width(f"{head}…{tail}") <= width else "…"


def _count_fitting_chars(text: str, width: int) -> int:
    """Return how many characters fit into ``width`` cells, at least one."""
    # Prefixes are measured, because a flag or an emoji is not as wide as the sum of its characters.
    for count in range(len(text)):
        if display_width(text[: count + 1]) > width:
            return max(count, 1)
    return len(text)


def join_nonempty(parts: Iterable[str | None], separator: str = "; ") -> str:
    """Join the parts that are not empty."""
    return separator.join(filter(None, parts))
