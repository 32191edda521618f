"""The text that says why a run failed, and the header in which a release carries it.

The text is a program's output, so it may contain anything. Client and node both clean it: the
client so that no secret leaves the machine, and the node because any program can send the header.
"""

import re
from typing import Final
from urllib.parse import quote, unquote_to_bytes

FAILURE_HEADER: Final = "Gorilla-Failure"

FAILURE_BYTES_MAX: Final = 1_024
"""Maximum size of a failure text in UTF-8."""

_MASK: Final = "***"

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


def clean_failure_text(data: bytes | str) -> str:
    """Return the end of ``data`` as printable text without passwords in URLs and Gorilla's tokens.

    Secrets are masked before the text is cut. A caller that has already cut ``data`` must drop its
    first word, which may be the second half of a secret.
    """
    text = data if isinstance(data, str) else data.decode(errors="replace")
    # Escape sequences go first, because one may be in the middle of a secret.
    text = _LINE_ENDS.sub("\n", _ESCAPE_SEQUENCES.sub("", text))
    text = _UNPRINTABLE.sub("\N{REPLACEMENT CHARACTER}", text)
    text = _URL_AFTER_SCHEME.sub(_mask_url_password, text)
    text = _API_PATH.sub(lambda path: _LOCK_TOKEN_IN_PATH.sub(_MASK, path[0]), text)
    text = _SECRET_AFTER_NAME.sub(rf"\1\2\3\4\5{_MASK}", text)
    return text.rstrip().encode()[-FAILURE_BYTES_MAX:].decode(errors="ignore").lstrip("\n")


def _mask_url_password(url: re.Match[str]) -> str:
    # Up to the last @, because a password that breaks a URL often has an unescaped / or @.
    credentials, _, host = url[0].rpartition("@")
    user, colon, _ = credentials[1:].partition(":")
    return f":{user}:{_MASK}@{host}" if colon else url[0]


def encode_failure_header(text: str) -> str:
    """Clean ``text``, and return it as the header's value of at most 3,072 characters."""
    return quote(clean_failure_text(text), safe="")


def decode_failure_header(value: bytes | str) -> str:
    """Return the clean text in the header's value; a malformed value is repaired, not refused."""
    return clean_failure_text(unquote_to_bytes(value))
