"""Options and argument types that several commands share."""

import argparse
from collections.abc import Callable
from pathlib import Path
from typing import Final, TypeVar

from gorilla.text.unicode import escape_invisible
from gorilla.values.durations import parse_duration_s
from gorilla.values.files import parse_path, parse_secret_path
from gorilla.values.numbers import parse_integer

T = TypeVar("T")


def add_output_option(command: argparse.ArgumentParser) -> None:
    command.add_argument(
        "-o",
        "--output",
        choices=("text", "json"),
        default="text",
        help="text (the default) or json",
    )


def make_argparse_type(parse: Callable[[str], T]) -> Callable[[str], T]:
    """Wrap a parser as an argparse ``type`` that shows the parser's own error message.

    By default, argparse would drop the message and echo the value.
    """

    def read(text: str) -> T:
        try:
            return parse(text)
        except ValueError as error:
            raise argparse.ArgumentTypeError(escape_invisible(str(error))) from None

    return read


def parse_count(text: str) -> int:
    value = parse_integer(text)
    if value < 1:
        raise ValueError("must be 1 or more")
    return value


def to_path(text: str) -> Path:
    """Convert text to a path, making ``./~`` absolute so that it is not later expanded as ``~``."""
    path = Path(text)
    return path.absolute() if str(path).startswith("~") else path


count_type: Final = make_argparse_type(parse_count)
seconds_type: Final = make_argparse_type(parse_duration_s)
file_path_type: Final = make_argparse_type(lambda text: to_path(parse_secret_path(text)))
directory_path_type: Final = make_argparse_type(lambda text: to_path(parse_path(text)))
