"""Decides which prefix a crontab's new jobs get, and which of the cluster's jobs are its own."""

from collections.abc import Collection, Iterable, Sequence
from itertools import pairwise

from gorilla.cli.crontab.converting.converted_lines import parse_converted_line
from gorilla.cli.crontab.options import PREFIX_DEFAULT, is_plain_prefix
from gorilla.cli.crontab.reading.invocations import find_invocations, find_notifier
from gorilla.cli.crontab.reading.job_names import find_derived_prefix
from gorilla.cli.crontab.reading.lines import CronLine, Crontab
from gorilla.wire.names import to_nfc


def list_job_names(lines: Iterable[CronLine]) -> set[str]:
    """Return the names that the lines give to ``gorilla cron``."""
    names = set()
    for line in lines:
        for invocation in find_invocations(line):
            if invocation.subcommand == "cron" and invocation.name:
                names.add(invocation.name.text)
    return names


def infer_prefix(crontab: Crontab) -> str:
    """Return the prefix that the converted jobs share, so that a new line joins them."""
    prefixes = {_cut_after_last_slash(name) for name in list_job_names(crontab.jobs)}
    if len(prefixes) != 1:
        return PREFIX_DEFAULT
    shared = prefixes.pop()
    if shared and is_plain_prefix(shared):
        return shared
    return PREFIX_DEFAULT


class Scope:
    """The jobs that are certainly a crontab's own, even if two machines have the same name.

    The value of ``--prefix`` covers every name that begins with it. A prefix that the lines only
    imply covers no deeper name: ``cron/`` covers ``cron/backup``, but ``cron/staging/backup`` may
    be another machine's. Beside ``cron/staging-``, the prefix ``cron/`` covers only the lines' own
    names: a line that is added without ``--prefix`` gets it, but ``cron/prod-backup`` may be
    another machine's.
    """

    def __init__(self, versions: Sequence[Crontab], given_prefix: str | None = None) -> None:
        """``versions`` are the crontab's old and new forms, which include its backups."""
        lines: list[CronLine] = []
        for crontab in versions:
            lines += crontab.jobs
        names = {to_nfc(name) for name in list_job_names(lines)}
        self._given = to_nfc(given_prefix or "")
        self._implied: set[str] = set()
        for prefix in _list_stated_prefixes(lines, names):
            if not self._is_below_given_prefix(prefix):
                self._implied.add(prefix)
        # A name that is chosen, or whose program was edited, shows only its last slash.
        uncovered = [name for name in names if not self._is_below_prefix(name)]
        self._implied.update(map(_cut_after_last_slash, uncovered))
        if not self._given and not self._implied:
            self._implied.add(PREFIX_DEFAULT)
        self._implied -= _list_fallback_prefixes({self._given, *self._implied})
        self._names = names

    def covers(self, name: str) -> bool:
        name = to_nfc(name)
        return name in self._names or self._is_below_prefix(name)

    def _is_below_prefix(self, name: str) -> bool:
        if self._is_below_given_prefix(name):
            return True
        return any(_is_directly_below(name, prefix) for prefix in self._implied)

    def _is_below_given_prefix(self, name: str) -> bool:
        return bool(self._given) and name.startswith(self._given)


def _list_stated_prefixes(lines: Sequence[CronLine], names: Collection[str]) -> set[str]:
    """Return the prefixes of the derived names, and of the notifiers for only these lines."""
    prefixes = _list_derived_prefixes(lines)
    of_jobs = prefixes | {_cut_after_last_slash(name) for name in names}
    for line in lines:
        watched = _read_watched_prefix(line)
        if watched is None:
            continue
        # Beside jobs in cron/shop/, a notifier for cron/ also watches other crontabs.
        is_wider = any(_is_proper_prefix(watched, prefix) for prefix in of_jobs)
        if not is_wider:
            prefixes.add(watched)
    return prefixes


def _list_fallback_prefixes(prefixes: Iterable[str]) -> set[str]:
    """Return what stands in for the prefixes without a last slash, which are never inferred."""
    fallbacks = set()
    for prefix in prefixes:
        shortened = _cut_after_last_slash(prefix)
        if shortened != prefix:
            fallbacks |= {shortened, shortened or PREFIX_DEFAULT}
    return fallbacks


def _list_derived_prefixes(lines: Sequence[CronLine]) -> set[str]:
    """Return what a conversion has put before the program: ``shop-`` in ``shop-backup-1f2e3d``."""
    prefixes = set()
    for line in lines:
        converted = parse_converted_line(line, None, bash="")
        if converted is None:
            continue
        prefix = find_derived_prefix(converted.name, converted.work.commands)
        if prefix is not None:
            prefixes.add(to_nfc(prefix))
    return prefixes


def _read_watched_prefix(line: CronLine) -> str | None:
    """Return the value of ``--prefix`` if the line starts a notifier with that option."""
    notifier = find_notifier(line)
    if notifier is None:
        return None
    for option, value in pairwise(notifier.arguments):
        if option.text == "--prefix":
            return to_nfc(value.text)
    return None


def _is_directly_below(name: str, prefix: str) -> bool:
    return name.startswith(prefix) and "/" not in name.removeprefix(prefix)


def _is_proper_prefix(prefix: str, text: str) -> bool:
    return text.startswith(prefix) and text != prefix


def _cut_after_last_slash(name: str) -> str:
    return name[: name.rfind("/") + 1]
