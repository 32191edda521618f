"""The doctor's checks of one node, by what it says of itself. No I/O."""

import math
from collections.abc import Iterator, Mapping
from datetime import datetime
from typing import Final

import msgspec

from gorilla.diagnosis.findings import Check, Finding, bad, note, ok, warning
from gorilla.wire.cluster import CertificateHealthBody, ClusterBody
from gorilla.wire.exposure import AccessHealthBody

FREE_BYTES_MIN: Final = 256 * 1024 * 1024
"""Less free space for a node's data is bad, as in ``gorillad doctor``."""

FREE_BYTES_LOW: Final = 1024 * 1024 * 1024

SYNC_S_MAX: Final = 0.05
"""Average time of a durable write above which a disk is reported as slow (seconds)."""

FILES_PART_MAX: Final = 0.8
"""Share of its limit of open files that a process may use without a warning."""

CERTIFICATE_DAYS_BAD: Final = 7
CERTIFICATE_DAYS_LOW: Final = 30

_MEBI: Final = 1024 * 1024
_DAY_S: Final = 24 * 3_600

UNTIL_STARTED: Final = (
    "Its log has the details. If it is waiting for another node, look at that one."
)


class NodeReport(msgspec.Struct, frozen=True, kw_only=True):
    """What a node says of itself."""

    about: str
    """Its name in the findings."""
    view: ClusterBody
    ready: bool | None = None
    """None: not known."""
    unready: str = ""
    """The reason why it is not ready."""
    figures: Mapping[str, float] = {}
    """Its metrics without labels, as far as they are known."""


def check_ready(report: NodeReport) -> Iterator[Finding]:
    """Yield whether the node takes requests."""
    about, view = report.about, report.view
    if view.draining:
        yield warning(
            Check.READY,
            about,
            "It is drained: load balancers send it no requests.",
            f"When the work on it is done: gorilla cluster undrain {view.node}.",
        )
    elif report.ready is False:
        yield bad(Check.READY, about, f"It is not ready: {report.unready}", _until_ready(view))
    elif report.ready:
        yield ok(Check.READY, about, "It is ready.")


def check_machine(report: NodeReport) -> Iterator[Finding]:
    """Yield the findings about the disk, the other resources and the background work."""
    yield from _disk(report.about, report.figures)
    yield from _resources(report.about, report.figures)
    if report.figures.get("gorilla_background_failing"):
        yield bad(
            Check.BACKGROUND,
            report.about,
            "Some of its background work failed in the last ten minutes, and is tried again.",
            'Search its log for "background work failed": that names the work and the error.',
        )


def check_access(about: str, health: AccessHealthBody, cluster_version: int) -> Finding:
    """Return whether the node checks what its callers may do."""
    unfinished = unfinished_access(health, cluster_version)
    if unfinished is not None:
        weight = bad if health.setting == "enforce" else warning
        remedy = "Finalise the upgrade: docs/operations/upgrading.md."
        return weight(Check.ACCESS, about, f"It {unfinished}.", remedy)
    if health.exposed:
        return note(
            Check.ACCESS,
            about,
            "Whoever can reach it may acquire and break every lock.",
            "Turn on access control: docs/operations/access.md.",
        )
    if health.mode == "open":
        text = "Access is open, and only programs on its machine can reach it."
    elif health.mode == "warn":
        text = "Requests without the right are served, and logged (access.mode is warn)."
    else:
        text = "Requests without the right are refused."
    return ok(Check.ACCESS, about, text)


def unfinished_access(health: AccessHealthBody, cluster_version: int) -> str | None:
    """Return what a node lacks until the cluster version allows access control, or None."""
    if health.mode != health.setting:  # 0.2.0
        return f"does not check callers yet, although access.mode is {health.setting}"
    if health.mode == "enforce" and cluster_version == 1:
        return "enforces access, and grants no locks at cluster version 1"
    return None


def check_expiry(about: str, ends: datetime, now: datetime) -> Finding:
    """Return how long a certificate is still valid."""
    remedy = "Renew the certificate."
    days = (ends - now).total_seconds() / _DAY_S
    when = f"{ends:%Y-%m-%d %H:%M} UTC"
    if days < 0:
        return bad(Check.TLS, about, f"Its certificate expired on {when}.", remedy)
    text = f"Its certificate expires in {days:.0f} days, on {when}."
    if days < CERTIFICATE_DAYS_BAD:
        return bad(Check.TLS, about, text, remedy)
    if days < CERTIFICATE_DAYS_LOW:
        return warning(Check.TLS, about, text, remedy)
    return ok(Check.TLS, about, text)


def check_renewal(about: str, health: CertificateHealthBody) -> Iterator[Finding]:
    """Yield a finding if the node can't use its renewed certificate."""
    if health.refused_since is not None:
        yield bad(
            Check.TLS,
            about,
            f"Its renewed certificate can't be used since {health.refused_since} UTC: the earlier"
            " one still is.",
            "The log of the node says what is wrong with the files (tls.cert_file, tls.key_file,"
            " tls.client_ca_file, tls.peer_ca_file).",
        )


def _until_ready(view: ClusterBody) -> str:
    if not view.cluster_id and view.starting is not None:
        return UNTIL_STARTED
    if not view.cluster_id:
        return f"Add it: gorilla cluster replace {view.node} (or add, if it was never a member)."
    if any(one.relearning for one in view.members if one.name == view.node):
        return "Keep a majority of the other members up: it needs them."
    if view.leader is None:
        return "It needs a leader: see what is wrong with the other members, or with the network."
    return "Wait for it to catch up. If it does not, check its log."


def _disk(about: str, figures: Mapping[str, float]) -> Iterator[Finding]:
    free = figures.get("gorilla_data_free_bytes")
    if free is not None and not math.isnan(free):
        text = f"{free / _MEBI:,.0f} MiB are free on the disk with its data."
        remedy = "Make room outside the data directory (docs/operations/disk-trouble.md)."
        if free < FREE_BYTES_MIN:
            yield bad(Check.DISK, about, text, remedy)
        elif free < FREE_BYTES_LOW:
            yield warning(Check.DISK, about, text, remedy)
        else:
            yield ok(Check.DISK, about, text)
    count = figures.get("gorilla_journal_sync_seconds_count", 0)
    mean_s = figures.get("gorilla_journal_sync_seconds_sum", 0) / count if count else 0.0
    if mean_s > SYNC_S_MAX:
        yield warning(
            Check.DISK,
            about,
            f"Its disk takes {mean_s * 1e3:.0f} ms on average to make a write durable.",
            "Every change of a lock waits for that: use a faster disk, or one for Gorilla alone.",
        )


def _resources(about: str, figures: Mapping[str, float]) -> Iterator[Finding]:
    used, most = figures.get("process_open_fds"), figures.get("process_max_fds")
    if used is not None and most and used > FILES_PART_MAX * most:
        yield warning(
            Check.RESOURCES,
            about,
            f"It has {used:.0f} of at most {most:.0f} files and connections open.",
            "Raise LimitNOFILE of its service, or find out who opens so many connections.",
        )
