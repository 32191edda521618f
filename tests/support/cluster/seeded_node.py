"""``gorillad`` with an access token from the start: its SHA-256 is in ``SEEDED_TOKEN_DIGEST``."""

import asyncio
import os
import sys
from typing import Any

from gorilla.daemon import __main__ as program
from gorilla.daemon.node import process
from gorilla.daemon.node.services import NodeServices
from gorilla.service.errors import GorillaError
from tests.support.api.access import ALL, grant


def seeded_services(*arguments: Any, **more: Any) -> NodeServices:
    services = NodeServices(*arguments, **more)
    services.seeding = asyncio.ensure_future(seed(services))
    return services


async def seed(services: NodeServices) -> None:
    """Create the token ``root`` as soon as somebody leads."""
    digest = bytes.fromhex(os.environ["SEEDED_TOKEN_DIGEST"])
    while services.replica.table.access.get("root") is None:
        try:
            await services.tokens.create("root", (grant(ALL),), by="test", digest=digest)
        except GorillaError:
            await asyncio.sleep(0.1)


if __name__ == "__main__":
    process.NodeServices = seeded_services
    sys.exit(program.main())
