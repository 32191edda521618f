"""A hold shows its documented members only; the former names of its internals still resolve."""

import re

import pytest

from tests.support.client.memory import client, holders
from tests.support.service.node import on_virtual_time
from tools.docs.client import page

FORMER = """
after_extension begin compare conclude discard drop end_as end_block extend_no_more finish forsake
frame hand_over interrupted is_kept_by_session is_over lengthen let_go look_up name note_ended nudge
pass_on pinned_in save tell_lost
"""


@on_virtual_time
async def test_dir_of_a_hold_lists_only_what_the_reference_documents():
    one = client()
    async with one.session(ttl=30) as session, one.locks(["a", "b"], timeout=30) as group:
        for prefix, held in (("session", session), ("held", group)):
            documented = set(re.findall(rf"\b{prefix}\.(\w+)", page()))

            assert {name for name in dir(held) if not name.startswith("_")} <= documented


@on_virtual_time
async def test_formerly_public_attributes_resolve_with_a_deprecation_warning():
    one = client()
    async with one.session(ttl=30) as session, one.lock("db", timeout=30) as lock:
        for held, own in ((session, ["adopt", "hold"]), (lock, ["cancels"])):
            for name in (*FORMER.split(), *own):
                with pytest.warns(DeprecationWarning, match=rf"\.{name} is internal") as caught:
                    getattr(held, name)
                assert caught[0].filename == __file__


@on_virtual_time
async def test_deprecated_member_still_works():
    one = client()
    held = await one.lock("db", timeout=30).acquire()

    with pytest.warns(DeprecationWarning, match="let_go"):
        await held.let_go()

    assert holders(one) == []


@on_virtual_time
async def test_an_unknown_member_is_an_attribute_error():
    async with client().lock("db", timeout=30) as held:
        with pytest.raises(AttributeError, match="no attribute 'relase'"):
            _ = held.relase
