"""Bulk changes, for the commands that accept ``--prefix`` instead of a lock name."""

from collections.abc import Callable, Sequence
from typing import Final

from gorilla.cli.failures import CommandError
from gorilla.cli.terminal.output import Output
from gorilla.client.errors import NotFound
from gorilla.text.quantities import format_count

CONCURRENT_REQUESTS: Final = 32
"""Number of changes that are sent concurrently, so that they share Raft log entries. The batch
API can't be used: it refuses requests that require the ``break`` permission."""


def require_name_or_prefix(resource: str | None, prefix: str | None) -> None:
    """Require a lock name or a non-empty prefix; an unset variable must not select all locks."""
    if (resource is None) == (prefix is None) or not (resource or prefix):
        raise CommandError("Give either RESOURCE or a --prefix that is not empty.")


def remove_each_with_progress(
    out: Output, names: Sequence[str], remove: Callable[[str], None], verb: str, noun: str
) -> None:
    change_each_with_progress(out, names, remove, verb, noun, absent="had nothing to remove")


def change_each_with_progress(
    out: Output,
    names: Sequence[str],
    change: Callable[[str], object],
    verb: str,
    noun: str,
    *,
    absent: str = "no longer exist",
) -> None:
    """Call ``change`` for each name until a call fails; always report how many succeeded."""
    from concurrent.futures import ThreadPoolExecutor  # noqa: PLC0415 - not for checkpoint save

    done = 0
    rest = ". The others may remain: repeat the command to continue"
    try:
        with ThreadPoolExecutor(CONCURRENT_REQUESTS) as pool:
            for start in range(0, len(names), CONCURRENT_REQUESTS):
                out.progress(f"{verb} {done} of {len(names)}…")
                sent = [
                    pool.submit(change, one) for one in names[start : start + CONCURRENT_REQUESTS]
                ]
                errors = [future.exception() for future in sent]
                done += errors.count(None)
                for error in errors:
                    if error is not None and not isinstance(error, NotFound):
                        raise error
        rest = "" if done == len(names) else f"; the others {absent}"
    finally:
        out.progress("")
        out.say(f"{verb} {done} of {format_count(len(names), noun)}{rest}.")
