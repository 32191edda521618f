"""A request that arrives while a plain one is served. This needs private parts of aiohttp."""

import asyncio

import pytest

from gorilla.api.http import plain_connection
from tests.support.api.server import raw_connection, read_raw, running_api, until
from tests.support.service.node import Fate

BODY = '{"owner":"anna","timeout":30}'


def acquire(lock: str) -> bytes:
    head = f"POST /api/v1/locks/{lock} HTTP/1.1\r\nHost: x\r\nContent-Length: {len(BODY)}"
    return f"{head}\r\n\r\n{BODY}".encode()


@pytest.mark.parametrize("bytes_max", [10_000, 10], ids=["reading goes on", "reading pauses"])
async def test_it_is_answered_next(monkeypatch, bytes_max) -> None:
    kept = []
    put_off = plain_connection.PlainServing._put_off

    def watched(connection, data):
        kept.append(data)
        put_off(connection, data)

    monkeypatch.setattr(plain_connection.PlainServing, "_put_off", watched)
    monkeypatch.setattr(plain_connection, "LATER_BYTES_MAX", bytes_max)
    async with running_api() as api, raw_connection(api.port) as (reader, writer):
        consensus = api.node.consensus
        usual, consensus.fate = consensus.fate, Fate.DELAY
        writer.write(acquire("first"))
        await until(lambda: consensus.offered)
        writer.write(acquire("second"))
        await until(lambda: kept)

        consensus.fate = usual
        consensus.deliver_delayed()
        writer.write(acquire("third"))

        async with asyncio.timeout(10):
            names = [(await read_raw(reader)).json["resource"] for _ in range(3)]
    assert names == ["first", "second", "third"]
