"""Property test: every request generated from the API document gets a documented response.

Schemathesis runs as the program that it is, with every check that it has: no 5xx, documented
statuses, media types, headers and bodies, bad input refused, good input taken, methods that are
not served refused with their Allow header.
"""

import asyncio
import os
import sys
from pathlib import Path

from tests.support.api.history import build_history
from tests.support.api.server import MemorySnapshots, membership_api
from tests.support.seeds import SEED
from tests.support.selection import sized
from tests.support.service.history import MemoryHistory
from tests.support.service.membership import MemoryMembership
from tests.support.service.node import Node
from tests.support.tree import ROOT

EXAMPLES_MAX = int(os.environ.get("GORILLA_TEST_SCHEMATHESIS_EXAMPLES", sized(3, 30)))
"""Number of examples per operation; long runs use more."""

SCHEMATHESIS_SEED = os.environ.get("GORILLA_TEST_SCHEMATHESIS_SEED", SEED)
TIME_S_MAX = 840.0


async def test_no_generated_request_gets_an_undocumented_response(tmp_path: Path) -> None:
    node = Node()
    # Cluster time stands still, as it does without a leader: a lock that was asked for a
    # microsecond is then still there when the next made-up request wants it.
    standing_s = node.clock.monotonic()
    node.clock.monotonic = lambda: standing_s  # type: ignore[method-assign]
    _, history = build_history(node, MemoryHistory())
    async with membership_api(
        MemoryMembership(), node=node, snapshots=MemorySnapshots(), history=history
    ) as api:
        program = await asyncio.create_subprocess_exec(
            sys.executable,
            "-m",
            "schemathesis.cli",
            "run",
            f"{api.base_url}/openapi.json",
            "--checks=all",
            "--mode=all",
            *sized(["--phases=examples,fuzzing"], []),
            "--exclude-operation-id=watchEvents",  # an endless stream; see test_events.py
            f"--max-examples={EXAMPLES_MAX}",
            f"--seed={SCHEMATHESIS_SEED}",
            "--generation-database=none",
            "--request-timeout=10",
            "--continue-on-failure",
            "--no-color",
            cwd=tmp_path,
            env={
                **os.environ,
                "PYTHONPATH": str(ROOT),
                "SCHEMATHESIS_HOOKS": "tests.support.api.schemathesis_hooks",
            },
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.STDOUT,
        )
        try:
            async with asyncio.timeout(TIME_S_MAX):
                output, _ = await program.communicate()
        finally:
            if program.returncode is None:
                program.kill()
                await program.wait()

    assert program.returncode == 0, output.decode(errors="replace")
