"""The output of a command: data on stdout, messages on stderr."""

import errno
import functools
import os
import re
import sys
from collections.abc import Callable, Iterable, Sequence
from typing import TYPE_CHECKING, Any, Final, TextIO

import msgspec

from gorilla.cli.failures import CommandError, ExitCode, OutputClosed
from gorilla.cli.terminal.tables import (
    Cell,
    Column,
    Table,
    View,
    colorize,
    render_view,
    truncate_middle,
)
from gorilla.text.unicode import (
    escape_invisible,
    escape_invisible_in_json,
    escape_invisible_in_lines,
)

if TYPE_CHECKING:
    import yaml

WIDTH_DEFAULT: Final = 80
ROWS_PER_CHUNK: Final = 500
"""Number of rows of a long list that are laid out together."""

CLEAR_LINE: Final = "\r\x1b[K"

_DECIMAL_PATTERN: Final = r"-?[0-9]+\.[0-9]+"
_YAML_AMBIGUOUS_PATTERN: Final = (
    r"[-+]?(?:\.[0-9_]+|[0-9][0-9_]*(?:\.[0-9_]*)?)(?:e[-+]?[0-9_]+)?|[-+]?0[box][0-9a-f_]+|[yn]"
)
"""Matches strings that other YAML parsers (1.2, Go) read as a number or a boolean, although PyYAML
does not."""


class Output:
    """Writes data to stdout as a table, JSON or YAML, and messages to stderr."""

    def __init__(
        self,
        form: str = "table",
        *,
        color: bool | None = None,
        stdout: TextIO | None = None,
        stderr: TextIO | None = None,
    ) -> None:
        """Set the format and the streams.

        Args:
            form: The format of data, one of ``settings.OUTPUT_FORMATS``.
            color: Whether to use colours. With None, they are used on a terminal unless NO_COLOR is
                set.
            stdout: The stream for data, or None for the current ``sys.stdout``.
            stderr: The stream for messages, or None for the current ``sys.stderr``.

        """
        self.form = form
        self._color = color
        self._stdout = stdout
        self._stderr = stderr
        self._is_stderr_closed = False
        self._shows_progress = False

    @property
    def stdout(self) -> TextIO:
        """The stream for data.

        Raises:
            CommandError: The process was started without stdout (``>&-``).

        """
        stream = self._stdout or sys.stdout
        if stream is None:
            raise CommandError("There is no standard output to write to.", ExitCode.IO)
        return stream

    @property
    def is_stderr_redirected(self) -> bool:
        """Whether messages go to a log rather than to a terminal."""
        stream = self._stderr or sys.stderr
        return stream is not None and not stream.isatty()

    @property
    def is_stdout_terminal(self) -> bool:
        """Whether data goes to a terminal."""
        return self.stdout.isatty()

    @property
    def color(self) -> bool:
        """Whether data is coloured."""
        return self._uses_color(self.stdout)

    @property
    def width(self) -> int:
        """The width at which prose is wrapped, in terminal cells."""
        return terminal_width(self.stdout) if self.is_stdout_terminal else WIDTH_DEFAULT

    @property
    def table_width(self) -> int | None:
        """The maximum width of a table in cells, or None if stdout is not a terminal."""
        return self.width if self.is_stdout_terminal else None

    def show(self, data: object, *views: View) -> None:
        """Show a result: ``views`` for table output, or the complete ``data`` as JSON or YAML.

        Args:
            data: An API response body, or lists and dictionaries of such bodies.
            views: The output of ``-o table``, separated by empty lines.

        """
        if self.form == "json":
            self.write(_to_json(data, indent=2) + "\n")
        elif self.form == "yaml":
            self.write(_to_yaml(data))
        else:
            self.write(self.render(views) + "\n" if views else "")

    def show_all(
        self,
        items: Iterable[Any],
        columns: Sequence[Column],
        format_row: Callable[[Any], Sequence[Cell]],
    ) -> int:
        """Show a possibly long list as its items arrive, and return the number of items.

        Args:
            items: The API response bodies to show.
            columns: The columns of ``-o table``.
            format_row: Returns the cells of one item.

        """
        if self.form == "json":
            return self._write_json_list(items)
        if self.form == "yaml":
            return self._write_yaml_list(items)
        count = 0
        rows: list[Sequence[Cell]] = []
        for count, item in enumerate(items, start=1):
            rows.append(format_row(item))
            if len(rows) == ROWS_PER_CHUNK:
                self._write_rows(columns, rows, first=count == ROWS_PER_CHUNK)
                rows = []
        if rows:
            self._write_rows(columns, rows, first=count <= ROWS_PER_CHUNK)
        return count

    def show_stream_item(self, data: object, line: str) -> None:
        """Show one item of a stream, such as an event, and flush it immediately.

        Args:
            data: An API response body, shown as one line of JSON or one YAML document.
            line: The output of ``-o table``, already laid out.

        """
        if self.form == "json":
            self.write(_to_json(data, indent=-1) + "\n")
        elif self.form == "yaml":
            self.write("---\n" + _to_yaml(data))
        else:
            self.write(line + "\n")
        self.flush()

    def say(self, text: str, style: str = "") -> None:
        """Write a message for the user to stderr, optionally in a colour style."""
        stream = self._stderr or sys.stderr
        if stream is None or self._is_stderr_closed:
            return
        color = self._uses_color(stream)
        width = terminal_width(stream) if stream.isatty() else None
        lines = (colorize(line, style, color=color) for line in render_view(text, width))
        try:
            stream.write("\n".join(lines) + "\n")
            stream.flush()
        except OSError:
            # Nobody reads the messages, which is no reason for the command to fail.
            self._is_stderr_closed = True

    def say_on_terminal(self, text: str) -> None:
        """Write a status message to stderr, but only if stderr is a terminal."""
        stream = self._stderr or sys.stderr
        if stream is not None and stream.isatty():
            self.say(text, "dim")

    def progress(self, text: str) -> None:
        """Show or replace the progress line, if stderr is a terminal.

        Args:
            text: The text of the line, or "" to remove the line.

        """
        stream = self._stderr or sys.stderr
        if (
            stream is None
            or not stream.isatty()
            or self._is_stderr_closed
            or not (text or self._shows_progress)
        ):
            return
        self._shows_progress = bool(text)
        shown = truncate_middle(escape_invisible(text), terminal_width(stream) - 1)
        try:
            stream.write(f"{CLEAR_LINE}{colorize(shown, 'dim', color=self._uses_color(stream))}")
            stream.flush()
        except OSError:
            self._is_stderr_closed = True

    def warn(self, text: str) -> None:
        """Write a warning about a problem that does not stop the command."""
        self.say(f"gorilla: warning: {text}", "warn")

    def render(self, views: Iterable[View]) -> str:
        """Return views as text, separated by empty lines."""
        return "\n\n".join(filter(None, ("\n".join(self._render_lines(view)) for view in views)))

    def _render_lines(self, view: View) -> list[str]:
        """Return the lines of a view; tables are wrapped only on a terminal."""
        width = self.width if isinstance(view, str) else self.table_width
        return render_view(view, width, color=self.color)

    def write(self, text: str) -> None:
        """Write text to stdout without any formatting.

        Raises:
            OutputClosed: The reader has closed the output.
            CommandError: The output can't be written.

        """
        stream = self.stdout
        try:
            stream.write(_escape_unencodable(text, stream, json=self.form == "json"))
        except (OSError, ValueError) as error:
            raise translate_write_error(error) from error

    def flush(self) -> None:
        """Flush stdout; this raises the same errors as :meth:`write`."""
        try:
            self.stdout.flush()
        except (OSError, ValueError) as error:
            raise translate_write_error(error) from error

    def _write_rows(
        self, columns: Sequence[Column], rows: list[Sequence[Cell]], *, first: bool
    ) -> None:
        lines = self._render_lines(Table(columns, rows))
        self.write("\n".join(lines if first else lines[1:]) + "\n")

    def _write_json_list(self, items: Iterable[object]) -> int:
        count = 0
        self.write("[")
        for count, item in enumerate(items, start=1):
            text = _to_json(item, indent=2)
            self.write((",\n  " if count > 1 else "\n  ") + text.replace("\n", "\n  "))
        self.write("\n]\n" if count else "]\n")
        return count

    def _write_yaml_list(self, items: Iterable[object]) -> int:
        count = 0
        for item in items:
            count += 1
            self.write(_to_yaml([item]))
        if not count:
            self.write("[]\n")
        return count

    def _uses_color(self, stream: TextIO) -> bool:
        if self._color is not None:
            return self._color
        return (
            stream.isatty() and not os.environ.get("NO_COLOR") and os.environ.get("TERM") != "dumb"
        )


def terminal_width(stream: TextIO | None = None) -> int:
    """Return the terminal's width in cells, from COLUMNS, the stream, or else the default."""
    try:
        columns = int(os.environ.get("COLUMNS", ""))
    except ValueError:
        columns = 0
    if columns > 0:
        return columns
    try:
        wide = os.get_terminal_size((stream or sys.__stdout__ or sys.stdout).fileno()).columns
    except (OSError, ValueError, AttributeError):
        # There is no terminal, no file descriptor, or no stream.
        return WIDTH_DEFAULT
    return wide or WIDTH_DEFAULT


def translate_write_error(error: Exception) -> Exception:
    """Return the exception for an error while writing to stdout."""
    if isinstance(error, BrokenPipeError) or getattr(error, "errno", 0) == errno.EPIPE:
        return OutputClosed()
    why = getattr(error, "strerror", None) or str(error)
    return CommandError(f"The output can't be written: {why}.", ExitCode.IO)


def discard_stdout() -> None:
    """Redirect stdout to /dev/null, so that the interpreter's final flush does not fail."""
    nowhere = os.open(os.devnull, os.O_WRONLY)
    try:
        os.dup2(nowhere, 1)
    finally:
        os.close(nowhere)


class _VerbatimFloat(float):
    """A float that keeps its original text, so that a version such as 4.10 does not become 4.1."""

    text = ""


def _parse_verbatim_float(text: str) -> float:
    number = _VerbatimFloat(text)
    number.text = text
    return number


def _to_json(data: object, *, indent: int) -> str:
    return escape_invisible_in_json(
        msgspec.json.format(msgspec.json.encode(data), indent=indent).decode()
    )


def _to_yaml(data: object) -> str:
    """Return data as YAML. Embedded raw JSON is decoded first, so that it becomes YAML too."""
    import yaml  # noqa: PLC0415 - most commands need none

    plain = msgspec.json.Decoder(float_hook=_parse_verbatim_float).decode(msgspec.json.encode(data))
    text = yaml.dump(
        plain, Dumper=_yaml_dumper(), sort_keys=False, allow_unicode=True, width=1 << 20, indent=2
    )
    return escape_invisible_in_lines(text)


@functools.cache
def _yaml_dumper() -> "type[yaml.SafeDumper]":
    import yaml  # noqa: PLC0415 - most commands need none

    class Dumper(yaml.SafeDumper):
        """Writes numbers with their original text, and quotes strings that could be misread."""

    def represent(dumper: Dumper, number: _VerbatimFloat) -> yaml.Node:
        if re.fullmatch(_DECIMAL_PATTERN, number.text):
            return dumper.represent_scalar("tag:yaml.org,2002:float", number.text)
        return dumper.represent_float(float(number))

    def represent_text(dumper: Dumper, text: str) -> yaml.Node:
        # Only double quotes have escapes.
        style = (
            '"'
            if not text.isprintable()
            else "'"
            if re.fullmatch(_YAML_AMBIGUOUS_PATTERN, text, re.IGNORECASE)
            else None
        )
        return dumper.represent_scalar("tag:yaml.org,2002:str", text, style)

    Dumper.add_representer(_VerbatimFloat, represent)
    Dumper.add_representer(str, represent_text)
    return Dumper


def _escape_unencodable(text: str, stream: TextIO, *, json: bool) -> str:
    """Escape characters that the stream can't encode; JSON stays valid."""
    encoding = stream.encoding or "utf-8"
    if text.isascii() or encoding.lower().replace("-", "") == "utf8":
        return text
    try:
        text.encode(encoding)
    except UnicodeEncodeError:
        if json:
            return escape_invisible_in_json(text, only_ascii=True)
        return text.encode("ascii", "backslashreplace").decode()
    return text
