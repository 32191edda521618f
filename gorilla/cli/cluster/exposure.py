"""Says whether the nodes check what their callers may do. No I/O."""

from collections.abc import Iterator

from msgspec import UNSET

from gorilla.cli.cluster.evidence import Evidence
from gorilla.diagnosis.findings import Check, Finding, warning
from gorilla.diagnosis.members import has_state
from gorilla.diagnosis.node import check_access as check_node_access, unfinished_access
from gorilla.wire.cluster import ClusterBody
from gorilla.wire.exposure import AccessHealthBody


def access_alarms(view: ClusterBody) -> Iterator[str]:
    """Yield the alarms about the access to the node that answered."""
    health = _health_of(view)
    if health is None:
        return
    if unfinished := unfinished_access(health, view.cluster_version):
        yield f"{view.node} {unfinished}: finalise the upgrade."
    elif health.exposed:
        yield (
            f"Access is open: whoever can reach {view.node} may break every lock"
            " (docs/operations/access.md)."
        )


def check_access(evidence: Evidence) -> Iterator[Finding]:
    """Yield the findings about the access control of each node."""
    known = [_health_of(one.view) for one in evidence.nodes if one.view is not None]
    is_enforced = any(health is not None and health.mode == "enforce" for health in known)
    for one in evidence.nodes:
        health = None if one.view is None else _health_of(one.view)
        if one.view is None or health is None:
            continue
        if is_enforced and health.mode == health.setting != "enforce":
            yield warning(
                Check.ACCESS,
                one.label,
                f"Its access.mode is {health.mode}, and other nodes enforce access: whoever can"
                " reach it may acquire and break every lock.",
                "Set access.mode there too, and restart it.",
            )
        else:
            yield check_node_access(one.label, health, one.view.cluster_version)


def _health_of(view: ClusterBody) -> AccessHealthBody | None:
    """Return what a node says of its access; None for an old node, or one that is starting."""
    return None if view.access is UNSET or not has_state(view) else view.access
