"""Warns about run-once labels and lock names that are probably mistakes, as the CLI does."""

from typing import Final

from gorilla.client.log import log

WARNINGS_MAX: Final = 64
"""Maximum number of warnings; a program that uses such names on purpose must not flood its log."""

_logged_warnings: set[str] = set()


def warn_once(warning: str | None) -> None:
    if (
        warning is not None
        and warning not in _logged_warnings
        and len(_logged_warnings) < WARNINGS_MAX
    ):
        _logged_warnings.add(warning)
        log.warning("%s", warning)


def mark_as_warned(warning: str) -> None:
    """Suppress a warning in the log, because the command line has already printed it."""
    _logged_warnings.add(warning)


def warn_if_suspicious_label(label: object) -> None:
    if isinstance(label, str):
        from gorilla.values.labels import find_label_warning  # noqa: PLC0415  not for a plain lock

        warn_once(find_label_warning(label))


def warn_if_suspicious_lock_name(name: str) -> None:
    """Warn if a lock name in a list of names itself looks like a list or a pattern."""
    from gorilla.values.labels import find_lock_name_warning  # noqa: PLC0415  not for a plain lock

    warn_once(find_lock_name_warning(name))
