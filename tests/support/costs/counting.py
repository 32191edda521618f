"""Counts what all nodes of a cluster do for an acquire and its release.

The cluster consists of whole nodes (``tests.support.virtual``) and the load is always the same, so
the same code gives the same figures on a slow machine as on a fast one.
"""

import cProfile
import functools
import sys
from collections import Counter
from pathlib import Path
from types import CodeType

import msgspec

import gorilla
from gorilla.consensus.journal import Journal
from gorilla.consensus.peers.link import FRAME_BYTES_MAX, FrameDecoder
from gorilla.consensus.raft.engine import Engine
from tests.support.costs.loads import Crowd, Load
from tests.support.sim.patching import without_collector
from tests.support.virtual.nodes import VirtualCluster

NODES = ("n1", "n2", "n3")
ONE_WAY_S = 0.0001
WARM_UP = 3
"""Cycles before anything is counted: a first time costs more."""
RECORDED_S = 2.0
"""Time after which the history has been written."""
PACKAGE = Path(gorilla.__file__).parent
INLINED = {"<listcomp>", "<dictcomp>", "<setcomp>"}
"""Comprehensions, which are function calls in Python 3.11 but inlined in later versions."""


class Cost(msgspec.Struct, frozen=True):
    """The cost of one acquire and its release, summed over all nodes."""

    figures: dict[str, float]
    parts: dict[str, float]
    """The breakdown of the figures: messages by type, and calls by Gorilla's function. Calls of C
    functions count for their caller."""


def count(load: Load) -> Cost:
    """Run a load, and return its cost per cycle."""
    profile = cProfile.Profile()
    _clear_caches()
    with VirtualCluster(NODES, lambda *_: ONE_WAY_S, has_history=load.has_history) as cluster:
        crowd = Crowd(cluster, load)
        crowd.work(WARM_UP)
        _reset_counters(cluster)
        with without_collector():
            profile.enable()
            crowd.work(load.cycles)
            if load.has_history:
                cluster.scheduler.run(cluster.scheduler.now + RECORDED_S)
            profile.disable()
        figures, messages = _figures(cluster), _messages(cluster)
    runs, calls = _calls(profile)
    figures["log entries"] = runs[Journal.add.__code__] // len(NODES)
    figures["turns of the engine"] = runs[Engine.run_iteration.__code__]
    figures["calls of functions"] = calls.total()
    figures["messages between nodes"] = messages.total()
    cycles = load.clients * load.cycles
    return Cost(_per_cycle(figures, cycles), _per_cycle(messages + calls, cycles))


def _clear_caches() -> None:
    """Forget what earlier runs left in bounded caches: they have seen the same "random" keys."""
    cached = type(functools.lru_cache(len))
    modules = [module for name, module in sys.modules.items() if name.startswith("gorilla.")]
    for value in [value for module in modules for value in vars(module).values()]:
        if type(value) is cached and value.cache_info().maxsize:
            value.cache_clear()


def _per_cycle(total: Counter[str], cycles: int) -> dict[str, float]:
    return {name: round(number / cycles, 3) for name, number in total.items()}


def _reset_counters(cluster: VirtualCluster) -> None:
    cluster.net.written.clear()
    for node in cluster.nodes.values():
        node.disk.syncs = node.machine.loop.timers = 0


def _figures(cluster: VirtualCluster) -> Counter[str]:
    """Return the writes, bytes, syncs and timers since the counters were reset."""
    written, nodes = cluster.net.written, cluster.nodes.values()
    between = [pieces for way, pieces in written.items() if set(way) <= set(NODES)]
    to_clients = [pieces for (_, far), pieces in written.items() if far not in NODES]
    return Counter(
        {
            "writes to nodes": sum(map(len, between)),
            "bytes to nodes": sum(len(piece) for pieces in between for piece in pieces),
            "writes to clients": sum(map(len, to_clients)),
            "syncs of disks": sum(node.disk.syncs for node in nodes),
            "timers": sum(node.machine.loop.timers for node in nodes),
        }
    )


def _messages(cluster: VirtualCluster) -> Counter[str]:
    """Return how many messages nodes sent each other, by type."""
    found = Counter[str]()
    for way, pieces in cluster.net.written.items():
        if set(way) <= set(NODES):
            for message in FrameDecoder(FRAME_BYTES_MAX).messages(b"".join(pieces)):
                found[f"message {message['type']}"] += 1
    return found


def _calls(profile: cProfile.Profile) -> tuple[Counter[CodeType], Counter[str]]:
    """Return how often each of Gorilla's functions ran, and its calls including those into C."""
    runs, calls = Counter[CodeType](), Counter[str]()
    for entry in profile.getstats():
        code = entry.code
        if isinstance(code, CodeType) and Path(code.co_filename).is_relative_to(PACKAGE):
            runs[code] += 0 if code.co_name in INLINED else entry.callcount
            # C functions have no separate profile entry for each caller.
            foreign = sum(one.callcount for one in entry.calls or () if isinstance(one.code, str))
            name = f"{Path(code.co_filename).relative_to(PACKAGE)} {code.co_qualname}"
            calls[name] += runs[code] + foreign
    return runs, calls
