"""Every released client can decode any data that a node accepts."""

import asyncio
import contextlib
import json
import os
import subprocess
import sys
from urllib.parse import quote

import pytest
from hypothesis import HealthCheck, example, given, settings, strategies as st

from gorilla.api.http.responses import encode_json
from gorilla.api.presentation import trim_waiters_to_response_limit
from gorilla.api.router import split_target
from gorilla.domain.access import AccessGrant
from gorilla.domain.commands import Acquire, AskRelease, Batch, LiftGap
from gorilla.service.access.authentication import (
    AccessMode,
    AccessRuleKind,
    ConfiguredAccessRule,
    ConfiguredTokens,
    VerifiedCredential,
    hash_token,
)
from gorilla.service.access.rights import ALL_PERMISSIONS, ALL_RIGHTS, Permissions
from gorilla.wire.bodies import LockStateBody, WaiterBody
from gorilla.wire.events import STREAM_BODIES
from gorilla.wire.times import format_timestamp
from tests.support.api.access import guarded_api
from tests.support.api.history import build_history
from tests.support.api.streams import watching
from tests.support.releases import released_reader
from tests.support.releases.builds import RELEASES, released_build
from tests.support.selection import examples
from tests.support.service.history import MemoryHistory
from tests.support.service.node import Node
from tests.support.waiting import eventually

TOKEN = "gorilla_of_the_test"

LETTERS = st.sampled_from('a"\\/%*ü😀\u0958\u0308\u2028') | st.characters(
    exclude_categories=("Cs", "Cc")
)
"""Characters that are escaped, take several bytes, or grow or shrink in NFC."""

TEXTS = st.builds(
    lambda letters, length: (letters * length)[:length],
    st.text(LETTERS, min_size=1, max_size=3),
    st.sampled_from([1, 127, 250, 254, 255]) | st.integers(1, 256),
)
IDENTITIES = st.builds(lambda length: "i" * length, st.integers(1, 255) | st.integers(250, 255))
SECONDS = st.sampled_from([600, 600.0005, "600", 1e300])
VALUES = st.recursive(
    st.none() | st.integers() | st.floats(allow_nan=False, allow_infinity=False) | TEXTS,
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(TEXTS, inner, max_size=2),
    max_leaves=4,
)


@pytest.fixture(scope="module")
def find_decode_errors(tmp_path_factory):
    """Provide a function that returns the responses that a released client fails to decode."""
    with contextlib.ExitStack() as stack:
        readers = {}
        for version in RELEASES:
            place = released_build(version, tmp_path_factory)
            readers[version] = reader = stack.enter_context(
                subprocess.Popen(
                    [sys.executable, "-P", released_reader.__file__],
                    env={**os.environ, "PYTHONPATH": str(place)},
                    stdin=subprocess.PIPE,
                    stdout=subprocess.PIPE,
                )
            )
            assert reader.stdout.readline().decode().startswith(str(place))

        def faults(answers):
            found = []
            for version, reader in readers.items():
                for name, body in answers:
                    reader.stdin.write(b"%b %b\n" % (name.encode(), body))
                    reader.stdin.flush()
                    if (said := reader.stdout.readline()) != b"\n":
                        found.append((version, name, said))
            return found

        yield faults


class Recorder:
    """A caller that records each response, with the name of its body type."""

    def __init__(self, api, writer):
        self.api, self.writer, self.answers = api, writer, []

    async def ask(self, method, path, body=None):
        path = f"/api/v1/{path}"
        answered = await self.api.ask(TOKEN, method, path, json=body)
        assert answered.status < 500, answered.content
        if answered.content:
            route, _ = self.api.api.api.router.find(method, split_target(path)[0])
            name = route.success.body.__name__ if answered.status < 400 else "ProblemBody"
            self.answers.append((name, answered.content))
        return answered.json if answered.content and answered.status < 400 else {}

    async def look(self, lock):
        """Read everything that shows a lock."""
        while await self.writer.step() or self.writer.health().behind:
            continue
        shown = (f"locks/{lock}", f"locks/{lock}/explain", "locks", "overview", "sessions")
        for path in (*shown, "history", "history?kind=wait", "policies", "incidents"):
            await self.ask("GET", path)

    async def watch(self):
        """Read all events so far."""
        header = f"Authorization: Bearer {TOKEN}\r\n"
        last = self.api.node.replica.table.event_counter
        async with watching(self.api.api.port, "/api/v1/events?lastEventId=0", header) as stream:
            number = 0
            while number < last:
                event = await stream.next()
                self.answers.append((STREAM_BODIES[event.type].__name__, event.data.encode()))
                number = event.number


@contextlib.asynccontextmanager
async def recording(identity="op"):
    node = Node()
    writer, history = build_history(node, MemoryHistory())
    known = ConfiguredTokens(
        {hash_token(TOKEN): VerifiedCredential(identity=identity, permissions=ALL_PERMISSIONS)}
    )
    access = node.access(AccessMode.ENFORCE, verifiers=[known])
    async with guarded_api(node=node, access=access, history=history) as api:
        yield Recorder(api, writer)


async def record_lock_lifecycle(identity, name, owner, reason, seconds, metadata):
    """Put the values into every request that stores any, and return all answers."""
    lock, signed = quote(name, safe=""), {"owner": owner, "reason": reason}
    asked = {**signed, "timeout": seconds, "metadata": metadata}
    async with recording(identity) as caller:
        ask = caller.ask
        grants = [{"may": ["lock"], "prefixes": [name], "owners": [owner]}]
        await ask("POST", "access/tokens", {"name": "n", "grants": grants, "ttl": seconds})
        await ask("PUT", f"policies?prefix={lock}", {"minGap": seconds, "maxWait": seconds})
        await ask("PUT", "policies?prefix=elsewhere", {"owners": [owner]})
        begun = await ask(
            "POST", "sessions", {"owner": owner, "ttl": seconds, "metadata": metadata}
        )
        await ask("POST", "locks", {**asked, "resources": ["1", "2"], "session": begun.get("id")})
        held = await ask("POST", f"locks/{lock}", asked)
        await ask("POST", "locks/1", {**asked, "wait": 0.001})
        await ask("POST", f"locks/{lock}", {**asked, "owner": "rival", "wait": 0.001})
        for each in (lock, "1"):
            await ask("POST", f"locks/{each}/request-release", signed)
        await ask("GET", f"sessions/{begun.get('id')}")
        held = await ask("PUT", f"locks/{lock}/{held.get('token')}", {"timeout": 1e300})
        await ask("POST", f"fencing/{lock}", {"fencingToken": 1})
        await caller.look(lock)
        await ask("DELETE", "locks/1", {"by": owner, "reason": reason})
        await ask("DELETE", f"locks/{lock}/{held.get('token')}")
        await ask("POST", f"locks/{lock}/lift-gap", signed)
        await caller.look(lock)
        for path in (f"search?q={lock}", "access", "access/tokens", "access/audit"):
            await ask("GET", path)
        await caller.watch()
    return caller.answers


@settings(max_examples=examples(50), deadline=None, suppress_health_check=list(HealthCheck))
@given(identity=IDENTITIES, name=TEXTS, owner=TEXTS, reason=TEXTS, seconds=SECONDS, metadata=VALUES)
@example(identity="op", name="db", owner="a" * 251, reason="r", seconds=600, metadata=None)
@example(identity="i" * 255, name="db", owner="a" * 255, reason="r", seconds=600, metadata=None)
@example(identity="op", name="\u0958" * 200, owner="a", reason="r", seconds=600, metadata=None)
def test_released_clients_can_decode_any_data_that_a_node_accepts(find_decode_errors, **values):
    assert find_decode_errors(asyncio.run(record_lock_lifecycle(**values))) == []


async def test_long_owner_name_in_a_release_request_is_truncated_but_the_identity_is_kept():
    async with recording() as caller:
        await caller.ask("POST", "locks/db", {"owner": "w", "timeout": 600})
        await caller.ask("POST", "locks/db/request-release", {"owner": "a" * 251})
        [holder] = (await caller.ask("GET", "locks/db"))["holders"]

    assert holder["releaseRequested"]["by"] == f"{'a' * 249}… (op)"


async def test_released_clients_can_decode_an_overlong_requester_name_stored_by_an_old_node(
    find_decode_errors,
):
    by = f"{'a' * 255} (op)"
    async with recording() as caller:
        commands = caller.api.node.commands
        await caller.ask("PUT", "policies?prefix=", {"minGap": 600})
        held = await caller.ask("POST", "locks/db", {"owner": "w", "timeout": 600})
        await commands.submit(AskRelease("db", by, ""), None)
        await caller.look("db")
        await caller.ask("DELETE", f"locks/db/{held['token']}")
        await commands.submit(LiftGap("db", by, "r"), None)
        await caller.look("db")
        await caller.watch()

    assert "GapLiftedEventBody" in [name for name, _ in caller.answers]
    assert find_decode_errors(caller.answers) == []


@pytest.mark.parametrize(("count", "is_whole"), [(3_800, True), (4_096, False)])
async def test_large_session_response_lists_every_lock_but_omits_oversized_metadata(
    find_decode_errors, count, is_whole
):
    metadata = ["x" * 4_000]
    async with recording() as caller:
        session = (await caller.ask("POST", "sessions", {"owner": "w", "ttl": 600}))["id"]
        table = caller.api.node.replica.table
        holder, stored = table.session(session).holder, json.dumps(metadata).encode()
        commands = tuple(
            (n + 1, Acquire(str(n), holder, 0, f"s{n}", stored, session=session))
            for n in range(count)
        )
        caller.api.node.consensus.write(Batch("another", 0, True, commands))
        await eventually(lambda: table.lease_count == count, within_s=60)
        shown = await caller.ask("GET", f"sessions/{session}")

    assert len(shown["locks"]) == count
    assert shown["locks"][-1]["metadata"] == (metadata if is_whole else [])
    assert shown.get("metadataLeftOut", False) is not is_whole
    assert find_decode_errors(caller.answers) == []


@pytest.mark.parametrize(("count", "shown"), [(250, 250), (300, 256)])
def test_waiter_list_is_truncated_only_if_released_clients_could_not_decode_it(
    find_decode_errors, count, shown
):
    waiter = WaiterBody(
        owner="w", position=1, since=format_timestamp(0), reason=None, resources=("😀" * 255,) * 63
    )
    state = LockStateBody(
        resource="db",
        held=False,
        mode="exclusive",
        limit=1,
        holders=(),
        waiters=(waiter,) * count,
        more_waiters=5,
        fencing_token=1,
    )

    readable = trim_waiters_to_response_limit(state)

    assert len(readable.waiters) >= shown
    assert len(readable.waiters) + readable.more_waiters == count + 5
    assert find_decode_errors([("LockStateBody", encode_json(readable))]) == []


async def test_released_clients_can_decode_any_configured_access_rule(find_decode_errors):
    odd = ("a*b", "**", "", "line\n", "x" * 256, "x" * 255 + "*")
    grant = AccessGrant(ALL_RIGHTS, odd[2:5], (*odd, "ci-*"))
    node = Node()
    proved = VerifiedCredential(identity="op", permissions=Permissions([grant]))
    access = node.access(
        AccessMode.ENFORCE, verifiers=[ConfiguredTokens({hash_token(TOKEN): proved})]
    )
    access.configured_rules = (
        ConfiguredAccessRule(kind=AccessRuleKind.TOKEN, name="op", grant=grant),
    )
    async with guarded_api(node=node, access=access) as api:
        caller = Recorder(api, None)
        [own] = (await caller.ask("GET", "access"))["grants"]
        [rule] = (await caller.ask("GET", "access/tokens"))["configured"]

    assert find_decode_errors(caller.answers) == []
    assert rule["grants"] == [own]
    assert (own["owners"][0], own["owners"][-1]) == ("a\ufffdb", "ci-*")
