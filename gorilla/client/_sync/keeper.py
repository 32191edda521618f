"""Background extensions of the blocking client: a timer thread, and thread pools for jobs.

All threads are daemon threads that exit when idle. ``concurrent.futures`` offers neither, and would
keep a program from exiting while a request or a callback hangs.
"""

import contextlib
import os
import queue  # gevent may replace its classes after this import, as with gunicorn --preload
import threading
from collections.abc import Callable, Sequence
from contextvars import Context
from functools import partial
from math import inf
from typing import ClassVar, Final
from weakref import ref

from typing_extensions import override

from gorilla.client.core.cleanup import JobCoroutine
from gorilla.client.core.clock import now_s
from gorilla.client.core.keeper import KeeperJob, LeaseKeeper, preload_lazy_modules
from gorilla.client.core.ports import run_now
from gorilla.client.core.retry import Requester
from gorilla.client.log import log
from gorilla.client.transports.latches import Latch

POOL_STALL_CHECK_INTERVAL_S: Final = 0.01
"""Seconds between checks of whether a pool with queued jobs needs more threads."""

NONBLOCKING_JOB_S_MAX: Final = 0.001
"""Jobs shorter than this many seconds count as non-blocking, so more threads would not help."""

THREAD_IDLE_TIMEOUT_S: Final = 2.0
"""Idle time after which a pool thread exits (seconds)."""

JOIN_TIMEOUT_S: Final = 1.0
"""Seconds that an exiting ``with`` block waits for a running callback, and that ``close()`` waits
for all threads."""

MODULE_PRELOAD_DELAY_S: Final = 0.25
"""Seconds until the timer imports the modules that only failures and long holds need."""


class ThreadLeaseKeeper(LeaseKeeper):
    preloads_at_once: ClassVar[bool] = True
    """Whether the process's next client imports the lazily loaded modules, before any work begins.
    The command line leaves that to the timer: it must start quickly, and does no busy work."""

    def __init__(self, requester: Requester) -> None:
        super().__init__(requester)
        if self.preloads_at_once:
            preload_lazy_modules()
            ThreadLeaseKeeper.preloads_at_once = False
        self._pid = os.getpid()
        # Unlike the events and conditions of ``threading``, a queue can't be left locked by Ctrl-C.
        self._wakeups: queue.SimpleQueue[None] = queue.SimpleQueue()
        self._is_running = threading.Lock()
        """Held by the timer thread. If two timer threads start at once, the second exits."""
        self._thread: threading.Thread | None = None
        self._is_closed = False
        self._load_at_s: float | None = None
        """When to import the lazily loaded modules, or None if the timer has never run."""
        self._requests = _ThreadPool("gorilla-keeper-request")
        self._callbacks = _ThreadPool("gorilla-keeper-callback")
        self.more_lazy_modules: Sequence[str] = ()
        """Modules of the program to import together with the client's."""
        self._must_preload = False
        """Whether the timer stays until it has imported the modules, even without a hold."""
        requester.before_first_wait = partial(_preload_if_alive, ref(self))

    def preload_soon(self) -> None:
        """Import the lazily loaded modules after a moment, unless the client is closed by then."""
        if self._load_at_s != inf:
            self._must_preload = True
            with contextlib.suppress(RuntimeError):  # no thread can be started; a wait needs none
                self._wake_timer()

    @override
    def _wake_timer(self) -> None:
        self._wakeups.put(None)
        if not self._is_running.locked() and os.getpid() == self._pid:
            threading.Thread(target=self._run, name="gorilla-keeper", daemon=True).start()

    def _run(self) -> None:
        # Check again after releasing the mutex: a wakeup that arrived just before the release did
        # not start a new timer thread.
        while not self._wakeups.empty() and self._is_running.acquire(blocking=False):
            try:
                self._thread = threading.current_thread()
                self._tick_until_idle()
            finally:
                self._is_running.release()

    def _tick_until_idle(self) -> None:
        while True:
            for _ in range(self._wakeups.qsize()):
                self._wakeups.get()
            pause_s = self._tick()
            if self._requests.grow() | self._callbacks.grow():
                pause_s = min(pause_s or POOL_STALL_CHECK_INTERVAL_S, POOL_STALL_CHECK_INTERVAL_S)
            elif pause_s is None:
                if self._is_closed or not self._must_preload or self._load_at_s == inf:
                    return
                pause_s = MODULE_PRELOAD_DELAY_S
            elif self._is_closed and not self._timers:
                continue
            with contextlib.suppress(queue.Empty):
                self._wakeups.get(timeout=min(pause_s, self._preload_modules_when_due()))

    def _preload_modules_when_due(self) -> float:
        """Import the lazily loaded modules when due; return the seconds until then, or inf."""
        if self._load_at_s is None:
            self._load_at_s = now_s() + MODULE_PRELOAD_DELAY_S
        if (left_s := self._load_at_s - now_s()) > 0:
            return left_s
        self._load_at_s = inf
        preload_lazy_modules(self.more_lazy_modules, lambda: self._is_closed)
        return 0.0

    @override
    def _start_job(
        self,
        work: Callable[[], JobCoroutine],
        done: Callable[[], None],
        context: Context | None,
        *,
        is_callback: bool,
    ) -> KeeperJob:
        job = _ThreadJob(work, done)
        (self._callbacks if is_callback else self._requests).jobs.put(job)
        if threading.current_thread() is not self._thread:
            self._wake_timer()
        return job

    @override
    async def gather(self, jobs: Sequence[Callable[[], JobCoroutine]]) -> None:
        # Run sequentially: a client is often closed at exit, when threads can no longer be started.
        for work in jobs:
            await work()

    @override
    async def close(self) -> None:
        if os.getpid() != self._pid:
            return
        self._is_closed = True
        self._wakeups.put(None)
        until_s = now_s() + JOIN_TIMEOUT_S
        _join_threads([] if self._thread is None else [self._thread], until_s)
        # An attempt on a leftover may be connecting, which can't be aborted; it sends nothing more.
        job = self._leftover_job
        abandoned = job.thread if isinstance(job, _ThreadJob) else None
        threads = [*self._requests.stop(), *self._callbacks.stop()]
        _join_threads([thread for thread in threads if thread is not abandoned], until_s)
        if self._is_running.locked():  # the last requests may have restarted the timer
            _join_threads([] if self._thread is None else [self._thread], until_s)


def _preload_if_alive(keeper: ref[ThreadLeaseKeeper]) -> None:
    if (alive := keeper()) is not None:
        alive.preload_soon()


class _ThreadJob(KeeperJob):
    def __init__(self, work: Callable[[], JobCoroutine], done: Callable[[], None]) -> None:
        self._work = work
        self._done = done
        self.thread: threading.Thread | None = None
        self._has_ended = Latch()

    def run(self) -> None:
        self.thread = threading.current_thread()
        try:
            Context().run(run_now, self._work())  # isolated from the thread's previous job
        except Exception:
            log.exception("a job of the keeper failed")
        finally:
            self._has_ended.set()
            with contextlib.suppress(RuntimeError):  # no thread can be started at exit
                self._done()
            del self._work, self._done

    @override
    def cancel(self) -> None:
        """Do nothing: a thread can't be interrupted."""

    @override
    async def join(self) -> None:
        if self.thread is not threading.current_thread():
            self._has_ended.wait(JOIN_TIMEOUT_S)


class _ThreadPool:
    """A thread pool that has one thread while jobs are quick, and grows when they block."""

    def __init__(self, name: str) -> None:
        self.jobs: queue.SimpleQueue[_ThreadJob | None] = queue.SimpleQueue()
        self._name = name
        self._threads: set[threading.Thread] = set()
        self._busy: set[threading.Thread] = set()
        self._checked_s: float | None = None
        """When the pool's progress was last checked, or queued jobs were first seen."""
        self._taken = 0
        """Approximate number of jobs that were started since ``_checked_s``."""

    def grow(self) -> bool:
        """Add threads if jobs are stalled; return whether any are queued. Timer thread only."""
        waiting = self.jobs.qsize()
        if not waiting:
            self._checked_s = None
            return False
        if self._is_falling_behind(waiting) or not self._threads:
            # Double the pool, so that ten steps are enough for a thousand blocking jobs.
            for _ in range(min(waiting, max(1, len(self._threads)))):
                if not self._add_thread():
                    break
        return True

    def _is_falling_behind(self, waiting: int) -> bool:
        """Return whether all threads are blocked, and the queue exceeds the recent job starts."""
        at_s, checked_s, taken = now_s(), self._checked_s, self._taken
        if checked_s is not None and at_s - checked_s < POOL_STALL_CHECK_INTERVAL_S:
            return False
        self._checked_s, self._taken = at_s, 0
        threads = len(self._threads)
        if checked_s is None or len(self._busy) < threads or waiting <= taken:
            return False
        return taken * NONBLOCKING_JOB_S_MAX < (at_s - checked_s) * threads

    def _add_thread(self) -> bool:
        thread = threading.Thread(target=self._run_worker, name=self._name, daemon=True)
        self._threads.add(thread)
        try:
            thread.start()
        except RuntimeError:
            # The system's thread limit is reached, or the interpreter is shutting down.
            self._threads.discard(thread)
            if not self._threads:
                self._run_next(timeout_s=0.0)
            return False
        return True

    def _run_worker(self) -> None:
        try:
            while self._run_next(THREAD_IDLE_TIMEOUT_S):
                pass
        finally:
            self._threads.discard(threading.current_thread())

    def _run_next(self, timeout_s: float) -> bool:
        try:
            job = self.jobs.get(timeout=timeout_s)
        except queue.Empty:
            return False
        if job is None:
            return False
        self._taken += 1
        self._busy.add(threading.current_thread())
        try:
            job.run()
        finally:
            self._busy.discard(threading.current_thread())
        return True

    def stop(self) -> list[threading.Thread]:
        """Make the threads exit after the queued jobs, and return the threads."""
        threads = list(self._threads)
        for _ in threads:
            self.jobs.put(None)
        return threads


def _join_threads(threads: Sequence[threading.Thread], until_s: float) -> None:
    for thread in threads:
        if thread.is_alive() and thread is not threading.current_thread():
            thread.join(max(0.0, until_s - now_s()))
