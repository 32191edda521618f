"""Formation under random schedules of events always yields exactly one cluster."""

from random import Random

from hypothesis import given, settings, strategies as st

from gorilla.consensus.identity import GENESIS_FILE
from tests.support.consensus.forming import FormationWorld, stored
from tests.support.selection import examples

NAMES = ("n1", "n2", "n3")
STATE = b"the restored lock table"
LISTS = [NAMES, ("n2", "n1", "n3"), ("n1", "n4", "n5"), ("n3", "n4", "n5"), ("n1", "n2")]
PROCESSES_MAX = 9
"""Maximum number of processes."""


def apply_random_event(world, random):
    """Apply one random delivery, connection, crash, restart or disconnection."""
    what = random.random()
    running = world.running()
    lines = [line for line in world.lines() if line.in_flight or not line.back.open]
    if what < 0.70 and lines:
        world.deliver(random.choice(lines))
    elif what < 0.88 and len(running) > 1:
        world.connect(*random.sample(running, 2))
    elif what < 0.91:
        world.crash_at = random.randint(0, 6)
    elif what < 0.96 and world.processes:
        world.restart(random.choice(world.processes))
    elif world.lines():
        line = random.choice(world.lines())
        line.to.unlink(line.sender_info.id)


def apply_operator_mistake(world, random):
    """Apply one random operator mistake: a wipe, a duplicate node or a wrong member list."""
    names = random.choice(LISTS)
    name = random.choice(names)
    process = random.choice(world.processes)
    what = random.random()
    if what < 0.3:
        world.wipe(process)
    elif what < 0.6 and len(world.processes) < PROCESSES_MAX:
        state = STATE if name == names[0] and random.random() < 0.5 else None
        world.start(name, names, genesis=state)
    elif process.identity.name in names:
        world.restart(process, names)


@settings(max_examples=examples(300))
@given(st.integers(0, 2**32), st.sampled_from([0.0, 0.01, 0.05, 0.2]), st.integers(0, 300))
def test_two_clusters_never_share_a_data_directory_under_random_faults_and_operator_mistakes(
    seed, carelessness, steps
):
    random = Random(seed)
    world = FormationWorld()  # its check runs at every write of an identity
    lists = random.choices(LISTS, weights=[8, 2, 2, 2, 2], k=random.randint(1, 2))
    for name in NAMES + tuple(random.choices(NAMES, k=random.randint(0, 3))):
        world.start(name, random.choice([names for names in [*lists, NAMES] if name in names]))
    for _ in range(steps):
        if random.random() < carelessness:
            apply_operator_mistake(world, random)
        else:
            apply_random_event(world, random)
    for process in world.processes:
        world.check(stored(process))


@settings(max_examples=examples(150))
@given(st.integers(0, 2**32), st.integers(0, 200), st.booleans())
def test_all_nodes_end_in_one_cluster_after_random_crashes_and_disconnections(
    seed, steps, restored
):
    random = Random(seed)
    world = FormationWorld()
    for name in NAMES:
        world.start(name, NAMES, genesis=STATE if restored and name == "n1" else None)
    for _ in range(steps):
        apply_random_event(world, random)
    world.crash_at = None
    for process in list(world.processes):
        if not process.alive:
            world.restart(process)

    world.settle()

    assert [one.failure for one in world.processes] == [None] * 3
    assert len({stored(one).cluster_id for one in world.processes}) == 1
    assert all(stored(one).formed for one in world.processes)
    if restored:
        assert [one.disk.read(GENESIS_FILE) for one in world.processes] == [STATE] * 3
