"""``make bench-limping``: its slow disks and links are slow, and it prints its table."""

import asyncio
import os
import subprocess
import sys
import time

import pytest

from benchmarks.limping.disks import Disk, UnsupportedError, build_program
from benchmarks.limping.links import Links
from tests.e2e.deploy.test_benchmarks import markdown_tables, run_benchmark
from tests.support import needs

pytestmark = pytest.mark.e2e

TIMED_SYNCS = """
import os, sys, time
with open(sys.argv[1], "wb") as file:
    began_s = time.monotonic()
    os.fsync(file), os.fdatasync(file)
    print(time.monotonic() - began_s)
"""


@pytest.fixture(scope="module")
def program(tmp_path_factory):
    needs.program("cc")
    try:
        return build_program(tmp_path_factory.mktemp("slow-syncs"))
    except UnsupportedError as error:
        return needs.lacks("seccomp's notifications", str(error))


def test_both_kinds_of_sync_are_delayed_and_counted(program, tmp_path):
    disk = Disk(program, tmp_path / "control")
    disk.set_delay(0.2)
    command = [*disk.prefix, sys.executable, "-c", TIMED_SYNCS, str(tmp_path / "file")]

    done = subprocess.run(command, capture_output=True, text=True, check=True, timeout=60)

    assert float(done.stdout) >= 0.4
    assert disk.count_delayed_syncs() == 2


async def test_link_to_a_node_is_slow_also_on_a_connection_that_this_node_opened():
    links, payload = Links(2), bytes(2_000)
    links.downlinks[0].bytes_per_s = 5_000

    def send_payload(_reader, writer):
        writer.write(payload)
        writer.close()

    node_1 = await asyncio.start_server(send_payload, "127.0.0.1", links.targets[1])
    async with node_1, links.serve(lambda: [os.getpid()]):  # this process is node 0
        began_s = time.monotonic()
        reader, writer = await asyncio.open_connection("127.0.0.1", links.ports[1])
        received = await reader.read()
        writer.close()

    assert received == payload
    assert time.monotonic() - began_s >= 0.35
    assert links.downlinks[0].delayed_bytes == len(payload)


@pytest.mark.usefixtures("program")
@pytest.mark.parametrize(
    ("services", "faults"),
    [
        (["gorilla"], ["follower-disk"]),
        # The other rows repeat the first with another fault or service.
        pytest.param(
            ["gorilla", "etcd"],
            ["none", "leader-disk", "follower-link"],
            marks=[pytest.mark.long, pytest.mark.needs("etcd-3.5")],
        ),
    ],
)
def test_benchmark_prints_a_row_for_each_fault_and_service(services, faults):
    arguments = ["--seconds=2", "--services", *services, "--faults", *faults]

    [rows] = markdown_tables(run_benchmark("benchmarks.limping", *arguments))

    assert [row["service"].lower() for row in rows] == services * len(faults)
    assert all(row["locks lost"].endswith(" of 20") for row in rows)
    assert rows[0]["failed acquires"] != "100.0 %"
