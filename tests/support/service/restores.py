"""Restores without a database, and requests to a restored node in memory."""

from gorilla.consensus.restored_state import write_genesis
from gorilla.domain.restore import build_restored_table
from tests.support.api.direct import ask, request_json
from tests.support.domain.builders import entry, reloaded
from tests.support.service.node import Node


def restore(lost, *, hold_s=300, outage_s=0):
    """Return a node that starts from the present state of ``lost``, ``outage_s`` later."""
    table = reloaded(lost.replica.table)
    wall_ms = table.now_ms + table.wall_offset_ms + outage_s * 1_000
    return Node(table=build_restored_table(table, 0, hold_s * 1_000, wall_ms))


def prepare_hold_off(nodes, table):
    """Seed real nodes that have not started with a restored state and an hour's hold-off."""
    table.apply(entry(table.now_ms + 1))  # a table without any entry would found a new cluster
    write_genesis(
        nodes.data("n1"), "n1", build_restored_table(table, 0, 3_600_000).freeze().chunks()
    )


async def code(node, method, path, key=None, **body):
    response = await ask(node, method, path, key, **body)
    return response.json["code"] if response.status >= 400 else response.status


async def open_session(node, ttl=60):
    return (await request_json(node, "POST", "sessions", owner="anna", ttl=ttl))["id"]
