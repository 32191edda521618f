"""The doctor's checks of one node, and of the cluster as that node sees it. No I/O."""

import math
from collections.abc import Iterable, Iterator, Mapping, Sequence
from datetime import datetime
from typing import Final, Literal, NamedTuple

import msgspec

from gorilla.diagnosis import problems
from gorilla.diagnosis.findings import (
    CheckCategory,
    Diagnosis,
    Finding,
    bad_finding,
    build_diagnosis,
    note_finding,
    ok_finding,
    warning_finding,
)
from gorilla.diagnosis.problems import QuorumStatus, is_starting_without_leader, is_up
from gorilla.text.quantities import format_count
from gorilla.text.shell import shell_join
from gorilla.values.expiry import ChainLink, find_most_urgent_link
from gorilla.wire.cluster import AccessHealthBody, CertificateHealthBody, ClusterBody, MemberBody

FREE_BYTES_MIN: Final = 256 * 1024 * 1024
"""Free disk space below which the disk check is graded bad, as in ``gorillad doctor``."""

FREE_DISK_WARNING_BYTES: Final = 1024 * 1024 * 1024

FSYNC_MEAN_S_MAX: Final = 0.05
"""Average time of a durable write above which a disk is reported as slow (seconds)."""

HANDOVER_REPORTED_S: Final = 600
"""How long the doctor reports that a slow leader has handed over (seconds)."""

_SLOW_LEADER_EXPLANATIONS: Final = {
    "slow_disk": (
        "its disk is far slower than the majority's",
        "Look for other programs that write to its disk, for throttling, and for a failing drive.",
    ),
    "late_messages": (
        "most followers get its messages late",
        "Check its network link, and whether its process gets enough processor time.",
    ),
}

_LAGGING_REMEDY: Final = (
    "Check its disk, its network link and its processor. It is ready again five seconds after it "
    "has caught up."
)

_REVERSION_REMEDY: Final = (
    "Stop the node, move its data directory aside, and run gorillad restore --snapshot {snapshot} "
    "to get those changes back. To dismiss this finding and keep the present state, restore with "
    "--from and that directory instead. Either way, no lock is granted during a hold-off, by "
    "default of 24 hours (docs/operations/backup-and-restore.md#when-a-single-node-is-reverted)."
)

OPEN_FILES_FRACTION_MAX: Final = 0.8
"""Fraction of its open-file limit that a process may use without a warning."""

LIMIT_USAGE_WARNING_FRACTION: Final = 0.8
LIMIT_USAGE_CRITICAL_FRACTION: Final = 0.99

CERTIFICATE_EXPIRY_CRITICAL_DAYS: Final = 7

_RENEW_CERTIFICATE_REMEDY: Final = (
    "Renew the certificate; for a cluster from gorillad init, with gorillad init --renew "
    "(docs/operations/tls.md#renew-a-certificate)."
)
_REPLACE_CA_REMEDY: Final = (
    "Replace the CA; for a cluster from gorillad init, with gorillad init --new-ca "
    "(docs/operations/tls.md#replace-the-certificate-authority)."
)

NAMES_WITH_SPELLINGS_LISTED_MAX: Final = 5

NUMBERED_REQUESTS_CLUSTER_VERSION: Final = 5
"""Below this cluster version, even a numbered request leaves a key of its own."""

_BYTES_PER_MIB: Final = 1024 * 1024

HISTORY_LAG_WARNING_EVENTS: Final = 8_192
"""Number of events by which the history may lag without a warning."""


_TWO_MEMBER_CLUSTER_SIZE: Final = 2


NODE_STARTING_REMEDY: Final = (
    "Its log has the details. If it is waiting for another node, look at that one."
)


class LimitUsage(msgspec.Struct, frozen=True, kw_only=True):
    """The usage of a cluster-wide limit that all callers share."""

    name: str
    noun: Literal["job", "checkpoint"]
    """The ``gorilla`` subcommand that lists and removes the items counted against the limit."""
    used: int
    most: int
    prefix: str | None
    """The lock name prefix with the largest share of the usage. It is empty if the names have no
    prefix, and None if the caller may not see the prefix."""
    prefix_share: float


class KeyShareUsage(NamedTuple):
    """An identity's usage of its share of the table of idempotency keys."""

    identity: str | None
    """The identity's name, or None if the caller may not see it."""
    fraction: float


class NodeReport(msgspec.Struct, frozen=True, kw_only=True):
    """A node's report on its own state: its cluster view, readiness and metrics."""

    about: str
    """The node's name in the findings."""
    view: ClusterBody
    ready: bool | None = None
    """Whether the node is ready; None if that is unknown."""
    unready: str = ""
    """The reason why the node is not ready."""
    figures: Mapping[str, float] = {}
    """The available values of the node's unlabelled metrics, by metric name."""
    near_limits: tuple[LimitUsage, ...] = ()
    """The limits of which at least ``LIMIT_USAGE_WARNING_FRACTION`` is used."""
    key_table_fraction: float = 0.0
    """The used fraction of the table of idempotency keys, by count or bytes."""
    near_key_shares: tuple[KeyShareUsage, ...] = ()
    """The fullest shares of that table, from ``LIMIT_USAGE_WARNING_FRACTION`` on."""
    spellings: tuple[Sequence[str], ...] = ()
    """The spellings of each lock name that is in use with several percent-encodings."""


# -- a node


def check_node_ready(report: NodeReport) -> Iterator[Finding]:
    """Yield a finding on whether the node is ready for requests."""
    about, view = report.about, report.view
    if view.draining:
        yield warning_finding(
            CheckCategory.READY,
            about,
            "It is drained: load balancers send it no requests.",
            f"When the work on it is done: gorilla cluster undrain {view.node}.",
        )
    elif report.ready is False:
        yield bad_finding(
            CheckCategory.READY,
            about,
            f"It is not ready: {report.unready}",
            _not_ready_remedy(view),
        )
    elif report.ready:
        yield ok_finding(CheckCategory.READY, about, "It is ready.")


def check_node_resources(report: NodeReport) -> Iterator[Finding]:
    """Yield findings on a node's disk, open files and background tasks."""
    yield from _check_disk(report.about, report.figures)
    yield from _check_syncs(report)
    yield from _check_slow_leadership(report)
    yield from _check_data_owner(report.about, report.figures)
    yield from _check_open_files(report.about, report.figures)
    yield from _check_file_limit(report.about, report.figures)
    if report.figures.get("gorilla_background_failing"):
        yield bad_finding(
            CheckCategory.BACKGROUND,
            report.about,
            "Some of its background work failed in the last ten minutes, and is tried again.",
            'Search its log for "background work failed": that names the work and the error.',
        )


def check_node_access(subject: str, health: AccessHealthBody, cluster_version: int) -> Finding:
    """Return a finding on the node's access control mode."""
    if unfinished := problems.describe_access_limits_in_upgrade(health, cluster_version):
        grade = bad_finding if health.setting == "enforce" else warning_finding
        remedy = "Finalise the upgrade: gorilla cluster finalise (docs/operations/access.md)."
        return grade(CheckCategory.ACCESS, subject, f"It {unfinished}.", remedy)
    if health.exposed:
        return note_finding(
            CheckCategory.ACCESS,
            subject,
            f"{problems.describe_open_access('it')}.",
            "Turn on access control: docs/operations/access.md.",
        )
    if health.mode == "open":
        text = "Access is open, and only programs on its machine can reach it."
    elif health.mode == "warn":
        text = "Requests without the right are served, and logged (access.mode is warn)."
    else:
        text = "Requests without the right are refused."
    return ok_finding(CheckCategory.ACCESS, subject, text)


def check_certificate_expiry(subject: str, chain: Sequence[ChainLink], now: datetime) -> Finding:
    """Return a finding on how long a certificate and its CAs remain valid."""
    link = find_most_urgent_link(chain, now)
    left_s = (link.ends_at - now).total_seconds()
    expiry = problems.describe_certificate_expiry(left_s, f"{link.ends_at:%Y-%m-%d %H:%M}")
    text, remedy = f"Its certificate {expiry}.", _RENEW_CERTIFICATE_REMEDY
    if link.is_ca:
        name = f" ({link.subject})" if link.subject else ""
        text, remedy = f"Its certificate's CA{name} {expiry}.", _REPLACE_CA_REMEDY
    if not link.is_expiring(now):
        return ok_finding(CheckCategory.TLS, subject, text)
    grade = (
        bad_finding
        if left_s < CERTIFICATE_EXPIRY_CRITICAL_DAYS * problems.DAY_S
        else warning_finding
    )
    return grade(CheckCategory.TLS, subject, text, remedy)


def check_certificate_renewal(subject: str, health: CertificateHealthBody) -> Iterator[Finding]:
    """Yield a finding if the node can't use its renewed certificate."""
    if refused := problems.describe_refused_certificate(health):
        cause = health.refusal or "see the log of the node"
        yield bad_finding(
            CheckCategory.TLS,
            subject,
            f"It {refused}: the earlier one is still used. The cause: {cause}.",
            "Correct the files before the node restarts, because it then loses the earlier ones "
            "(docs/operations/tls.md#renew-a-certificate).",
        )


def _not_ready_remedy(view: ClusterBody) -> str:
    if not view.cluster_id and view.starting is not None:
        return NODE_STARTING_REMEDY
    if not view.cluster_id:
        return f"Add it: gorilla cluster replace {view.node} (or add, if it was never a member)."
    if any(member.relearning for member in view.members if member.name == view.node):
        return "Keep a majority of the other members up: it needs them."
    if any(member.lagging for member in view.members if member.name == view.node):
        return _LAGGING_REMEDY
    if view.leader is None:
        return "It needs a leader: see what is wrong with the other members, or with the network."
    return "Wait for it to catch up. If it does not, check its log."


def _check_disk(subject: str, metrics: Mapping[str, float]) -> Iterator[Finding]:
    free = metrics.get("gorilla_data_free_bytes")
    if free is not None and not math.isnan(free):
        text = f"{free / _BYTES_PER_MIB:,.0f} MiB are free on the disk with its data."
        remedy = "Make room outside the data directory (docs/operations/disk-trouble.md)."
        if free < FREE_BYTES_MIN:
            yield bad_finding(CheckCategory.DISK, subject, text, remedy)
        elif free < FREE_DISK_WARNING_BYTES:
            yield warning_finding(CheckCategory.DISK, subject, text, remedy)
        else:
            yield ok_finding(CheckCategory.DISK, subject, text)


def _check_syncs(report: NodeReport) -> Iterator[Finding]:
    if report.view.pace is not msgspec.UNSET:
        mean_s, took = report.view.pace.sync or 0.0, "recently took"
    else:  # releases up to 0.6.0 only count the syncs since their start
        count = report.figures.get("gorilla_journal_sync_seconds_count") or math.inf
        mean_s, took = report.figures.get("gorilla_journal_sync_seconds_sum", 0) / count, "takes"
    if mean_s > FSYNC_MEAN_S_MAX:
        yield warning_finding(
            CheckCategory.DISK,
            report.about,
            f"Its disk {took} {mean_s * 1e3:.0f} ms on average to make a write durable.",
            "Every change of a lock waits for that: use a faster disk, or one for Gorilla alone.",
        )


def _check_slow_leadership(report: NodeReport) -> Iterator[Finding]:
    """Yield a finding if the node is a slow leader, or has recently stepped aside as one."""
    pace = report.view.pace
    if pace is msgspec.UNSET:
        return
    if pace.slow_leader is not None:
        cause, remedy = _explain_slow_leader(pace.slow_leader)
        text = (
            f"It leads, but {cause}. It hands over once the pause after the last handover has "
            "ended; holders may lose their locks until then."
        )
        remedy = f"To hand over now: gorilla cluster transfer. {remedy}"
        yield bad_finding(CheckCategory.LAG, report.about, text, remedy)
    elif pace.last_handover is not None and pace.last_handover.ago < HANDOVER_REPORTED_S:
        cause, remedy = _explain_slow_leader(pace.last_handover.reason)
        text = f"It gave up its leadership {pace.last_handover.ago:.0f} s ago. The reason: {cause}."
        yield warning_finding(CheckCategory.LAG, report.about, text, remedy)


def _explain_slow_leader(reason: str) -> tuple[str, str]:
    """Return the cause and the remedy; a later release may report an unknown reason."""
    return _SLOW_LEADER_EXPLANATIONS.get(reason, (f"it is slow ({reason})", "Check its log."))


def _check_data_owner(subject: str, metrics: Mapping[str, float]) -> Iterator[Finding]:
    if metrics.get("gorilla_data_denied_paths", 0) > 0:
        yield bad_finding(
            CheckCategory.DISK,
            subject,
            "Its user may not write its data directory, or a file there, so the node may exit at "
            "its next snapshot.",
            "Run gorillad doctor as root on its machine: it prints the chown or chmod. If another "
            "systemd unit has StateDirectory=gorilla, give that unit a directory of its own "
            "(docs/operations/disk-trouble.md#data-that-belongs-to-another-user).",
        )


def _check_open_files(subject: str, metrics: Mapping[str, float]) -> Iterator[Finding]:
    used, most = metrics.get("process_open_fds"), metrics.get("process_max_fds")
    if used is not None and most and used > OPEN_FILES_FRACTION_MAX * most:
        yield warning_finding(
            CheckCategory.RESOURCES,
            subject,
            f"It has {used:.0f} of at most {most:.0f} files and connections open.",
            "Raise LimitNOFILE of its service, or find out who opens so many connections.",
        )


def _check_file_limit(subject: str, metrics: Mapping[str, float]) -> Iterator[Finding]:
    lowered = metrics.get("gorilla_http_max_connections", math.inf)
    configured = metrics.get("gorilla_http_max_connections_configured", 0)
    if lowered < configured:
        needed = metrics.get("gorilla_http_files_needed", 0)
        yield warning_finding(
            CheckCategory.RESOURCES,
            subject,
            f"Its limit of open files lowers http.max_connections from {configured:,.0f} to "
            f"{lowered:,.0f}, so further waiters are refused.",
            f"Raise its hard limit to {needed:.0f} (LimitNOFILE in systemd, --ulimit nofile in "
            "Docker, or ulimit -Hn) and restart it, or lower http.max_connections.",
        )


# -- the cluster


def check_cluster_view(view: ClusterBody) -> Iterator[Finding]:
    """Yield findings on paused grants after a restore, versions, disk losses and the database."""
    if view.hold_off:
        remedy = "Wait, or first stop the old holders: docs/operations/backup-and-restore.md."
        yield bad_finding(CheckCategory.HOLD_OFF, view.name, view.hold_off.sentence, remedy)
    yield from _check_versions(view)
    yield from _check_disk_losses(view)
    if reversion := problems.describe_reversion(view):
        remedy = _REVERSION_REMEDY.format(snapshot=view.snapshots.later_snapshot)
        yield bad_finding(CheckCategory.DISK, view.node, f"{reversion}.", remedy)
    elif view.cluster_id:  # a node outside a cluster stores nothing
        yield from _check_database(view)


def _near_limit_finding(usage: LimitUsage) -> Finding:
    text = (
        f"{usage.used:,} of at most {usage.most:,} are in use; at the limit, new ones are refused"
    )
    listing = ["gorilla", usage.noun, "list"]
    if usage.prefix is None:
        text += ". The largest prefix is one that you may not see"
    elif usage.prefix:
        share = f"about {usage.prefix_share:.0%} of them"
        text += f". The largest prefix is {usage.prefix}, with {share}"
        listing += ["--prefix", usage.prefix]
    removal = "job retire" if usage.noun == "job" else "checkpoint delete"
    remedy = f"See {shell_join(*listing)}, and remove what is unused: gorilla {removal} --prefix."
    grade = (
        bad_finding if usage.used >= LIMIT_USAGE_CRITICAL_FRACTION * usage.most else warning_finding
    )
    return grade(CheckCategory.LIMITS, usage.name, f"{text}.", remedy)


def _check_idempotency_keys(report: NodeReport) -> Iterator[Finding]:
    remedy = (
        "Upgrade the clients, which then number their requests; over plain HTTP, number them "
        "yourself, and extend with keepToken. Reuse one client instead of starting a process for "
        "each lock (docs/operations/alerts.md#gorillakeysnearlimit)."
    )
    if report.view.cluster_version < NUMBERED_REQUESTS_CLUSTER_VERSION:
        remedy = f"Upgrade all nodes, and run gorilla cluster finalise. {remedy}"
    usages = [
        (identity or "another identity", "its share of the idempotency keys", fraction)
        for identity, fraction in report.near_key_shares
    ]
    if report.key_table_fraction >= LIMIT_USAGE_WARNING_FRACTION:
        usages.insert(0, ("idempotency keys", "their table", report.key_table_fraction))
    for about, room, fraction in usages:
        text = (
            f"{min(fraction, 1):.0%} of {room} is in use; at the limit, requests with new keys "
            "get 429, and clients go on without safe retries."
        )
        grade = bad_finding if fraction >= LIMIT_USAGE_CRITICAL_FRACTION else warning_finding
        yield grade(CheckCategory.LIMITS, about, text, remedy)


def _spellings_finding(spellings: Sequence[Sequence[str]]) -> Finding:
    first, *others = map(problems.describe_spellings, spellings[:NAMES_WITH_SPELLINGS_LISTED_MAX])
    if len(spellings) > NAMES_WITH_SPELLINGS_LISTED_MAX:
        others.append("and more")
    text = f"{first} {problems.SEPARATE_SPELLINGS_TEXT}."
    if others:
        text += f" Likewise: {'; '.join(others)}."
    remedy = f"{problems.ENCODED_TWICE_REMEDY}."
    return warning_finding(CheckCategory.NAMES, "lock names", text, remedy)


def _is_partitioned(view: ClusterBody) -> bool:
    """Return whether the reporting node has started, but can't reach a majority."""
    seen = sum(map(is_up, view.members))
    return not is_starting_without_leader(view) and 2 * seen <= len(view.members)


def _partitioned_finding(view: ClusterBody) -> Finding:
    """Return the finding for a node that can't reach a majority of the members."""
    unseen = " and ".join(member.name for member in view.members if not is_up(member))
    return bad_finding(
        CheckCategory.REACHABLE,
        view.node,
        f"It can't see {unseen}, so it can't grant, extend or release locks.",
        "Look at the others. If they see each other, locks work there: repair the network to this "
        f"node. If they don't, start them: {len(view.members) // 2 + 1} of {len(view.members)} "
        f"must be up. If their disks are lost, {problems.RESTORE_FROM_SURVIVOR_REMEDY}.",
    )


def _check_connections(view: ClusterBody) -> Iterator[Finding]:
    """Yield findings on the reporting node's connections to the other members."""
    others = [member for member in view.members if member.name != view.node]
    for other in others:
        if not other.connected:
            text = f"{view.node} has no connection to it."
            yield bad_finding(
                CheckCategory.REACHABLE, other.name, text, member_down_remedy(other.name, view)
            )
    if others and all(other.connected for other in others):
        yield ok_finding(
            CheckCategory.REACHABLE, view.node, "It is connected to every other member."
        )


def member_down_remedy(member: str, view: ClusterBody | None) -> str:
    """Return advice for a member that is down; replacing it is suggested only with a quorum."""
    start = "Start it, or check its log: its process may be hanging."
    if view is None or not view.cluster_id or QuorumStatus.of(view.members).spare_members < 0:
        return start
    return f"{start} If its disk is lost: gorilla cluster replace {member}."


def check_lag(view: ClusterBody, reports: Iterable[NodeReport]) -> Iterator[Finding]:
    """Yield findings on replication lag, from the cluster view and from each node's report."""
    connected = [member for member in view.members if member.connected]
    found = [finding for member in connected for finding in _check_member_lag(member, view)]
    found += [finding for report in reports for finding in _check_caught_up(report)]
    yield from found
    if not found and view.role == "leader":
        most = max((member.lag or 0 for member in connected), default=0)
        text = f"No connected member is more than {most} entries behind the leader."
        yield ok_finding(
            CheckCategory.LAG,
            view.name,
            text if most else "Every connected member has all entries.",
        )


def _check_caught_up(report: NodeReport) -> Iterator[Finding]:
    view = report.view
    if view.cluster_id and view.leader is not None and not view.caught_up:
        behind = view.commit_index - view.applied_index
        left = (
            f": it still has {format_count(behind, 'entry', 'entries')} to apply" if behind else ""
        )
        yield warning_finding(
            CheckCategory.LAG,
            report.about,
            f"It {problems.NOT_CAUGHT_UP_TEXT}{left}.",
            "Check again. If this does not improve, its disk or processor is too slow.",
        )


def _check_member_lag(member: MemberBody, view: ClusterBody) -> Iterator[Finding]:
    if lagging := problems.describe_lag(member):
        yield warning_finding(
            CheckCategory.LAG,
            member.name,
            f"It {lagging} the leader.",
            "Check again. If this does not improve, its disk or network is too slow.",
        )
    if not is_up(member):
        yield warning_finding(
            CheckCategory.LAG,
            member.name,
            f"It is connected, but {view.node} has not heard from "
            f"it for {member.heard or 0:.0f} s.",
            "Its process may be hanging: check its machine.",
        )


def check_quorum(view: ClusterBody) -> Iterator[Finding]:
    """Yield findings on whether enough members are up, and how many more may fail.

    A node that belongs to no cluster yields none; its readiness finding has the remedy.
    """
    if not view.cluster_id:
        return
    about, count, quorum = view.name, len(view.members), QuorumStatus.of(view.members)
    if view.starting is not None and is_starting_without_leader(view):
        text = f"{view.node} {problems.describe_node_starting(view.starting)}."
        yield warning_finding(CheckCategory.QUORUM, about, text, "Check again when it has started.")
        return
    figures = f"{quorum.up} of {count} members are up and {quorum.needed} are needed"
    if quorum.spare_members < 0:
        yield bad_finding(
            CheckCategory.QUORUM,
            about,
            f"{problems.NO_QUORUM_TEXT}, so all requests fail: {figures}, "
            f"according to {view.node}.",
            "Start the members that are down. If their disks are lost, "
            f"{problems.RESTORE_FROM_SURVIVOR_REMEDY}.",
        )
    elif view.leader is None:
        yield bad_finding(
            CheckCategory.QUORUM,
            about,
            f"{problems.NO_LEADER_TEXT}, though {figures}.",
            "Check again in a few seconds. If there is still none, check the logs of the members.",
        )
    else:
        more = (
            "no more may fail"
            if quorum.spare_members == 0
            else f"{quorum.spare_members} more may fail"
        )
        yield ok_finding(
            CheckCategory.QUORUM, about, f"{view.leader.name} leads; {figures}, so {more}."
        )
    yield from _check_cluster_size(about, count)


def _check_cluster_size(subject: str, count: int) -> Iterator[Finding]:
    if count == 1:
        text = "It has one member, whose disk holds the only copy of the locks."
        yield warning_finding(
            CheckCategory.QUORUM, subject, text, "Add two members (gorilla cluster add)."
        )
    elif count == _TWO_MEMBER_CLUSTER_SIZE:
        text = "It has two members, and stops working if either of them fails."
        yield warning_finding(
            CheckCategory.QUORUM, subject, text, "Add a third one (gorilla cluster add)."
        )
    elif count % 2 == 0:
        text = f"Its {count} members tolerate no more losses than {count - 1} would."
        yield warning_finding(CheckCategory.QUORUM, subject, text, "Add one, or remove one.")


def _check_versions(view: ClusterBody) -> Iterator[Finding]:
    versions = problems.members_by_version(view)
    if len(versions) > 1:
        parts = "; ".join(f"{', '.join(names)} {v}" for v, names in versions.items())
        yield warning_finding(
            CheckCategory.VERSIONS,
            view.name,
            f"An upgrade is not finished: {parts}.",
            "Upgrade the next node, or go back: docs/operations/upgrading.md.",
        )
    else:
        text = f"Every connected member runs {next(iter(versions), view.version)}."
        yield ok_finding(CheckCategory.VERSIONS, view.name, text)
    if lowest := problems.finalisable_cluster_version(view):
        yield warning_finding(
            CheckCategory.VERSIONS,
            view.name,
            f"The cluster version is {view.cluster_version}, but every member supports {lowest}.",
            "When all is well, finalise the upgrade: "
            f"{problems.format_finalise_instruction(lowest)}.",
        )


def _check_disk_losses(view: ClusterBody) -> Iterator[Finding]:
    """Yield findings about disks that lost confirmed data."""
    for member in view.members:
        if member.relearning:
            yield bad_finding(
                CheckCategory.DISK,
                member.name,
                f"It {problems.RECOVERING_DATA_TEXT} until a majority "
                "without it has confirmed everything.",
                "Keep the other members up. If most report the same: gorilla snapshot restore.",
            )
        elif member.disk_losses:
            times = "once" if member.disk_losses == 1 else f"{member.disk_losses} times"
            yield warning_finding(
                CheckCategory.DISK,
                member.name,
                f"Its disk {problems.LOST_DATA_TEXT} {times}. All of it has been recovered.",
                "Check that disk for errors, and whether an old image of it was restored. To clear"
                " this warning, start the node with an empty data directory, then:"
                f" gorilla cluster replace {member.name}.",
            )


def _check_database(view: ClusterBody) -> Iterator[Finding]:
    snapshots, history = view.snapshots, view.history
    repair = f"Repair the database, or the network to it; the log of {view.node} has the error."
    if not snapshots.configured:
        yield warning_finding(
            CheckCategory.DATABASE,
            "snapshots",
            "No database is configured: if every disk is lost, nothing can be restored.",
            "Set database.url on every node (docs/operations/backup-and-restore.md).",
        )
    elif failing := problems.describe_snapshot_failure(view):
        yield bad_finding(CheckCategory.DATABASE, "snapshots", f"{failing}.", repair)
    elif snapshots.stored_at is None:
        text = f"{view.node} knows of no stored snapshot."
        yield warning_finding(
            CheckCategory.DATABASE, "snapshots", text, "Store one: gorilla snapshot create."
        )
    else:
        yield ok_finding(
            CheckCategory.DATABASE, "snapshots", f"The newest is from {snapshots.stored_at} UTC."
        )
    if not history.configured:
        return
    if failing := problems.describe_history_failure(view):
        yield bad_finding(CheckCategory.DATABASE, "history", f"{failing}.", repair)
    elif history.behind is not None and history.behind > HISTORY_LAG_WARNING_EVENTS:
        text = f"{history.behind} events are not in the history yet."
        yield warning_finding(
            CheckCategory.DATABASE,
            "history",
            text,
            "The database is too slow, or was down: the nodes' logs say which.",
        )
    else:
        yield ok_finding(CheckCategory.DATABASE, "history", "It is being written.")


# -- all findings of a node that need no requests to the others


def diagnose_node(report: NodeReport) -> Diagnosis:
    """Return all findings of a node about itself, and about the cluster as it sees it."""
    return build_diagnosis(list(_run_node_checks(report)), reached=True)


def _run_node_checks(report: NodeReport) -> Iterator[Finding]:
    about, view = report.about, report.view
    if _is_partitioned(view):
        # The other nodes may be healthy, but this node can't tell.
        yield _partitioned_finding(view)
    else:
        yield from _check_connections(view)
        yield from check_quorum(view)
    yield from check_cluster_view(view)
    yield from check_node_ready(report)
    yield from check_lag(view, (report,))
    yield from check_node_resources(report)
    yield from map(_near_limit_finding, report.near_limits)
    yield from _check_idempotency_keys(report)
    if report.spellings:
        yield _spellings_finding(report.spellings)
    if access := problems.find_access_health(view):
        yield check_node_access(about, access, view.cluster_version)
    if view.certificate is not None:
        yield check_certificate_expiry(about, *problems.read_reported_chain(view.certificate))
        yield from check_certificate_renewal(about, view.certificate)
