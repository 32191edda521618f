"""The text that says why a run failed, and the header in which a release carries it.

The text is a program's output, so it may contain anything. Client and node both clean it: the
client so that no secret leaves the machine, and the node because any program can send the header.
"""

import re
from collections.abc import Collection, Iterator
from typing import Final, NamedTuple
from urllib.parse import quote, unquote_to_bytes

FAILURE_HEADER: Final = "Gorilla-Failure"

FAILURE_BYTES_MAX: Final = 1_024
"""Maximum size of a failure text in UTF-8."""

_MASK: Final = "***"
_QUOTING: Final = "'\"\\"
_NO_QUOTING: Final = str.maketrans("", "", _QUOTING)
_WORD_CHARS_MAX: Final = 12
"""A longer run of letters is no ordinary word."""

# No pattern can fail after it has scanned over the start of another attempt, so all are linear.
_ESCAPE_SEQUENCES: Final = re.compile(
    r"(?:\x1b\[|\x9b)[0-?]*[ -/]*[@-~]?"  # colours and cursor movements
    r"|\x1b[\]PX^_][^\x07\x1b\n]*\x07?"  # titles and links
    r"|\x1b[ -/]*[0-~]"
)
_LINE_ENDS: Final = re.compile(r"\r+\n?|[\u2028\u2029]")
_UNPRINTABLE: Final = re.compile(
    r"[\x00-\x08\x0b-\x1f\x7f-\x9f\u202a-\u202e\u2066-\u2069\ud800-\udfff]"
)
_URL_AFTER_SCHEME: Final = re.compile(r":\\?/\\?/\S+")
_API_PATH: Final = re.compile(r"/api/v1/\S+")
_LOCK_TOKEN_IN_PATH: Final = re.compile(r"(?<=/)[\w-]{24}(?![\w-])", re.ASCII)
_SECRET_AFTER_NAME: Final = re.compile(
    r"((?i:[?&;]\w*(?:password|passwd|pwd|secret|token)=))[^\s&]+"
    r"|(GORILLA_(?:TOKEN|LOCK_TOKEN|SESSION)=)\S+"
    # As in a printed dictionary. A short word is no token: "GORILLA_TOKEN: unbound variable".
    r"""|(GORILLA_(?:TOKEN|LOCK_TOKEN|SESSION)[\\"']* *[:=] *[\\"']*)[^\s\\"']{16,}"""
    r"""|((?i:authorization[\\"']* *[:=] *[\\"']*bearer +))[^\s\\"']+"""
    r"|(gorilla_)[\w-]{20,}",
    re.ASCII,
)
_QUERY_VALUE: Final = re.compile(
    r"""(?:[?&;][\w.%\[\]-]*=|\?)([^\s&;?"'<>\\=][^\s&;?"'<>\\]*)""", re.ASCII
)
_RANDOM_RUN: Final = re.compile(r"[0-9a-fA-F]{8}(?:-[0-9a-fA-F]{4}){3}|[A-Za-z0-9]{16}")
_WORDS_OR_NUMBERS: Final = re.compile(r"[a-z_-]+|[0-9_-]+")
_RANDOM_CHARS_MIN: Final = 16


class KnownSecret(NamedTuple):
    """A text to hide, however it is quoted or escaped; with ``context``, only after that text."""

    value: str
    context: str = ""


def clean_failure_text(
    data: bytes | str, secrets: Collection[KnownSecret] = (), *, is_cut: bool = False
) -> str:
    """Return the end of ``data`` as printable text without secrets in URLs and Gorilla's tokens.

    Secrets are masked before the text is cut.

    Args:
        data: The output.
        secrets: Further texts to mask. Each costs one search of the output.
        is_cut: Whether the output has lost its start, so that it may begin inside a secret.

    """
    # Escape sequences go first, because one may be in the middle of a secret.
    text = _make_printable(data if isinstance(data, str) else data.decode(errors="replace"))
    # All secrets are found in the same text, because one mask could make another's name unreadable.
    spans = [*_find_recognisable_secrets(text), *_find_known_secrets(text, secrets)]
    parts: list[str] = []
    at = _measure_cut_secret(text, secrets) if is_cut else 0
    for start, end in sorted(spans):
        if start > at or (start == at and not parts):  # otherwise it continues the last mask
            parts += [text[at:start], _MASK]
        at = max(at, end)
    text = "".join([*parts, text[at:]])
    return text.rstrip().encode()[-FAILURE_BYTES_MAX:].decode(errors="ignore").lstrip("\n")


def _make_printable(text: str) -> str:
    text = _LINE_ENDS.sub("\n", _ESCAPE_SEQUENCES.sub("", text))
    return _UNPRINTABLE.sub("\N{REPLACEMENT CHARACTER}", text)


def _find_recognisable_secrets(text: str) -> Iterator[tuple[int, int]]:
    for url in _URL_AFTER_SCHEME.finditer(text):
        # Up to the last @, because a password that breaks a URL often has an unescaped / or @.
        credentials = url[0].rpartition("@")[0]
        if (colon := credentials.find(":", 1)) > 0:
            yield url.start() + colon + 1, url.start() + len(credentials)
    for path in _API_PATH.finditer(text):
        yield from (token.span() for token in _LOCK_TOKEN_IN_PATH.finditer(text, *path.span()))
    for named in _SECRET_AFTER_NAME.finditer(text):
        yield named.end(named.lastindex or 0), named.end()
    yield from find_query_secrets(text)


def find_query_secrets(text: str) -> Iterator[tuple[int, int]]:
    """Yield the spans of random values in queries; many errors show a URL without its host."""
    for field in _QUERY_VALUE.finditer(text):
        if is_random(field[1]):
            yield field.span(1)


def is_random(text: str) -> bool:
    """Return whether a part of a URL looks like a generated key."""
    if len(text) < _RANDOM_CHARS_MIN or _WORDS_OR_NUMBERS.fullmatch(text):
        return False
    # In Base64, punctuation may interrupt every long run.
    is_mixed = all(re.search(kind, text) for kind in ("[a-z]", "[A-Z]", "[0-9]"))
    return is_mixed or bool(_RANDOM_RUN.search(text))


def _find_known_secrets(text: str, secrets: Collection[KnownSecret]) -> Iterator[tuple[int, int]]:
    """Compare without quotes and backslashes, which each shell adds in its own way."""
    if not secrets:
        return
    bare = text.translate(_NO_QUOTING)
    places = [at for at, character in enumerate(text) if character not in _QUOTING]
    for secret in secrets:
        value, context = (_make_printable(part).translate(_NO_QUOTING) for part in secret)
        # The password "postgres" must not spoil "postgresql".
        is_word = value.isalpha() and len(value) <= _WORD_CHARS_MAX
        at = bare.find(context + value) if value else -1
        while at >= 0:
            start, end = places[at + len(context)], places[at + len(context + value) - 1] + 1
            before = "" if context else text[start - 1 : start]
            if not (is_word and (before.isalpha() or text[end : end + 1].isalpha())):
                yield start, end
            at = bare.find(context + value, at + len(context + value))


def _measure_cut_secret(text: str, secrets: Collection[KnownSecret]) -> int:
    """Return the length of the start of ``text`` that may be the second half of a secret."""
    spaces = max((len(secret.value.split()) - 1 for secret in secrets), default=0)
    found = re.match(rf"\S*+(?:\s++\S++){{0,{max(0, spaces)}}}", text)
    return found.end() if found else 0


def encode_failure_header(text: str) -> str:
    """Clean ``text``, and return it as the header's value of at most 3,072 characters."""
    return quote(clean_failure_text(text), safe="")


def decode_failure_header(value: bytes | str) -> str:
    """Return the clean text in the header's value; a malformed value is repaired, not refused."""
    return clean_failure_text(unquote_to_bytes(value))
