"""Builds the API calls for the cluster: membership, leadership, snapshots and health.

Changes take no idempotency key. A change that must not be applied twice is not retried after an
attempt with an unknown outcome; the cluster's status then shows whether it was applied.
"""

from typing import Final

import msgspec
from msgspec import UNSET
from msgspec.structs import replace

from gorilla import keep_old_names
from gorilla.client.calls.call import (
    Call,
    build_keyless_write_call,
    build_read_call,
    build_request_target,
    build_write_call,
    decoder,
    mark_required_feature,
    quote_segment,
)
from gorilla.client.calls.options import ChangeOptions, normalise_reason
from gorilla.text.quantities import convert_timedelta
from gorilla.wire.cluster import ClusterBody, HealthBody, ReadyBody, SnapshotBody, SnapshotListBody
from gorilla.wire.findings import FindingsBody
from gorilla.wire.hold_off import EndHoldOffBody, HoldOffReportBody
from gorilla.wire.membership import (
    CHANGE_S_DEFAULT,
    AddMemberBody,
    ChangeReportBody,
    MoveMemberBody,
    TransferBody,
)

SNAPSHOT_TIMEOUT_S: Final = 600.0
"""Time limit for storing a snapshot (seconds); enough for a million locks over a slow link."""

_CLUSTER_PATH: Final = "/api/v1/cluster"
_MEMBERS_PATH: Final = f"{_CLUSTER_PATH}/members"
_SNAPSHOTS_PATH: Final = "/api/v1/snapshots"


def status() -> Call[ClusterBody]:
    """Request the status of the cluster, as one node sees it."""
    return build_read_call(_CLUSTER_PATH, ClusterBody)


def diagnose() -> Call[FindingsBody]:
    """Request the problems that a node diagnoses in itself and in the cluster."""
    return build_read_call(f"{_CLUSTER_PATH}/findings", FindingsBody)


def add_member(
    name: str, peer: str, http: str, replaces: str | None, options: ChangeOptions
) -> Call[ChangeReportBody]:
    """Add a node to the cluster, possibly in place of a member."""
    body = AddMemberBody(
        name=name, peer=peer, http=http, replaces=UNSET if replaces is None else replaces
    )
    return _build_cluster_change_call("POST", _MEMBERS_PATH, body, options)


def remove_member(member: str, options: ChangeOptions) -> Call[ChangeReportBody]:
    """Remove a member from the cluster."""
    return _build_cluster_change_call("DELETE", _member_path(member), None, options)


def change_member_address(
    member: str, peer: str | None, http: str | None, options: ChangeOptions
) -> Call[ChangeReportBody]:
    """Change a member's addresses; an address that is None is left unchanged."""
    body = MoveMemberBody(
        peer=UNSET if peer is None else peer, http=UNSET if http is None else http
    )
    return _build_cluster_change_call("PUT", _member_path(member), body, options)


def transfer_leadership(to: str | None, options: ChangeOptions) -> Call[ChangeReportBody]:
    """Transfer leadership to the member ``to``; None selects the best candidate."""
    body = TransferBody(to=UNSET if to is None else to)
    return _build_cluster_change_call("POST", f"{_CLUSTER_PATH}/leader", body, options)


def drain(member: str, options: ChangeOptions, *, draining: bool) -> Call[ChangeReportBody]:
    """Make a member stop or resume accepting requests; the call is idempotent."""
    method = "POST" if draining else "DELETE"
    call = _build_cluster_change_call(method, f"{_member_path(member)}/drain", None, options)
    return replace(call, repeatable=True)


def finalise_upgrade(options: ChangeOptions) -> Call[ChangeReportBody]:
    """Raise the cluster version; the call is idempotent."""
    call = _build_cluster_change_call("POST", f"{_CLUSTER_PATH}/finalise", None, options)
    return mark_required_feature("how to finalise on request", replace(call, repeatable=True))


def end_hold_off(owner: str, reason: str, key: str | None = None) -> Call[HoldOffReportBody]:
    """End the hold-off (the pause in granting locks after a restore) early."""
    body = EndHoldOffBody(owner=owner, reason=normalise_reason(reason) or "")
    call = build_write_call(
        "POST", f"{_CLUSTER_PATH}/end-hold-off", decoder(HoldOffReportBody), body, key=key
    )
    return mark_required_feature("how to end a hold-off", call)


def list_snapshots(limit: int | None = None) -> Call[SnapshotListBody]:
    """Request the snapshots in the database, newest first."""
    return build_read_call(_SNAPSHOTS_PATH, SnapshotListBody, {"limit": limit})


def take_snapshot() -> Call[SnapshotBody]:
    """Store a node's state in the database now. Storing it twice does no harm."""
    call = build_keyless_write_call("POST", _SNAPSHOTS_PATH, SnapshotBody, None)
    return replace(call, repeatable=True, wait_s=SNAPSHOT_TIMEOUT_S)


def _build_cluster_change_call(
    method: str, path: str, body: msgspec.Struct | None, options: ChangeOptions
) -> Call[ChangeReportBody]:
    unknown = options.keys() - ChangeOptions.__annotations__.keys()
    if unknown:
        raise TypeError(f"unknown options of a change: {', '.join(unknown)}")
    dry_run, timeout_s = options.get("dry_run") or None, convert_timedelta(options.get("timeout"))
    query = {"dry_run": dry_run, "force": options.get("force") or None, "timeout": timeout_s}
    call = build_keyless_write_call(method, path, ChangeReportBody, body, query)
    wait_s = CHANGE_S_DEFAULT if timeout_s is None else float(timeout_s)
    return replace(call, writes=not dry_run, repeatable=bool(dry_run), wait_s=wait_s)


def _member_path(member: str) -> str:
    return f"{_MEMBERS_PATH}/{quote_segment(member)}"


def health() -> Call[HealthBody]:
    """Request a node's liveness check."""
    return build_read_call("/_health", HealthBody)


def ready(*, verbose: bool = False, leader: bool = False) -> Call[ReadyBody]:
    """Request a node's readiness or leader check; with ``verbose``, also the individual checks."""
    query = {"verbose": "" if verbose else None, "role": "leader" if leader else None}
    return build_read_call("/_ready", ReadyBody, query)


def metrics() -> Call[str]:
    """Request the metrics of a node, in the Prometheus text format."""
    return Call(
        method="GET",
        path=build_request_target("/metrics"),
        decode=bytes.decode,
        accept="text/plain",
    )


keep_old_names(__name__)
