"""Splits one line of POSIX shell text into simple commands, without executing anything."""

import re
from collections.abc import Iterator, Mapping
from itertools import takewhile
from typing import Final, NamedTuple

_NESTING_MAX: Final = 50

_REDIRECTION_PATTERN: Final = r"&>>?|\d*(?:>>|>[&|]?|<<<|<<-?|<[&>]?)(?!\()"
_OPERATOR_PATTERN: Final = r"&&|\|\||\|&|;;|[|&;()]"
_OPENER_PATTERN: Final = r"""\$[({]|[<>]\(|["'`(]"""
_CLOSERS: Final = {"$(": ")", "<(": ")", ">(": ")", "(": ")", "${": "}", '"': '"', "`": "`"}
_QUOTING_PATTERN: Final = r"""'([^']*)'|"((?:\\.|[^"\\])*)"|\\(.)|([^'"\\]+)"""
_EXPANSION_PATTERN: Final = r"""\\([$`"\\])|\$(\w+)|\$\{(\w+)\}|\$[({]|`"""
_ASSIGNMENT_PATTERN: Final = r"[A-Za-z_]\w*="
_RESERVED_WORDS: Final = frozenset(
    {"!", "{", "}", "if", "then", "elif", "else", "fi", "while", "until", "do", "done", "esac"}
)


class Word(NamedTuple):
    """A word of shell text.

    Attributes:
        text: The word without its quoting, and with the known variables expanded.
        is_known: False if ``text`` still contains an expansion whose result is unknown.
        start: The word's index in the shell text.
        end: The index after the word.

    """

    text: str
    is_known: bool
    start: int
    end: int


class SimpleCommand(NamedTuple):
    """The words and redirections between two operators; there may be none.

    Attributes:
        words: All words except reserved words like ``if``, and the targets of redirections.
        redirections: Each redirection's operator, like ``2>``, and its target.
        operator: The operator that follows, like ``&&`` or ``(``; "" at the end of the text.
        depth: The number of parentheses and braces around the command.

    """

    words: tuple[Word, ...]
    redirections: tuple[tuple[str, Word], ...]
    operator: str
    depth: int

    @property
    def assignments(self) -> tuple[Word, ...]:
        return tuple(takewhile(lambda word: re.match(_ASSIGNMENT_PATTERN, word.text), self.words))

    @property
    def arguments(self) -> tuple[Word, ...]:
        """The program and its arguments."""
        return self.words[len(self.assignments) :]

    @property
    def program(self) -> str:
        """The program's name without its directory, or "" if there is none."""
        return self.arguments[0].text.rpartition("/")[2] if self.arguments else ""


class ShellLine(NamedTuple):
    """The commands of a shell text; ``end`` is the index of its trailing blanks and comment."""

    commands: tuple[SimpleCommand, ...]
    end: int


class ShellSyntaxError(ValueError):
    """The shell would refuse the text. The message is a noun phrase, like "an unclosed quote"."""


def parse_shell_line(text: str, variables: Mapping[str, str]) -> ShellLine:
    """Parse ``text``, in which ``variables`` have the given values.

    Raises:
        ShellSyntaxError: The text is incomplete.

    """
    commands = []
    words: list[Word] = []
    redirections: list[tuple[str, Word]] = []
    redirection, depth, end = "", 0, 0
    for kind, start, end in _scan_tokens(text):
        lexeme = text[start:end]
        if kind == "word" and redirection:
            redirections.append((redirection, _parse_word(text, start, end, variables)))
        elif redirection:
            break
        elif kind == "word" and not words and lexeme in _RESERVED_WORDS:
            depth += (lexeme == "{") - (lexeme == "}")
        elif kind == "word":
            words.append(_parse_word(text, start, end, variables))
        elif kind == "operator":
            commands.append(SimpleCommand(tuple(words), tuple(redirections), lexeme, depth))
            words, redirections = [], []
            depth += (lexeme == "(") - (lexeme == ")")
        redirection = lexeme if kind == "redirection" else ""
    if redirection:
        raise ShellSyntaxError(f"no file after {redirection}")
    if depth > 0:
        raise ShellSyntaxError("an unclosed bracket")
    return ShellLine((*commands, SimpleCommand(tuple(words), tuple(redirections), "", depth)), end)


def has_substitution(word: str) -> bool:
    """Return whether the shell runs a command to expand this word, as it is written."""
    parts = (found[2] or found[4] or "" for found in re.finditer(_QUOTING_PATTERN, word))
    return any(re.search(r"\$\((?!\()|`", re.sub(r"\\.", "_", part)) for part in parts)


def quote_line(text: str) -> str:
    """Put ``text`` between single quotes.

    The result has the same pairs of backslashes and the same ``%`` as the text, so every cron
    unescapes it in the same way.
    """
    return "'" + text.replace("'", "'\\''") + "'"


def _scan_tokens(text: str) -> Iterator[tuple[str, int, int]]:
    """Yield the kind, start and end of each token before the comment."""
    symbol = re.compile(
        f"(?P<redirection>{_REDIRECTION_PATTERN})|(?P<operator>{_OPERATOR_PATTERN})"
    )
    at = 0
    while at < len(text) and text[at] != "#":
        start = at
        if text[at] in " \t":
            at += 1
        elif found := symbol.match(text, at):
            at = found.end()
            yield str(found.lastgroup), start, at
        else:
            at = _skip_element(text, at, 0)
            while at < len(text) and text[at] not in " \t|&;()<>":
                at = _skip_element(text, at, 0)
            yield "word", start, at


def _skip_element(text: str, at: int, nesting: int, *, is_quoted: bool = False) -> int:
    """Return the index after the character, escape, quotation or substitution at ``at``."""
    if text[at] == "\\":
        return min(at + 2, len(text))
    found = re.match(_OPENER_PATTERN, text[at : at + 2])
    if found is None or (is_quoted and found[0][0] not in "$`"):
        return at + 1
    opener, at = found[0], at + found.end()
    if opener not in "'`":
        is_quoted = opener == '"' or (is_quoted and opener == "${")
        return _skip_to_closer(text, at, opener, nesting + 1, is_quoted=is_quoted)
    closed = re.compile("[^']*'" if opener == "'" else r"(?:\\.|[^\\`])*`").match(text, at)
    if closed is None:
        raise ShellSyntaxError(f"an unclosed {opener}")
    return closed.end()


def _skip_to_closer(text: str, at: int, opener: str, nesting: int, *, is_quoted: bool) -> int:
    """Return the index after the end of a construct that can contain other constructs."""
    while at < len(text) and nesting <= _NESTING_MAX:
        if text[at] == _CLOSERS[opener]:
            return at + 1
        # Parentheses are plain text in ${...}.
        is_plain = opener == "${" and text[at] in "(<>"
        at = at + 1 if is_plain else _skip_element(text, at, nesting, is_quoted=is_quoted)
    raise ShellSyntaxError(f"an unclosed {opener}")


def _parse_word(text: str, start: int, end: int, variables: Mapping[str, str]) -> Word:
    unknown = []

    def expand(found: re.Match[str]) -> str:
        value = found[1] or variables.get(found[2] or found[3] or "")
        if value is None:
            unknown.append(found)
        return found[0] if value is None else value

    def unquote(found: re.Match[str]) -> str:
        return (
            found[1] or found[3] or re.sub(_EXPANSION_PATTERN, expand, found[2] or found[4] or "")
        )

    word = re.sub(_QUOTING_PATTERN, unquote, re.sub(r"^~(?=/|$)", "${HOME}", text[start:end]))
    return Word(word, not unknown and not word.startswith("~"), start, end)
