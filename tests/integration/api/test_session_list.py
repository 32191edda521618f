"""The session list shows the owners, but no session ids."""

import pytest

from gorilla.client import errors
from tests.support.api.server import running_api
from tests.support.client.faces import FACES, open_client

pytestmark = pytest.mark.integration


@pytest.mark.parametrize("kind", FACES)
async def test_the_oldest_sessions_are_listed_without_their_secrets(kind):
    async with running_api() as api, open_client(kind, api.base_url) as face:
        api.node.clock.stop()
        session = await face(lambda c: c.sessions.open(10, "anna"))
        await face(lambda c: c.acquire("job", owner="anna", session=session.id))
        await face(lambda c: c.sessions.open(20, "bert"))
        first = await face(lambda c: c.sessions.list(1))
        everybody = await face(lambda c: c.sessions.list())
        with pytest.raises(errors.InvalidRequest):
            await face(lambda c: c.sessions.list(0))

    assert [(one.owner, one.lock_count) for one in everybody.sessions] == [("anna", 1), ("bert", 0)]
    assert ([one.owner for one in first.sessions], first.count) == (["anna"], 2)
    assert 9 < everybody.sessions[0].remaining <= 10
    # A session's id gives access to all of its locks.
    assert session.id not in repr(everybody)
