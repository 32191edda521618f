"""Snapshot transfer to a follower that needs entries which the leader has compacted away.

The transfer bypasses PySyncObj, which would send a whole snapshot in one tick, acknowledge a
snapshot that it failed to load, and replace newer state with older (H1, H10, H11, H36). During a
transfer, PySyncObj sees the follower as disconnected. Both sides count the transfer's messages as
heartbeats. If either side has run out of open files, only heartbeats flow until that is over.
"""

import logging
from collections.abc import Callable, Iterator
from typing import Final

from gorilla.consensus.file_shortage import FileShortage
from gorilla.consensus.ports import BlockingWorkRunner, Message, SendMessage
from gorilla.consensus.remedies import is_out_of_files
from gorilla.consensus.snapshots.format import CorruptSnapshotError, SnapshotMeta
from gorilla.consensus.snapshots.store import (
    Snapshot,
    SnapshotGoneError,
    SnapshotReceiver,
    SnapshotStore,
)

log = logging.getLogger("gorilla.consensus.snapshot_shipping")

CHUNK_BYTES: Final = 256 * 1024
WINDOW_BYTES: Final = 4 * CHUNK_BYTES


class _Transfer:
    def __init__(self, snapshot: Snapshot) -> None:
        self.snapshot = snapshot
        self.sent = 0
        self.acked = 0
        self.last_sent_at = float("-inf")


class SnapshotSender:
    """The leader's side: sends its newest snapshot to followers that need one."""

    def __init__(
        self,
        store: SnapshotStore,
        send: SendMessage,
        heartbeat_s: float,
        offload: BlockingWorkRunner,
    ) -> None:
        """Send snapshots from ``store``, with a message at least every ``heartbeat_s`` seconds.

        ``offload`` runs the verification of a file that may be damaged.
        """
        self._store = store
        self._send = send
        self._heartbeat_s = heartbeat_s
        self._offload = offload
        self._is_reverifying = False
        self._shortage = FileShortage(log, "sending a snapshot")
        self._transfers: dict[str, _Transfer] = {}

    def start_transfer(self, peer: str) -> bool:
        """Start a transfer to ``peer``; returns False when there is no snapshot to send."""
        snapshot = self._store.latest()
        if snapshot is None:
            return False
        log.info("sending snapshot %d to %s (%d bytes)", snapshot.meta.index, peer, snapshot.size)
        self._transfers[peer] = _Transfer(snapshot)
        return True

    def restart_if_outdated(self, peer: str, index: int) -> None:
        """Restart the transfer if the follower, at ``index``, is past the snapshot being sent.

        The log was compacted again in the meantime, so the follower needs the newer snapshot.
        """
        transfer = self._transfers.get(peer)
        if transfer is not None and transfer.snapshot.meta.index <= index:
            self.start_transfer(peer)

    def drop(self, peer: str) -> None:
        """End the transfer to ``peer``, finished or not."""
        self._transfers.pop(peer, None)

    def clear(self) -> None:
        """End all snapshot transfers, because this node is no longer the leader."""
        self._transfers.clear()

    def send_due_chunks(self, now: float, term: int) -> None:
        """Send the chunks that each transfer's window allows, or a heartbeat if it is idle."""
        for peer in list(self._transfers):
            try:
                self._advance(peer, self._transfers[peer], now, term)
            except SnapshotGoneError:  # a newer snapshot has taken its place meanwhile
                self.start_transfer(peer)

    def _advance(self, peer: str, transfer: _Transfer, now: float, term: int) -> None:
        try:
            self._fill_window(peer, transfer, now, term)
        except OSError as error:
            self._shortage.tolerate(error)
        if now - transfer.last_sent_at >= self._heartbeat_s:
            self._send_chunk(peer, transfer, term, b"")
            transfer.last_sent_at = now

    def _fill_window(self, peer: str, transfer: _Transfer, now: float, term: int) -> None:
        limit = min(transfer.snapshot.size, transfer.acked + WINDOW_BYTES)
        while transfer.sent < limit:
            size = min(CHUNK_BYTES, limit - transfer.sent)
            self._send_chunk(peer, transfer, term, transfer.snapshot.read(transfer.sent, size))
            transfer.sent += size
            transfer.last_sent_at = now

    def _send_chunk(self, peer: str, transfer: _Transfer, term: int, data: bytes) -> None:
        self._send(
            peer,
            {
                "type": "install",
                "term": term,
                "index": transfer.snapshot.meta.index,
                "total": transfer.snapshot.size,
                "offset": transfer.sent,
                "data": data,
            },
        )

    def handle_ack(self, peer: str, message: Message) -> None:
        """Record a follower's transfer progress, or rewind to the offset that it requests."""
        transfer = self._transfers.get(peer)
        if transfer is None or message["index"] != transfer.snapshot.meta.index:
            return
        wanted = message["offset"]
        if message["again"]:
            if not wanted and transfer.sent == transfer.snapshot.size:
                self._reverify_snapshot(transfer.snapshot)
            transfer.sent = transfer.acked = min(wanted, transfer.snapshot.size)
        else:
            transfer.acked = max(transfer.acked, min(wanted, transfer.sent))

    def _reverify_snapshot(self, snapshot: Snapshot) -> None:
        """Verify a snapshot file again, after a follower received all of it and rejected it.

        A damaged file stops this node: it would be resent forever, and is useless for a restart.
        """
        if self._is_reverifying:
            return
        self._is_reverifying = True

        def verify() -> None:
            self._store.verify(snapshot.name, snapshot.size)

        def done(error: BaseException | None) -> None:
            self._is_reverifying = False
            was_replaced = isinstance(error, FileNotFoundError)
            if error is not None and not (was_replaced or is_out_of_files(error)):
                raise error

        self._offload(verify, done)


class SnapshotInstaller:
    """The follower's side of a snapshot transfer: receives, verifies, decodes and installs it.

    Verification and decoding run off the event loop, on a file that is not published yet, so the
    node continues with its current state in the meantime (H39).
    """

    def __init__(
        self,
        store: SnapshotStore,
        offload: BlockingWorkRunner,
        send: SendMessage,
        decode: Callable[[Iterator[bytes]], object],
        install: Callable[[SnapshotMeta, SnapshotReceiver, object], None],
    ) -> None:
        """Receive snapshots into ``store``.

        Args:
            store: The local snapshots.
            offload: Runs ``decode`` and the verification.
            send: Sends acknowledgements to the leader.
            decode: Decodes the state from a snapshot's chunks; called off the event loop.
            install: Gets a verified snapshot, to publish or to abort, and its decoded state.

        """
        self._store = store
        self._offload = offload
        self._send = send
        self._decode = decode
        self._install = install
        self._receiver: SnapshotReceiver | None = None
        self._source: tuple[str, int, int] = ("", 0, 0)
        """Sender, index and size of the snapshot being received; other chunks restart the
        transfer."""
        self._offset = 0
        self._is_finishing = False
        self._shortage = FileShortage(log, "receiving a snapshot")

    def receive(self, peer: str, message: Message) -> None:
        """Store one snapshot chunk, and acknowledge how many bytes have arrived."""
        source = (peer, message["index"], message["total"])
        if self._is_finishing:
            self._acknowledge(peer, message, needs_resend=False)
            return
        if self._receiver is None or source != self._source:
            self._begin(source)
        if self._receiver is None:
            # Asking for the chunks again would make the leader resend them without a pause.
            self._acknowledge(peer, message, needs_resend=False)
            return
        data, needs_resend = message["data"], False
        if data and message["offset"] == self._offset:
            self._receiver.write(message["offset"], data)
            self._offset += len(data)
        elif message["offset"] > self._offset:
            needs_resend = True
        self._acknowledge(peer, message, needs_resend=needs_resend)
        if self._offset == message["total"]:
            self._finish()

    def _begin(self, source: tuple[str, int, int]) -> None:
        self.abort()
        _, _, total = self._source = source
        self._offset = 0
        try:
            self._receiver = self._store.receive(total)
        except OSError as error:
            self._shortage.tolerate(error)

    def _acknowledge(self, peer: str, message: Message, *, needs_resend: bool) -> None:
        is_this = (peer, message["index"], message["total"]) == self._source
        self._send(
            peer,
            {
                "type": "installing",
                "term": message["term"],
                "index": message["index"],
                "offset": self._offset if is_this else 0,
                "again": needs_resend,
            },
        )

    def _finish(self) -> None:
        receiver = self._receiver
        assert receiver is not None
        self._is_finishing = True
        found: list[tuple[SnapshotMeta, object]] = []

        def prepare() -> None:
            meta = receiver.verify()
            found.append((meta, self._decode(receiver.chunks())))

        def done(error: BaseException | None) -> None:
            self._is_finishing = False
            self._receiver = None
            if error is None:
                meta, state = found.pop()
                self._install(meta, receiver, state)
            elif isinstance(error, CorruptSnapshotError):
                log.error(
                    "the snapshot that %s sent is damaged at byte %d: %s",
                    self._source[0],
                    error.offset,
                    error.problem,
                )
            else:
                self._shortage.tolerate(error)
                receiver.abort()

        self._offload(prepare, done)

    def publish(self, receiver: SnapshotReceiver) -> bool:
        """Publish a verified snapshot; return False if it was discarded for a lack of files."""
        try:
            receiver.publish()
        except OSError as error:
            self._shortage.tolerate(error)
            return False
        return True

    def abort(self) -> None:
        """Discard the partly received snapshot."""
        receiver, self._receiver = self._receiver, None
        if receiver is not None and not self._is_finishing:
            receiver.abort()
