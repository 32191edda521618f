"""Clients that watch the event stream, read it fast or slowly, and resume at other nodes.

As the guide to events describes, each watcher asks the next node for the events after the last one
that it received. Some have a filter; some start from now and some from the first event. Sometimes a
watcher requests an arbitrary event number.
"""

from typing import TYPE_CHECKING

from gorilla.api.events.frames import EventFilter
from gorilla.client.core.events import EventReader
from tests.support.api.streams import EventStreamParser
from tests.support.sim.nodes.streaming import Stream, sample_event_log
from tests.support.sim.record.watch_history import Line, Readiness, Watch

if TYPE_CHECKING:
    from tests.support.sim.world import World

STEP_S = (0.01, 0.08)
"""Range of the interval at which a watcher reads its stream."""
SLOW_STEP_S = (0.1, 0.5)
SLOW_BYTES = 700
"""Bytes that a slow watcher reads each time."""
SILENT_S_MAX = 2.5
"""How long a watcher tolerates a silent stream before it reconnects."""
RECONNECT_DELAY_S = (0.0, 0.4)
"""Range of the pause between two streams."""
RECONNECT_SHARE = 0.006
"""Share of reads after which a watcher reconnects for no reason."""
ARBITRARY_RESUME_SHARE = 0.06
"""Share of requests that resume after an arbitrary event number."""
CATCH_UP_S_MAX = 4.0
"""How long watchers may take to receive the last event once the cluster is healthy."""
PIECE_EVENTS = 8


class Watcher:
    """A client that watches one event stream at a time."""

    def __init__(self, world: "World", name: str) -> None:
        self.name = name
        self._world = world
        self._rng = rng = world.scheduler.random(f"watcher {name}")
        self.wanted = self._choose()
        self.last: int | None = rng.choice((None, 0, 0))
        """The number of the last event received, to resume after; None starts from now."""
        self._is_slow = rng.random() < 0.3
        self._is_steady = False
        self._stream: Stream | None = None
        self._parser, self._reader = EventStreamParser(), EventReader()
        """Two parsers of the stream: one that follows the standard, and the client's."""
        self._heard_at = 0.0
        self._streams = 0

    def begin(self) -> None:
        """Start watching."""
        self._world.scheduler.after(self._rng.uniform(0.0, 1.0), self._step)

    def hurry(self) -> None:
        """From now on, stay connected and read without delay."""
        self._is_slow, self._is_steady = False, True

    def _choose(self) -> EventFilter:
        rng, world = self._rng, self._world
        match rng.randrange(6):
            case 0:
                return EventFilter(prefix=rng.choice(world.resources))
            case 1:
                return EventFilter(owner=f"owner-{rng.randrange(world.profile.clients)}")
            case 2:
                return EventFilter(types=frozenset({"acquired", "released", "member"}))
        return EventFilter()

    def _step(self) -> None:
        stream = self._stream
        if stream is None:
            self._ask()
        else:
            self._read(stream)
        pause_s = SLOW_STEP_S if self._is_slow else STEP_S
        if stream is not None and self._stream is None:
            pause_s = RECONNECT_DELAY_S
        self._world.scheduler.after(self._rng.uniform(*pause_s), self._step)

    def _ask(self) -> None:
        world, rng = self._world, self._rng
        up = [node for node in world.nodes.values() if node.is_up]
        node = rng.choice(up if up and rng.random() < 0.9 else list(world.nodes.values()))
        self._streams += 1
        watch = Watch(
            watcher=self.name,
            number=self._streams,
            node=node.id,
            wanted=self.wanted,
            after=self._after(),
            asked_at=world.scheduler.now,
            is_slow=self._is_slow,
        )
        world.history.watching.watches.append(watch)
        world.scheduler.note("watches", watch)
        self._parser, self._reader = EventStreamParser(), EventReader()
        self._heard_at = world.scheduler.now
        self._stream = Stream(world, node, watch)

    def _after(self) -> int | None:
        if self._rng.random() < ARBITRARY_RESUME_SHARE and not self._is_steady:
            return max(0, (self.last or 0) + self._rng.choice((-20, 1, 3, 200, 100_000)))
        return self.last

    def _read(self, stream: Stream) -> None:
        now = self._world.scheduler.now
        data = stream.read(SLOW_BYTES if self._is_slow else 1 << 20)
        if data:
            self._heard_at = now
        events, told = self._parser.feed(data), self._reader.feed(data)
        if [event.number for event in events] != [one.number for one in told if one.event]:
            self._world.history.mishaps.append(f"the client takes {data!r} for {told}")
        for event in events:
            line = Line(now, event.type, event.number, event.json)
            stream.watch.lines.append(line)
            self._world.happens(f"told: {_kind(line)}")
            self.last = line.number
        if stream.is_closed and not stream.arrived:
            self._stream = None
        elif self._should_reconnect(now):
            stream.leave()
            self._stream = None

    def _should_reconnect(self, now: float) -> bool:
        if now - self._heard_at > SILENT_S_MAX:
            return True
        return not self._is_steady and self._rng.random() < RECONNECT_SHARE


def _kind(line: Line) -> str:
    return f"gap, {line.body['reason']}" if line.kind == "gap" else line.kind


class WatcherGroup:
    """All watchers of a run, and the sampling of the nodes' event logs."""

    def __init__(self, world: "World") -> None:
        self.watchers = [Watcher(world, f"watcher-{n}") for n in range(world.profile.watchers)]
        self._world = world
        self._watching = world.history.watching
        self._watching.remembered_max = world.profile.events_remembered

    def look(self) -> None:
        """Record every node's event log, and whether the node is ready to serve events."""
        for node in self._world.nodes.values() if self.watchers else ():
            log, process = sample_event_log(node, with_events=True), node.process
            if log is not None and process is not None and process.edge is not None:
                is_ready = node.is_paused or process.edge.cluster.readiness().ready
                self._watching.logs.append(log)
                self._watching.looks.append(Readiness(log.at, node.id, node.life, is_ready))

    def catch_up(self) -> None:
        """Wait for every watcher to receive the last event, and record those that don't."""
        scheduler, nodes = self._world.scheduler, self._world.nodes.values()
        last = max((log.last for log in map(sample_event_log, nodes) if log), default=0)
        end = scheduler.now + CATCH_UP_S_MAX
        for one in self.watchers:
            one.hurry()
        while scheduler.now < end and self._behind(last):
            scheduler.run(scheduler.now + STEP_S[1])
        self._watching.late += self._behind(last)

    def _behind(self, last: int) -> list[str]:
        behind = [one for one in self.watchers if one.last is None or one.last < last]
        members = tuple(sorted({node.machine.member.name for node in self._world.nodes.values()}))
        told = {
            node.process.replica.table.members
            for node in self._world.nodes.values()
            if node.process and self.watchers
        }
        wrong = [f"{one} are told as the members, not {members}" for one in told - {members}]
        return [f"{one.name} has had {one.last} of {last}" for one in behind] + sorted(wrong)
