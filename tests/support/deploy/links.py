"""Clusters with broken links, on which ``update.sh`` and the chart's hook must agree."""

from typing import NamedTuple


class LinkedPods(NamedTuple):
    """Pods are named by their ordinals. All of them pass their probes, unless ``unready``."""

    links: tuple[int | None, ...]
    """The number of links that each node reports, or ``None`` if it doesn't respond."""
    outdated: str
    evicted: int | None
    """The pod that the update must evict next, if any."""
    leader: int = 0
    unready: str = ""


LINK_CASES = {
    "all are linked": LinkedPods((2, 2, 2), "012", evicted=2),
    "a single node": LinkedPods((0,), "0", evicted=0),
    "new pods are linked only to the old leader": LinkedPods((2, 1, 1), "0", evicted=None),
    "the rollback of those pods": LinkedPods((2, 1, 1), "12", evicted=2),
    "the last pod links the others": LinkedPods((1, 1, 2), "012", evicted=1, leader=2),
    "a dead machine looks ready": LinkedPods((1, None, 1), "012", evicted=None),
    "its peers have not noticed either": LinkedPods((2, None, 2), "02", evicted=None),
    "a hung pod": LinkedPods((1, None, 1), "012", evicted=1, unready="1"),
    "a silent leader": LinkedPods((None, 1, 1), "012", evicted=None, unready="0"),
    "two others of five are not linked": LinkedPods((4, 4, 4, 3, 3), "012", evicted=None),
}
