"""Data goes to stdout in full, messages go to stderr, and write errors are reported."""

import io
import json
import os
import subprocess
import sys

import msgspec
import pytest
import yaml

from gorilla.cli.failures import CommandError, ExitCode, OutputClosed
from gorilla.cli.terminal.live import LiveDisplay
from gorilla.cli.terminal.output import ROWS_PER_CHUNK, Output
from gorilla.cli.terminal.tables import Column, NameValueList, Table
from gorilla.wire.cluster import HealthBody
from tests.support.cli.invoking import PROGRAM, clean, process


class Stream(io.TextIOWrapper):
    """A stream of some encoding, at a terminal or not."""

    def __init__(self, *, tty: bool = False, encoding: str = "utf-8") -> None:
        super().__init__(io.BytesIO(), encoding=encoding, newline="")
        self._tty = tty

    def isatty(self) -> bool:
        return self._tty

    @property
    def text(self) -> str:
        self.flush()
        assert isinstance(self.buffer, io.BytesIO)
        return self.buffer.getvalue().decode(self.encoding)


def outputs(form: str = "table", **of_stream) -> tuple[Output, Stream, Stream]:
    out, err = Stream(**of_stream), Stream(**of_stream)
    return Output(form, stdout=out, stderr=err), out, err


DATA = {"name": "Grüße", "long": "x" * 300, "raw": HealthBody()}


def test_json_and_yaml_output_is_never_truncated():
    as_json, out, _ = outputs("json", tty=True)
    as_yaml, other, _ = outputs("yaml", tty=True)

    as_json.show(DATA, NameValueList([("name", "a")]))
    as_yaml.show(DATA, NameValueList([("name", "a")]))

    expected = {**DATA, "raw": {"status": "ok"}}
    assert json.loads(out.text) == expected
    assert yaml.safe_load(other.text) == expected


@pytest.mark.parametrize("form", ["json", "yaml"])
def test_numbers_in_metadata_retain_their_trailing_zeros(form):
    output, out, _ = outputs(form)

    output.show({"metadata": msgspec.Raw(b'[4.10, {"v": -1.50}]')}, NameValueList([]))

    assert "4.10" in out.text
    assert "-1.50" in out.text
    assert yaml.safe_load(out.text) == {"metadata": [4.1, {"v": -1.5}]}


def test_number_in_exponent_notation_keeps_its_value_in_yaml():
    output, out, _ = outputs("yaml")

    output.show({"a": msgspec.Raw(b"1E5"), "b": 0.5}, NameValueList([]))

    assert yaml.safe_load(out.text) == {"a": 100_000.0, "b": 0.5}


def test_name_value_pair_is_not_wrapped_in_a_pipe():
    output, out, _ = outputs()

    output.show(DATA, NameValueList([("name", "x" * 300)]))

    assert out.text == f"name  {'x' * 300}\n"


def test_table_output_separates_views_by_a_blank_line():
    output, out, _ = outputs()

    output.show(DATA, NameValueList([("name", "a")]), Table([Column("B")], [[1]]))

    assert out.text == "name  a\n\nB\n1\n"


@pytest.mark.parametrize("count", [0, 1, 3])
def test_list_of_any_length_is_printed_as_one_document(count):
    columns, rows = [Column("N", right=True)], [{"n": number} for number in range(count)]
    shown = {}
    for form in ("table", "json", "yaml"):
        output, out, _ = outputs(form)
        assert output.show_all(iter(rows), columns, lambda one: [one["n"]]) == count
        shown[form] = out.text

    assert json.loads(shown["json"]) == rows
    assert yaml.safe_load(shown["yaml"]) == rows
    assert shown["table"].split() == (["N", *map(str, range(count))] if count else [])


def test_long_list_prints_its_column_headers_once():
    output, out, _ = outputs()

    output.show_all(iter(range(2 * ROWS_PER_CHUNK + 1)), [Column("N")], lambda one: [one])

    lines = out.text.split()
    assert lines == ["N", *map(str, range(2 * ROWS_PER_CHUNK + 1))]


def test_streamed_items_are_one_line_or_one_yaml_document_each():
    shown = {}
    for form in ("table", "json", "yaml"):
        output, out, _ = outputs(form)
        output.show_stream_item({"a": 1}, "one")
        output.show_stream_item({"a": 2}, "two")
        shown[form] = out.text

    assert shown["table"] == "one\ntwo\n"
    assert [json.loads(line) for line in shown["json"].splitlines()] == [{"a": 1}, {"a": 2}]
    assert list(yaml.safe_load_all(shown["yaml"])) == [{"a": 1}, {"a": 2}]


def test_messages_go_to_stderr_and_optional_hints_only_to_a_terminal():
    output, out, err = outputs()
    at_terminal, _, screen = outputs(tty=True)

    output.say("said")
    output.warn("careful")
    output.say_on_terminal("by the way")
    at_terminal.say_on_terminal("by the way")

    assert (out.text, err.text) == ("", "said\ngorilla: warning: careful\n")
    assert "by the way" in screen.text


def test_colours_are_for_terminals_and_can_be_switched_off(monkeypatch):
    monkeypatch.setenv("TERM", "xterm")
    monkeypatch.delenv("NO_COLOR", raising=False)
    terminal, _, _ = outputs(tty=True)
    pipe, _, _ = outputs()

    assert (terminal.color, pipe.color) == (True, False)
    assert Output(color=False, stdout=Stream(tty=True)).color is False
    monkeypatch.setenv("NO_COLOR", "1")
    assert terminal.color is False
    monkeypatch.delenv("NO_COLOR")
    monkeypatch.setenv("TERM", "dumb")
    assert terminal.color is False


def test_unencodable_characters_are_escaped_and_json_stays_valid():
    as_json, out, _ = outputs("json", encoding="ascii")
    table, other, _ = outputs(encoding="ascii")

    as_json.show({"name": "Grüße 🦍"})
    table.show({}, "Grüße 🦍")

    assert json.loads(out.text) == {"name": "Grüße 🦍"}
    assert other.text == "Gr\\xfc\\xdfe \\U0001f98d\n"


class BrokenStream(Stream):
    """A stream that can't be written to."""

    def __init__(self, error: OSError) -> None:
        super().__init__()
        self._error = error

    def write(self, _text: str) -> int:
        raise self._error


def test_broken_pipe_raises_output_closed_and_a_full_disk_is_an_io_error():
    gone = Output(stdout=BrokenStream(BrokenPipeError(32, "Broken pipe")))
    full = Output(stdout=BrokenStream(OSError(28, "No space left on device")))

    with pytest.raises(OutputClosed):
        gone.write("a")
    with pytest.raises(CommandError, match="No space left on device") as raised:
        full.write("a")
    assert raised.value.code is ExitCode.IO


def test_closed_stderr_does_not_fail_the_command():
    output = Output(stderr=BrokenStream(BrokenPipeError(32, "Broken pipe")))

    output.say("a")
    output.say("b")

    assert output.form == "table"


def test_full_disk_exits_with_an_io_error_message():
    with open("/dev/full", "w") as full:  # noqa: PTH123 - a device
        done = subprocess.run(
            [*PROGRAM, "completion", "bash"],
            stdout=full,
            stderr=subprocess.PIPE,
            text=True,
            env=clean({}),
            check=False,
        )

    assert done.returncode == ExitCode.IO
    assert done.stderr == "gorilla: The output can't be written: No space left on device.\n"


def test_closed_stdout_exits_with_an_io_error_message():
    script = f"exec {' '.join(PROGRAM)} completion bash >&-"
    done = subprocess.run(
        ["/bin/sh", "-c", script], capture_output=True, text=True, env=clean({}), check=False
    )

    assert done.returncode == ExitCode.IO
    assert done.stderr == "gorilla: There is no standard output to write to.\n"


def test_closed_pipe_ends_a_command_silently():
    reading, writing = os.pipe()
    os.close(reading)
    with os.fdopen(writing, "w") as closed:
        done = subprocess.run(
            [*PROGRAM, "completion", "bash"],
            stdout=closed,
            stderr=subprocess.PIPE,
            text=True,
            env=clean({}),
            check=False,
        )

    assert (done.returncode, done.stderr) == (ExitCode.CLOSED_PIPE, "")


def test_help_into_a_closed_pipe_exits_silently():
    reading, writing = os.pipe()
    os.close(reading)
    with os.fdopen(writing, "w") as closed:
        done = subprocess.run(
            [*PROGRAM, "lock", "--help"],
            stdout=closed,
            stderr=subprocess.PIPE,
            text=True,
            env=clean({}),
            check=False,
        )

    assert (done.returncode, done.stderr) == (ExitCode.CLOSED_PIPE, "")


def test_program_runs_in_a_locale_without_utf_8():
    ran = process("--help", LC_ALL="C", PYTHONIOENCODING="ascii", PYTHONUTF8="0")

    assert (ran.code, ran.err) == (0, "")
    assert sys.stdout is not None


@pytest.mark.parametrize("text", ["089", "0o17", "1e3", "12e4567", "+1_0", ".5E3", "0X1f", "y"])
def test_yaml_output_quotes_strings_that_a_parser_could_read_as_numbers_or_booleans(text):
    output, out, _ = outputs("yaml")

    output.show({text: [text, 1.5, "12e4567a"]})

    assert out.text == f"'{text}':\n- '{text}'\n- 1.5\n- 12e4567a\n"


@pytest.mark.parametrize(("form", "read"), [("json", json.loads), ("yaml", yaml.safe_load)])
@pytest.mark.parametrize("way", ["show", "show_all", "show_stream_item"])
def test_json_and_yaml_escape_control_characters_without_losing_data(form, read, way):
    text = "ü\x7f\x9b2J\u202e\u2028\xa0\U000e0001\n"
    raw = msgspec.Raw(msgspec.json.encode({text: text}))
    output, out, _ = outputs(form)

    getattr(output, way)(
        [raw], *{"show": (), "show_all": ((), list), "show_stream_item": ("",)}[way]
    )

    assert out.text.replace("\n", "").isprintable()
    assert "ü" in out.text
    assert read(out.text) == [{text: text}]


@pytest.mark.parametrize("tty", [False, True])
@pytest.mark.parametrize("start", ["gorilla token create NAME --may", "chmod 600", "--owner"])
def test_a_suggested_command_is_never_wrapped(start, tty, monkeypatch):
    monkeypatch.setenv("COLUMNS", "40")
    line = f"{start} 'lock:{'a ' * 50}uname'"
    output, out, err = outputs(tty=tty)

    output.show(None, line)
    output.say(f"{'Some prose. ' * 5}Run: {line}")

    assert out.text == f"{line}\n"
    assert err.text.endswith(f"{line}\n")
    assert all(len(one) <= 40 for one in err.text.splitlines()[:-1])


def test_live_display_redraws_in_place_without_clearing_the_screen(monkeypatch):
    monkeypatch.setenv("COLUMNS", "20")
    output, out, _ = outputs(tty=True)
    full = f"\x1b[1m{'锁' * 10}\x1b[0m"

    with LiveDisplay(output) as pages:
        pages.show(None, f"short\n{full}")
        # After a full line, erasing would take its last character.
        assert out.text.endswith(f"\x1b[Hshort\x1b[K\n{full}\n\x1b[J")
