"""All faults by name."""

from tests.support.chaos import (
    faults_of_capacity as capacity,
    faults_of_machines as machines,
    faults_of_members as members,
    faults_of_network as network,
    faults_of_processes as processes,
    faults_of_speed as speed,
    sums,
)
from tests.support.chaos.nemesis import Nemesis

FULL_OR_LIMPING: tuple[type[Nemesis], ...] = (*speed.ALL, *capacity.ALL)
ALL: tuple[type[Nemesis], ...] = (
    *processes.ALL,
    *network.ALL,
    *machines.ALL,
    *sums.ALL,
    *members.ALL,
    *FULL_OR_LIMPING,
)
GROUPS = {"all": ALL, "full or limping": FULL_OR_LIMPING}


def chosen(names: str, nodes: int) -> list[type[Nemesis]]:
    """Return the named faults (a group, or a comma-separated list) that fit the cluster's size."""
    by_name = {one.name: one for one in ALL}
    group = [kind.name for kind in GROUPS.get(names, ())]
    wanted = group or [name.strip() for name in names.split(",")]
    unknown = [name for name in wanted if name not in by_name]
    if unknown:
        raise SystemExit(f"chaos: no fault {unknown[0]!r}; there are: {', '.join(by_name)}")
    found = [by_name[name] for name in wanted if by_name[name].nodes_min <= nodes]
    if not found:
        raise SystemExit(f"chaos: {names} needs more than {nodes} nodes")
    return found
