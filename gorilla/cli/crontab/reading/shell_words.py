"""Splits one line of POSIX shell text into simple commands, without executing anything."""

import re
from collections.abc import Iterator, Mapping, Sequence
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
_BASH_QUOTE_PATTERN: Final = r"\$'(?:\\.|[^\\'])*'"
_ARITHMETIC_PATTERN: Final = r"\(\((?:[^();]|\([^();]*\))*\)\)"
_BASH_TEST_END_PATTERN: Final = r"[ \t]\]\](?![^ \t;&|)<>])"
_KEYWORD_LEVELS: Final = {"if": 1, "while": 1, "until": 1, "fi": -1, "done": -1}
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
        keywords: The reserved words before the command, like ``then`` or ``}``.
        level: The number of brackets, conditionals and loops that are open after the operator.
        operator_at: The operator's index in the shell text.

    """

    words: tuple[Word, ...]
    redirections: tuple[tuple[str, Word], ...]
    operator: str
    depth: int
    keywords: tuple[str, ...] = ()
    level: int = 0
    operator_at: int = 0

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

    @property
    def texts(self) -> list[str]:
        """The text of each word."""
        return [word.text for word in self.words]

    @property
    def targets(self) -> list[Word]:
        """The target of each redirection."""
        return [target for _, target in self.redirections]


class ShellLine(NamedTuple):
    """The commands of a shell text; ``end`` is the index of its trailing blanks and comment."""

    commands: tuple[SimpleCommand, ...]
    end: int


class _Token(NamedTuple):
    kind: str
    start: int
    end: int


class ShellSyntaxError(ValueError):
    """The shell would refuse the text. The message is a noun phrase, like "an unclosed quote"."""


def parse_shell_line(
    text: str, variables: Mapping[str, str], *, knows_bash: bool = True
) -> ShellLine:
    """Parse ``text``, in which ``variables`` have the given values.

    Unless ``knows_bash`` is false, ``[[ a && b ]]`` and ``((a > b))`` are one command each, and
    ``a=(b c)`` and ``$'a'`` are one word each.

    Raises:
        ShellSyntaxError: The text is incomplete.

    """
    tokens = list(_scan_tokens(text, knows_bash=knows_bash))
    end = tokens[-1].end if tokens else 0
    commands: list[SimpleCommand] = []
    parts: list[_Token] = []
    depth = level = 0
    for token in (*tokens, _Token("operator", end, end)):
        if token.kind != "operator":
            parts.append(token)
            continue
        command = _parse_command(text, parts, variables)
        operator, parts = text[token.start : token.end], []
        braces = command.keywords.count("{") - command.keywords.count("}")
        parentheses = (operator == "(") - (operator == ")")
        level += braces + parentheses + (command.program == "for")
        level += sum(_KEYWORD_LEVELS.get(keyword, 0) for keyword in command.keywords)
        commands.append(
            command._replace(
                operator=operator, depth=depth + braces, level=level, operator_at=token.start
            )
        )
        depth += braces + parentheses
    if depth > 0:
        raise ShellSyntaxError("an unclosed bracket")
    return ShellLine(tuple(commands), end)


def _parse_command(
    text: str, tokens: Sequence[_Token], variables: Mapping[str, str]
) -> SimpleCommand:
    """Return the keywords, words and redirections of the tokens between two operators."""
    keywords: list[str] = []
    words: list[Word] = []
    redirections: list[tuple[str, Word]] = []
    remaining = iter(tokens)
    for kind, start, end in remaining:
        lexeme = text[start:end]
        if kind == "redirection":
            target = next(remaining, None)
            if target is None or target.kind != "word":
                raise ShellSyntaxError(f"no file after {lexeme}")
            redirections.append((lexeme, _parse_word(text, target.start, target.end, variables)))
        elif not words and lexeme in _RESERVED_WORDS:
            keywords.append(lexeme)
        else:
            words.append(_parse_word(text, start, end, variables))
    return SimpleCommand(tuple(words), tuple(redirections), "", 0, tuple(keywords))


def has_substitution(word: str) -> bool:
    """Return whether the shell runs a command to expand this word, as it is written."""
    for part in re.finditer(_QUOTING_PATTERN, word):
        _, double_quoted, _, unquoted = part.groups("")
        without_escapes = re.sub(r"\\.", "_", double_quoted + unquoted)
        if re.search(r"\$\((?!\()|`", without_escapes):
            return True
    return False


def list_joint_redirections(commands: Sequence[SimpleCommand]) -> list[tuple[str, Word]]:
    """Return each ``&>`` and ``&>>`` with its target. Dash knows neither."""
    found = []
    for command in commands:
        for operator, target in command.redirections:
            if operator.startswith("&"):
                found.append((operator, target))
    return found


def quote_line(text: str) -> str:
    """Put ``text`` between single quotes.

    The result has the same pairs of backslashes and the same ``%`` as the text, so every cron
    unescapes it in the same way.
    """
    return "'" + text.replace("'", "'\\''") + "'"


def trim_end(text: str) -> str:
    """Remove the blanks at the end of shell text, except one that a backslash escapes."""
    trimmed = text.rstrip(" \t")
    return text[: len(trimmed) + 1] if ends_with_escape(trimmed) else trimmed


def ends_with_escape(text: str) -> bool:
    """Return whether the text ends with a backslash that would escape whatever is appended."""
    backslashes = len(text) - len(text.rstrip("\\"))
    return backslashes % 2 == 1


def escape_last_backslash(text: str) -> str:
    """Return shell text that means the same, and still does when something is appended."""
    return f"{text}\\" if ends_with_escape(text) else text


def _scan_tokens(text: str, *, knows_bash: bool) -> Iterator[_Token]:
    """Yield each word, redirection and operator before the comment."""
    symbol = re.compile(
        rf"(?P<blank>[ \t]+)|(?P<word>{_ARITHMETIC_PATTERN if knows_bash else '(?!)'})"
        f"|(?P<redirection>{_REDIRECTION_PATTERN})|(?P<operator>{_OPERATOR_PATTERN})"
    )
    at = test_end = 0
    while at < len(text) and text[at] != "#":
        start = at
        if found := symbol.match(text, at):
            kind, at = str(found.lastgroup), found.end()
        else:
            kind, at = "word", _skip_word(text, at, knows_bash=knows_bash)
        if kind == "blank":
            continue
        is_in_bash_test = start < test_end
        yield _Token("word" if is_in_bash_test else kind, start, at)
        if knows_bash and text[start:at] == "[[":
            test_end = _find_test_end(text, at)


def _find_test_end(text: str, at: int) -> int:
    """Return the index after the ``]]`` of a bash test, in which operators are words; or 0."""
    closer = re.compile(_BASH_TEST_END_PATTERN).search(text, at)
    return closer.end() if closer else 0


def _skip_word(text: str, start: int, *, knows_bash: bool) -> int:
    """Return the index after the word that begins at ``start``."""
    at = start
    if knows_bash and (array := re.compile(r"[A-Za-z_]\w*\+?=(?=\()").match(text, at)):
        at = _skip_element(text, array.end(), 0)
    # The first character always belongs to the word, as in <(ls).
    while at == start or not _is_word_end(text, at):
        may_be_bash_quote = knows_bash and text[at] == "$"
        if may_be_bash_quote and (quoted := re.compile(_BASH_QUOTE_PATTERN).match(text, at)):
            at = quoted.end()
        else:
            at = _skip_element(text, at, 0)
    return at


def _is_word_end(text: str, at: int) -> bool:
    return at >= len(text) or text[at] in " \t|&;()<>"


def _skip_element(text: str, at: int, nesting: int, *, is_quoted: bool = False) -> int:
    """Return the index after the character, escape, quotation or substitution at ``at``."""
    if text[at] == "\\":
        return min(at + 2, len(text))
    found = re.match(_OPENER_PATTERN, text[at : at + 2])
    if found is None:
        return at + 1
    opener = found[0]
    if is_quoted and opener[0] not in "$`":
        return at + 1  # between double quotes, only substitutions open anything
    at += len(opener)
    if opener in {"'", "`"}:
        return _skip_to_closing_quote(text, at, opener)
    # The inside of "${a}" is still quoted, but that of "$(a)" is not.
    is_inside_quoted = opener == '"' or (is_quoted and opener == "${")
    return _skip_to_closer(text, at, opener, nesting + 1, is_quoted=is_inside_quoted)


def _skip_to_closing_quote(text: str, at: int, quote: str) -> int:
    """Return the index after the end of single quotes or backquotes, in which nothing nests."""
    pattern = "[^']*'" if quote == "'" else r"(?:\\.|[^\\`])*`"
    closed = re.compile(pattern).match(text, at)
    if closed is None:
        raise ShellSyntaxError(f"an unclosed {quote}")
    return closed.end()


def _skip_to_closer(text: str, at: int, opener: str, nesting: int, *, is_quoted: bool) -> int:
    """Return the index after the end of a construct that can contain other constructs."""
    while at < len(text) and nesting <= _NESTING_MAX:
        if text[at] == _CLOSERS[opener]:
            return at + 1
        if opener == "${" and text[at] in "(<>":
            at += 1  # parentheses are plain text in ${...}
        else:
            at = _skip_element(text, at, nesting, is_quoted=is_quoted)
    raise ShellSyntaxError(f"an unclosed {opener}")


def _parse_word(text: str, start: int, end: int, variables: Mapping[str, str]) -> Word:
    if text.startswith(("((", "$'"), start):
        return Word(text[start:end], is_known=False, start=start, end=end)
    unknown = []

    def expand(found: re.Match[str]) -> str:
        escaped, name, braced_name = found.groups("")
        if escaped:
            return escaped
        value = variables.get(name or braced_name)
        if value is None:
            unknown.append(found)
            return found[0]
        return value

    def unquote(found: re.Match[str]) -> str:
        single_quoted, double_quoted, escaped, unquoted = found.groups("")
        if literal := single_quoted or escaped:
            return literal
        return re.sub(_EXPANSION_PATTERN, expand, double_quoted or unquoted)

    written = re.sub(r"^~(?=/|$)", "${HOME}", text[start:end])
    word = re.sub(_QUOTING_PATTERN, unquote, written)
    is_known = not unknown and not word.startswith("~")
    return Word(word, is_known, start, end)
