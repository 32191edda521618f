"""No response of any route names a lock that the caller may not see."""

import asyncio
import contextlib
import itertools
import re

from gorilla.domain.access import Right
from gorilla.service.access.authentication import AccessRuleKind, ConfiguredAccessRule
from tests.support.api.access import ALL, grant, guarded_api
from tests.support.api.history import build_history
from tests.support.api.streams import watching
from tests.support.service.history import MemoryHistory
from tests.support.service.node import Node
from tests.support.waiting import eventually

MACHINE = {"Gorilla-Machine": "web-1"}
HIDDEN = "zebra"
"""A substring of every lock name hidden from team a; no request of team a contains it."""

ROUTES_SHOWING_HIDDEN_TO_ROOT = {
    *("listLocks", "showLock", "explainLock", "getOverview", "searchLocks", "watchEvents"),
    *("showSession", "listPolicies", "listHistory", "listIncidents", "listTokens", "showToken"),
    *("acquireLock", "acquireLocks", "acquireAnyLock", "runBatch", "listAudit"),
    *("listPrefixes", "listFreeLocks"),
}
"""Routes that show the hidden names to an operator of all locks, proving that the test reaches
them."""


@contextlib.asynccontextmanager
async def api_with_hidden_locks():
    """Serve a cluster in which team a's locks are related to hidden locks in every possible way."""
    node = Node()
    writer, history = build_history(node, MemoryHistory())
    async with guarded_api(node=node, history=history) as api:
        await api.allow("a", grant(ALL, prefixes=("a/",)))
        of_b = grant(Right.LOCK, prefixes=(f"{HIDDEN}/",))
        await api.allow("of-b", of_b)
        rule = ConfiguredAccessRule(kind=AccessRuleKind.TOKEN, name="configured", grant=of_b)
        api.api.api._access._control.configured_rules = (rule,)
        waits = []

        async def take(owner, *locks, **more):
            body = {"resources": locks, "owner": owner, "timeout": 600, **more}
            return (await api.ask("root", "POST", "/api/v1/locks", json=body)).json

        async def wait(owner, *locks):
            waits.append(asyncio.ensure_future(take(owner, *locks, wait=90)))
            await eventually(lambda: len(node.replica.table.waiters) == len(waits))

        await api.ask("root", "PUT", f"/api/v1/policies?prefix={HIDDEN}/", json={"maxWait": 99})
        begun = await api.ask("root", "POST", "/api/v1/sessions", json={"owner": "s", "ttl": 600})
        await take("s", "a/in-session", f"{HIDDEN}/in-session", session=begun.json["id"])
        group = await take("g", "a/in-group", f"{HIDDEN}/in-group")
        # x holds a/1 and waits for y, which waits for what the caller w holds.
        await take("x", "a/1")
        await take("y", f"{HIDDEN}/1")
        for who in ("a", "root"):
            await api.acquire(who, f"a%2Fof-{who}")
        await wait("x", f"{HIDDEN}/1")
        await wait("y", "a/of-a", "a/of-root")
        await wait("z", "a/1", f"{HIDDEN}/2")
        await take("x", f"{HIDDEN}/4")
        assert (await take("y", f"{HIDDEN}/4", wait=1))["code"] == "deadlock"
        await take("f", f"{HIDDEN}/free")
        await api.ask("root", "DELETE", f"/api/v1/locks/{HIDDEN}%2Ffree?reason=test")
        await take("last", "a/last")
        while await writer.step() or writer.health().behind:
            continue
        values = {
            "resource": ["a%2F1", "a%2Fin-group"],
            "token": [group["locks"][0]["token"]],
            "group": [group["group"]],
            "session": [begun.json["id"]],
            "machine": ["web-1"],
            "name": ["of-b", "configured"],
            "id": ["n2"],
        }
        try:
            yield api, values
        finally:
            for one in waits:
                one.cancel()


def requests_for_operation(operation, example):
    """Return the queries and bodies to send to a route, chosen to reach the hidden locks."""
    asked = {"owner": "w", "timeout": 9}
    look = {"method": "POST", "path": "/api/v1/locks/a%2F1", "body": asked}
    return {
        "acquireLock": [("", asked), ("", {**asked, "wait": 0.001})],
        "acquireLocks": [("", {**asked, "resources": ["a/1"], "wait": wait}) for wait in (0, 9)],
        "acquireAnyLock": [("", {**asked, "resources": ["a/1", "a/last"], "wait": 0.001})],
        "runBatch": [("", {"operations": [look]})],
        "searchLocks": [("?q=/", None)],
        "listHistory": [("", None), ("?kind=wait", None), ("?prefix=z", None)],
        "listPolicies": [("", None), ("?resource=z", None)],
        "forceRelease": [("?reason=test&fencingToken=999", None)],
        "setPolicy": [("?prefix=a/", {"maxWait": 99}), ("?prefix=", {"maxWait": 99})],
        "dropPolicy": [("?prefix=a/", None), ("?prefix=", None)],
        "createToken": [
            ("", {"name": name, "grants": [{"may": ["lock"], "prefixes": ["a/"]}]})
            for name in ("of-b", "configured")
        ],
    }.get(operation, [("", example)])


async def read_event_data(api, who):
    told, header = "", f"Authorization: Bearer {api.tokens[who]}\r\n"
    async with watching(api.api.port, "/api/v1/events?lastEventId=0", header) as stream:
        while "a/last" not in told:
            told += (await stream.next()).data
    return told


async def calls_that_name_hidden_locks(who):
    found = set()
    async with api_with_hidden_locks() as (api, values):
        document = (await api.ask(None, "GET", "/openapi.json")).json
        examples = {route.operation_id: route.example for route in api.api.api.router.routes}
        calls = [
            (method.upper(), template, call["operationId"])
            for template, methods in document["paths"].items()
            for method, call in methods.items()
            if method != "parameters"
        ]
        assert {operation for *_, operation in calls} == set(examples)
        # Destructive calls come last.
        for method, template, operation in sorted(calls, key=lambda call: call[0] == "DELETE"):
            if operation == "watchEvents":
                found |= {operation} if HIDDEN in await read_event_data(api, who) else set()
                continue
            names = re.findall(r"\{(\w+)\}", template)
            for chosen in itertools.product(*(values[name] for name in names)):
                path = template.format(**dict(zip(names, chosen, strict=True)))
                for query, body in requests_for_operation(operation, examples[operation]):
                    answered = await api.ask(who, method, path + query, json=body, headers=MACHINE)
                    assert answered.status not in {400, 401, 500}, (operation, answered.content)
                    found |= {operation} if HIDDEN.encode() in answered.content else set()
    return found


async def test_no_route_of_the_api_document_names_a_lock_that_the_caller_may_not_see():
    assert await calls_that_name_hidden_locks("root") >= ROUTES_SHOWING_HIDDEN_TO_ROOT
    assert await calls_that_name_hidden_locks("a") == set()


async def test_a_wait_for_several_locks_shows_only_those_visible_to_the_caller():
    async with api_with_hidden_locks() as (api, _):
        [waiter] = (await api.ask("a", "GET", "/api/v1/locks/a%2F1")).json["waiters"]

    assert (waiter["owner"], waiter["resources"]) == ("z", ["a/1"])
