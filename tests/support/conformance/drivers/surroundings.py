"""The resolver and the thread pool of a Python driver, as its ``surround`` command sets them."""

import asyncio
import socket
import threading

POOL_THREADS_MAX = 32
"""The largest size of an event loop's default pool."""

_system_getaddrinfo = socket.getaddrinfo
_changed = threading.Condition()
_state = {}


def change(command):
    with _changed:
        _state.update(command)
        _changed.notify_all()
    socket.getaddrinfo = _getaddrinfo
    if command["trouble"] == "busy pool":
        for _ in range(POOL_THREADS_MAX):
            asyncio.get_running_loop().run_in_executor(None, _outlast, "busy pool")


def _outlast(trouble):
    with _changed:
        _changed.wait_for(lambda: _state["trouble"] != trouble)


def _getaddrinfo(host, port, family=0, type=0, proto=0, flags=0):  # noqa: A002 - as in socket
    """Resolve the one name here, and ask no name server about any other."""
    hosts = [host]
    if host == _state["name"] and not flags & socket.AI_NUMERICHOST:
        _outlast("hanging DNS")
        if _state["trouble"] == "failing DNS":
            raise socket.gaierror(socket.EAI_AGAIN, "Temporary failure in name resolution")
        hosts = _state["addresses"]
    options = (port, family, type, proto, socket.AI_NUMERICHOST)
    return [address for numeric in hosts for address in _system_getaddrinfo(numeric, *options)]
