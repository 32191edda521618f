"""No request stalls a node: the costliest valid and the costliest refused input of every route.

The work is counted, never timed. The requests are generated from the declarations, so a new route
is covered automatically, or fails here until it has a case.
"""

import asyncio
import contextlib
import unicodedata
from collections.abc import AsyncIterator

import pytest

from gorilla.domain.access import Right
from gorilla.domain.commands import Release
from gorilla.domain.limits import SCHEDULES_PER_LOCK_MAX
from gorilla.service.jobs import calendar
from gorilla.service.settings import LockSettings
from gorilla.wire import names
from gorilla.wire.access import GRANTS_MAX, PATTERNS_MAX
from gorilla.wire.fields import BODY_BYTES_MAX, NAME_CHARS_MAX
from gorilla.wire.lock_requests import RESOURCES_MAX, validate_label
from gorilla.wire.operations import OPERATIONS_MAX
from tests.support.api.access import ALL, GuardedApi, grant, guarded_api
from tests.support.api.costly import (
    BYTES_MAX,
    HEADERS,
    Sample,
    accents,
    costly_name,
    encode_compact_json,
    growing_name,
    joined_name,
    oversized_values,
)
from tests.support.api.history import build_history
from tests.support.api.server import MemorySnapshots, RawResponse, raw_connection, send_raw
from tests.support.costs.work import Meter
from tests.support.selection import long, sized
from tests.support.service.acquiring import request_lock
from tests.support.service.history import MemoryHistory
from tests.support.service.node import Node
from tests.support.waiting import eventually

# Each of these bounds is at most about a tenth of a second.
CALLS_AT_ONCE_MAX = 250_000
SWAPS_AT_ONCE_MAX = 36_000_000
MATCHED_MAX = 16 * BODY_BYTES_MAX

CHECKED_CHARS_MAX = names.NFC_COMPOSED_CHARS_MAX * NAME_CHARS_MAX
LINEAR_PATTERNS = (
    r"(GET|POST|PUT|DELETE) (/",
    r"(?:\r\n[\w!#$%&'*+.^`|~-]+:",
    r"\r\n([^:]+):",
    r"[^\r]\n",
    r"PRI |",
    r"\bgzip\b",
    r"%(?![0-9A-Fa-f]{2})",
    r"%[0-9A-F]{2}",
    r"[\x00-\x1f\x7f-\x9f]",
    r'"(?:[^"\\]|\\.)*"|',
    r"\s",
    r"[A-Za-z][A-Za-z0-9+.-]*://",
    r"[1-9][0-9]{0,7}",
    r"[0-9]{1,3}(\.[0-9]{1,20})?",
    # Those for a failure text; tests/unit/wire/test_failure_text.py gives them their worst inputs.
    r"(?:\x1b\[|\x9b)",
    r"\r+\n?|",
    r"[\x00-\x08\x0b-",
    r":\\?/\\?/\S+",
    r"/api/v1/\S+",
    r"((?i:[?&;]\w*(?:password|",
    r"(?:[?&;][\w.%\[\]-]*=|",
)
"""The beginnings of the regular expressions that may get a text whose length was not checked: they
take linear time. So do those that are anchored and repeat nothing without a bound."""

REQUIRED_EXTRA_VALUES = {
    "saveCheckpoint": {("body", "release"): True},
    "leaveJob": {("body", "machine"): "web-1", ("headers", "Gorilla-Machine"): "web-1"},
}
"""Additional values without which a route rejects its costliest request."""


def is_linear(pattern: str) -> bool:
    is_bounded = pattern.startswith("^") and not any(one in pattern for one in ("*", "]+", ")+"))
    return is_bounded or pattern.startswith(LINEAR_PATTERNS)


class Probe:
    """Sends requests to an API that enforces access, and records those that take too much work."""

    def __init__(self, guarded: GuardedApi, meter: Meter) -> None:
        self.guarded, self.meter = guarded, meter
        self.samples = {one.operation_id: Sample.of(one) for one in guarded.api.api.router.routes}
        self.calls_max = CALLS_AT_ONCE_MAX
        self.faults: list[str] = []

    async def send(self, sample: Sample, case: str, token: str = "root") -> RawResponse:
        request = sample.encoded(self.guarded.tokens[token])
        names._normal_forms.cache_clear()
        with self.meter.counted() as work:
            response = await send_raw(self.guarded.api.port, request, 60)
        unchecked = [one for one, size in work.longest.items() if size > CHECKED_CHARS_MAX]
        faults = {
            "an internal error": response.status == 500,
            f"{work.calls_at_once:,} calls at once": work.calls_at_once > self.calls_max,
            f"{work.swaps_at_once:,} swaps at once": work.swaps_at_once > SWAPS_AT_ONCE_MAX,
            f"{work.matched:,} characters matched": work.matched > MATCHED_MAX,
            **{f"a long text for {one!r}": not is_linear(one) for one in unchecked},
        }
        self.faults += [f"{sample.route.operation_id}, {case}: {x}" for x in faults if faults[x]]
        return response

    async def staged(self, sample: Sample) -> Sample:
        """Release all locks, and return the request with real secrets in its path."""
        node, path = self.guarded.node, sample.parts["path"]
        leases = node.replica.table.leases(limit=1_000)
        await asyncio.gather(
            *(node.commands.submit(Release(one.lock, one.secret), None) for one in leases)
        )
        if not path.keys() & {"token", "group", "session"}:
            return sample
        owner = sample.parts["body"].get("owner", "owner")
        body = {"owner": owner, "ttl": 30}
        opened = await self.guarded.ask("root", "POST", "/api/v1/sessions", json=body)
        locks = [path["resource"]] if "token" in path else map(str, range(RESOURCES_MAX))
        body = {"owner": owner, "resources": [*locks], "timeout": 30, "session": opened.json["id"]}
        held = (await self.guarded.ask("root", "POST", "/api/v1/locks", json=body)).json
        secrets = {"token": held["locks"][0]["token"], "group": held["group"], **body}
        for name in path.keys() & secrets.keys():
            sample = sample.having(("path", name), secrets[name])
        return sample

    async def send_costliest(self, example: Sample) -> None:
        """Send the costliest request that is accepted."""
        sample = example.costliest()
        for slot, value in REQUIRED_EXTRA_VALUES.get(example.route.operation_id, {}).items():
            sample = sample.having(slot, value)
        # A field's rule ignores the other fields and the state, so the request may be rejected.
        for _ in range(3):
            response = await self.send(await self.staged(sample), "valid")
            if response.status != 400:
                return
            sample = sample.without({error["field"] for error in response.json["errors"]}, example)
        raise AssertionError(f"{example.route.operation_id} needs a case: {response.json}")

    async def send_batch(self, operations: list[Sample], case: str) -> set[int]:
        """Send as many of the operations as fit one request; return their statuses."""
        fitting, room = [], BYTES_MAX["body"]
        for sample in operations[:OPERATIONS_MAX]:
            room -= len(encode_compact_json(sample.as_operation()).encode()) + 1
            if room < 0:
                break
            fitting.append(sample.as_operation())
        batch = self.samples["runBatch"].having(("body", "operations"), fitting)
        response = await self.send(await self.staged(batch), case)
        assert response.status == 200, response
        return {result["status"] for result in response.json["results"]}


@contextlib.asynccontextmanager
async def probing() -> AsyncIterator[Probe]:
    # Counting is slow, and no deadline is the subject here.
    node, meter = Node(settings=LockSettings(request_deadline_s=60)), Meter()
    _, history = build_history(node, MemoryHistory())
    async with guarded_api(node=node, history=history, snapshots=MemorySnapshots()) as guarded:
        # Warm up before any work is counted.
        await guarded.ask(None, "GET", "/openapi.json")
        with meter.installed():
            probe = Probe(guarded, meter)
            yield probe
    assert not probe.faults, "\n".join(probe.faults)


async def test_every_route_refuses_oversized_values_with_bounded_work():
    kinds = sized(("accents",), tuple(oversized_values(0)))
    async with probing() as probe:
        for name, sample in probe.samples.items():
            for slot in sample.slots():
                if slot[1] in HEADERS and sized(name not in {"acquireLock", "getDashboard"}, False):
                    continue
                values = oversized_values(BYTES_MAX[slot[0]])
                for kind in kinds:
                    if slot[0] == "body" or type(values[kind]) is str:
                        await probe.send(sample.having(slot, values[kind]), f"{kind} in {slot}")


async def test_every_route_serves_its_costliest_valid_request_with_bounded_work():
    async with probing() as probe:
        # Lists of objects can't be filled by a rule: these two have their own tests below.
        for name in ("createToken", "runBatch"):
            assert probe.samples.pop(name).has_list_of_objects
        for name, sample in probe.samples.items():
            assert not sample.has_list_of_objects, f"{name} needs a case"
            await probe.send_costliest(sample)


@pytest.mark.long  # repeats the requests of the tests above in batches of the largest size
async def test_a_batch_of_the_costliest_operations_takes_bounded_work():
    async with probing() as probe:
        for name, sample in probe.samples.items():
            if not sample.route.in_batch:
                continue
            await probe.send_batch([sample] * OPERATIONS_MAX, f"many of {name}")
            for slot in (one for one in sample.slots() if one[0] != "headers"):
                named = [sample.having(slot, costly_name()) for _ in range(OPERATIONS_MAX)]
                await probe.send_batch(named, f"names in {slot} of {name}")
                for size in (2 * CHECKED_CHARS_MAX - 12, BYTES_MAX["body"] // 2):
                    texts = (f"{n}{accents(size // 2)}" for n in range(BODY_BYTES_MAX // size))
                    operations = [sample.having(slot, text) for text in texts]
                    await probe.send_batch(operations, f"{size} bytes in {slot} of {name}")


@pytest.mark.parametrize(
    ("name_of", "status"), [(costly_name, 200), long(growing_name, 400), long(joined_name, 200)]
)
async def test_maximum_number_of_maximum_length_names_takes_bounded_work(name_of, status):
    async with probing() as probe:
        if name_of is joined_name:
            probe.calls_max *= 2  # a library checks each of 12,000 joiners
        locks = [name_of() for _ in range(RESOURCES_MAX)]
        group = probe.samples["acquireLocks"].having(("body", "resources"), locks)
        assert (await probe.send(group, "names")).status == status
        single = probe.samples["acquireLock"]
        operations = [single.having(("path", "resource"), name_of()) for _ in range(100)]
        assert await probe.send_batch(operations, "names") == {status}


@pytest.mark.long  # a large size
@pytest.mark.parametrize("name", ["acquireAnyLock", "acquireLocks"])
async def test_burst_of_waits_on_64_held_locks_takes_bounded_work_and_so_do_later_reads(name):
    jobs, pool = 300, [f"gpu/{number}" for number in range(RESOURCES_MAX)]
    async with probing() as probe, contextlib.AsyncExitStack() as stack:
        guarded, waiters = probe.guarded, probe.guarded.node.replica.table.waiters
        body = {"resources": pool, "owner": "busy", "timeout": 600}
        assert (await guarded.ask("root", "POST", "/api/v1/locks", json=body)).status == 200
        sample = probe.samples[name].having(("body",), body | {"owner": "job", "wait": 300})
        request = sample.having(("body", "reuse"), False).encoded(guarded.tokens["root"])
        port = guarded.api.port
        links = [await stack.enter_async_context(raw_connection(port)) for _ in range(jobs)]

        with probe.meter.counted() as work:
            for _, writer in links:
                writer.write(request)
            await eventually(lambda: len(waiters) == jobs, within_s=60)
        assert work.calls_at_once <= CALLS_AT_ONCE_MAX

        for view in probe.samples.values():
            if view.route.method == "GET":
                await probe.send(view.having(("path", "resource"), pool[0]), "a crowd")


async def test_search_in_heavily_accented_owners_and_reasons_runs_in_bounded_steps():
    async with probing() as probe:
        locks = probe.guarded.node.locks
        for number in range(200):
            texts = {"holder": costly_name(), "reason": costly_name()}
            await request_lock(locks, lock=f"job-{number}", ttl_ms=600_000, **texts)

        assert (await probe.send(probe.samples["searchLocks"], "accents")).status == 200


async def test_batch_with_rarely_matching_cron_schedules_is_spread_over_loop_iterations():
    async with probing() as probe:
        single = probe.samples["acquireLock"].having(("body", "timeZone"), "Europe/Berlin")
        operations = [
            single.having(("path", "resource"), f"job-{minute}").having(
                ("body", "schedule"), f"{minute} 1 29 2 */7"
            )
            for minute in range(sized(4, 60))
        ]

        assert await probe.send_batch(operations, "rare schedules") == {200}
        assert probe.meter.work.calls_at_once < probe.meter.work.calls / 2


@pytest.mark.parametrize("days", ["1 29 2 */7", "1 29 2 *", "* 29 2 *"])
async def test_showing_a_job_with_rarely_matching_cron_schedules_takes_bounded_work(days):
    async with probing() as probe:
        single = probe.samples["acquireLock"].having(("body", "timeZone"), "Europe/Berlin")
        for minute in range(SCHEDULES_PER_LOCK_MAX):
            more = {"schedule": f"{minute} {days}", "startedAt": "1977-01-01T00:00:00Z"}
            body = single.parts["body"] | more
            response = await probe.guarded.ask("root", "POST", "/api/v1/locks/job", json=body)
            assert response.status in {200, 409}, response
        for name in ("showJob", "listJobs", "getOverview", "showRuns", "getMetrics"):
            # Simulate a node that did not receive the requests, and has not parsed the schedules
            # yet.
            calendar.get_calendar.cache_clear()
            sample = probe.samples[name].having(("path", "resource"), "job")
            assert (await probe.send(sample, "rare schedules")).status == 200


async def test_creating_a_token_with_the_maximum_number_of_grants_takes_bounded_work():
    owners = tuple(f"o{number}*" for number in range(PATTERNS_MAX))
    prefixes = [tuple(f"é{n}/{m}/" for m in range(PATTERNS_MAX)) for n in range(GRANTS_MAX)]
    may = [right.name.lower() for right in Right]
    grants = [{"may": may, "prefixes": one, "owners": owners} for one in prefixes]
    async with probing() as probe:
        await probe.guarded.allow(
            "team", *(grant(ALL, prefixes=one, owners=owners) for one in prefixes)
        )
        sample = probe.samples["createToken"].having(("body", "grants"), grants)

        assert (await probe.send(sample, "valid", "team")).status == 201


def test_label_length_is_checked_after_nfc_normalisation():
    label = "\u1f82" * NAME_CHARS_MAX
    decomposed = unicodedata.normalize("NFD", label)

    assert len(decomposed) == CHECKED_CHARS_MAX
    assert validate_label(decomposed) == label
