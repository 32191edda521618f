"""Many threads at once: nothing of the library below is in the program's log."""

import asyncio
import logging
import threading

import pytest

from gorilla.client import Client
from gorilla.client.transports.blocking import CONNECTIONS_KEPT
from tests.support.api.server import running_api

THREADS = CONNECTIONS_KEPT + 20


async def test_more_threads_than_connections_are_kept_for_warn_of_nothing(
    caplog: pytest.LogCaptureFixture,
):
    async with running_api() as api:
        client = Client(api.base_url)

        def ask_all_at_once() -> None:
            ready = threading.Barrier(THREADS)

            def ask(number: int) -> None:
                ready.wait(30)
                client.show(f"a/{number}")

            threads = [threading.Thread(target=ask, args=[number]) for number in range(THREADS)]
            for thread in threads:
                thread.start()
            for thread in threads:
                thread.join()
            client.close()

        with caplog.at_level(logging.WARNING):
            await asyncio.to_thread(ask_all_at_once)

    assert caplog.records == []
