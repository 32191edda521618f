"""Finds the machine and the user that a job's start or registration comes from."""

import os
import socket
from functools import lru_cache
from typing import Final

from msgspec.structs import replace

from gorilla.wire.job_provenance import JobProvenance, encode_provenance_headers

MACHINE_VARIABLE: Final = "GORILLA_MACHINE"


def read_machine_name() -> str:
    """Return this machine's present name; a clone of a process may have another than before."""
    return os.environ.get(MACHINE_VARIABLE, "").strip() or socket.gethostname()


def build_provenance_headers(provenance: JobProvenance) -> dict[str, str]:
    """Return the headers of ``provenance``, with this machine and user unless it names others."""
    machine, user = provenance.machine or read_machine_name(), provenance.user or _read_user_name()
    return encode_provenance_headers(replace(provenance, machine=machine, user=user))


def _read_user_name() -> str:
    # Not from the environment, where sudo and su may leave the name of another user.
    if hasattr(os, "geteuid"):
        return _look_up_user_name(os.geteuid())
    return os.environ.get("USERNAME", "")  # Windows


@lru_cache(maxsize=8)  # a look-up may go to a directory server
def _look_up_user_name(user_id: int) -> str:
    import pwd  # noqa: PLC0415  not on Windows

    try:
        return pwd.getpwuid(user_id).pw_name
    except KeyError:  # as in some containers
        return f"uid-{user_id}"
