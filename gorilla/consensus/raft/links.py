"""The engine's view of its connections to the other members."""

from collections.abc import Callable


class ConnectedPeers:
    """The connected members, each with its last contact, software version and drain state."""

    def __init__(self, clock: Callable[[], float]) -> None:
        """Measure time with ``clock`` (seconds), which includes this node's pauses."""
        self._clock = clock
        self._heard: dict[str, float] = {}
        self.versions: dict[str, str] = {}
        self.levels: dict[str, int] = {}
        self.drained: set[str] = set()
        """Members that report that an operator drained them."""

    def add_connection(self, peer: str, version: str | None, level: int) -> None:
        self._heard[peer] = self._clock()
        self.levels[peer] = level
        if version is not None:
            self.versions[peer] = version

    def remove_connection(self, peer: str) -> None:
        self._heard.pop(peer, None)
        self.drained.discard(peer)

    def record_contact(self, peer: str, now: float) -> None:
        if peer in self._heard:
            self._heard[peer] = now

    def seconds_since_contact(self, peer: str) -> float | None:
        """Return the seconds since the last message from ``peer``, or None if not connected."""
        heard = self._heard.get(peer)
        return None if heard is None else self._clock() - heard

    def __contains__(self, peer: object) -> bool:
        return peer in self._heard
