"""Copies a Python process as a snapshot of its machine does, so that the copy can't tell.

No fork hook runs, ``os.getpid()`` stays the same, and the connections are dead. Unlike a snapshot,
the copy has only the calling thread, so it may fail to extend its locks.
"""

import asyncio
import contextlib
import ctypes
import json
import os
import socket
from pathlib import Path


def fork(pipe):
    """Return the lines of the pipe in the copy, and None in the original."""
    (reading, writing), pid = pipe, os.getpid()
    if ctypes.PyDLL(None).fork():
        os.close(reading)
        return None
    os.getpid = lambda: pid
    os.close(writing)
    _break_connections()
    return os.fdopen(reading)


def send(pipe, command):
    with contextlib.suppress(BrokenPipeError):
        os.write(pipe[1], json.dumps(command).encode() + b"\n")


def adopt(loop):
    """Let an event loop go on in the copy."""
    asyncio._set_running_loop(loop)  # it was recorded with the real process id
    loop._close_self_pipe()  # the original would take the copy's wakeups
    loop._make_self_pipe()


def _break_connections():
    """Replace each TCP connection by one that its peer has closed."""
    dead, peer = socket.socketpair()
    peer.close()
    dead.setblocking(False)
    for number in [int(path.name) for path in Path("/proc/self/fd").iterdir()]:
        with contextlib.suppress(OSError):  # not a socket
            found = socket.socket(fileno=number)
            is_tcp = found.family == socket.AF_INET
            found.detach()
            if is_tcp:
                os.dup2(dead.fileno(), number)
    dead.close()
