"""Wherever the client takes a duration, a ``timedelta`` does what its seconds do."""

import inspect
import json
import re
from contextlib import suppress
from datetime import timedelta
from typing import is_typeddict

import pytest

import gorilla.client
from gorilla.client import Client, FencingGuard, GorillaError, OlderHolderActing, Rules
from gorilla.client._async import areas
from gorilla.client._async.calls import AsyncPlainCalls
from tests.support.client.memory import MemoryClient
from tests.support.service.node import Node, on_virtual_time

RESULTS = ("Refusal", "OlderHolderActing", "ClientSettings", "Admission")
"""Classes whose fields programs read as numbers. The settings convert what they are given."""


def list_public_arguments():
    """Yield the name and the annotation of every option and parameter in the client's exports."""
    for name in {*gorilla.client.__all__, "Lock", "Session"} - {*RESULTS}:
        exported = getattr(gorilla.client, name)
        if not exported.__module__.startswith("gorilla.client"):
            continue
        members = inspect.getmembers(exported, inspect.isfunction)
        public = [one for member, one in members if member == "__init__" or member[0] != "_"]
        for one in [exported] if is_typeddict(exported) else public or [exported]:
            for argument, kind in getattr(one, "__annotations__", {}).items():
                if argument != "return":
                    yield f"{one.__qualname__}({argument})", str(kind)


def test_every_public_argument_that_takes_seconds_is_declared_to_take_a_timedelta():
    durations = {name: kind for name, kind in list_public_arguments() if "float" in kind}

    assert {"LockOptions(wait)", "AsyncTokens.rotate(overlap)", "Client.__init__(attempt_s)"} <= {
        *durations
    }
    assert [name for name, kind in durations.items() if "timedelta" not in kind] == []


class Plain(MemoryClient, AsyncPlainCalls):
    """A client in memory that also has the plain calls."""


async def hold(one, length):
    lock = one.lock("db", timeout=length, wait=length, max_lifetime=length * 9)
    async with one.session(length), lock as held:
        await held.extend(length * 2)
        await lock.extend(length * 3)


RULES = [name for name, kind in Rules.__annotations__.items() if "float" in str(kind)]
USES = {
    "hold": hold,
    "acquire": lambda c, t: c.acquire("db", owner="o", timeout=t, wait=t, keep_place=t / 30),
    "extend": lambda c, t: c.extend("db", "token", t),
    "extend_group": lambda c, t: c.extend_group("group", t),
    "session": lambda c, t: areas.AsyncSessions(c._requester).open(t, "o"),
    "policy": lambda c, t: areas.AsyncPolicies(c._requester).set("a", **dict.fromkeys(RULES, t)),
    "change": lambda c, t: areas.AsyncCluster(c._requester).finalise(timeout=t),
    "token": lambda c, t: areas.AsyncTokens(c._requester).create("t", [], ttl=t),
    "rotation": lambda c, t: areas.AsyncTokens(c._requester).rotate("t", overlap=t),
    "job": lambda c, t: areas.AsyncJobs(c._requester).register(
        "db", "@daily", owner="o", time_zone="UTC", grace=t
    ),
}


@pytest.mark.parametrize("use", USES)
@on_virtual_time
async def test_timedelta_is_sent_as_its_seconds(use):
    async def list_sent_numbers(length):
        one = Plain(Node())
        with suppress(GorillaError):
            await USES[use](one, length)
        await one.close()
        bodies = [json.loads(call.body) for call in one.io.sent if call.body]
        fields = [value for body in bodies for value in body.values() if isinstance(value, float)]
        return fields + re.findall(r"timeout=([^&]+)", one.io.sent[0].path)

    assert await list_sent_numbers(timedelta(minutes=1.5)) == await list_sent_numbers(90.0) != []


def test_settings_and_fencing_take_a_timedelta():
    names, guard = ("deadline_s", "attempt_s", "wait_slice_s"), FencingGuard()

    with Client(**dict.fromkeys(names, timedelta(minutes=1))) as one:
        assert [getattr(one.settings, name) for name in names] == [60] * 3
    newer = guard.admitting("db", 2, wait=timedelta(milliseconds=1))
    with guard.admitting("db", 1), pytest.raises(OlderHolderActing), newer:
        pass
