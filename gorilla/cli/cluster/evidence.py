"""The raw evidence that was collected about a cluster, before any check evaluates it."""

from collections.abc import Mapping
from datetime import datetime

import msgspec

from gorilla.client.errors import (
    Forbidden,
    GorillaError,
    RequestRefused,
    Silence,
    Unauthenticated,
    Unavailable,
)
from gorilla.diagnosis.checks import NodeReport
from gorilla.values.expiry import ChainLink
from gorilla.wire.access import CallerBody, TokenBody
from gorilla.wire.cluster import ClusterBody, MemberBody
from gorilla.wire.findings import FindingBody
from gorilla.wire.jobs import JobListBody
from gorilla.wire.problems import ProblemCode


class ClusterViewSample(msgspec.Struct, frozen=True, kw_only=True):
    """One response to ``GET /api/v1/cluster``, with its timing."""

    requested_s: float
    """Time of the request on this machine's monotonic clock. Nodes measure their uptime with the
    same kind of clock."""
    responded_s: float
    requested_at_s: float
    """Time of the request on this machine's wall clock (seconds since 1970)."""
    responded_at_s: float
    date_s: float | None
    """The response's ``Date`` header in whole seconds since 1970, or None if it is missing."""
    view: ClusterBody


class CertificateStatus(msgspec.Struct, frozen=True, kw_only=True):
    """The expiry and the verification result of a server or client certificate."""

    chain: tuple[ChainLink, ...] = ()
    """The certificate, followed by its known CAs; empty if it can't be read."""
    failure: str = ""
    """The reason why this client rejects the certificate, or "" if it accepts the certificate."""
    strict_failure: str = ""
    """The reason why only strict clients, such as those on Python 3.13, reject the certificate."""

    @property
    def ends(self) -> datetime | None:
        """When the earliest link expires, or None if that can't be read."""
        return min((link.ends_at for link in self.chain), default=None)


class LongWaitProbeResult(msgspec.Struct, frozen=True, kw_only=True):
    """The result of a wait for a lock through an endpoint."""

    requested_s: float
    """The requested length of the wait, in seconds."""
    took_s: float
    code: str
    """The problem code of the response, or else its HTTP status or the text of the error."""


class AddressProbeResult(msgspec.Struct, frozen=True, kw_only=True):
    """The result of querying one address: a configured endpoint, a member's address, or both."""

    url: str
    given: bool
    """Whether the address is one of the configured endpoints."""
    member: str | None = None
    """The name of the member at this address, or None if no member is known to have the address."""
    samples: tuple[ClusterViewSample, ...] = ()
    failure: str = ""
    """The reason why there is no response."""
    silence: Silence | None = None
    error: GorillaError | None = None
    """The error that the request raised, if any."""
    ready: bool | None = None
    unready: str = ""
    """The reason why the node is not ready."""
    metrics: Mapping[str, float] | None = None
    """The node's metrics that have no labels, or None if they are not available."""
    nodes: tuple[str, ...] = ()
    """The names of the nodes that served repeated requests to this address. Several different
    names indicate a load balancer."""
    certificate: CertificateStatus | None = None
    waited: LongWaitProbeResult | None = None

    @property
    def view(self) -> ClusterBody | None:
        """The latest view of the cluster from this address."""
        return self.samples[-1].view if self.samples else None

    @property
    def is_denied(self) -> bool:
        """Whether a node responds at this address, but refuses this client's token or rights."""
        return isinstance(self.error, Unauthenticated | Forbidden)

    @property
    def startup_progress(self) -> str | None:
        """The node's startup progress if it is starting, from its status or its error response."""
        if isinstance(self.error, RequestRefused) and self.error.code == ProblemCode.STARTING:
            # The progress has no field of its own, so it is taken from the detail.
            return self.error.detail.removeprefix("this node is starting: ").rstrip(".")
        return None if self.view is None else self.view.starting

    @property
    def node_name(self) -> str | None:
        """The name of the node at this address, or None if there is no single known node."""
        return self.member or (self.nodes[0] if len(set(self.nodes)) == 1 else None)

    @property
    def is_balancer(self) -> bool:
        """Whether the address belongs to no member, or several nodes respond there."""
        return bool(self.samples) and (self.member is None or len(set(self.nodes)) > 1)

    @property
    def label(self) -> str:
        """The name under which findings list this address: the node's name, or else the host."""
        return self.node_name or self.host

    @property
    def report(self) -> NodeReport:
        """The report of the node at this address; available only if the node responded."""
        return NodeReport(
            about=self.label,
            view=self.samples[-1].view,
            ready=self.ready,
            unready=self.unready,
            figures=self.metrics or {},
        )

    @property
    def host(self) -> str:
        """The address without its scheme."""
        return self.url.partition("://")[2]


class ClusterProbeResults(msgspec.Struct, frozen=True, kw_only=True):
    """The results from all addresses that were queried."""

    addresses: tuple[AddressProbeResult, ...]

    @property
    def responding_addresses(self) -> tuple[AddressProbeResult, ...]:
        """The addresses that responded."""
        return tuple(address for address in self.addresses if address.samples)

    @property
    def denied_addresses(self) -> tuple[AddressProbeResult, ...]:
        return tuple(address for address in self.addresses if address.is_denied)

    @property
    def nodes(self) -> tuple[AddressProbeResult, ...]:
        """One address per responding node, preferably the address known to the cluster."""
        found: dict[str, AddressProbeResult] = {}
        for address in sorted(
            self.responding_addresses, key=lambda address: address.member is None
        ):
            if address.node_name is not None:
                found.setdefault(address.node_name, address)
        return tuple(found.values())

    @property
    def best_view(self) -> ClusterBody | None:
        """The most reliable cluster view, preferably the leader's in the latest term."""
        views = (address.view for address in self.addresses if address.view is not None)
        return max(views, key=_view_rank, default=None)

    @property
    def members(self) -> tuple[MemberBody, ...]:
        """The members of the cluster, or an empty tuple if no address responded."""
        return () if self.best_view is None else self.best_view.members

    @property
    def has_leader(self) -> bool:
        """Whether the most reliable cluster view names a leader."""
        return self.best_view is not None and self.best_view.leader is not None

    def no_view_error(self) -> GorillaError:
        """Return the error to raise if no address returned a cluster view."""
        for address in (*self.denied_addresses, *self.addresses):
            if address.error is not None and address.startup_progress is None:
                return address.error
        details = "; ".join(f"{address.url}: {address.failure}" for address in self.addresses)
        what = (
            "can serve"
            if any(address.startup_progress for address in self.addresses)
            else "responds"
        )
        silences = (address.silence for address in self.addresses)
        return Unavailable(f"no node {what} ({details})", silences=silences)


def _view_rank(view: ClusterBody) -> tuple[bool, bool, int, bool]:
    """Return a sort key for a view's reliability; a node outside a cluster ranks lowest."""
    return bool(view.cluster_id), view.leader is not None, view.term, view.role == "leader"


class RoundTripTimings(msgspec.Struct, frozen=True, kw_only=True):
    """The result of acquiring and releasing a lock several times in a row."""

    seconds: tuple[float, ...] = ()
    code: str = ""
    """The error code of the failure that stopped the round trips, or "" if all succeeded."""
    detail: str = ""


class ClientSettingsSummary(msgspec.Struct, frozen=True, kw_only=True):
    """The client settings that the doctor checks."""

    source: str
    """Where the endpoints were configured, as text for the report."""
    endpoints: tuple[str, ...]
    has_token: bool = False
    open_files: tuple[str, ...] = ()
    """Files with secrets that others on this machine may read."""
    client_certificate: CertificateStatus | None = None


class DoctorEvidence(ClusterProbeResults, frozen=True, kw_only=True):
    """Everything that the doctor has collected."""

    settings: ClientSettingsSummary
    trips: RoundTripTimings | None
    now: datetime
    """The time on this machine's wall clock."""
    caller: CallerBody | None = None
    """This client's identity and permissions as a node reports them, or None if there is no token
    or no response."""
    tokens: tuple[TokenBody, ...] = ()
    """The access tokens that this client may list."""
    jobs: JobListBody | GorillaError | None = None
    """The first page of the jobs that have a problem. It is the error if that request failed, and
    None if no node was queried."""
    half_moved_job: str | None = None
    """A job whose schedules differ between machines, if one was found."""
    state_findings: tuple[FindingBody, ...] = ()
    """A node's findings on the replicated state: the cluster-wide limits, and lock names."""
    missing_migration: str | GorillaError | None = None
    """A description of what a missing database migration breaks, or the error from reading the
    history, or None."""
