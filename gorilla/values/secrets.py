"""Reads secrets and tokens. No error or warning repeats any part of them."""

import re
from pathlib import Path

from gorilla.text.unicode import trim_whitespace
from gorilla.values.files import FileError, read_text_file


def read_secret_file(file_name: str | Path) -> str:
    """Return all the text of a file, without the white space around it.

    Comments and quotes are not removed: nodes of earlier releases must read the same secret.

    Raises:
        FileError: The file can't be read, or is empty.

    """
    secret = trim_whitespace(read_text_file(file_name))
    if not secret:
        raise FileError(file_name, "is empty; write the secret into it")
    return secret


def parse_token(text: str) -> str:
    """Parse a pasted token, stripping quotes, a ``Bearer`` prefix and surrounding white space.

    Raises:
        ValueError: The token can't be sent in an HTTP header.

    """
    token = trim_whitespace(text)
    if quoted := re.fullmatch(r"([\"'])(.+)\1", token):
        token = trim_whitespace(quoted[2])
    token = re.sub(r"(?i)\A(?:Authorization: *)?Bearer +", "", token)
    if not (token and token.isascii() and token.isprintable()):
        raise ValueError("must be printable ASCII characters on one line; copy the token again")
    return token


def read_token_file(file_name: str | Path) -> str:
    """Return the token in a file.

    Raises:
        FileError: The file can't be read, or contains anything besides the token.

    """
    secret = read_secret_file(file_name)
    try:
        token = parse_token(secret)
    except ValueError:
        token = ""
    if not token or " " in token:
        found = describe_stray_text_in_secret(secret)
        more = f", but it has {found}" if found else ""
        raise FileError(file_name, f"must hold one word, the token{more}")
    return token


def describe_stray_text_in_secret(secret: str) -> str:
    """Describe text that seems to be in a secret by mistake, such as a comment; empty if none."""
    if re.search(r"\A#.*\n|\s#", secret):
        return "a comment"
    # Base64 padding also contains =, but with no value after it.
    if re.match(r"(?:export )?[A-Za-z_][\w.-]*(?: *= *[^=\s]|: )", secret):
        return "the form name = value"
    if re.fullmatch(r"([\"']).*\1", secret):
        return "quotes"
    return "several lines" if "\n" in secret.strip() else ""


def describe_secret_file_warning(file_name: str | Path, secret: str) -> str:
    """Return a warning if a secret's file seems to contain other text too, or an empty string."""
    found = describe_stray_text_in_secret(secret)
    return found and f"{file_name} has {found}, and all of its text is used as the secret"


def redact_url(url: str) -> str:
    """Return a URL without its user, password and query."""
    return re.sub(r"(?s)\A([^/@]*//|(?=[^@]*:)).*@", r"\1", url).partition("?")[0]
