"""The options that select jobs by name or prefix, for the subcommands of ``gorilla job``."""

import re
from collections.abc import Iterable, Sequence
from itertools import islice
from typing import Final

import click
from typing_extensions import override

from gorilla.cli.failures import CommandError, ExitCode, explain_error
from gorilla.cli.invocation import CliState
from gorilla.cli.options import SEARCH_PREFIX_TYPE, LeafCommand, make_lock_completer, option
from gorilla.client.errors import Forbidden, GorillaError, NotFound

_PAGE_SIZE: Final = 1_000
_COMPARED_NAMES_MAX: Final = 10_000
_SUGGESTIONS_MAX: Final = 3
_SIMILARITY_MIN: Final = 0.8

complete_job_names: Final = make_lock_completer(
    lambda client, start: client.runs.list(start or None)
)

PREFIXES_OPTION: Final = option(
    "--prefix TEXT",
    "Only jobs whose names begin with this text; repeat for several.",
    SEARCH_PREFIX_TYPE,
    to="prefixes",
    multiple=True,
    shell_complete=complete_job_names,
)
BY_OPTION: Final = option(
    "--by NAME", "The name to record as the author of this change. [default: your user@host]"
)


def fetch_job_names(cli: CliState, prefixes: Sequence[str]) -> list[str]:
    """Return the names of the jobs below prefixes that don't overlap; fail if there is no job."""
    request = cli.client().runs.list
    names = [runs.resource for prefix in prefixes for runs in request(prefix, page=_PAGE_SIZE)]
    if not names:
        wanted = " or ".join(map(repr, prefixes))
        raise CommandError(f"No job's name begins with {wanted}.", ExitCode.NOT_FOUND)
    return names


class JobCommand(LeafCommand):
    """A command that takes a job's name, and suggests similar names if there is no such job."""

    @override
    def invoke(self, ctx: click.Context) -> object:
        try:
            return super().invoke(ctx)
        except (NotFound, Forbidden) as error:  # without its prefix, a name is outside the rights
            name = ctx.params["resource"]
            known = fetch_all_job_names(ctx.ensure_object(CliState)) if name else []
            if suggestion := suggest_job_names(name or "", known):
                sentence, code = explain_error(error)
                raise CommandError(f"{sentence} {suggestion}", code) from error
            raise


def fetch_all_job_names(cli: CliState) -> list[str]:
    """Return the names to suggest from; none after an error, which must not hide the first one."""
    try:
        listed = cli.client().runs.list(None, page=_PAGE_SIZE)
        return [runs.resource for runs in islice(listed, _COMPARED_NAMES_MAX)]
    except GorillaError:
        return []


def suggest_job_names(typed: str, known: Iterable[str]) -> str:
    """Return a question with the names that contain or resemble ``typed``, or ""."""
    from difflib import SequenceMatcher  # noqa: PLC0415 - after a mistake

    names, wanted = set(known), _simplify_name(typed)
    if typed in names or not wanted:
        return ""
    found = sorted(name for name in names if wanted in _simplify_name(name))
    if not found:
        similarity = {}
        for name in sorted(names):
            # The name may be typed with or without its prefix and its digest.
            stem = re.sub(r"-[0-9a-f]{6}$", "", name)
            forms = map(_simplify_name, {name, stem, stem.rpartition("/")[2]})
            similarity[name] = max(SequenceMatcher(None, wanted, form).ratio() for form in forms)
        found = [name for name in similarity if similarity[name] >= _SIMILARITY_MIN]
        found.sort(key=similarity.__getitem__, reverse=True)
    if not found:
        return ""
    more = len(found) - _SUGGESTIONS_MAX
    others = f", or one of {more} more in gorilla job list" if more > 0 else ""
    return f"Did you mean {' or '.join(found[:_SUGGESTIONS_MAX])}{others}?"


def _simplify_name(name: str) -> str:
    """Spell a name as a derived one is spelled, so that ``pg_dump.sh`` finds ``pg-dump``."""
    return re.sub(r"[\W_]+", "-", re.sub(r"\.(?:sh|php|py)$", "", name.casefold())).strip("-")
