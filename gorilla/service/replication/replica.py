"""This node's replica of the lock table: the state machine that consensus drives."""

import logging
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from typing import Final

from gorilla.domain import codec
from gorilla.domain.commands import Batch, EntryStamp, IdempotentCommand
from gorilla.domain.events import Event
from gorilla.domain.limits import ENTRY_WEIGHT_MAX
from gorilla.domain.outcomes import Outcome, WaiterNotification
from gorilla.domain.table import LockTable
from gorilla.domain.validation import count_plain_commands, is_plain_batch
from gorilla.domain.versions import (
    FEATURE_LEVEL,
    FIRST_LEVEL,
    LATENCY_OPTIMISATIONS_LEVEL,
    batch_level,
    require_support,
)
from gorilla.domain.weights import split_by_weight
from gorilla.service.ports import BatchUrgency, Clock, FrozenState
from gorilla.service.replication.early_batches import (
    PREVIEWED_BYTES_MAX,
    EarlyBatchDetector,
    ReleaseCommand,
)
from gorilla.service.replication.entry_failure import raise_entry_failure
from gorilla.service.time import ClusterClock

_log = logging.getLogger("gorilla.service.replica")

RETAINED_DIGESTS_MAX: Final = 4_096
"""Number of entries whose running digest is retained, for comparison with other nodes."""

TIME_ENTRY_INTERVAL_MS: Final = 2_000
"""Maximum interval between entries while a lock is held or a hold-off is active (ms).

The next leader continues cluster time from the last entry. So each leader change delays a lease's
expiry by at most this interval plus the time without a leader. No such entries are written while no
lock is held.
"""

EXPIRY_ENTRY_PAUSE_MS: Final = 10
"""Pause before the next pulse (an entry that only advances cluster time) when one entry could not
expire everything that is due, so that nodes can serve requests in between. There is no pause while
a linearizable read waits for the pulse."""

WATCHERS_MAX: Final = 16

LOCKS_FREED_AT_ONCE_MAX: Final = 2_000
"""Maximum number of locks in a replaced state that is deallocated in one step; 100,000 would take
50 ms."""

EventCallback = Callable[[int, Sequence[Event]], None]
"""Callback with the log index of an entry and the events that it caused; it must not raise."""


class LockReplica:
    """The replicated lock table (a :class:`~gorilla.service.ports.Replica`).

    Attributes:
        table: For reading only; replaced as a whole by :meth:`load`.
        applied_index: Log index of the last entry applied or loaded; 0 before the first.
        first_version: The cluster version of a new cluster, as determined at formation.
        supported: The highest cluster version that this replica supports; only tests change it.
        proposed_version: The highest cluster version that this node has proposed since it last
            became the leader, whether or not that is committed; 0 if none.
        has_tokens: Whether callers can have credentials, so that holders may have identities.
        last_entry_woke_remote_waiter: Whether the last applied entry ended a wait at another node,
            or gave it its turn.
        has_lock_waiters: Whether any lock has waiters.
        allows_fast_paths: Whether the cluster version has reached ``LATENCY_OPTIMISATIONS_LEVEL``.
        wants_uncommitted_entries: Whether callers wait at this node; set by the subscriber of
            :meth:`subscribe_to_waiter_updates`.
        batches_refused: Number of batches left out of entries as corrupt or beyond a limit.

    """

    def __init__(
        self,
        clock: Clock,
        resolve: Callable[[int, Outcome], None],
        refused: Callable[[int], None],
        origin: str,
        table: LockTable | None = None,
        *,
        expects_identities: bool = False,
    ) -> None:
        """Start from ``table``, by default an empty one.

        Args:
            resolve: Called with the sequence number and outcome of this process's commands.
            refused: Called with the number of every batch that the leader refused.
            origin: Name of this process, under which it proposes.
            expects_identities: Whether holders may have identities even without access tokens.

        """
        self.table = table or LockTable()
        self.applied_index = 0
        self.last_entry_woke_remote_waiter = self.wants_uncommitted_entries = False
        self.has_lock_waiters = bool(self.table.waiters.queues)
        self.allows_fast_paths = self.table.cluster_version >= LATENCY_OPTIMISATIONS_LEVEL
        self.has_tokens = self._expects_identities = expects_identities
        self.batches_refused = 0
        self.first_version = FIRST_LEVEL
        self.supported = FEATURE_LEVEL
        self.proposed_version = 0
        self._clock = clock
        self._resolve = resolve
        self._refused = refused
        self._origin = origin
        self._cluster_clock = ClusterClock(clock)
        self._term = 0
        self._early: EarlyBatchDetector | None = None
        self._composed_ms: int | None = None
        self._raises_to = 0
        self._rests_until_ms = 0
        self._applied_s = clock.monotonic()
        self._chains: deque[tuple[int, bytes]] = deque(maxlen=RETAINED_DIGESTS_MAX)
        self._watchers: list[EventCallback] = []
        self._on_adopted: list[Callable[[], None]] = []
        self._on_turns: Callable[[Sequence[WaiterNotification]], None] | None = None
        self._on_release: Callable[[ReleaseCommand], None] | None = None
        self._on_events: Callable[[Sequence[Event]], None] | None = None
        self._on_access: list[Callable[[], None]] = []
        self._access_changes = 0

    # Work of the leader

    def start_leading(self, term: int) -> None:
        """Start the cluster clock at the state's time, and stamp new entries with ``term``."""
        assert term >= max(self._term, self.table.term)
        self._term = term
        self._early = EarlyBatchDetector(self.table)
        self._composed_ms = None
        self._raises_to = self.proposed_version = self._rests_until_ms = 0
        self._cluster_clock.start(self.table.now_ms)
        if self.awaits_first_entry:
            # If this entry is lost, all later ones are too, and the next leader does the same.
            self.raise_cluster_version(min(self.first_version, self.supported))

    def stop_leading(self) -> None:
        """Stop the cluster clock; on a follower, only the leader's entries advance cluster time."""
        self._cluster_clock.stop()
        self._early = self._composed_ms = None
        self._raises_to = 0

    @property
    def awaits_first_entry(self) -> bool:
        """Whether this is a new cluster whose version-setting first entry is not yet applied."""
        table = self.table
        return table.is_new and table.cluster_version < min(self.first_version, self.supported)

    @property
    def is_leading(self) -> bool:
        """Whether this node is the leader and runs the cluster clock."""
        return self._cluster_clock.is_running

    def compose_entry(self, batches: Sequence[bytes]) -> bytes | None:
        """Join batches into one timestamped log entry; return None if there is nothing to write.

        The entry is in flight until it is applied or the leadership ends.
        """
        stamp = EntryStamp(self._term, self._cluster_clock.now_ms(), self._clock.wall_ms())
        accepted = [
            batch for batch in batches if is_plain_batch(batch) or self._accepts_batch(batch)
        ]
        if not (accepted or self._raises_to):
            due_ms = self._next_entry_due_ms()
            if due_ms is None or due_ms > stamp.now_ms:
                return None
        self._composed_ms = stamp.now_ms
        raises_to, self._raises_to = self._raises_to, 0
        return codec.encode_entry(stamp, accepted, raises_to)

    def urgency(self, batch: bytes) -> BatchUrgency:
        if self._early is None or not self.allows_fast_paths:
            return BatchUrgency.NOW
        return self._early.urgency(batch, self._cluster_clock.now_ms())

    def split_by_cost(self, batch: bytes) -> list[tuple[bytes, int]]:
        # Unless a waiter wants several locks, each plain command weighs 1.
        count = None if self.table.waiters.multi_lock_count else count_plain_commands(batch)
        if count is not None and count <= ENTRY_WEIGHT_MAX:
            return [(batch, count)]
        try:
            return split_by_weight(self.table, codec.decode_batch(batch))
        except codec.FormatError:
            return [(batch, 0)]  # compose_entry leaves it out

    def raise_cluster_version(self, cluster_version: int) -> None:
        """Raise the cluster version with the next entry, unless the leadership ends first.

        Args:
            cluster_version: At most what every member supports.

        """
        assert self.is_leading
        assert self.table.cluster_version < cluster_version <= self.supported
        self._raises_to = max(self._raises_to, cluster_version)
        self.proposed_version = max(self.proposed_version, cluster_version)

    def has_unapplied_expiry(self) -> bool:
        """Return whether something has expired by the leader's clock but not yet in the state.

        This stays true while the entry for that expiry is in flight: until then the state shows an
        expired lease, so it must not serve a linearizable read. A call implies that a read is
        waiting, so the next pulse is not delayed.
        """
        expiry_ms = self.table.next_expiry_ms()
        if not self.is_leading or expiry_ms is None or expiry_ms > self._cluster_clock.now_ms():
            return False
        self._rests_until_ms = 0
        return True

    def next_timed_entry_in_s(self) -> float | None:
        """Return the seconds until the next pulse (an entry that advances time); 0 if it is due.

        None when this node does not lead, nothing expires, or the pulse for the next expiry is in
        flight.
        """
        if self._raises_to:
            return 0
        due_ms = self._next_entry_due_ms() if self.is_leading else None
        return None if due_ms is None else max(0, due_ms - self._cluster_clock.now_ms()) / 1_000

    def _next_entry_due_ms(self) -> int | None:
        """Return when the next entry is due for an expiry, a cleanup or to record cluster time."""
        table, composed_ms = self.table, self._composed_ms or 0
        expiry_ms = table.next_expiry_ms()
        if table.was_restored and table.now_ms < table.hold_until_ms:
            # Without entries that record the time, each new leader of an idle cluster would restart
            # the hold-off.
            expiry_ms = min(expiry_ms or table.hold_until_ms, table.hold_until_ms)
        # An entry in flight also does a chunk of the cleanup.
        cleanup_ms = table.next_cleanup_ms() if self._composed_ms is None else None
        if cleanup_ms is not None:
            cleanup_ms = max(cleanup_ms, table.now_ms + EXPIRY_ENTRY_PAUSE_MS)
        if expiry_ms is None or expiry_ms <= composed_ms:
            return cleanup_ms
        mark_ms = max(table.now_ms, composed_ms) + TIME_ENTRY_INTERVAL_MS
        return max(min(expiry_ms, mark_ms, cleanup_ms or mark_ms), self._rests_until_ms)

    def _accepts_batch(self, data: bytes) -> bool:
        try:
            batch = codec.decode_batch(data)
            fault = codec.validate_batch(batch) or self._find_version_error(batch)
        except codec.FormatError as error:
            fault = str(error)
        if fault is None:
            return True
        self.batches_refused += 1
        _log.warning("left a batch of %d bytes out of the log: %s", len(data), fault)
        return False

    def _find_version_error(self, batch: Batch) -> str | None:
        """Return why the cluster version is too low for ``batch``, or None."""
        version = self.table.cluster_version
        # A command above this software's own level can't even be decoded.
        needed = batch_level(batch) if version < FEATURE_LEVEL else version
        return f"it needs cluster version {needed}, not {version}" if needed > version else None

    # Applying log entries

    def apply(self, index: int, payload: bytes) -> int:
        """Apply one committed entry, resolve this process's commands, and call the watchers.

        Returns:
            The amount of work: its commands, or the number of its events if that is larger.

        Raises:
            FormatError: The entry can't be read, or raises the cluster version above what this
                software supports. The node must then stop.
            EntryFailedError: Applying the entry raised an exception. The node must stop too.

        """
        assert index > self.applied_index
        entry = codec.decode_entry(payload)
        raises = False
        if entry.raises_to:
            require_support(entry.raises_to, self.supported)
            raises = entry.raises_to > self.table.cluster_version
        try:
            applied = self.table.apply(entry)
            self._record_applied(index)
            if raises:
                _log.info("the cluster version is now %d", entry.raises_to)
                self.allows_fast_paths = entry.raises_to >= LATENCY_OPTIMISATIONS_LEVEL
            if entry.stamp.term == self._term and entry.stamp.now_ms == self._composed_ms:
                self._composed_ms = None
                self._delay_next_expiry_entry()
            for origin, number, outcome in applied.outcomes:
                if origin == self._origin:
                    self._resolve(number, outcome)
            if self.table.access.changes != self._access_changes:
                self._notify_access_watchers()
            self.last_entry_woke_remote_waiter = bool(
                applied.turns
            ) and self._notify_waiters_of_turns(applied.turns)
            if applied.events:
                if self.wants_uncommitted_entries and self._on_events is not None:
                    self._on_events(applied.events)
                for watcher in self._watchers:
                    watcher(index, applied.events)
        except Exception as error:
            raise_entry_failure(index, error)
        return max(len(applied.outcomes), len(applied.events))

    def preview_entry(self, payload: bytes) -> None:
        """Report the releases in an uncommitted entry to the ``on_release`` callback."""
        if self._on_release is None or len(payload) > PREVIEWED_BYTES_MAX:
            return
        try:
            batches = codec.decode_entry(payload).batches
        except codec.FormatError:
            return  # it stops the node only if it is committed
        for batch in batches:
            for _, command in batch.commands:
                plain = command.command if isinstance(command, IdempotentCommand) else command
                if isinstance(plain, ReleaseCommand):
                    self._on_release(plain)

    def _delay_next_expiry_entry(self) -> None:
        """Delay the next expiry entry if the last entry could not process all due expiries."""
        expiry_ms = self.table.next_expiry_ms()
        if expiry_ms is not None and expiry_ms <= self.table.now_ms:
            self._rests_until_ms = self._cluster_clock.now_ms() + EXPIRY_ENTRY_PAUSE_MS

    def _notify_waiters_of_turns(self, turns: Sequence[WaiterNotification]) -> bool:
        """Notify this process's waiters of their turns; return whether other processes had any."""
        mine = [turn for turn in turns if turn.origin == self._origin]
        if mine and self._on_turns is not None:
            self._on_turns(mine)
        return len(mine) < len(turns)

    def on_batch_refused(self, batch_number: int) -> None:
        self._refused(batch_number)

    def freeze(self) -> FrozenState:
        return self.table.freeze()

    def load(self, index: int, chunks: Iterator[bytes]) -> None:
        """Replace the state by a snapshot that was taken at log index ``index``.

        Raises:
            FormatError: The chunks are damaged; the state is as it was before.

        """
        self.install_state(index, self.decode(chunks))

    def decode(self, chunks: Iterator[bytes]) -> object:
        """Decode a snapshot for :meth:`install_state`; this may run in another thread.

        Raises:
            FormatError: The chunks are damaged.

        """
        return LockTable.load(chunks, supported=self.supported)

    def install_state(self, index: int, state: object) -> Callable[[], None] | None:
        """Install a decoded state; return a function that frees the old one if that is large."""
        assert isinstance(state, LockTable)
        assert not self.is_leading
        assert index >= self.applied_index
        old = [self.table]
        self.table = state
        self.allows_fast_paths = state.cluster_version >= LATENCY_OPTIMISATIONS_LEVEL
        self._chains.clear()
        self._record_applied(index)
        for adopted in self._on_adopted:
            adopted()
        self._notify_access_watchers()
        return (
            (lambda: _free_table_incrementally(old))
            if old[0].lease_count > LOCKS_FREED_AT_ONCE_MAX
            else None
        )

    def subscribe_to_waiter_updates(
        self,
        on_turns: Callable[[Sequence[WaiterNotification]], None],
        on_snapshot_installed: Callable[[], None],
        on_release: Callable[[ReleaseCommand], None] | None = None,
        on_events: Callable[[Sequence[Event]], None] | None = None,
    ) -> None:
        """Call ``on_turns`` whenever a waiter of this process may claim its lock or stops waiting.

        Args:
            on_turns: Called after the outcomes of the same entry; it must not raise.
            on_snapshot_installed: Called when the state was replaced, as turns may be missed.
            on_release: Called, while ``wants_uncommitted_entries``, with releases that are not
                committed yet.
            on_events: Called, while ``wants_uncommitted_entries``, with the events of each applied
                entry.

        """
        assert self._on_turns is None
        self._on_turns, self._on_release, self._on_events = on_turns, on_release, on_events
        self._on_adopted.append(on_snapshot_installed)

    def watch_access(self, callback: Callable[[], None]) -> None:
        """Call ``callback`` whenever the rights of access tokens may have changed."""
        self._on_access.append(callback)

    def _notify_access_watchers(self) -> None:
        self._access_changes = self.table.access.changes
        self.has_tokens = self._expects_identities or len(self.table.access) > 0
        for callback in self._on_access:
            callback()

    def subscribe_to_events(
        self, watcher: EventCallback, on_snapshot_installed: Callable[[], None] | None = None
    ) -> None:
        """Call ``watcher`` with the events of every entry from now on.

        Args:
            watcher: Not called for the events contained in an installed snapshot.
            on_snapshot_installed: Called after a snapshot replaces ``table``; it must not raise.

        """
        assert len(self._watchers) < WATCHERS_MAX
        self._watchers.append(watcher)
        if on_snapshot_installed is not None:
            self._on_adopted.append(on_snapshot_installed)

    def _record_applied(self, index: int) -> None:
        self.applied_index = index
        self.has_lock_waiters = bool(self.table.waiters.queues)
        self._applied_s = self._clock.monotonic()
        self._chains.append((index, self.table.chain))

    # Reading the lock table

    def now_ms(self) -> int:
        if self.is_leading:
            return self._cluster_clock.now_ms()
        return self.table.now_ms + int((self._clock.monotonic() - self._applied_s) * 1_000)

    def wall_ms(self) -> int:
        """Return this node's wall time; leases do not depend on it."""
        return self._clock.wall_ms()

    def last_entry_age_ms(self) -> int:
        """Return the wall-clock age of the last applied entry in milliseconds, at least 0.

        An estimate for display: the clocks of two machines may differ.
        """
        return max(0, self._clock.wall_ms() - self.table.wall_offset_ms - self.table.now_ms)

    def state_digest_at(self, index: int) -> bytes | None:
        """Return the state digest as of log index ``index``; None if it is no longer retained.

        Entries internal to consensus do not change the table, so they have the digest of the
        preceding entry.

        Args:
            index: At most what consensus has applied on this node.

        """
        for known, chain in reversed(self._chains):
            if known <= index:
                return chain
        return None


def _free_table_incrementally(tables: list[LockTable]) -> None:
    """Free a large table in small steps; freeing it at once would block the event loop."""
    frozen = tables.pop().freeze()  # outlives the table, and frees what is left part by part
    del frozen
