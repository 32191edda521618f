"""Detects cluster problems and defines their wording, for alarms and findings alike. No I/O.

A function returns a description without a full stop, or an empty string if there is no problem.
Most leave out the subject: an alarm names the node, and a finding says "It". Scripts may read the
alarms of ``gorilla cluster status -o json``, which have no other field, so their sentences must not
change.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from datetime import UTC, datetime, timedelta
from typing import Final, Self

import msgspec
from msgspec import UNSET

from gorilla.values.expiry import ChainLink, find_most_urgent_link
from gorilla.wire.cluster import AccessHealthBody, CertificateHealthBody, ClusterBody, MemberBody

MEMBER_SILENCE_S_MAX: Final = 2.0
"""Seconds of silence after which a member counts as down, even if it is still connected."""


LAG_ENTRIES_MAX: Final = 1_000
"""Maximum number of log entries by which a healthy member may lag."""

FINALISE_COMMAND_FEATURE_LEVEL: Final = 4
"""The feature level of the first release that has ``gorilla cluster finalise``."""

DAY_S: Final = 24 * 3_600

NO_QUORUM_TEXT: Final = "There is no quorum"
NO_LEADER_TEXT: Final = "No leader is known"
NOT_CAUGHT_UP_TEXT: Final = "has not caught up"
RECOVERING_DATA_TEXT: Final = "is recovering data that its disk lost, and does not vote"
LOST_DATA_TEXT: Final = "has lost confirmed data"
RESTORE_FROM_SURVIVOR_REMEDY: Final = (
    "keep the data directory of a surviving member, and restore from it with gorillad restore"
    " --from (docs/operations/backup-and-restore.md)"
)
"""The advice to show if a majority of the members have lost their disks."""
SEPARATE_SPELLINGS_TEXT: Final = (
    "differ only in percent-encoding, but are separate locks that don't exclude each other"
)
ENCODED_TWICE_REMEDY: Final = (
    "If they are meant to be one lock, correct the client that encodes the name twice"
    " (docs/guides/http.md#names-in-paths)"
)


# -- members, as the reporting node sees them


def is_up(member: MemberBody) -> bool:
    """Return whether the reporting node is connected to a member and heard from it recently."""
    return member.connected and (member.heard is None or member.heard <= MEMBER_SILENCE_S_MAX)


def can_vote(member: MemberBody) -> bool:
    """Return whether a member is up and votes; a member recovering lost data does not."""
    return is_up(member) and not member.relearning


def has_loaded_state(view: ClusterBody) -> bool:
    """Return whether the reporting node has loaded the cluster's state and version."""
    return bool(view.cluster_id) and view.starting is None


def is_starting_without_leader(view: ClusterBody) -> bool:
    """Return whether the reporting node is still starting and has not found a leader yet."""
    return view.starting is not None and view.leader is None


class QuorumStatus(msgspec.Struct, frozen=True, kw_only=True):
    """A set of members, with the number that are up and vote, and the majority needed."""

    members: tuple[str, ...]
    up: int

    @classmethod
    def of(cls, members: Sequence[MemberBody]) -> Self:
        return cls(members=tuple(member.name for member in members), up=sum(map(can_vote, members)))

    @property
    def needed(self) -> int:
        return len(self.members) // 2 + 1

    @property
    def tolerates(self) -> int:
        """How many members may be down at the same time."""
        return len(self.members) - self.needed

    @property
    def spare_members(self) -> int:
        """How many more members may fail without losing the quorum; negative if it is lost."""
        return self.up - self.needed


def members_by_version(view: ClusterBody) -> dict[str, list[str]]:
    """Group the member names by their software version, where it is known."""
    versions = sorted({member.version for member in view.members if member.version is not None})
    return {
        each: [member.name for member in view.members if member.version == each]
        for each in versions
    }


def finalisable_cluster_version(view: ClusterBody) -> int | None:
    """Return the cluster version that all members support, if it is above the present one."""
    levels = [member.feature_level for member in view.members]
    lowest = min((level or 0 for level in levels), default=0)
    return lowest if has_loaded_state(view) and lowest > view.cluster_version else None


def format_finalise_instruction(level: int) -> str:
    """Return the instruction for finalising an upgrade: a command, or a setting in old releases."""
    is_old = level < FINALISE_COMMAND_FEATURE_LEVEL
    return f"set cluster.finalise_level to {level}" if is_old else "gorilla cluster finalise"


def find_access_health(view: ClusterBody) -> AccessHealthBody | None:
    """Return a node's access control status; None for an old node, or one that is starting."""
    return None if view.access is UNSET or not has_loaded_state(view) else view.access


def read_reported_chain(health: CertificateHealthBody) -> tuple[list[ChainLink], datetime]:
    """Return the chain of a node's certificate, and the time on that node's clock."""
    ends_at = _parse_timestamp(health.ends_at)
    chain = [
        ChainLink(_parse_timestamp(link.ends_at), link.lifetime, depth > 0, link.subject)
        for depth, link in enumerate(health.chain)
    ]
    # Releases up to 0.7.0 report no chain.
    return chain or [ChainLink(ends_at)], ends_at - timedelta(seconds=health.left)


def _parse_timestamp(text: str) -> datetime:
    return datetime.fromisoformat(text).replace(tzinfo=UTC)


# -- problems


def describe_node_starting(progress: str) -> str:
    return f"is starting: {progress}"


def gets_requests(member: MemberBody) -> bool:
    """Return whether load balancers send requests to a member."""
    return is_up(member) and not (member.draining or member.lagging)


def describe_lag(member: MemberBody) -> str:
    if member.lagging:
        return "is not ready, because it lags far behind"
    return f"is {member.lag} entries behind" if (member.lag or 0) > LAG_ENTRIES_MAX else ""


def describe_reversion(view: ClusterBody) -> str:
    if (later := view.snapshots.later_snapshot) is UNSET:
        return ""
    return (
        f"{view.node} has lost changes that snapshot {later} has, as after a return to an old disk "
        "image. Fencing tokens may repeat, a lock may have two holders, and no snapshots are stored"
    )


def describe_snapshot_failure(view: ClusterBody) -> str:
    since = view.snapshots.failing_since
    return f"Snapshots have failed since {since} UTC; locks still work" if since else ""


def describe_history_failure(view: ClusterBody) -> str:
    since = view.history.failing_since
    if since is None:
        return ""
    return f"{view.node} has failed to write the history since {since} UTC; locks still work"


def describe_certificate_expiry(left_s: float, expires_at: str) -> str:
    """Describe when a certificate expires, or when it expired."""
    if left_s <= 0:
        return f"ended on {expires_at} UTC"
    return f"ends in {left_s / DAY_S:.0f} days, on {expires_at} UTC"


def describe_refused_certificate(health: CertificateHealthBody) -> str:
    since = health.refused_since
    return f"can't use its renewed certificate since {since} UTC" if since else ""


def describe_access_limits_in_upgrade(health: AccessHealthBody, cluster_version: int) -> str:
    """Describe how access control is limited until the upgrade is finalised, or return ""."""
    if health.mode != health.setting:  # only a node of release 0.2.0 reports this
        return f"does not check callers yet, although access.mode is {health.setting}"
    if health.mode == "enforce" and cluster_version == 1:
        return "enforces access, and grants no locks at cluster version 1"
    return ""


def describe_open_access(node: str) -> str:
    return f"Access is open: whoever can reach {node} may break every lock"


def describe_spellings(names: Sequence[str]) -> str:
    *first, last = (f"'{name}'" for name in names)
    return f"{', '.join(first)} and {last}"


# -- the problems of a cluster, one line each


def describe_health_problems(
    view: ClusterBody, startup_progress: Mapping[str, str] | None = None
) -> Iterator[str]:
    """Yield the problems of the leader and the members.

    ``startup_progress`` has the progress of each member that is starting, by name.
    """
    others = {node: words for node, words in (startup_progress or {}).items() if node != view.node}
    progress = others | ({view.node: view.starting} if view.starting else {})
    if view.leader is None and not is_starting_without_leader(view):
        yield NO_LEADER_TEXT.lower()
    for member in view.members:
        problem = RECOVERING_DATA_TEXT if member.relearning else describe_lag(member)
        if member.name not in progress and (problem or not is_up(member)):
            yield f"{member.name} {problem}" if is_up(member) else f"{member.name} can't be reached"
    yield from (f"{node} {describe_node_starting(progress[node])}" for node in sorted(progress))
    if view.starting is None and not view.caught_up:
        yield f"{view.node} {NOT_CAUGHT_UP_TEXT}"


def iter_alarm_messages(
    view: ClusterBody,
    other_views: Iterable[ClusterBody] = (),
    startup_progress: Mapping[str, str] | None = None,
) -> Iterator[str]:
    """Yield a sentence for each problem; ``other_views`` are the views of other nodes."""
    quorum = QuorumStatus.of(view.members)
    if quorum.spare_members < 0 and not is_starting_without_leader(view):
        yield f"{NO_QUORUM_TEXT}: {quorum.up} up, {quorum.needed} needed. All requests fail."
    for text in describe_health_problems(view, startup_progress):
        yield f"{NO_LEADER_TEXT if text == NO_LEADER_TEXT.lower() else text}."
    if view.hold_off:
        yield view.hold_off.sentence
    for member in view.members:
        if member.disk_losses and not member.relearning:
            yield f"The disk of {member.name} {LOST_DATA_TEXT}: run gorilla doctor."
    snapshot_problem = describe_reversion(view) or describe_snapshot_failure(view)
    yield from (f"{text}." for text in (snapshot_problem, describe_history_failure(view)) if text)
    by_node = {other.node: other for other in other_views if other.node != view.node}
    for each in (view, *(by_node[node] for node in sorted(by_node))):
        yield from _iter_node_local_alarms(each)
    if len(versions := members_by_version(view)) > 1:
        yield f"Versions are mixed ({', '.join(versions)}): finish the upgrade."


def _iter_node_local_alarms(view: ClusterBody) -> Iterator[str]:
    """Yield the alarms that only the node itself can report: certificate and access control."""
    if certificate := view.certificate:
        chain, now = read_reported_chain(certificate)
        if (link := find_most_urgent_link(chain, now)).is_expiring(now):
            left_s = (link.ends_at - now).total_seconds()
            end = describe_certificate_expiry(left_s, f"{link.ends_at:%Y-%m-%dT%H:%M:%S}")
            noun, verb = ("CA", "replace") if link.is_ca else ("certificate", "renew")
            yield f"The {noun} of {view.node} {end}: {verb} it."
        if refused := describe_refused_certificate(certificate):
            yield f"{view.node} {refused}: see its log."
    if access := find_access_health(view):
        if unfinished := describe_access_limits_in_upgrade(access, view.cluster_version):
            yield f"{view.node} {unfinished}: finalise the upgrade."
        elif access.exposed:
            yield f"{describe_open_access(view.node)} (docs/operations/access.md)."
