"""Helpers that reserve and inspect queue positions on an in-memory node."""

from typing import Any

from gorilla.domain import limits
from tests.support.service.acquiring import request_lock
from tests.support.service.node import Node, acquired

KEEP_MS = limits.QUEUE_RESERVATION_MS_MAX


def queue(node: Node, lock: str = "db") -> list[str]:
    return [waiter.holder for waiter in node.replica.table.waiters.queue(lock).values()]


async def held(node: Node, lock: str = "db", ttl_ms: int = 1_000_000) -> str:
    granted = await request_lock(node.locks, lock=lock, holder="ann", ttl_ms=ttl_ms)
    return granted.lease.secret


async def asked(node: Node, holder: str, wait_ms: int = 2_000, **more: Any) -> Any:
    """Wait for a lock, and reserve the queue position afterwards."""
    return await acquired(node, holder, wait_ms=wait_ms, keep_ms=KEEP_MS, **more)
