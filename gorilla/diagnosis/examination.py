"""What one node finds without asking the others. No I/O."""

from collections.abc import Iterator
from datetime import datetime, timedelta

from msgspec import UNSET

from gorilla.diagnosis.cluster import (
    check_lag,
    check_links,
    check_quorum,
    check_view,
    cut_off,
    is_cut_off,
)
from gorilla.diagnosis.findings import Diagnosis, Finding, diagnosis
from gorilla.diagnosis.members import has_state
from gorilla.diagnosis.node import (
    NodeReport,
    check_access,
    check_expiry,
    check_machine,
    check_ready,
    check_renewal,
)


def examine(report: NodeReport) -> Diagnosis:
    """Return all findings of a node about itself, and about the cluster as it sees it."""
    return diagnosis(list(_findings(report)), reached=True)


def _findings(report: NodeReport) -> Iterator[Finding]:
    about, view = report.about, report.view
    if is_cut_off(view):
        # The others may be well: that is for them to say.
        yield cut_off(view)
    else:
        yield from check_links(view)
        yield from check_quorum(view)
    yield from check_view(view)
    yield from check_ready(report)
    yield from check_lag(view, (report,))
    yield from check_machine(report)
    if view.access is not UNSET and has_state(view):
        yield check_access(about, view.access, view.cluster_version)
    if view.certificate is not None:
        ends = datetime.fromisoformat(view.certificate.ends_at)
        yield check_expiry(about, ends, ends - timedelta(seconds=view.certificate.left))
        yield from check_renewal(about, view.certificate)
