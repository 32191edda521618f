"""Validation of lock names, and locks that earlier releases stored under other spellings."""

import asyncio
import random
import re
import sys
from unicodedata import category, normalize
from urllib.parse import quote

import pytest
from hypothesis import given, strategies as st

from gorilla.domain.commands import Acquire, AcquireAll, Policy, Release, SetPolicy
from gorilla.domain.events import Acquired, WaitEndReason
from gorilla.domain.outcomes import (
    CoolingDown,
    Granted,
    GrantedAll,
    Held,
    Lease,
    NotFound,
    PolicyRefused,
    Released,
    Renewed,
    ReservedForWaiter,
)
from gorilla.service.locks.names import find_name_error, find_new_prefix_error, stored_prefix
from gorilla.service.locks.reads import LeaseView
from gorilla.service.locks.waits import WaitEnded
from tests.support.api.direct import request_json
from tests.support.selection import sized
from tests.support.service.acquiring import request_lock
from tests.support.service.lagging import LaggingNode
from tests.support.service.node import Node, acquired, on_virtual_time, turns, waiting
from tests.support.service.old_names import APART, COMPOSED, OldNode

ERROR_PATTERN = re.compile(
    r"character (\d+) of (\d+) is U\+([0-9A-F]{4,6})( [A-Z0-9 ()-]+)?; (.+)$"
)

SHOWN_FORMATS = {
    *map(chr, range(0x600, 0x606)), "\u06dd", "\u070f", "\u0890", "\u0891", "\u08e2",
    "\U000110bd", "\U000110cd",
}  # fmt: skip
"""Number signs that are visible although Unicode classes them as format characters."""

PERSIAN = "\u0645\u06cc\u200c\u062e\u0648\u0627\u0647\u0645"
BENGALI = "\u09b0\u200d\u09cd\u09af\u09be\u09ac"
SINHALA = "\u0dc1\u0dca\u200d\u0dbb\u0dd3"
RIGHT_JOINING = "\u06a9\u0627\u0631\u200c\u0647\u0627"
"""A non-joiner after a letter that never joins the next one, so it has no visible effect."""

ALPHABET = st.sampled_from(
    [*"aü-/ \u00a0\u200b\u200c\u200d\ufe0f\u202e\u0308", "u", "क", "\u094d", "م", "ر", "👩", "💻"]
)


@pytest.mark.parametrize(
    "name",
    [
        "nightly-backup", "deploy/shop 2", "büro", normalize("NFD", "büro"), "東京 支店", "a" * 255,
        PERSIAN, BENGALI, SINHALA, "क्\u200dष", "क्\u200cष", "👩\u200d💻", "👩🏽\u200d💻",
        "❤\ufe0f\u200d🔥",
        "⚙\ufe0f build", "1\ufe0f\u20e3", "\u2139\ufe0f", "🙂\u200d↔\ufe0f", "\ufdd0", "",
    ],
)  # fmt: skip
def test_readable_names_are_valid(name: str):
    assert find_name_error(name) is None


@pytest.mark.parametrize(
    ("name", "fault"),
    [
        (
            "nightly-backup ",
            "must not begin or end with white space: "
            "character 15 of 15 is U+0020 SPACE; leave it out",
        ),
        (
            "nightly\u200b-backup",
            "must not contain invisible characters: "
            "character 8 of 15 is U+200B ZERO WIDTH SPACE; leave it out",
        ),
        (
            "nightly\u00a0backup",
            "must not contain white space other than ordinary spaces: "
            "character 8 of 14 is U+00A0 NO-BREAK SPACE; type a space instead",
        ),
        (
            "x\ufff0",
            "must not contain invisible characters: character 2 of 2 is U+FFF0; leave it out",
        ),
        ("\ufb2c" * 250, "must have at most 255 characters in NFC"),
    ],
)
def test_name_error_states_the_character_its_position_and_the_remedy(name: str, fault: str):
    assert find_name_error(name) == fault


@pytest.mark.parametrize(
    "name",
    [
        RIGHT_JOINING, "a\u200cb", "a\u200db", "a\ufe0f", "★\u200dx", "x\u200d★", "❤\ufe0e",
        "葛\U000e0100", "\u200c", "\u200d", "\ufe0f", " ", "\u0378\u200cx",
        "🏴\U000e0067\U000e007f", "+\ufe0f", "\u2800",
    ],
)  # fmt: skip
def test_a_zero_width_joiner_in_a_name_is_refused_where_it_has_no_visible_effect(name: str):
    assert ERROR_PATTERN.search(find_name_error(name) or "")


def test_unicode_space_and_format_characters_are_refused_between_letters():
    taken = {
        character
        for character in map(chr, range(sys.maxunicode + 1))
        if category(character) in {"Cf", "Zs", "Zl", "Zp"}
        and find_name_error(f"a{character}b") is None
    }

    # Hieroglyph format controls are allowed, because they visibly arrange the signs.
    assert {one for one in taken if not "\U00013430" <= one <= "\U0001345f"} == {
        " ",
        *SHOWN_FORMATS,
    }


@given(st.text(ALPHABET, max_size=8))
def test_following_the_suggested_remedies_leads_to_a_valid_name(name: str):
    # A white space may be replaced first, and then left out.
    for _ in range(2 * len(name) + 1):
        name = normalize("NFC", name)
        fault = find_name_error(name)
        if fault is None:
            return
        said = ERROR_PATTERN.search(fault)
        assert said is not None
        at = int(said[1]) - 1
        assert (len(name), ord(name[at])) == (int(said[2]), int(said[3], 16))
        name = name[:at] + " " * ("type a space" in said[5]) + name[at + 1 :]
    pytest.fail("it is refused again and again")


@given(st.text(ALPHABET, max_size=8))
def test_nfc_and_nfd_forms_of_a_name_are_equally_valid(name: str):
    verdicts = {find_name_error(normalize(form, name)) is None for form in ("NFC", "NFD")}

    assert verdicts == {find_name_error(name) is None}


@pytest.mark.parametrize(("prefix", "is_good"), [
    ("", True), ("nightly ", True), ("a/", True), (" ", False), (" a", False), ("a\u00a0", False),
    ("a\u200b", False),
])  # fmt: skip
def test_prefix_may_end_with_a_space_but_not_with_invisible_characters(prefix: str, is_good: bool):
    assert (find_new_prefix_error(prefix) is None) is is_good


UNSEEN = "nightly-backup "


def holders(node: Node) -> dict[str, list[str]]:
    """Return the holders of each lock, by its name in the table."""
    found: dict[str, list[str]] = {}
    for lease in node.replica.table.leases():
        found.setdefault(lease.lock, []).append(lease.holder)
    return found


@on_virtual_time
async def test_explanation_says_why_a_name_is_invalid():
    found, _ = await Node().locks.explain(UNSEEN, "ann")

    assert found.sentence == (
        "Nobody else holds 'nightly-backup '. A new lock can't have this name. It must not "
        "begin or end with white space: character 15 of 15 is U+0020 SPACE; leave it out."
    )


@pytest.mark.parametrize("lock", [UNSEEN, APART, "a\u200bb", "\u00a0" + APART])
@on_virtual_time
async def test_lock_held_under_a_legacy_name_supports_every_operation(lock: str):
    node = Node()
    old = OldNode(node)
    secret = old.holds(lock)

    assert [one.lease.holder for one in (await node.locks.show(lock)).holders] == ["ann"]
    assert isinstance(await node.locks.status(lock, secret), LeaseView)
    assert (await node.locks.explain(lock))[0].holders
    assert (await node.locks.check_fencing_token(lock, 1)).is_current
    asked = await request_json(node, "POST", f"locks/{quote(lock)}/request-release", owner="bob")
    assert asked == {"holders": ["ann"]}
    assert node.locks.find_name_error_for(lock, "ann") is None
    again = await acquired(node, "ann", lock)
    assert isinstance(again, Granted)
    assert (again.is_new, again.lease.lock, again.lease.secret) == (False, lock, secret)
    renewed = await node.locks.renew(lock, secret, ttl_ms=90_000)
    assert isinstance(renewed, Renewed)
    assert isinstance(await node.locks.release(lock, renewed.lease.secret), Released)
    old.holds(lock)
    forced = await request_json(node, "DELETE", f"locks/{quote(lock)}", reason="stuck")
    assert forced["released"] == [{"owner": "ann", "fencingToken": 2}]
    assert holders(node) == {}


@on_virtual_time
async def test_invalid_legacy_name_is_refused_except_for_its_holders_and_waiters():
    node = Node()
    old = OldNode(node)
    old.holds(UNSEEN)
    old.holds(UNSEEN, "cid", wait_ms=60_000)

    assert "U+0020 SPACE" in (node.locks.find_name_error_for(UNSEEN, "bob") or "")
    assert node.locks.find_name_error_for(UNSEEN, "cid") is None


@pytest.mark.parametrize("asked", [COMPOSED, APART])
@on_virtual_time
async def test_lock_held_under_another_unicode_form_of_its_name_is_not_granted(asked: str):
    node = Node()
    old = OldNode(node)
    secret = old.holds(APART)

    refused = await acquired(node, "bob", asked)
    both = await request_lock(node.locks, lock=("a", asked), holder="bob", ttl_ms=9_000)
    assert isinstance(refused, Held)
    assert isinstance(both, Held)
    assert holders(node) == {APART: ["ann"]}

    assert isinstance(await node.locks.release(asked, secret), Released)
    granted = await acquired(node, "bob", asked)
    assert isinstance(granted, Granted)
    assert holders(node) == {COMPOSED: ["bob"]}


@on_virtual_time
async def test_waiters_for_a_non_nfc_name_get_the_lock_under_its_nfc_name_in_order():
    node = Node()
    secret = OldNode(node).holds(APART)
    first = await waiting(node, "bob", lock=COMPOSED)
    second = await waiting(node, "cid", lock=APART)
    group = await request_lock(node.locks, lock=(COMPOSED,), holder="dan", ttl_ms=9_000)
    assert isinstance(group, Held | ReservedForWaiter)

    await node.locks.release(APART, secret)
    granted = await first
    await turns(8)

    assert isinstance(granted, Granted)
    assert holders(node) == {COMPOSED: ["bob"]}
    assert not second.done()
    await node.locks.release(APART, granted.lease.secret)
    assert (await second).lease.lock == COMPOSED
    assert holders(node) == {COMPOSED: ["cid"]}


@on_virtual_time
async def test_wait_for_a_lock_held_under_another_unicode_form_times_out_on_time():
    node = Node()
    OldNode(node).holds(APART)
    began_s = node.loop.time()

    ended = await acquired(node, "bob", COMPOSED, wait_ms=7_000)

    assert isinstance(ended, WaitEnded)
    assert ended.why is WaitEndReason.TIMEOUT
    assert node.loop.time() - began_s == pytest.approx(7, abs=0.1)


@on_virtual_time
async def test_a_wait_moved_from_a_non_nfc_name_to_the_nfc_name_keeps_its_original_deadline():
    node = Node()
    old = OldNode(node)
    of_old, of_new = old.holds(APART), old.holds(COMPOSED, "eve")
    call = await waiting(node, "bob", 7_000, lock=APART)
    began_s = node.loop.time()

    await node.locks.release(APART, of_old)
    ended = await call

    assert isinstance(ended, WaitEnded)
    assert node.loop.time() - began_s == pytest.approx(7, abs=0.1)
    assert isinstance(await node.locks.release(COMPOSED, of_new), Released)
    assert holders(node) == {}


@on_virtual_time
async def test_group_granted_under_legacy_names_is_returned_to_its_owner_again():
    node = Node()
    old = OldNode(node)
    old.write(AcquireAll(("a", APART), "ann", 60_000, "s", b"[]", 1, 0, "", ""))

    again = await request_lock(node.locks, lock=("a", COMPOSED), holder="ann", ttl_ms=9_000)

    assert isinstance(again, GrantedAll)
    assert not again.is_new
    assert [lease.lock for lease in again.leases] == ["a", APART]


@on_virtual_time
async def test_policy_with_a_non_nfc_prefix_applies_to_every_unicode_form():
    node = Node()
    old = OldNode(node)
    old.write(SetPolicy(Policy(APART, owners=("ann",), gap_ms=60_000)))

    for asked in (COMPOSED, APART):
        assert isinstance(await acquired(node, "bob", asked), PolicyRefused)
        ruling = await request_json(node, "GET", f"policies?resource={quote(asked)}")
        assert [one["prefix"] for one in ruling["policies"]] == [APART]
        assert stored_prefix(node.replica.table, asked) == APART
    granted = await acquired(node, "ann", COMPOSED)
    await node.locks.release(COMPOSED, granted.lease.secret)
    assert isinstance(await acquired(node, "ann", APART), CoolingDown)
    await request_json(
        node, "POST", f"locks/{quote(COMPOSED)}/lift-gap", owner="eve", reason="test"
    )

    await request_json(node, "DELETE", f"policies?prefix={quote(COMPOSED)}")
    assert (await acquired(node, "ann", APART)).lease.lock == COMPOSED


@on_virtual_time
async def test_list_by_prefix_includes_all_unicode_forms_in_order_across_pages():
    node = Node()
    old = OldNode(node)
    names = sorted(f"{one}/{n}" for one in (COMPOSED, APART) for n in range(3))
    for name in names:
        old.holds(name)
    old.holds("bur")

    for prefix in (COMPOSED, APART):
        found, after = [], None
        for _ in range(4):
            page = await node.locks.list(prefix=prefix, limit=2, after=after)
            found += [one.lease.lock for one in page.leases]
            after = page.cursor
            if after is None:
                break
        assert found == names


@on_virtual_time
async def test_secret_does_not_release_a_lock_with_another_name():
    node = Node()
    secret = OldNode(node).holds(APART)

    assert await node.locks.release("buro", secret) == NotFound()
    assert await node.locks.release("büros", secret) == NotFound()
    assert holders(node) == {APART: ["ann"]}


@on_virtual_time
async def test_a_non_nfc_name_needs_no_extra_command_if_no_lock_is_held_under_that_spelling():
    node = Node()

    granted = await acquired(node, "ann", APART)
    await node.locks.release(APART, granted.lease.secret)

    commands = [command for batch in node.consensus.offered for _, command in batch.commands]
    assert [type(command) for command in commands] == [Acquire, Release]
    acquires = [one for one in node.replica.table.recent_events if isinstance(one, Acquired)]
    assert [event.lock for event in acquires] == [COMPOSED]


# A lock has one holder, however far nodes lag and whichever spelling is requested.
#
# This test fails if a probe lease is not released, if a probe lease is returned to its owner again,
# or if the spellings in use are not tried first.

OWNERS = ("ann", "bob", "cid")
STEPS = 60


class RandomOwners:
    """Owners that request the lock at random nodes under random spellings, and record their
    grants."""

    def __init__(self, node: Node, seed: int) -> None:
        self.random = random.Random(seed)
        self.node = node
        self.nodes = [LaggingNode(node), LaggingNode(node)]
        self.told: dict[str, Lease] = {}

    async def ask(self, owner: str) -> None:
        locks = self.random.choice([self.node.locks, *(one.locks for one in self.nodes)])
        name = self.random.choice((COMPOSED, APART))
        await turns(self.random.randrange(4))
        outcome = await request_lock(locks, lock=name, holder=owner, ttl_ms=3_600_000)
        if isinstance(outcome, Granted):
            self.told[owner] = outcome.lease
            held = {one.holder for one in self.told.values() if self.is_held(one)}
            assert held <= {owner}, f"{owner} was given what {held - {owner}} has"

    def is_held(self, lease: Lease) -> bool:
        return self.node.replica.table.find_lease(lease.lock, lease.secret) is not None

    async def step(self) -> None:
        """Maybe release the lock, then let several owners request it concurrently."""
        if self.told and self.random.random() < 0.5:
            owner, lease = self.told.popitem()
            await self.node.locks.release(self.random.choice((COMPOSED, APART)), lease.secret)
            assert not self.is_held(lease), f"{owner} could not let go"
        asking = self.random.choices(OWNERS, k=self.random.randrange(1, 5))
        await asyncio.gather(*map(self.ask, asking))
        for one in self.nodes:
            if self.random.random() < 0.3:
                one.catch_up()


@pytest.mark.parametrize("seed", range(sized(10, 40)))
@on_virtual_time
async def test_lock_has_one_holder_across_unicode_forms_and_lagging_nodes(seed: int):
    node = Node()
    OldNode(node).holds(APART)
    town = RandomOwners(node, seed)
    town.told["ann"] = node.replica.table.holders(APART)[0]

    for _ in range(STEPS):
        await town.step()
