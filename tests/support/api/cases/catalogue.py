"""Every row of the documented API as a case that runs against any node of any cluster.

A case takes an aiohttp session and the base URL of a node, uses resources of its own, and leaves
nothing held for long. :data:`CASES` lists them all.
"""

from tests.support.api.cases import (
    asking,
    batches,
    fields,
    locks,
    looking,
    names,
    policies,
    queueing,
    repairs,
    requests,
    sessions,
    waiting,
)
from tests.support.api.cases.caller import CASES, Case

__all__ = [
    "CASES",
    "Case",
    "asking",
    "batches",
    "fields",
    "locks",
    "looking",
    "names",
    "policies",
    "queueing",
    "repairs",
    "requests",
    "sessions",
    "waiting",
]
