"""The rules of a life. The table's rule for checkpoints assumes one block at a time."""

from collections.abc import Iterator

from tests.support.conformance import oracle
from tests.support.conformance.history import Call
from tests.support.conformance.lives import promises
from tests.support.conformance.lives.history import LifeHistory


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
    **{
        name: oracle.SAFETY[name]
        for name in ("1 overlap", "3 success after loss", "4 label", "6 error", "11 batch")
    },
    "5 checkpoint": _checkpoint_stays,
    "12 healthy holder": promises.healthy_holders_keep_their_locks,
    "13 unused grant": promises.unused_grants_are_released,
    "14 session": promises.sessions_end_after_their_blocks,
}
EXPECTED = ("leaves a dead pool",)
"""Of a life that was played to its end. It implies that the last block has worked."""


def judge(history: LifeHistory, *, is_complete: bool = True) -> list[oracle.Violation]:
    return sorted(oracle.judge(history, EXPECTED if is_complete else (), RULES))
