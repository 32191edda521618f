"""Restores a new cluster from a snapshot: builds its initial state and the operator's report.

Planning a restore only reads. Preparing it adds one row to the archive: the fencing floor.
"""

import asyncio
import math
from collections.abc import Collection, Iterable, Mapping, Sequence
from hashlib import blake2b
from typing import Final

import msgspec
from msgspec.structs import replace

from gorilla.domain.access import DIGEST_BYTES, AccessToken, AccessTokens
from gorilla.domain.codec import FormatError, UnknownVersionError
from gorilla.domain.lease_clock import deadline_ms
from gorilla.domain.limits import FENCING_TOKEN_MAX, TTL_MS_MAX
from gorilla.domain.outcomes import Lease
from gorilla.domain.restore import build_restored_table
from gorilla.domain.table import LockTable
from gorilla.domain.versions import ClusterVersionError
from gorilla.service.errors import ArchiveError
from gorilla.service.snapshots.archive import (
    CLOCK_SKEW_ALLOWANCE_MS,
    SURVIVING_MEMBER_SNAPSHOT_ID,
    KnownCluster,
    LoadedSnapshot,
    PostSnapshotHistory,
    SeveralClustersError,
    SnapshotArchive,
    SnapshotCorruptError,
    SnapshotFromLaterReleaseError,
    SnapshotNotFoundError,
    StoredSnapshot,
    TokenChange,
    TokenOperation,
    describe_cluster,
    find_clusters_by_id,
    find_clusters_by_name,
    format_cluster_list,
    format_cluster_name,
)
from gorilla.service.snapshots.fencing_floors import fencing_floor
from gorilla.service.snapshots.packing import FORMAT_VERSION, PackingError, unpack
from gorilla.service.snapshots.runs import carry_over_runs, runs_in_progress
from gorilla.text.quantities import format_count, format_duration
from gorilla.wire.times import format_timestamp

_LEASES_PER_PAGE: Final = 10_000

_FUTURE_SNAPSHOT_TOLERANCE_MS: Final = 2_000
"""How far in the future a snapshot's time may be without causing a clock warning."""

NO_AUDIT_TRAIL_MESSAGE: Final = (
    "Access tokens are as they were then. There is no audit trail of this cluster, so tokens that "
    "were revoked or rotated since are valid again: revoke or rotate them again."
)

_MISSED_CHANGES_MESSAGE: Final = (
    "runs that succeeded can run again, labels that were forgotten are done again, and access "
    "tokens that were revoked or rotated are valid again"
)


class VerifiedSnapshot(msgspec.Struct, frozen=True, kw_only=True):
    """A snapshot that was read in full, has the correct digest and decodes to a lock table."""

    meta: StoredSnapshot
    table: LockTable
    longest_ttl_ms: int
    """The longest TTL of a lease or session in the snapshot, or 0 if there is none. Leases and
    sessions created after the snapshot may have had longer TTLs."""
    lost_entries: int = 0
    """How many entries of a survivor's journal were left out, from one that fails to the end."""


class HoldOff(msgspec.Struct, frozen=True):
    """How long the new cluster grants no locks (milliseconds of cluster time), and why."""

    ms: int
    reason: str


class ChosenSnapshot(msgspec.Struct, frozen=True):
    snapshot_id: int
    names: Mapping[str, str | None]
    """The names of the archive's clusters, by their ids."""

    def format_cluster(self, snapshot: StoredSnapshot) -> str:
        """Format the id and name of the snapshot's cluster for display."""
        return format_cluster_name(snapshot.cluster_id, self.names.get(snapshot.cluster_id))


class RestorePlan(msgspec.Struct, frozen=True, kw_only=True):
    """A snapshot updated from the archive's later records, with the report for the operator."""

    source: VerifiedSnapshot
    findings: Sequence[str]
    """Paragraphs that explain what the restore recovers and what it does not."""
    longest_ms: int
    """The longest timeout that the lost cluster can have granted."""
    proposal_s: int | None
    """The proposed hold-off in seconds, which covers the longest lock timeout, or None if no
    timeout was found or one is unknown."""
    proposal_reason: str
    """A paragraph that explains the proposed hold-off."""

    def hold_off(self, hold_s: float | None) -> HoldOff:
        """Return the hold-off for ``--hold``; by default, the longest time a lost lock may be held.

        Raises:
            ValueError: ``hold_s`` is out of range.

        """
        table = self.source.table
        chosen_ms = None if hold_s is None else _validate_hold_ms(hold_s)
        return hold_off_for_restore(
            chosen_ms, self.longest_ms, max(0, table.hold_until_ms - table.now_ms)
        )


class InitialState(msgspec.Struct, frozen=True, kw_only=True):
    """The initial state from which one node starts the new cluster."""

    genesis: Sequence[bytes]
    """The state, encoded as by ``FrozenState.chunks``."""
    fencing_floor: int
    """The initial fencing counter; every grant gets a larger token."""


# The snapshot


async def choose_snapshot(
    archive: SnapshotArchive,
    snapshot_id: int | None = None,
    cluster: str | None = None,
    name: str | None = None,
) -> ChosenSnapshot:
    """Select ``snapshot_id``, or else the newest snapshot of the only matching cluster.

    Args:
        snapshot_id: The operator's choice of a snapshot.
        cluster: The operator's choice of a cluster: an id, an id prefix, or a name.
        name: The configured cluster name, used if the operator chose no cluster. None matches any
            name.

    Raises:
        SnapshotNotFoundError: No snapshot matches.
        SeveralClustersError: More than one cluster matches.
        ArchiveError: The archive query failed.

    """
    known = await archive.clusters()
    names = {candidate.id: candidate.name for candidate in known}
    if snapshot_id is not None:
        return ChosenSnapshot(snapshot_id, names)
    stored = [candidate for candidate in known if candidate.newest is not None]
    if not stored:
        await archive.latest()  # fails if the tables are missing, and says what to do
        raise SnapshotNotFoundError(
            "the database has no snapshot: is GORILLA_DATABASE_URL correct? If a member has kept "
            "its data, use gorillad restore --from DIRECTORY. Otherwise, a cluster that was lost "
            "before its first snapshot can only begin anew (gorillad begin-anew)"
        )
    if cluster is None:
        matching = find_clusters_by_name(stored, name)
    else:
        # A mistyped choice must not find a cluster whose name is not known.
        matching = find_clusters_by_id(stored, cluster) or [
            candidate for candidate in find_clusters_by_name(stored, cluster) if candidate.name
        ]
    if not matching:
        raise SnapshotNotFoundError(
            f"the database has no snapshot of cluster {cluster or name}: is GORILLA_DATABASE_URL "
            f"correct? To use one of these, name it with --cluster ID:{format_cluster_list(stored)}"
        )
    if len(matching) > 1:
        raise SeveralClustersError(
            f"the database has snapshots of {len(matching)} matching clusters; name one "
            f"with --cluster ID:{format_cluster_list(matching)}"
        )
    assert matching[0].newest is not None
    return ChosenSnapshot(matching[0].newest.id, names)


async def load_and_verify(archive: SnapshotArchive, snapshot_id: int) -> VerifiedSnapshot:
    """Load a snapshot, and check it against its metadata.

    Raises:
        SnapshotNotFoundError: No snapshot has that id.
        SnapshotCorruptError: It is damaged; use another one.
        SnapshotFromLaterReleaseError: This release can't read it.
        ArchiveError: The archive query failed.

    """
    loaded = await archive.load(snapshot_id)
    return await asyncio.to_thread(decode_and_verify, loaded)


def decode_and_verify(loaded: LoadedSnapshot) -> VerifiedSnapshot:
    """Decode a snapshot, and check it against its metadata. This blocks.

    Raises:
        SnapshotCorruptError: It is damaged.
        SnapshotFromLaterReleaseError: This release can't read it.

    """
    meta = loaded.meta
    try:
        table = LockTable.load(unpack(meta.format_version, loaded.pieces))
    except (PackingError, FormatError) as error:
        is_later = isinstance(error, UnknownVersionError | ClusterVersionError)
        is_later = is_later or meta.format_version > FORMAT_VERSION
        kind = SnapshotFromLaterReleaseError if is_later else SnapshotCorruptError
        raise kind(f"snapshot {meta.id} can't be read: {error}") from error
    if (table.lease_count, table.fencing_counter) != (meta.lock_count, meta.fencing_counter):
        raise SnapshotCorruptError(
            f"snapshot {meta.id} should contain {meta.lock_count} locks and fencing counter "
            f"{meta.fencing_counter}, but contains {table.lease_count} and {table.fencing_counter}"
        )
    return VerifiedSnapshot(meta=meta, table=table, longest_ttl_ms=longest_ttl_ms(table))


def longest_ttl_ms(table: LockTable) -> int:
    """Return the longest timeout of a lease or a session; 0 if there is none."""
    longest_ms = max((lease.ttl_ms for lease in all_leases(table)), default=0)
    for session, _ in table.oldest_sessions(table.session_count):
        longest_ms = max(longest_ms, session.ttl_ms)
    return longest_ms


def all_leases(table: LockTable) -> Iterable[Lease]:
    """Yield every lease in order of lock names, page by page."""
    page = table.leases(limit=_LEASES_PER_PAGE)
    while page:
        yield from page
        page = table.leases(after=page[-1].lock, limit=_LEASES_PER_PAGE)


# The plan


async def plan_restore(
    archive: SnapshotArchive | None, source: VerifiedSnapshot, *, max_timeout_ms: int, wall_ms: int
) -> RestorePlan:
    """Update the table of ``source`` from the archive's later records, and explain the result.

    Args:
        archive: None without a database.
        max_timeout_ms: The longest timeout that the lost cluster could grant (milliseconds).
        wall_ms: The present wall time.

    Raises:
        ArchiveError: The archive query failed.

    """
    meta, table = source.meta, source.table
    later_history, changes, newer = None, None, []
    if archive is not None:
        later_history = await archive.history_after_snapshot(
            meta, table.event_counter, runs_in_progress(table)
        )
        changes = await archive.token_changes(
            meta.cluster_id, meta.taken_ms - CLOCK_SKEW_ALLOWANCE_MS
        )
        newer = _describe_newer_snapshots(await archive.clusters(), meta)
    if changes is None:
        tokens = [NO_AUDIT_TRAIL_MESSAGE] if len(table.access) else []
    else:
        tokens = replay_token_revocations(table.access, changes, meta.taken_ms)
    findings = [
        *_describe_lost_entries(source),
        *newer,
        *_describe_clock_skew(meta, later_history, wall_ms),
        f"Restored {format_count(table.lease_count, 'lock')} as of "
        f"{_format_time_with_age(meta.taken_ms, wall_ms)}. "
        "Every timeout starts again in full. Holders whose time has not run out since can extend "
        "and release at once; sessions can be kept alive only until new locks are granted.",
        _describe_history_coverage(meta, later_history, wall_ms),
        *tokens,
        *carry_over_runs(table, later_history, meta.taken_ms),
    ]
    found_ms = max(source.longest_ttl_ms, later_history.longest_timeout_ms if later_history else 0)
    has_unknown = source.lost_entries or (later_history and later_history.unknown_timeout_count)
    is_known = found_ms and not has_unknown
    proposal_s = math.ceil(deadline_ms(0, found_ms) / 1_000) if is_known else None
    return RestorePlan(
        source=source,
        findings=findings,
        longest_ms=max(max_timeout_ms, found_ms),
        proposal_s=proposal_s,
        proposal_reason=_explain_proposed_hold_off(proposal_s, source, later_history),
    )


def _format_time_with_age(at_ms: int, wall_ms: int) -> str:
    return f"{format_timestamp(at_ms)} UTC, {format_duration((wall_ms - at_ms) / 1_000)} ago"


def _describe_lost_entries(source: VerifiedSnapshot) -> list[str]:
    if not source.lost_entries:
        return []
    return [
        f"Entry {source.meta.applied_index + 1} can't be applied, so the restore LOSES "
        f"{format_count(source.lost_entries, 'entry', 'entries')}, from that entry to the end of "
        "the journal. The same request would stop the new cluster too, and clients repeat their "
        "requests: stop its sender before you start the nodes."
    ]


def _describe_newer_snapshots(
    known_clusters: Sequence[KnownCluster], meta: StoredSnapshot
) -> list[str]:
    """Return a warning for each newer snapshot of this cluster or of its successor."""
    return [
        f"The database has a NEWER state, of cluster {describe_cluster(candidate)}. To restore "
        f"that instead, use --snapshot {candidate.newest.id}."
        for candidate in known_clusters
        if candidate.newest is not None
        and (
            (candidate.newest.term, candidate.newest.applied_index)
            > (meta.term, meta.applied_index)
            and candidate.newest.chain != meta.chain
            if candidate.id == meta.cluster_id
            else candidate.replaces == meta.cluster_id
        )
    ]


def _describe_clock_skew(
    meta: StoredSnapshot, later_history: PostSnapshotHistory | None, wall_ms: int
) -> list[str]:
    if later_history is not None and abs(later_history.now_ms - wall_ms) > CLOCK_SKEW_ALLOWANCE_MS:
        other = f"the database's clock shows {format_timestamp(later_history.now_ms)}"
    elif meta.taken_ms > wall_ms + _FUTURE_SNAPSHOT_TOLERANCE_MS:
        other = f"the state is from {format_timestamp(meta.taken_ms)}"
    else:
        return []
    return [
        f"A CLOCK IS WRONG: this machine's shows {format_timestamp(wall_ms)} UTC, but {other}. "
        "Correct it first: the time decides which locks have expired, and where fencing tokens "
        "continue."
    ]


def _describe_history_coverage(
    meta: StoredSnapshot, later_history: PostSnapshotHistory | None, wall_ms: int
) -> str:
    if later_history is None:
        return (
            "There is no history with labels of this cluster. "
            f"Changes since the snapshot are lost: {_MISSED_CHANGES_MESSAGE}."
        )
    until = _format_time_with_age(max(later_history.until_ms, meta.taken_ms), wall_ms)
    gaps = "" if later_history.is_complete else ", and the history before that is INCOMPLETE"
    return (
        f"Runs and access tokens are known up to {until}{gaps}. Of any later time, and of times "
        f"when the database was down, nothing is known: {_MISSED_CHANGES_MESSAGE}."
    )


def _explain_proposed_hold_off(
    proposal_s: int | None, source: VerifiedSnapshot, later_history: PostSnapshotHistory | None
) -> str:
    if source.lost_entries:
        return "No hold-off can be proposed: the lost entries may have granted any timeout."
    if later_history is not None and later_history.unknown_timeout_count:
        return (
            "No hold-off can be proposed: the history does not know the timeout of "
            f"{later_history.unknown_timeout_count} of its last "
            f"{format_count(later_history.hold_count, 'hold')}. A shorter hold-off than the "
            "default must outlast every --timeout and session ttl that was in use."
        )
    if proposal_s is None:
        return "No hold-off can be proposed: no timeout was found in the state or in a history."

    def longest(ms: int) -> str:
        return format_duration(ms / 1_000) if ms else "none"

    history = "there is no history"
    if later_history is not None:
        holds = format_count(later_history.hold_count, "hold")
        history = f"in the history's last {holds}: {longest(later_history.longest_timeout_ms)}"
    return (
        f"Proposed hold-off: {format_duration(proposal_s)} (--hold {proposal_s}). The longest "
        f"timeout in the restored locks and sessions: {longest(source.longest_ttl_ms)}; {history}. "
        "The proposal is too short if a job that is in neither used a longer one."
    )


# The initial state of the restored cluster


async def build_restored_state(
    archive: SnapshotArchive | None,
    source: VerifiedSnapshot,
    *,
    hold_ms: int,
    node: str,
    wall_ms: int,
    above: int = 0,
) -> InitialState:
    """Reserve a fencing floor, and return the new cluster's initial state.

    Args:
        archive: None without a database.
        hold_ms: Time without new grants (milliseconds).
        node: Name of the node that is prepared, for the record.
        wall_ms: The current wall time, which decides which leases have expired.
        above: A fencing token that the operator knows to have been issued.

    Raises:
        ArchiveError: The archive query failed, or no fencing tokens are left.

    """
    meta, table = source.meta, source.table
    # The snapshot's own fencing counter and wall time.
    own = (meta.fencing_counter, table.now_ms + table.wall_offset_ms)
    floor = fencing_floor([own] if meta.id == SURVIVING_MEMBER_SNAPSHOT_ID else [], wall_ms, above)
    if archive is not None:
        floor = await archive.reserve_fencing_floor(
            meta.id, node=node, hold_ms=hold_ms, given_up=meta.cluster_id, at_least=floor
        )
    genesis = await asyncio.to_thread(_encode_initial_state, table, floor, hold_ms, wall_ms)
    return InitialState(genesis=genesis, fencing_floor=floor)


async def build_empty_state(
    archive: SnapshotArchive,
    name: str,
    *,
    hold_ms: int,
    node: str,
    wall_ms: int,
    is_automatic: bool = False,
) -> InitialState:
    """Prepare an empty initial state whose fencing tokens exceed those of all archived clusters.

    Args:
        name: The configured name. If the cluster that a restore would select is recorded under this
            name, an operator's call marks it as replaced.
        hold_ms: Time without new grants (milliseconds).
        node: Name of the node that is prepared, for the record.
        wall_ms: The present wall time.
        is_automatic: Whether no operator requested this. Half of the token range then stays unused,
            so that the archive's other clusters can always be restored.

    Raises:
        ArchiveError: The archive query failed, or no fencing tokens are left.

    """
    below = FENCING_TOKEN_MAX // 2 if is_automatic else FENCING_TOKEN_MAX
    matching = find_clusters_by_name(
        [candidate for candidate in await archive.clusters() if candidate.newest is not None], name
    )
    is_given_up = not is_automatic and [candidate.name for candidate in matching] == [name]
    floor = await archive.reserve_fencing_floor(
        None,
        node=node,
        hold_ms=hold_ms,
        below=below,
        given_up=matching[0].id if is_given_up else "",
        at_least=fencing_floor([], wall_ms),
    )
    return InitialState(
        genesis=_encode_initial_state(LockTable(), floor, hold_ms, wall_ms), fencing_floor=floor
    )


def _encode_initial_state(
    table: LockTable, floor: int, hold_ms: int, wall_ms: int | None
) -> tuple[bytes, ...]:
    """Encode the restored state, with its fencing counter set to ``floor``."""
    try:
        made = build_restored_table(table, floor, hold_ms, wall_ms)
    except ValueError as error:
        raise ArchiveError(f"this snapshot can't be restored: {error}") from error
    assert made.fencing_counter == floor, "the new cluster must start from the reserved number"
    return tuple(made.freeze().chunks())


# The hold-off


def hold_off_for_restore(chosen_ms: int | None, longest_ms: int, left_ms: int = 0) -> HoldOff:
    """Return the hold-off: how long the restored cluster grants no locks, and why.

    A lock granted or extended after the snapshot is lost with the cluster, and its holder may rely
    on it for the longest timeout from the moment of the loss. That moment is unknown and may be
    just now, so nothing is deducted for the snapshot's age.

    Args:
        chosen_ms: The operator's choice, or None (milliseconds).
        longest_ms: The longest timeout that the lost cluster granted (milliseconds).
        left_ms: The remainder of an earlier restore's hold-off, if the snapshot was taken during
            it. It is never shortened, because it protects the holders of the cluster that was lost
            earlier.

    """
    if chosen_ms is None:
        needed_ms = deadline_ms(0, longest_ms)
        reason = (
            "the holder of a lock that was granted or extended after the snapshot may still rely "
            f"on it for the longest timeout, {format_duration(longest_ms / 1000)}; if you know "
            "that no timeout is that long, set a shorter time with --hold SECONDS"
        )
    elif chosen_ms == 0:
        needed_ms = 0
        reason = (
            "--hold 0: a lock that was granted after the snapshot can be granted to another owner "
            "at once, although its holder still relies on it, so two may hold it"
        )
    else:
        needed_ms = chosen_ms
        reason = (
            "this is the time that you chose; a lock that was granted after the snapshot is safe "
            "from a second holder if its timeout ends within that time"
        )
    if left_ms > needed_ms:
        return HoldOff(
            left_ms, "this is what is left of the hold of an earlier restore, which is kept"
        )
    return HoldOff(needed_ms, reason)


def hold_off_for_empty_state(hold_s: float | None, max_timeout_ms: int) -> HoldOff:
    """Return the hold-off of a cluster that starts with an empty state.

    Raises:
        ValueError: ``hold_s`` is out of range.

    """
    if hold_s is None:
        ms = deadline_ms(0, max_timeout_ms)
        why = "as long as an earlier holder may rely on its lock; if none does, use --hold 0"
    else:
        ms = _validate_hold_ms(hold_s)
        why = "as set with --hold: an earlier holder that works for longer may lose exclusivity"
    return HoldOff(
        ms, f"No lock is granted for {format_duration(ms / 1000)} after the start, {why}."
    )


def _validate_hold_ms(hold_s: float) -> int:
    if not math.isfinite(hold_s) or not 0 <= hold_s * 1000 <= TTL_MS_MAX:
        raise ValueError(f"--hold must be a number of seconds from 0 to {TTL_MS_MAX // 1000}")
    return math.ceil(hold_s * 1000)


# Access tokens: those revoked or rotated since the snapshot stay invalid


def replay_token_revocations(
    tokens: AccessTokens, changes: Sequence[TokenChange], taken_ms: int
) -> list[str]:
    """Invalidate the access tokens revoked or rotated after a snapshot; return an explanation.

    Args:
        tokens: The snapshot's tokens; modified in place.
        changes: Audited since ``CLOCK_SKEW_ALLOWANCE_MS`` before the snapshot, oldest first.
        taken_ms: The wall time of the snapshot.

    """
    created = _find_created_tokens(tokens, changes, taken_ms)
    if not len(tokens) and not created:
        return []
    revoked, rotated, maybe_rotated = _find_withdrawn_tokens(tokens, changes, taken_ms)
    for token in list(tokens):
        if token.name in revoked:
            tokens.drop(token.name)
        elif token.name in rotated:
            tokens.set(_without_secret(token))
    return _explain_token_changes(revoked, rotated, maybe_rotated, created)


def _find_withdrawn_tokens(
    tokens: AccessTokens, changes: Sequence[TokenChange], taken_ms: int
) -> tuple[set[str], set[str], set[str]]:
    """Return the token names revoked, rotated and possibly rotated after the snapshot."""
    revoked: set[str] = set()
    rotated: set[str] = set()
    maybe_rotated: set[str] = set()
    for change in changes:
        token, is_later = tokens.get(change.name), change.at_ms >= taken_ms
        if token is None or change.act is TokenOperation.CREATE:
            continue
        if change.act is TokenOperation.ROTATE:
            (rotated if is_later else maybe_rotated).add(change.name)
        elif is_later or change.at_ms > token.created_wall_ms:
            # Regardless of clock skew: a snapshot taken after the revocation would not contain the
            # token.
            revoked.add(change.name)
    return revoked, rotated - revoked, maybe_rotated - rotated - revoked


def _without_secret(token: AccessToken) -> AccessToken:
    """Return the token with no valid secret; a rotation restores its rights and its locks."""
    nobody = blake2b(token.digest, digest_size=DIGEST_BYTES).digest()  # no secret has this SHA-256
    return replace(token, digest=nobody, old_digest=b"", old_ends_wall_ms=0, former=())


def _find_created_tokens(
    tokens: AccessTokens, changes: Sequence[TokenChange], taken_ms: int
) -> list[str]:
    """Return the names of the tokens created after the snapshot and not revoked since."""
    last = {
        change.name: change.act
        for change in changes
        if change.act is not TokenOperation.ROTATE
        and (change.at_ms >= taken_ms or tokens.get(change.name) is None)
    }
    return [name for name, act in last.items() if act is TokenOperation.CREATE]


def _explain_token_changes(
    revoked: Collection[str],
    rotated: Collection[str],
    maybe_rotated: Collection[str],
    created: Collection[str],
) -> list[str]:
    groups = (
        (revoked, "Access tokens that were revoked since stay revoked: {}."),
        (
            rotated,
            "Access tokens that were rotated since have no valid secret, neither the old nor the "
            "new one: {}. Give them one with gorilla token rotate; if no token that may do so is "
            "left, run gorillad token bootstrap --replace first.",
        ),
        (
            maybe_rotated,
            "Access tokens that were rotated shortly before the snapshot are as in it: {}. If the "
            "nodes' clocks differed, the old secret may be back: rotate them again.",
        ),
        (created, "Access tokens that were created since are missing: {}. Create them again."),
    )
    paragraphs = [text.format(", ".join(sorted(names))) for names, text in groups if names]
    if not revoked and not rotated:
        paragraphs.insert(0, "Up to that time, the audit trail shows no revocation or rotation.")
    return paragraphs
