"""Parses paths that users write, and reads the small files that they name."""

import os
import re
from pathlib import Path
from typing import Final

from gorilla.text.unicode import TextError, decode_text, trim_whitespace

FILE_BYTES_MAX: Final = 1 << 20
"""Maximum size of a settings, secret or certificate file. It is four times the size of a bundle of
all public CA certificates."""

NOT_A_FILE_NAME_MESSAGE: Final = (
    "takes the name of a file, not its content; there is no such file, and the value is not shown"
    " because it may be a secret"
)

_FILE_NAME_WORD_PATTERN: Final = (
    r"(?:[A-Z]{1,15}|[A-Za-z]\d?[a-z]|[a-z]{0,15}(?:[A-Z][a-z]{2,14})*)\d{0,4}"
)
_PLAUSIBLE_FILE_NAME_PATTERN: Final = rf"""(?x)
      .{{0,15}}                             # too short for a secret
    | .*\.\w{{1,8}}["']?                    # has an extension
    | ["']?(?:\.+|~[\w-]*|\w:|\\)[/\\].*    # begins like a path
    | ["']?/(?:[a-z]{{3,}}/|.*[-_. ]).*     # so does base64, but it hardly goes on like this
    | ["']?{_FILE_NAME_WORD_PATTERN}(?:[-_/+=.@]{_FILE_NAME_WORD_PATTERN})*["']?"""


class FileError(ValueError):
    """A file can't be used; the message names it, the cause and the remedy.

    Attributes:
        file: The name of the file.
        fault: The message without the name of the file.

    """

    def __init__(self, name: str | Path, fault: str) -> None:
        super().__init__(f"{name} {fault}")
        self.file = name
        self.fault = fault

    @property
    def is_missing(self) -> bool:
        return isinstance(self.__cause__, FileNotFoundError)


def parse_path(raw_path: str | os.PathLike[str]) -> str:
    """Parse the path of a file or directory, which need not exist; ``~`` is the home directory.

    Raises:
        ValueError: The path is in quotes, or its ``~`` is unknown or ambiguous.

    """
    text = os.fspath(raw_path)
    if text != trim_whitespace(text) and not os.path.lexists(text):
        text = trim_whitespace(text)
    if re.fullmatch(r"([\"']).*\1|[“„].*[”“]", text):
        kept = "docker run --env-file keeps them"
        raise ValueError(f"has quotes that are part of the path ({kept}); remove them")
    if not text.startswith("~"):
        return text
    try:
        path = str(Path(text).expanduser())
    except RuntimeError:
        if os.path.lexists(text):
            return text
        raise ValueError(
            f"begins with {text.partition('/')[0]}, but there is no such home directory; write"
            " the full path"
        ) from None
    if os.path.lexists(text):
        # Earlier releases took ~ literally, and a node must not silently start without the data
        # that it stored there.
        raise ValueError(f"means {path}, but ./{text} exists too: move it there, or write ./{text}")
    return path


def parse_secret_path(raw_path: str | os.PathLike[str]) -> str:
    """Parse the path of a file that may hold a secret; the result is safe to show in messages.

    Raises:
        ValueError: As :func:`parse_path`, or the value looks like the file's content.

    """
    if looks_like_secret(raw_path):
        raise ValueError(NOT_A_FILE_NAME_MESSAGE)
    return parse_path(raw_path)


def looks_like_secret(name: str | os.PathLike[str]) -> bool:
    """Return whether a supposed file name looks like a key, a secret or a token instead.

    This is a heuristic. It always returns False for a file that exists.
    """
    text = trim_whitespace(os.fspath(name))
    if os.path.lexists(name) or os.path.lexists(text):
        return False
    return "-----BEGIN" in text or re.fullmatch(_PLAUSIBLE_FILE_NAME_PATTERN, text) is None


def read_small_file(name: str | Path) -> bytes:
    """Return the content of a small file, which may be a pipe.

    Raises:
        FileError: The file can't be read, or is too large.

    """
    try:
        with Path(name).open("rb") as file:
            data = file.read(FILE_BYTES_MAX + 1)
    except PermissionError as error:
        fault = f"can't be read: {error.strerror}; does the user of this process own it?"
        raise FileError(name, fault) from error
    except (OSError, ValueError) as error:  # the latter for a null character in the name
        raise FileError(name, f"can't be read: {getattr(error, 'strerror', error)}") from error
    if len(data) > FILE_BYTES_MAX:
        raise FileError(name, f"can't be read: it is larger than {FILE_BYTES_MAX >> 20} MiB")
    return data


def read_text_file(name: str | Path) -> str:
    """Return the text of a small file, in whatever encoding an editor or PowerShell saved it.

    Raises:
        FileError: As :func:`read_small_file`, or it is not text.

    """
    try:
        return decode_text(read_small_file(name))
    except TextError as error:
        raise FileError(name, f"can't be read: it is {error}") from error


def file_change_signature(*names: str | None) -> tuple[object, ...]:
    """Return a value that changes whenever one of the files does, following symbolic links."""
    found: list[object] = []
    for name in filter(None, names):
        try:
            status = Path(name).stat()
        except OSError as error:
            found.append(error.errno)
        else:
            found.append((status.st_ino, status.st_mtime_ns, status.st_size))
    return tuple(found)
