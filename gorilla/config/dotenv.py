"""A parser for ``.env`` files that largely follows docker compose.

A value may be quoted, also over several lines, and may be followed by a comment. ``${NAME}`` is
expanded except in single quotes. Variables that do not begin with ``GORILLA_`` belong to other
programs: they are parsed as far as possible, because a ``${NAME}`` may refer to them, and never
cause an error.
"""

import re
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Final

from gorilla.config.values import ENV_VAR_PREFIX, ConfigError, ConfigProblem
from gorilla.values.files import FileError, read_text_file

_ASSIGNMENT_START: Final = re.compile(
    r"[^\S\n]*(?:export[^\S\n]+)?([^\s=#][^\s=]*)[^\S\n]*=([^\S\n]*)"
)
_REST_OF_LINE: Final = re.compile(r"[^\n]*")
_AFTER_CLOSING_QUOTE: Final = r"[^\S\n]*(?:#[^\n]*)?(?=\n|\Z)"
# On the value's first line, a quote ends it only if nothing but a comment follows, because a
# password may contain a quote. A multi-line value ends at the first quote, so that it can't swallow
# a later setting.
_QUOTED_VALUE_PATTERNS: Final = {
    quote: (
        re.compile(rf"{quote}((?:\\[^\n]|[^\\\n])*?){quote}{_AFTER_CLOSING_QUOTE}"),
        re.compile(rf"{quote}((?:\\.|[^\\{quote}])*){quote}{_AFTER_CLOSING_QUOTE}", re.DOTALL),
        re.compile(rf"{quote}([^{quote}\n]*\\){quote}{_AFTER_CLOSING_QUOTE}"),
    )
    for quote in "\"'"
}
_TYPOGRAPHIC_QUOTES: Final = "“”„‘’‚«»"  # noqa: RUF001 - they look like quotes, which is the trouble
_COMMENT: Final = re.compile(r"\s#.*")
_NAME_WITHOUT_VALUE: Final = re.compile(rf"\s*(?:export\s+)?{ENV_VAR_PREFIX}\w+\s*(?:#.*)?$")
_MALFORMED_ASSIGNMENT: Final = re.compile(rf"[^\w#=]*(?:\w+\s+)?({ENV_VAR_PREFIX}\w+)")
# The syntax for a variable in PowerShell, and in a systemd unit.
_POWERSHELL_OR_SYSTEMD_ASSIGNMENT: Final = re.compile(
    rf"[^\S\n]*(?:\$env:|Environment=[\"']?)({ENV_VAR_PREFIX}\w+)[^\S\n]*=", re.IGNORECASE
)

_VARIABLE_REFERENCE: Final = re.compile(
    r"\$\$"
    r"|\$(?P<plain>[A-Za-z_]\w*)"
    r"|\$\{(?P<name>[A-Za-z_]\w*)(?:(?P<how>:?[-?+])(?P<word>(?:[^{}]|\$\{[^{}]*\})*))?\}"
    r"|(?P<broken>\$\{)"
)
_REFERENCE_OR_ESCAPE: Final = re.compile(
    rf"\\(?P<escaped>[nrt\"\\$])|{_VARIABLE_REFERENCE.pattern}"
)
_ESCAPES: Final = {"n": "\n", "r": "\r", "t": "\t"}


class EnvFile(dict[str, str]):
    """The variables that a file sets.

    Attributes:
        altered: The variables in whose value a ``$NAME`` or a backslash was expanded. A password
            may contain such a sequence by accident.

    """

    def __init__(self, values: Mapping[str, str], altered: Iterable[str] = ()) -> None:
        super().__init__(values)
        self.altered: Final = frozenset(altered)


def read_env_file(path: Path, environ: Mapping[str, str] | None = None) -> EnvFile:
    """Return the variables that a file sets.

    Args:
        path: The file.
        environ: Consulted for a ``${NAME}`` before the file's earlier lines.

    Raises:
        ConfigError: The file, or the line of a ``GORILLA_`` variable, can't be read.

    """
    try:
        text = read_text_file(path)
    except FileError as error:
        raise ConfigError([ConfigProblem(str(path), "", error.fault)]) from error
    parser = _EnvFileParser(text, environ or {})
    parser.parse()
    if parser.problems:
        raise ConfigError(parser.problems, str(path))
    return EnvFile(parser.values, parser.altered)


class _LineError(ValueError):
    """A line is invalid. The message does not quote the line, which may hold a secret."""


class _EnvFileParser:
    def __init__(self, text: str, environ: Mapping[str, str]) -> None:
        self.text = text
        self.environ = environ
        self.values: dict[str, str] = {}
        self.problems: list[ConfigProblem] = []
        self.altered: set[str] = set()
        self._name = ""

    def parse(self) -> None:
        offset = 0
        while offset < len(self.text):
            try:
                end = self._parse_statement(offset)
            except _LineError as error:
                line = self.text.count("\n", 0, offset) + 1
                self.problems.append(ConfigProblem(f"line {line}", "", str(error)))
                end = self._line_end(offset)
            offset = end + 1

    def _line_end(self, offset: int) -> int:
        found = _REST_OF_LINE.match(self.text, offset)
        assert found is not None
        return found.end()

    def _parse_statement(self, offset: int) -> int:
        """Parse the statement that begins at ``offset``, and return where its last line ends."""
        if elsewhere := _POWERSHELL_OR_SYSTEMD_ASSIGNMENT.match(self.text, offset):
            raise _LineError(f"is not an assignment; write {elsewhere[1]}=value")
        begin = _ASSIGNMENT_START.match(self.text, offset)
        if begin is None:
            line = self.text[offset : self._line_end(offset)]
            meant = _MALFORMED_ASSIGNMENT.match(line)
            if meant and not _NAME_WITHOUT_VALUE.match(line):
                raise _LineError(f"is not an assignment; write {meant[1]}=value")
            return self._line_end(offset)
        name = self._name = begin[1]
        self.altered.discard(name)
        try:
            self.values[name], end = self._parse_value(begin.end(), follows_space=bool(begin[2]))
        except _LineError:
            if name.startswith(ENV_VAR_PREFIX):
                raise
            end = self._line_end(offset)
            self.values[name] = self.text[begin.end() : end].strip()
        return end

    def _parse_value(self, offset: int, *, follows_space: bool) -> tuple[str, int]:
        quote = self.text[offset : offset + 1]
        if quote in _QUOTED_VALUE_PATTERNS:
            return self._parse_quoted(offset, quote)
        if quote and quote in _TYPOGRAPHIC_QUOTES:
            raise _LineError(
                f"the value begins with {quote}, which is not a valid quote; write \" or '"
            )
        end = self._line_end(offset)
        # The space before the value counts, so that a comment after an empty value is recognised.
        value = _COMMENT.sub("", " " * follows_space + self.text[offset:end], count=1).strip()
        return self._expand(value, _VARIABLE_REFERENCE), end

    def _parse_quoted(self, offset: int, quote: str) -> tuple[str, int]:
        for pattern in _QUOTED_VALUE_PATTERNS[quote]:
            if found := pattern.match(self.text, offset):
                if quote == "'":
                    if "\\'" in found[1]:
                        self.altered.add(self._name)
                    return found[1].replace("\\'", "'"), found.end()
                return self._expand(found[1], _REFERENCE_OR_ESCAPE), found.end()
        raise _LineError(
            f"the value begins with {quote} but does not end with it; if the quote is part of the "
            "value, put the value in quotes of the other kind"
        )

    def _expand(self, value: str, pattern: re.Pattern[str]) -> str:
        return pattern.sub(self._expand_match, value)

    def _expand_match(self, match: re.Match[str]) -> str:
        parts = match.groupdict()
        if parts.get("escaped"):
            self.altered.add(self._name)
            return _ESCAPES.get(parts["escaped"], parts["escaped"])
        if parts["broken"]:
            raise _LineError(
                "${ does not begin a valid ${NAME}; to keep it as it is, put the value in single "
                "quotes"
            )
        if parts["name"]:
            return self._expand_braced(parts["name"], parts["how"] or "", parts["word"] or "")
        # A password may contain a $: if no such variable exists, the text stays as it is.
        known = self._lookup_variable(parts["plain"] or "")
        if known:
            self.altered.add(self._name)
        return known or match[0]

    def _expand_braced(self, name: str, operator: str, operand: str) -> str:
        value = self._lookup_variable(name)
        is_set = bool(value) if ":" in operator else value is not None
        if operator.endswith("+"):
            return self._expand(operand, _VARIABLE_REFERENCE) if is_set else ""
        if is_set:
            return value or ""
        if operator.endswith("-"):
            return self._expand(operand, _VARIABLE_REFERENCE)
        raise _LineError(
            f"{name} is not set; write ${{{name}:-}} if it may be empty, or put the value in "
            "single quotes to keep ${…} as it is"
        )

    def _lookup_variable(self, name: str) -> str | None:
        if name == "_":
            return None  # shells set $_ to the last command that they ran
        return self.environ.get(name, self.values.get(name))
