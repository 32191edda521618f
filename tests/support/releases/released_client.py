"""Sends every kind of keyed lock request with the Python client of whichever build is on the path.

It is also run as a file, with a node's URL. It needs cluster version 3.
"""

import sys
from concurrent.futures import ThreadPoolExecutor

import gorilla.client
from gorilla.client import Client, LockHeld


def _wait_for_lock(client: Client) -> int:
    with client.lock("client/a", timeout=60, owner="twin", reuse=False, wait=60) as held:
        return held.fencing_token


def use_locks(url: str) -> None:
    with Client(url) as client, ThreadPoolExecutor(1) as threads:
        with client.lock("client/a", timeout=60, owner="twin", reuse=False) as held:
            fencing_token = held.fencing_token
            held.extend(120)
            held.save_checkpoint(fencing_token)
            try:
                client.acquire("client/a", timeout=60, owner="twin", reuse=False)
            except LockHeld:
                waiter = threads.submit(_wait_for_lock, client)
            else:
                raise AssertionError("a second job of the same owner got the lock")
            while not client.show("client/a").waiters:
                assert not waiter.done(), waiter.result()
        assert waiter.result() > fencing_token
        with client.locks(["client/a", "client/b"], timeout=60) as group:
            group.extend(120)
        with client.session(ttl=60) as session, session.lock("client/a") as held:
            assert held.checkpoint == fencing_token
        assert not any(client.show(name).held for name in ("client/a", "client/b"))


if __name__ == "__main__":
    use_locks(sys.argv[1])
    print(gorilla.client.__file__)
