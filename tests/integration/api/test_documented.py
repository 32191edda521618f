"""Every documented API case, over a real socket, against one in-memory node."""

import pytest

from tests.support.api.cases.catalogue import CASES, Case
from tests.support.api.server import running_api
from tests.support.service.stalls import ignore_stalls


@pytest.mark.parametrize("case", CASES, ids=lambda case: case.__name__)
async def test_each_documented_case_passes_on_an_in_memory_node(case: Case) -> None:
    ignore_stalls()
    async with running_api() as api:
        await case(api.session, api.base_url)
