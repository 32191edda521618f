"""``make costs`` and the load generators send what the shipped clients send."""

import asyncio
import contextlib
import json
import re
import subprocess
import sys
from dataclasses import replace

import pytest

from benchmarks.peers.generator import compile_generator, generator_command, generator_environment
from benchmarks.peers.results import Load
from gorilla.client import AsyncClient, Client
from tests.support import go, needs
from tests.support.api.server import running_api
from tests.support.costs.counting import NODES
from tests.support.costs.loads import LOADS, Crowd, Load as CountedLoad
from tests.support.costs.requests import TIMEOUT_S, WAIT_S
from tests.support.tree import ROOT
from tests.support.virtual.nodes import VirtualCluster

pytestmark = pytest.mark.integration

CYCLES = 2
RUN_S_MAX = 120
ARBITRARY = {
    r"(?<=/locks/)[\w-]+": "LOCK",
    r"(?<=/LOCK/)[\w-]+": "TOKEN",
    r"(?i)(?<=Host: )\S+": "HOST",
    r"(?<=\"owner\":\")[^\"]+(?=/)": "PROGRAM",
    r"(?i)(?<=Content-Length: )\d+": "LENGTH",
}
RANDOM = r"(?<=instance=)\w+|(?<=PROGRAM/)\w+|[\w-]+(?=;slot=)|(?<=;slot=)[\w-]+"

JAVASCRIPT_PROGRAM = """
const [, library, url, tasks] = process.argv;
const gorilla = new (await import(library)).Gorilla(url);
const hold = (_, number) => gorilla.withLock(`job-${number}`, { timeout: 60 }, async () => {});
for (const _ of [1, 2]) await Promise.all(Array.from({ length: Number(tasks) }, hold));
process.exit();
"""
GO_PROGRAM = """package main

import ("context"; "os"; "time"; "gorilla.invalid/gorilla")

func main() {
    client, _ := gorilla.New(gorilla.Config{Endpoints: os.Args[1:]})
    work := func(context.Context, *gorilla.Lock) error { return nil }
    for range 2 {
        client.Hold(context.Background(), "job", gorilla.Options{Lease: time.Minute}, work)
    }
}
"""


def shape(sent: bytes) -> list[str]:
    """Return the requests of the first cycles, with placeholders for what may differ.

    A random text becomes its length and its first occurrence, and a number its distance from the
    first, so the result shows which parts are reused.
    """
    requests = re.split(r"(?=(?:GET|POST|DELETE) /)", sent.decode())
    text = "\0".join([one for one in requests if "/locks/" in one][: 2 * CYCLES])
    for pattern, name in ARBITRARY.items():
        text = re.sub(pattern, name, text)
    texts, numbers = re.findall(RANDOM, text), re.findall(r"(?<=;seq=)\d+", text)
    text = re.sub(RANDOM, lambda one: f"<{len(one[0])} of #{texts.index(one[0])}>", text)
    return re.sub(r"(?<=;seq=)\d+", lambda one: f"+{int(one[0]) - int(numbers[0])}", text).split(
        "\0"
    )


def shape_of_operations(sent: bytes) -> set[str]:
    """Return the kinds of operations in batches, without the lengths of their random parts."""
    bodies = re.findall(r'\{"operations":.*?\]\}', sent.decode())
    operations = [one for body in bodies for one in json.loads(body)["operations"]]
    texts = [json.dumps(dict(sorted(one.items())), separators=(",", ":")) for one in operations]
    for pattern, name in (ARBITRARY | {rf"{RANDOM}|(?<=;seq=)\d+": "X", r"X\.\d+": "X"}).items():
        texts = [re.sub(pattern, name, text) for text in texts]
    return set(texts)


async def record(send, shape=shape) -> list[str]:
    """Call ``send`` with the port of a proxy before a real API; return its requests' shape."""
    sent, connections = bytearray(), []

    async def forward(reader, writer, copy):
        with contextlib.closing(writer), contextlib.suppress(ConnectionError):
            while data := await reader.read(65_536):
                copy += data
                writer.write(data)

    async def serve(reader, writer):
        connections.append(asyncio.current_task())
        from_api, to_api = await asyncio.open_connection("127.0.0.1", api.port)
        await asyncio.gather(forward(reader, to_api, sent), forward(from_api, writer, bytearray()))

    async with running_api() as api, await asyncio.start_server(serve, "127.0.0.1", 0) as proxy:
        await asyncio.to_thread(send, proxy.sockets[0].getsockname()[1])
        await asyncio.wait_for(asyncio.gather(*connections), RUN_S_MAX)
    return shape(bytes(sent))


def record_program(command, **options) -> list[str]:
    """Record a program, and again if a busy machine let it complete too few cycles."""
    for seconds in (0.01, 1, 10):
        requests = asyncio.run(
            record(
                lambda port, seconds=seconds: subprocess.run(
                    command(port, seconds), check=True, timeout=RUN_S_MAX, cwd=ROOT, **options
                )
            )
        )
        if len(requests) == 2 * CYCLES:
            break
    return requests


def record_client(*, is_contended: bool) -> list[str]:
    def send(port):
        with Client(f"http://127.0.0.1:{port}") as client:
            for _ in range(CYCLES):
                with client.lock("job", timeout=TIMEOUT_S, wait=WAIT_S if is_contended else 0):
                    pass

    requests = asyncio.run(record(send))
    assert len(requests) == 2 * CYCLES
    return requests


def counted_requests(load: CountedLoad) -> bytes:
    with VirtualCluster(NODES, lambda *_: 0.0001) as cluster:
        Crowd(cluster, load).work(CYCLES)
        written = cluster.net.written.items()
        return b"".join(b"".join(pieces) for (near, _), pieces in written if near == "client-0")


def run_javascript(port: int, tasks: int = 1) -> None:
    library = ROOT / "clients" / "javascript" / "gorilla.mjs"
    command = [needs.program("node"), "--input-type=module", "--eval", JAVASCRIPT_PROGRAM]
    arguments = [library.as_uri(), f"http://127.0.0.1:{port}", str(tasks)]
    subprocess.run([*command, *arguments], check=True, timeout=RUN_S_MAX)


@pytest.mark.parametrize("is_contended", [False, True])
def test_costs_are_counted_for_the_requests_of_the_python_client(is_contended):
    sent = counted_requests(CountedLoad(clients=1, cycles=0, is_contended=is_contended))

    assert shape(sent) == record_client(is_contended=is_contended)


@pytest.mark.needs("node")
def test_costs_are_counted_for_the_requests_of_the_javascript_client():
    sent = counted_requests(replace(LOADS["64 in JavaScript"], clients=1))

    # The other headers are those of fetch, and depend on the version of Node.js.
    def without_headers_of_fetch(requests):
        return [re.sub(r"(?m)^[a-z-]+: .*\n", "", one) for one in requests]

    recorded = asyncio.run(record(run_javascript))
    assert without_headers_of_fetch(shape(sent)) == without_headers_of_fetch(recorded)


@pytest.mark.needs("go")
def test_costs_are_counted_for_the_requests_of_the_go_client(tmp_path):
    (tmp_path / "main.go").write_text(GO_PROGRAM)
    program = go.build(tmp_path / "main.go", tmp_path / "program")

    def send(port):
        command = [program, f"http://127.0.0.1:{port}"]
        subprocess.run(command, check=True, timeout=RUN_S_MAX, env=go.RACE_SETTINGS)

    sent = counted_requests(replace(LOADS["64 in Go"], clients=1))

    assert shape(sent) == asyncio.run(record(send))


@pytest.mark.parametrize(
    "language", ["asyncio", pytest.param("js", marks=pytest.mark.needs("node"))]
)
def test_costs_are_counted_for_the_batches_of_the_clients(language):
    async def hold(client, name):
        async with client.lock(name, timeout=TIMEOUT_S, wait=0):
            pass

    async def hold_together(port):
        async with AsyncClient(f"http://127.0.0.1:{port}") as client:
            for _ in range(CYCLES):
                await asyncio.gather(*(hold(client, f"job-{number}") for number in range(3)))

    def send(port):
        return run_javascript(port, 3) if language == "js" else asyncio.run(hold_together(port))

    counted = shape_of_operations(counted_requests(replace(LOADS["64 in a batch"], clients=3)))

    assert len(counted) == 2  # an acquire and a release
    assert counted == asyncio.run(record(send, shape_of_operations))


def test_the_generator_in_c_sends_the_requests_of_the_python_client(tmp_path):
    needs.program("cc")
    program = compile_generator(tmp_path)

    for load in (Load("own", 1), Load("one-lock", 1)):
        requests = record_program(
            lambda port, seconds, load=load: generator_command(
                program, "gorilla", load, [port], seconds
            ),
            env=generator_environment(load),
        )

        assert requests == record_client(is_contended=load.kind == "one-lock")


def test_the_generator_in_python_sends_the_requests_of_the_python_client():
    generator = [sys.executable, "-m", "benchmarks.load", "pair", "1"]

    requests = record_program(lambda port, seconds: [*generator, str(seconds), f"127.0.0.1:{port}"])

    # Its locks last longer, so that none expires during a run that releases nothing.
    shortened = [one.replace('"timeout":600', f'"timeout":{TIMEOUT_S}') for one in requests]
    assert shortened == record_client(is_contended=False)
