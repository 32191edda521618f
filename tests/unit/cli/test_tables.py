"""Tables fit the terminal, whatever is in them; in a pipe a row is one line."""

import pytest
from hypothesis import given, strategies as st
from wcwidth import wcswidth

from gorilla.cli.terminal.tables import (
    Column,
    NameValueList,
    StyledText,
    Table,
    colorize,
    escape_invisible,
    render_view,
    truncate_middle,
    wrap_text,
)

COLUMNS = (
    Column("NAME", flexible=True),
    Column("COUNT", right=True),
    Column("NOTE", flexible=True),
)


def test_table_that_fits_has_one_line_per_row():
    table = Table(COLUMNS, [["orders/42", 7, "deploy"], ["b", 12, None]])

    assert render_view(table, 80) == [
        "NAME       COUNT  NOTE",
        "orders/42      7  deploy",
        "b             12  -",
    ]


def test_long_cells_are_wrapped_between_words_and_name_segments():
    table = Table(COLUMNS, [["orders/2025/05/fourth", 7, "the nightly import of all orders"]])

    assert render_view(table, 40) == [
        "NAME             COUNT  NOTE",
        "orders/2025/05/      7  the nightly",
        "fourth                  import of all",
        "                        orders",
    ]


def test_in_a_pipe_a_row_is_one_line_however_long():
    long = "x" * 500

    assert render_view(Table(COLUMNS, [[long, 1, long]]), None)[1:] == [f"{long}      1  {long}"]


def test_table_too_wide_for_the_terminal_is_shown_as_records():
    table = Table(COLUMNS, [["orders/2025/05", 7, "nightly import of it"], ["b", 1, "ü"]])

    assert render_view(table, 24) == [
        "NAME   orders/2025/05",
        "COUNT  7",
        "NOTE   nightly import of",
        "       it",
        "",
        "NAME   b",
        "COUNT  1",
        "NOTE   ü",
    ]


def test_single_line_rows_truncate_long_cells_in_the_middle():
    table = Table(COLUMNS, [["orders/2025/05/fourth", 7, "short"]], cuts=True)

    assert render_view(table, 30) == [
        "NAME              COUNT  NOTE",
        "orders/…5/fourth      7  short",
    ]


def test_double_width_characters_take_two_cells():
    table = Table(COLUMNS, [["ロック", 1, "a"], ["lock", 1, "b"]])

    assert render_view(table, 80)[1:] == ["ロック      1  a", "lock        1  b"]


def test_name_value_pairs_without_a_value_are_omitted():
    facts = NameValueList([("owner", "a"), ("reason", None), ("token", "x" * 10)])

    assert render_view(facts, 12) == ["owner  a", "token  xxxxx", "       xxxxx"]


def test_terminal_control_characters_are_escaped():
    assert escape_invisible("a\x1b[2Jb\u202ec\u2028d") == "a\\x1b[2Jb\\u202ec\\u2028d"
    assert escape_invisible("Grüße ✅ 日本") == "Grüße ✅ 日本"


def test_leading_and_trailing_spaces_are_escaped_in_a_table():
    table = Table(COLUMNS[:1], [["nightly-backup "], ["nightly-backup"], [" a  b  "]])

    assert render_view(table, 80)[1:] == [
        "nightly-backup\\x20",
        "nightly-backup",
        "\\x20a  b\\x20\\x20",
    ]


def test_only_non_empty_text_is_coloured():
    assert colorize("a", "bad", color=True) == "\x1b[31ma\x1b[0m"
    assert colorize("a", "bad", color=False) == "a"
    assert colorize("", "bad", color=True) == ""


TWO_CELLS = ["日", "🦍", "e\u0301e\u0301", "\u2764\ufe0f", "🇩🇪", "👍🏽"]
"""A wide character, an emoji, combining accents, and emoji that consist of two characters."""


@pytest.mark.parametrize("text", TWO_CELLS)
def test_columns_line_up_after_wide_combining_and_emoji_text(text):
    table = Table([Column("NAME"), Column("X")], [[text, "a"], ["ab", "b"]])

    assert render_view(table, 80)[1:] == [f"{text}    a", "ab    b"]


@pytest.mark.parametrize("text", TWO_CELLS)
def test_wide_combining_and_emoji_text_is_wrapped_and_cut_by_its_width(text):
    assert wrap_text(text * 5, 4) == [text * 2, text * 2, text]
    assert truncate_middle(text * 9, 9) == f"{text * 2}…{text * 2}"


CELLS = st.one_of(
    st.text(max_size=60), st.integers(), st.none(), st.builds(StyledText, st.text(), st.just("bad"))
)


@given(
    st.lists(st.tuples(CELLS, st.integers(0, 10**9), CELLS), max_size=5),
    st.integers(20, 130),
    st.booleans(),
)
def test_no_line_is_wider_than_the_terminal(rows, width, cuts):
    for line in render_view(Table(COLUMNS, rows, cuts), width):
        assert wcswidth(line) <= width
        assert line.isprintable()


@given(st.text(max_size=80), st.integers(2, 40))
def test_wrapping_drops_only_white_space(text, width):
    shown = escape_invisible(text)
    pieces = wrap_text(shown, width)

    assert all(wcswidth(piece) <= width for piece in pieces)
    assert "".join(pieces).replace(" ", "") == shown.replace(" ", "")


@given(st.text(max_size=80), st.integers(2, 40))
def test_truncated_text_fits_and_has_an_ellipsis(text, width):
    shown = truncate_middle(escape_invisible(text), width)

    assert wcswidth(shown) <= width
    assert shown == escape_invisible(text) or "…" in shown


@pytest.mark.parametrize("width", [20, 50])
def test_the_command_of_a_remedy_stays_in_one_line(width):
    command = "gorilla cluster replace a-member-with-a-long-name"
    remedy = StyledText(f"Start it. If its disk is lost: {command}", "remedy")

    lines = render_view(Table(COLUMNS, [["n1", 1, remedy]]), width)

    assert lines[-1].strip() == command
    assert all(wcswidth(line) <= width for line in lines[:-1])


@pytest.mark.parametrize(
    "lines",
    [
        ["Use another --prefix for these", "lines, and other names."],
        ["Start it with --attempts 2.", "gorilla job run cron/shop/backup-afba5a"],
        ["To keep the line, add", "--accept 'vacuum the whole database'"],
        ["To keep the line, add", "--accept /usr/local/bin/vacuum-database"],
    ],
)
def test_an_option_begins_a_line_only_if_it_is_to_be_pasted(lines):
    assert render_view(" ".join(lines), 30) == lines


@pytest.mark.parametrize(
    "line",
    [
        "0 3 * * * /usr/local/bin/gorilla cron db/dump --attempts 1 -c 'pg_dump shop | gzip'",
        "*/5 8-18 * * mon-fri cd /srv && gorilla cron db/dump -c 'pg_dump shop | gzip'",
        "@daily $GORILLA cron db/dump -c 'pg_dump shop | gzip'",
        "/usr/local/bin/gorilla job notify --prefix cron/ --webhook-file hook",
    ],
)
def test_a_crontab_line_is_never_broken(line):
    assert render_view(f"Write:\n{line}", 30) == ["Write:", line]


@pytest.mark.parametrize(
    "pasted",
    [
        "--reuse --owner root@web-1:1519-addd01",
        "--snapshot 20270301T030000Z-0000000000001234.",
        "--once-for 2027-03-01T03:00:00Z. With --schedule, a repeat counts.",
        "--limit 3 --max-timeout 5m. To keep them, repeat the command.",
        "crontab -r && gorilla crontab install",
    ],
)
def test_options_and_commands_to_copy_stay_together(pasted):
    assert render_view(f"To do that, please use {pasted}", 30) == ["To do that, please use", pasted]
