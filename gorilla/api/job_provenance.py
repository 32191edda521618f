"""Reads the headers in which a job says where it comes from, and declares them for the document."""

from typing import Final

from gorilla.api.calls import ApiCall
from gorilla.api.parameters import RequestParameter
from gorilla.domain.commands import Provenance
from gorilla.wire import job_provenance as wire


def read_provenance(call: ApiCall, *, is_explicit: bool = False) -> Provenance:
    """Return what the request says about itself. A malformed value is repaired, never refused."""
    said = wire.decode_provenance_headers(call.headers.get)
    return Provenance(said.machine, said.user, said.description, said.is_crontab, is_explicit)


def _declare_header(name: str, description: str) -> RequestParameter:
    return RequestParameter(name, description, str, {"type": "string"}, place="header")


def _describe_text(chars_max: int) -> str:
    return f"It is percent-encoded as UTF-8, and cut to {chars_max} characters."


CALLER_HEADER_PARAMETERS: Final = (
    _declare_header(
        wire.MACHINE_HEADER,
        "For a job: the caller's machine, usually its host name. A start without it counts for the "
        f"machine that its owner shows. {_describe_text(wire.MACHINE_CHARS_MAX)}",
    ),
    _declare_header(
        wire.USER_HEADER,
        "For a job: the caller's account on its machine. Two users who start the same schedule "
        f"there get a warning. {_describe_text(wire.USER_CHARS_MAX)}",
    ),
)

PROVENANCE_HEADER_PARAMETERS: Final = (
    *CALLER_HEADER_PARAMETERS,
    _declare_header(
        wire.DESCRIPTION_HEADER,
        "For a job: what it does, for everybody who may see the job. Without the header the "
        f"description stays, and %20 removes it. {_describe_text(wire.DESCRIPTION_CHARS_MAX)}",
    ),
    _declare_header(
        wire.SCHEDULER_HEADER,
        f"For a job: {wire.CRONTAB_SCHEDULER} says that a line of gorilla cron starts it. Other "
        "values are ignored.",
    ),
)
