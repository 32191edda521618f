"""Acquires that go straight to a lock service."""

import asyncio
from typing import Any

from gorilla.service.locks.acquire_requests import AcquireRequest
from gorilla.service.locks.service import LockService
from gorilla.service.replication.proposals import IsCallerGone


async def request_lock(
    locks: LockService,
    *,
    lock: str | tuple[str, ...],
    is_any: bool = False,
    hung_up: asyncio.Future[None] | None = None,
    is_gone: IsCallerGone | None = None,
    **fields: Any,
) -> Any:
    """Request a lock and return the outcome. A tuple of names is a group, unless ``is_any``."""
    request = AcquireRequest(
        locks=(lock,) if isinstance(lock, str) else lock,
        is_group=not (is_any or isinstance(lock, str)),
        is_any=is_any,
        **fields,
    )
    return await locks.acquire(request, hung_up, is_gone)
