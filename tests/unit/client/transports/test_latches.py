"""``Latch``, the thread event that tolerates exceptions from signal handlers."""

import re
import threading
from pathlib import Path

import gorilla.client
from gorilla.client.transports.latches import Latch

UNSAFE = re.compile(
    r"threading\.(Event|Barrier|Semaphore)\(|queue\.(?!Simple)\w*Queue\(|Condition\(\)"
)


def test_latch_wakes_all_waiters_once_it_is_set():
    latch = Latch()
    assert not latch.wait(0.01)
    assert not latch.is_set()
    passed: list[bool] = []
    threads = [threading.Thread(target=lambda: passed.append(latch.wait(30))) for _ in range(4)]
    for thread in threads:
        thread.start()

    latch.set()
    latch.set()

    for thread in threads:
        thread.join(10)
    assert passed == [True] * 4
    assert latch.wait(1e12)


def test_client_avoids_threading_primitives_that_an_interrupt_can_leave_locked():
    own = Path(gorilla.client.__file__).parent

    found = [path.name for path in own.rglob("*.py") if UNSAFE.search(path.read_text())]

    # Each event of a FencingGuard belongs to a single call.
    assert found == ["fencing.py"]
