"""A short run of ``make fuzz`` passes, and the fuzzer reports faults reproducibly."""

import subprocess
import sys

import pytest

from tests.support.fuzz.hunt import FaultError, damaged, hunt, memory_cap
from tests.support.selection import sized
from tests.support.tree import ROOT


def test_a_short_fuzzing_run_of_the_unauthenticated_inputs_finds_no_failure():
    command = [
        sys.executable,
        "-m",
        "tests.support.fuzz",
        "--inputs",
        sized("200", "5000"),
        "--seed",
        "1",
    ]

    ended = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)

    assert ended.returncode == 0, ended.stderr
    assert "frames" in ended.stdout
    assert "tls-called" in ended.stdout
    assert "http-or-tls" in ended.stdout


class Careless:
    """A target that trusts the first byte."""

    name, part = "careless", 1.0

    def __init__(self, take):
        self.take = take

    def make(self, rng):
        return damaged(bytes(64), rng)


async def test_a_fuzzing_failure_names_the_command_that_reproduces_it():
    def take(data):
        assert not data or data[0] < 0x80

    with pytest.raises(
        FaultError, match=r"make fuzz ONLY=careless SEED=3 INPUTS=\d+: Assert"
    ) as one:
        await hunt(Careless(take), 10_000, 3)
    with pytest.raises(FaultError) as again:
        await hunt(Careless(take), 10_000, 3)

    assert str(one.value) == str(again.value)


async def test_an_input_that_uses_too_much_memory_is_reported_as_a_failure():
    with memory_cap(64), pytest.raises(FaultError, match="MemoryError"):
        await hunt(Careless(lambda data: bytearray(len(data) << 24)), 10, 1)
