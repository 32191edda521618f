"""Quotes commands that users paste into a shell: sh, bash, zsh or fish."""

import re
from collections.abc import Sequence
from itertools import groupby
from typing import Final

_UNQUOTED_WORD_PATTERN: Final = r"(?a)[\w@+:,./-][\w@%+=:,./-]*"
_QUOTING_SEGMENT_PATTERN: Final = r"[^'\\]+|(['\\])"


def shell_quote(value: object) -> str:
    """Quote ``value`` as one word for any of these shells, escaping invisible characters.

    ``shlex.quote`` is not enough: fish reads a backslash between single quotes as an escape, and
    zsh expands a word that begins with ``=``.
    """
    text = str(value)
    if re.fullmatch(_UNQUOTED_WORD_PATTERN, text):
        return text
    # A newline is quoted literally, because a command substitution would drop it.
    runs = groupby(text, lambda one: one.isprintable() or one == "\n")
    return (
        "".join(
            (_quote_printable if is_seen else _quote_unprintable)("".join(run))
            for is_seen, run in runs
        )
        or "''"
    )


def shell_join(*words: object) -> str:
    """Return a command line with each word quoted."""
    return " ".join(map(shell_quote, words))


def format_command(command: str, arguments: Sequence[str], *options: str) -> str:
    """Return a command line in which no argument can be read as an option."""
    has_dash = any(argument.startswith("-") for argument in arguments)
    words = (*options, "--", *arguments) if has_dash else (*arguments, *options)
    return f"{command} {shell_join(*words)}"


def _quote_printable(text: str) -> str:
    return re.sub(
        _QUOTING_SEGMENT_PATTERN,
        lambda found: f"\\{found[0]}" if found[1] else f"'{found[0]}'",
        text,
    )


def _quote_unprintable(text: str) -> str:
    octal = "".join(f"\\{byte:03o}" for byte in text.encode(errors="surrogateescape"))
    return f"\"$(printf '{octal}')\""
