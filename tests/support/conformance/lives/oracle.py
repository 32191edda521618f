"""The six guarantees, for a life. Two rules of the table assume one block at a time, or speed."""

from collections.abc import Iterator

from tests.support.conformance import oracle
from tests.support.conformance.history import Call
from tests.support.conformance.lives.history import LifeHistory


def _no_start_at_zero(history: LifeHistory) -> Iterator[str]:
    """A lease may end between the client's check and the first sample, so it must be over before.

    It surely is if each response so far took longer than a lease.
    """
    for block in history.blocks:
        if block.started is None or block.samples[0][1] != 0:
            continue
        sent = (one for one in history.exchanges_of(block) if one.at < block.started)
        heard = [one for one in sent if one.took_effect and one.delivered and one.phase != "other"]
        if all(one.delivered - one.at > history.lease_s for one in heard):
            yield f"{block.name} started with remaining() at 0"


def _checkpoint_stays(history: LifeHistory) -> Iterator[str]:
    """The saved values rise, so a read must have the last acknowledged one, or a later one."""
    saves = {resource: [] for resource in history.resources}
    reads = [(resource, float("inf"), value) for resource, value in history.checkpoints.items()]
    for block in history.blocks:
        if block.started is not None and (granted := history.grants_of(block)) and not block.room:
            saves[min(granted)] += [call for call in block.calls if call.phase == "save"]
            reads.append((min(granted), block.began, block.checkpoint))
    for resource, at, value in reads:
        possible = _possible_values(saves[resource], at)
        if value not in possible:
            yield f"the checkpoint of {resource} was {value!r}, not one of {possible}"


def _possible_values(saves: list[Call], at: float) -> list[int | None]:
    last = max((one.value for one in saves if one.is_acknowledged and one.ended < at), default=0)
    return [one.value for one in saves if one.value >= last] + ([] if last else [None])


RULES = {
    name: oracle.SAFETY[name]
    for name in ("1 overlap", "3 success after loss", "4 label", "6 error")
} | {"2 start at 0": _no_start_at_zero, "5 checkpoint": _checkpoint_stays}
EXPECTED = ("leaves a dead pool",)
"""Of a life that was played to its end. It implies that the last block has worked."""


def judge(history: LifeHistory, *, is_complete: bool = True) -> list[oracle.Violation]:
    return sorted(oracle.judge(history, EXPECTED if is_complete else (), RULES))
