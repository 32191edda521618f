"""The blocking client under eventlet and gevent, which replace sockets and threads."""

import asyncio
import ssl
import sys

import pytest

from tests.support.client.stub_server import OK, answers, is_silent, sends, stub
from tests.support.network.tls import make_certificate

PATCHES = {
    "eventlet": "import eventlet; eventlet.monkey_patch()",
    "gevent": "import gevent.monkey; gevent.monkey.patch_all()",
}
PROGRAM = """
import sys, threading
from gorilla.client import Client

url, ca_file = sys.argv[1:]
with Client(url, attempt_s=1, deadline_s=60, ca_file=ca_file or None) as client:
    client.release("a", "t")  # the first attempt hangs
    events = client.events()
    has_begun = threading.Event()

    def read():
        for _ in events:
            has_begun.set()
        print("the reader has ended")

    reader = threading.Thread(target=read, daemon=True)
    reader.start()
    assert has_begun.wait(60)
    events.close()
    reader.join(10)
"""
STREAM = (
    b"HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\n\r\n"
    b'id: 1\nevent: gap\ndata: {"type":"gap","from":1,"to":1,"reason":"history","detail":""}\n\n'
)


@pytest.mark.parametrize("library", PATCHES)
@pytest.mark.parametrize("has_tls", [False, True], ids=["plain", "TLS"])
async def test_a_hung_attempt_is_repeated_and_a_stream_can_be_closed(library, has_tls, tmp_path):
    tls, ca_file = None, ""
    if has_tls:
        make_certificate(tmp_path, "node", 7)
        tls, ca_file = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH), tmp_path / "node.pem"
        tls.load_cert_chain(ca_file, tmp_path / "node.key")

    async with stub(is_silent, sends(OK), sends(STREAM), tls=tls) as node:
        process = await asyncio.create_subprocess_exec(
            *(sys.executable, "-c", PATCHES[library] + PROGRAM, node.url, ca_file),
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.PIPE,
        )
        out, err = await process.communicate()

    assert (process.returncode, out) == (0, b"the reader has ended\n"), err.decode()
    assert b"Traceback" not in err, err.decode()


PRELOADED = """
import os, signal, sys, time
from gorilla.client import Client

client = Client(sys.argv[1])
if child := os.fork():
    sys.exit(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))
signal.alarm(60)  # ends a frozen worker
{patch}
with client.lock("a", owner="worker", timeout=3600):
    time.sleep(0.01)  # lets the keeper start its own wait
print("released")
"""
GRANT = (
    b'{"id":7,"owner":"worker","resource":"a","token":"t","timeout":3600,"metadata":[],"createdAt":'
    b'"2025-05-04T10:11:12","updatedAt":"2025-05-04T10:11:12","expireAt":"2025-05-04T11:11:12",'
    b'"fencingToken":7,"repeated":false}'
)


@pytest.mark.parametrize("library", PATCHES)
async def test_a_worker_that_patches_after_the_fork_can_use_a_preloaded_client(library):
    """This is the order of ``gunicorn --preload``."""
    async with stub(answers(200, GRANT, X_Gorilla_Node="n1"), sends(OK)) as node:
        process = await asyncio.create_subprocess_exec(
            *(sys.executable, "-c", PRELOADED.format(patch=PATCHES[library]), node.url),
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.PIPE,
        )
        out, err = await process.communicate()

    assert (process.returncode, out) == (0, b"released\n"), err.decode()
    assert [request.method for request in node.requests] == ["POST", "DELETE"]
