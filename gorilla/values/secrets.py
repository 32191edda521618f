"""Reads secrets and tokens. Nothing that is said about one repeats any part of it."""

import re
from pathlib import Path

from gorilla.text import trimmed
from gorilla.values.files import FileError, text_in


def secret_in(name: str | Path) -> str:
    """Return all the text of a file, without the white space around it.

    Comments and quotes stay in it: nodes of earlier releases must come to the same secret.

    Raises:
        FileError: It can't be read, or is empty.

    """
    secret = trimmed(text_in(name))
    if not secret:
        raise FileError(name, "is empty; write the secret into it")
    return secret


def token_of(written: str) -> str:
    """Read a token without what no token has: quotes, the word Bearer, white space around it.

    Raises:
        ValueError: A header can't carry it.

    """
    token = trimmed(written)
    if quoted := re.fullmatch(r"([\"'])(.+)\1", token):
        token = trimmed(quoted[2])
    token = re.sub(r"(?i)\A(?:Authorization: *)?Bearer +", "", token)
    if not (token and token.isascii() and token.isprintable()):
        raise ValueError("must be printable ASCII characters on one line; copy the token again")
    return token


def token_in(name: str | Path) -> str:
    """Return the token in a file.

    Raises:
        FileError: It can't be read, or holds anything else.

    """
    secret = secret_in(name)
    try:
        token = token_of(secret)
    except ValueError:
        token = ""
    if not token or " " in token:
        found = surplus_in(secret)
        more = f", but it has {found}" if found else ""
        raise FileError(name, f"must hold one word, the token{more}")
    return token


def surplus_in(secret: str) -> str:
    """Return what seems to be in a secret by mistake, or an empty string."""
    if re.search(r"\A#.*\n|\s#", secret):
        return "a comment"
    # The = at the end of base64 has no value after it.
    if re.match(r"(?:export )?[A-Za-z_][\w.-]*(?: *= *[^=\s]|: )", secret):
        return "the form name = value"
    if re.fullmatch(r"([\"']).*\1", secret):
        return "quotes"
    return "several lines" if "\n" in secret.strip() else ""


def note_on_file(name: str | Path, secret: str) -> str:
    """Return a note if the file of a secret seems to hold more than that, or an empty string."""
    found = surplus_in(secret)
    return found and f"{name} has {found}, and all of its text is used as the secret"


def shown_url(url: str) -> str:
    """Return a URL without its user, password and query."""
    return re.sub(r"(?s)\A([^/@]*//|(?=[^@]*:)).*@", r"\1", url).partition("?")[0]
