"""Watches a running cluster from outside, through its API, and reports who leads."""

import asyncio
import contextlib
from collections.abc import Callable, Mapping, Sequence
from typing import Final

import msgspec

from gorilla.config import ClusterConfig
from gorilla.daemon.local_client import LocalClient, url_of
from gorilla.shell import quoted

POLL_S: Final = 0.5
ANSWER_TIMEOUT_S: Final = 2.0
LEADERLESS_S: Final = 15.0
"""Time without a leader after which this is reported (seconds)."""


class _Leader(msgspec.Struct, frozen=True):
    name: str


class _Cluster(msgspec.Struct, frozen=True):
    """The fields that are read from ``GET /api/v1/cluster``."""

    term: int
    leader: _Leader | None


async def watch_cluster(
    config: ClusterConfig,
    tell: Callable[[str], None],
    stop: asyncio.Event,
    pids: Callable[[], Mapping[str, int]] = dict,
) -> None:
    """Report the first leader (with the addresses to open) and each later one, until ``stop``."""
    loop = asyncio.get_running_loop()
    known: tuple[str, int] | None = None
    heard_s = loop.time()
    clients = [LocalClient(config, member) for member in config.members]
    while not stop.is_set():
        seen = await _leader(clients)
        if seen is not None:
            heard_s = loop.time()
            if known is None:
                welcome(config, seen, tell, pids())
            elif seen != known:
                tell(f"{seen[0]} leads now (term {seen[1]})")
            known = seen
        elif loop.time() - heard_s > LEADERLESS_S:
            heard_s = loop.time()
            tell(f"no leader for {LEADERLESS_S:.0f} s; the log lines of the nodes say why")
        with contextlib.suppress(TimeoutError):
            await asyncio.wait_for(stop.wait(), POLL_S)


async def _leader(clients: Sequence[LocalClient]) -> tuple[str, int] | None:
    """Return the name and the term of the newest leader that any node knows."""
    answers = await asyncio.gather(
        *(client.look("/api/v1/cluster", _Cluster, ANSWER_TIMEOUT_S) for client in clients)
    )
    known = [(a.term, a.leader.name) for a in answers if a is not None and a.leader is not None]
    if not known:
        return None
    term, name = max(known)
    return name, term


def welcome(
    config: ClusterConfig,
    leader: tuple[str, int],
    tell: Callable[[str], None],
    pids: Mapping[str, int] | None = None,
) -> None:
    """Report the first leader, the addresses to open, and the process of each running node."""
    members = config.members
    urls = [url_of(config, member) for member in members]
    tell(f"ready: {leader[0]} leads {len(members)} nodes (term {leader[1]})")
    width = max(len(member.name) for member in members)
    for member, url in zip(members, urls, strict=True):
        process = f"   pid {pids[member.name]}" if pids and member.name in pids else ""
        tell(f"  {member.name:<{width}}   {url}/{process}")
    # Clients ask only the first node by default: they can't know that the others belong to it.
    tell(f"in other terminals: export GORILLA_ENDPOINTS={quoted(','.join(urls))}")
    if config.tls.required:
        tell("and GORILLA_CA_FILE, if this machine does not trust the nodes' certificates")
    demo = quoted(f"{urls[0]}/api/v1/locks/demo")
    tell(f"try: curl -X POST {demo} -H 'Content-Type: application/json' \\")
    tell("""       -d '{"owner": "me", "timeout": 60, "reuse": false}'""")
    tell("Ctrl-C stops everything; the locks are still there at the next start")
