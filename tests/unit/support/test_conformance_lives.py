"""The oracle of the random lives tells their blocks apart, and the seeds draw everything."""

import json
import socket
from dataclasses import replace
from random import Random

import pytest

from tests.support.conformance.history import Call, Exchange, Grant
from tests.support.conformance.lives import oracle, styles
from tests.support.conformance.lives.history import LifeBlock, LifeHistory
from tests.support.conformance.lives.life import Life
from tests.support.conformance.proxy import HOSTS, Fault, Message, Proxy, read_calls

NAMED, SHARED = {"owner": "worker"}, {"mode": "shared"}
SAVE = Call("save", 3, 7, ended=4)


def hold(began, token, *, finished=None, lock="a", slow_s=0, **more):
    """Return a block that works from a second after it began, and the request that it sent."""
    name, started = f"block {began}", began + 1 + slow_s
    finished = finished or started + 4
    response = {"resource": lock, "fencingToken": token, "token": f"secret-{began}"}
    acquire = Exchange(began, "acquire", "POST", "/", {"reason": name}, 200, response)
    acquire.delivered = began + slow_s + 0.5
    times = {"started": started, "samples": [(started, 9)], "finished": finished, "ended": finished}
    return LifeBlock(began, wanted=(lock,), name=name, **times | more), acquire


def life(*holds, sent=(), **facts):
    blocks, acquires = zip(*holds, strict=True)
    return LifeHistory(("a", "b"), 10, list(blocks), [*acquires, *sent], **facts)


def save_of(began, **more):
    return Exchange(3.5, "save", "PUT", f"/locks/a/secret-{began}/checkpoint", {}, **more)


def unavailable_save(*, done_for):
    failed = hold(0, 5, calls=[replace(SAVE, error="Unavailable")])
    return life(failed, hold(1, 6, lock="b"), sent=[save_of(done_for, status=200, response={})])


def group(began, token, **more):
    block, acquire = hold(began, token, **more)
    block.wanted = ("a", "b")
    acquire.response = {"locks": [{"resource": one, "fencingToken": token} for one in "ab"]}
    return block, acquire


def forced_group(rival):
    """Return a life in which the forced release of "a" is sent at 3, and confirmed at 4."""
    history = life(group(0, 5, **LOST), rivals=[rival], forced={("a", 5): 4})
    history.forces_sent = {("a", 5): 3}
    return history


def forced_success(*warnings):
    return life(hold(0, 5), hold(20, 9, lock="b"), forced={("a", 5): 2}, warnings=warnings)


def read_batch(*operations):
    body = json.dumps({"operations": operations}).encode()
    return read_calls(Message(b"POST /api/v1/batch HTTP/1.1\r\n\r\n", body))


def loser(*, sampled=range(1, 11), lease_s=10, **more):
    """Return a block whose lease runs out at 11, while its driver reports at the sampled times."""
    samples = [*((at, 11 - at) for at in sampled), (11, 0)]
    return hold(0, 5, finished=12, samples=samples, fields={"timeout": lease_s}, **LOST | more)


def ended_session(*rivals, is_told=True):
    block = hold(0, 5, samples=[(1, 1), (2.5, 0)], session_ended=2, is_told=is_told, **LOST)
    return life(block, rivals=list(rivals))


ACQUIRE = {"method": "POST", "path": "/api/v1/locks/c", "body": {"owner": "o"}}
EXTENSION = {"method": "PUT", "path": "/api/v1/locks/c/secret", "idempotencyKey": "key"}
RELEASE = {"method": "DELETE", "path": "/api/v1/locks/c/secret?failed=true"}
FORGOTTEN = save_of(0, fault="forgotten")
LOST = {"error": "LockLost"}

GOOD = {
    "one block after another": life(hold(0, 5), hold(10, 6)),
    "two locks at once": life(hold(0, 5), hold(1, 6, lock="b")),
    "two shared holds": life(hold(0, 5, fields=SHARED), hold(1, 6, fields=SHARED)),
    "a new client inherits its owner's hold": life(
        hold(0, 5, fields=NAMED, client="old"), hold(10, 5, fields=NAMED, client="new")
    ),
    "a forced holder that starts after its successor": life(
        hold(0, 5, slow_s=3, **LOST), hold(1, 6), forced={("a", 5): 0.9}
    ),
    "a forced holder that reached no node, and warned": life(
        hold(0, 5), hold(2, 6), forced={("a", 5): 2}, warnings=["a could not be released"]
    ),
    "a rival for the rest of a group, before the force is confirmed": forced_group(
        Grant("b", 7, 3.5, 4)
    ),
    "a warning in Go's form": forced_success('the lock could not be released resources="[a b]"'),
    "a forced lock and a forced group, which both warned": life(
        hold(0, 5),
        group(20, 6),
        forced={("a", 5): 2, ("b", 6): 22},
        warnings=["a, b could not be released", "a could not be released"],
    ),
    "a start at 0, which the table judges": life(hold(0, 5, slow_s=10, samples=[(11, 0)], **LOST)),
    "a checkpoint for the next holder": life(
        hold(0, 5, calls=[SAVE]), hold(10, 6, checkpoint=7), checkpoints={"a": 7, "b": None}
    ),
    "another block's save": unavailable_save(done_for=1),
    "a retry of the save before": life(
        hold(0, 5, calls=[SAVE, Call("save", 3.2, 8, ended=4.5, error="Unavailable")]),
        sent=[replace(save_of(0, status=200, response={}), body={"checkpoint": 7})],
    ),
    "two forgotten connections": life(hold(0, 5), sent=[FORGOTTEN] * 2 + [save_of(0), FORGOTTEN]),
    "a loss after a fault": life(loser(), sent=[save_of(0, fault="no quorum")]),
    "a loss after a forced release": life(loser(), forced={("a", 5): 2}),
    "a loss after a close": life(loser(client="p1"), closed={"p1": 3}),
    "a loss after an interruption": life(loser(interrupted=3)),
    "a loss of a very short lease": life(loser(lease_s=3)),
    "a loss in a slow driver": life(loser(sampled=(1, 2, 9, 10))),
    "a loss behind a slow proxy": life(loser(), delays=[(6, 0.5), (8, 0.5)]),
    "a loss at a slow node": life(loser(), sent=[save_of(0, responded=6)]),
    "a rival after the block of an ended session": ended_session(Grant("a", 6, 6, 7)),
}

BAD = [
    ("1 overlap", life(hold(0, 5, **LOST), hold(1, 6))),
    ("1 overlap", life(hold(0, 5, **LOST), rivals=[Grant("a", 6, 3, 4)])),
    ("1 overlap", life(hold(0, 5, fields=SHARED, **LOST), hold(1, 5, fields=SHARED))),
    ("1 overlap", life(hold(0, 5, fields=SHARED, **LOST), hold(1, 6))),
    ("1 overlap", life(hold(0, 5, fields=NAMED), hold(10, 5, fields=NAMED))),
    ("1 overlap", life(hold(0, 5, client="old"), hold(10, 5, client="new"))),
    ("1 overlap", forced_group(Grant("b", 7, 2.5, 4))),
    ("1 overlap", forced_group(Grant("a", 7, 2.5, 4))),
    ("3 success after loss", forced_success("b could not be released")),
    ("3 success after loss", life(hold(0, 5, finished=30), hold(20, 6))),
    ("4 label", life(hold(0, 5, label="x", has_failed=True), labels_done={"x"})),
    ("5 checkpoint", life(hold(0, 5, calls=[SAVE]), hold(10, 6))),
    ("5 checkpoint", life(hold(0, 5, calls=[SAVE]), checkpoints={"a": 7, "b": 7})),
    ("6 error", unavailable_save(done_for=0)),
    ("11 batch", life(hold(0, 5), sent=read_batch(ACQUIRE, EXTENSION))),
    ("12 healthy holder", life(loser())),
    ("12 healthy holder", life(loser(), sent=[save_of(0, fault="hanging address")])),
    ("12 healthy holder", life(loser(client="p1"), closed={"p1": 11.5}, delays=[(6, 0.1)])),
    ("13 unused grant", life(hold(0, 5, has_left_a_grant=True))),
    ("14 session", ended_session(Grant("a", 6, 3, 4))),
    ("14 session", ended_session(is_told=False)),
    ("leaves a dead pool", life(hold(0, 5), sent=[FORGOTTEN] * 3)),
]


@pytest.mark.parametrize("case", GOOD)
def test_a_life_that_satisfies_the_guarantees_violates_no_rule(case):
    assert oracle.judge(GOOD[case]) == []


@pytest.mark.parametrize(("rule", "found"), BAD)
def test_each_violating_life_breaks_only_its_intended_rule(rule, found):
    assert [one.rule for one in oracle.judge(found)] == [rule]


def test_every_rule_of_a_life_has_a_violating_history():
    assert {rule for rule, _ in BAD} == {*oracle.RULES, *oracle.EXPECTED}


def test_each_operation_of_a_batch_belongs_only_to_its_own_block():
    batch = read_batch(*({"method": "PUT", "path": f"/locks/x/secret-{began}"} for began in (0, 1)))
    for began, one in enumerate(batch):
        one.at, one.phase, one.response = 2, "extension", {"token": f"next-{began}"}
    release = Exchange(3, "release", "DELETE", "/locks/b/next-1", {})
    history = life(hold(0, 5), hold(1, 6, lock="b"), sent=[*batch, release])

    found = [history.exchanges_of(block)[1:] for block in history.blocks]

    assert found == [[batch[0]], [batch[1], release]]


@pytest.mark.parametrize(("phase", "action"), [("release", "no quorum"), ("extension", None)])
def test_a_fault_strikes_a_whole_batch_if_one_operation_has_its_phase(phase, action):
    batch = read_batch(ACQUIRE, RELEASE)

    Fault("no quorum", phase).strikes(batch)

    assert [(one.phase, one.fault) for one in batch] == [("acquire", action), ("release", action)]


def test_every_public_method_of_a_life_is_a_step_that_seeds_draw():
    drawn = [styles.Style.draw(Random(seed)) for seed in range(20)]

    steps = {step for style in drawn for step, weight in style.weights.items() if weight}

    assert steps == {name for name in vars(Life) if not name.startswith("_")} - {"play"}


@pytest.mark.parametrize("host", HOSTS)
async def test_the_proxy_records_a_request_that_arrived_while_its_loop_was_busy(host):
    exchanges = []
    proxy = Proxy(0, 0, exchanges, lambda: None)
    proxy.faults = [Fault("swallow request")]
    await proxy.listen()
    await proxy.listen_at_second_host()
    with socket.create_connection((host, proxy.port)) as client:
        client.sendall(b"POST /api/v1/locks/a HTTP/1.1\r\nContent-Length: 2\r\n\r\n{}")

    await proxy.record_arrived_requests()
    await proxy.close()

    assert [one.phase for one in exchanges] == ["acquire"]
