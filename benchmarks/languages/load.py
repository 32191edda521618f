"""The Python program, with threads or with asyncio; running.py has its protocol.

load.py threads|asyncio gorilla|etcd|etcd-lock CALLERS LOCK WAIT PORT...
"""
# ruff: noqa: PLC0415  only one of the clients is installed where this runs

import asyncio
import contextlib
import itertools
import json
import sys
import time
from concurrent.futures import ThreadPoolExecutor

WAIT_S = 60
LEASE_S = 3600
"""Outlasts a row, so that the leases for etcd's Lock call cost no renewals."""
LEASE_IDS = itertools.count(1)


class Run:
    """What the callers record during one run. Appending to a list is safe for threads."""

    def __init__(self, line):
        seconds, check = line.split()
        self.seconds, self.is_exclusive = float(seconds), check == "exclusive"
        self.cycles, self.failures, self.holders, self.overlaps = [], [], [], []
        self.used_before_s, self.start_s = time.process_time(), time.perf_counter()

    def elapsed_s(self):
        return time.perf_counter() - self.start_s

    def enter(self):
        self.holders.append(True)
        if len(self.holders) > 1:
            self.overlaps.append(True)

    def work(self):
        if self.is_exclusive:
            self.enter()
            time.sleep(0)
            self.holders.pop()

    async def work_async(self):
        if self.is_exclusive:
            self.enter()
            await asyncio.sleep(0)
            self.holders.pop()

    def call(self, lock, name):
        while (began_s := self.elapsed_s()) < self.seconds:
            try:
                with lock(name):
                    self.work()
                self.cycles.append((began_s, self.elapsed_s()))
            except Exception as error:
                self.failures.append(repr(error))

    async def call_async(self, lock, name):
        while (began_s := self.elapsed_s()) < self.seconds:
            try:
                async with lock(name):
                    await self.work_async()
                self.cycles.append((began_s, self.elapsed_s()))
            except Exception as error:
                self.failures.append(repr(error))

    def print_report(self):
        report = {
            "processor_s": time.process_time() - self.used_before_s,
            "cycles": self.cycles,
            "failures": len(self.failures),
            "failure": "".join(self.failures[-1:]),
            "overlaps": len(self.overlaps),
        }
        print(json.dumps(report), flush=True)


def connect_to_gorilla(style, port, wait_s):
    from gorilla.client import AsyncClient, Client

    client = (AsyncClient if style == "asyncio" else Client)(f"http://127.0.0.1:{port}")
    options = {"wait": wait_s} if wait_s else {}
    return lambda name: client.lock(name, timeout=30, **options)


# As context managers, the locks of etcd's clients would run the block even if they weren't granted.
def connect_to_etcd3(port):
    import etcd3

    client = etcd3.client("127.0.0.1", port)

    @contextlib.contextmanager
    def hold(name):
        lock = client.lock(name)
        if not lock.acquire(WAIT_S):
            raise TimeoutError("the lock was not granted")
        yield
        if not lock.release():
            raise RuntimeError("the lock was lost")

    return hold


def connect_to_aetcd(port):
    import aetcd

    client = aetcd.Client("127.0.0.1", port)

    @contextlib.asynccontextmanager
    async def hold(name):
        lock = client.lock(name.encode())
        if not await lock.acquire(WAIT_S):
            raise TimeoutError("the lock was not granted")
        yield
        if not await lock.release():
            raise RuntimeError("the lock was lost")

    return hold


def encode_varint(number):
    rest, low = divmod(number, 128)
    return bytes([low | 128]) + encode_varint(rest) if rest else bytes([low])


def encode_message(*fields):
    """Return a protobuf message whose fields, numbers or bytes, are numbered from 1."""
    message = b""
    for number, value in enumerate(fields, 1):
        if isinstance(value, int):
            message += bytes([number << 3]) + encode_varint(value)
        else:
            message += bytes([number << 3 | 2]) + encode_varint(len(value)) + value
    return message


class LockCalls:
    """The Lock and Unlock calls of etcd's servers, for which its Python clients have no methods."""

    def __init__(self, channel):
        self.grant_lease = channel.unary_unary("/etcdserverpb.Lease/LeaseGrant")
        self.lock = channel.unary_unary("/v3lockpb.Lock/Lock")
        self.unlock = channel.unary_unary("/v3lockpb.Lock/Unlock")
        self.leases = {}
        """Each caller has its own lock, and keeps one lease for all its cycles."""

    @contextlib.contextmanager
    def hold(self, name):
        if name not in self.leases:
            self.leases[name] = next(LEASE_IDS)
            self.grant_lease(encode_message(LEASE_S, self.leases[name]))
        granted = self.lock(encode_message(name.encode(), self.leases[name]), timeout=WAIT_S)
        yield
        self.unlock(self.encode_unlock(name, granted))

    @contextlib.asynccontextmanager
    async def hold_async(self, name):
        if name not in self.leases:
            self.leases[name] = next(LEASE_IDS)
            await self.grant_lease(encode_message(LEASE_S, self.leases[name]))
        granted = await self.lock(encode_message(name.encode(), self.leases[name]), timeout=WAIT_S)
        yield
        await self.unlock(self.encode_unlock(name, granted))

    def encode_unlock(self, name, granted):
        key = f"{name}/{self.leases[name]:x}".encode()
        if not granted.endswith(key):
            raise RuntimeError("the lock was granted under another key")
        return encode_message(key)


def connect_to_lock_calls(style, port):
    import grpc

    if style == "asyncio":
        return LockCalls(grpc.aio.insecure_channel(f"127.0.0.1:{port}")).hold_async
    return LockCalls(grpc.insecure_channel(f"127.0.0.1:{port}")).hold


def make_callers(style, service, count, lock, wait_s, *ports):
    """Return each caller's function for taking a lock, and the name of its lock."""
    if service == "gorilla":
        clients = [connect_to_gorilla(style, port, int(wait_s)) for port in ports]
    elif service == "etcd-lock":
        clients = [connect_to_lock_calls(style, port) for port in ports]
    else:
        connect = connect_to_aetcd if style == "asyncio" else connect_to_etcd3
        clients = [connect(int(port)) for port in ports]
    return [(clients[n % len(clients)], lock.replace("#", str(n))) for n in range(int(count))]


def run_threads():
    callers = make_callers(*sys.argv[1:])
    with ThreadPoolExecutor(len(callers)) as pool:
        for line in sys.stdin:
            run = Run(line)
            list(pool.map(run.call, *zip(*callers, strict=True)))
            run.print_report()


async def run_tasks():
    callers = make_callers(*sys.argv[1:])
    while line := await asyncio.to_thread(sys.stdin.readline):
        run = Run(line)
        await asyncio.gather(*(run.call_async(*caller) for caller in callers))
        run.print_report()


if __name__ == "__main__":
    if sys.argv[1] == "asyncio":
        asyncio.run(run_tasks())
    else:
        run_threads()
