"""The headers in which a job's start or registration says where it comes from, and what it does.

They are not body fields, because released nodes refuse unknown fields. For the same reason, a
malformed value is repaired and never refused: these facts must not keep a job from running.
"""

from collections.abc import Callable
from typing import Final
from urllib.parse import quote, unquote

import msgspec

MACHINE_HEADER: Final = "Gorilla-Machine"
USER_HEADER: Final = "Gorilla-User"
DESCRIPTION_HEADER: Final = "Gorilla-Description"
SCHEDULER_HEADER: Final = "Gorilla-Scheduler"

CRONTAB_SCHEDULER: Final = "crontab"
"""The value of :data:`SCHEDULER_HEADER` for a line of ``gorilla cron``."""

MACHINE_CHARS_MAX: Final = 128
USER_CHARS_MAX: Final = 64
DESCRIPTION_CHARS_MAX: Final = 200


class JobProvenance(msgspec.Struct, frozen=True, kw_only=True):
    """What a client says about a start or a registration; an empty name is unknown.

    Attributes:
        description: None leaves the job's description as it is, and an empty text removes it.

    """

    machine: str = ""
    user: str = ""
    description: str | None = None
    is_crontab: bool = False


def encode_provenance_headers(provenance: JobProvenance) -> dict[str, str]:
    """Return the headers for the known facts of ``provenance``, percent-encoded as UTF-8."""
    values = {
        MACHINE_HEADER: _clean(provenance.machine, MACHINE_CHARS_MAX),
        USER_HEADER: _clean(provenance.user, USER_CHARS_MAX),
        SCHEDULER_HEADER: CRONTAB_SCHEDULER if provenance.is_crontab else "",
    }
    if provenance.description is not None:
        # A proxy may drop an empty header, so a space stands for the empty text.
        values[DESCRIPTION_HEADER] = _clean(provenance.description, DESCRIPTION_CHARS_MAX) or " "
    return {name: quote(value, safe="") for name, value in values.items() if value}


def decode_provenance_headers(get_header: Callable[[str], str | None]) -> JobProvenance:
    """Return what a request's headers say; ``get_header`` returns None for an absent header."""

    def read(name: str, chars_max: int) -> str | None:
        value = get_header(name)
        return None if value is None else _clean(unquote(value), chars_max)

    return JobProvenance(
        machine=read(MACHINE_HEADER, MACHINE_CHARS_MAX) or "",
        user=read(USER_HEADER, USER_CHARS_MAX) or "",
        description=read(DESCRIPTION_HEADER, DESCRIPTION_CHARS_MAX),
        is_crontab=get_header(SCHEDULER_HEADER) == CRONTAB_SCHEDULER,
    )


def repair_machine_name(name: str) -> str:
    """Return ``name`` as a node reads it from :data:`MACHINE_HEADER`."""
    return _clean(name, MACHINE_CHARS_MAX)


def _clean(text: str, chars_max: int) -> str:
    """Return the start of ``text`` as one line of printable characters."""
    line = " ".join(text.split())[:chars_max].rstrip()
    return "".join(one if one.isprintable() else "\N{REPLACEMENT CHARACTER}" for one in line)
