"""Access tokens in the replicated state."""

import pytest

from gorilla.domain.access import (
    AccessGrant,
    CreateAccessToken,
    RecordAccessTokenUse,
    RevokeAccessToken,
    RotateAccessToken,
)
from gorilla.domain.holders import identity_of, make_holder, owner_of
from gorilla.domain.limits import FORMER_SECRETS_MAX, TOKEN_GRACE_MS, Bounds
from gorilla.domain.outcomes import Done, LimitReached, NotFound
from gorilla.domain.restore import build_restored_table
from gorilla.domain.state.snapshot_format import decode_snapshot
from gorilla.domain.table import LockTable
from tests.support.domain.builders import batch, entry, raised

EVERYTHING = (AccessGrant(15, ("",)),)


def digest(letter: str) -> bytes:
    return letter.encode() * 32


def create(name="ci", letter="a", ttl_ms=0, grants=EVERYTHING):
    return CreateAccessToken(name, digest(letter), grants, "root", ttl_ms)


class Tokens:
    """A lock table that applies token commands one at a time."""

    def __init__(self, version=2, **bounds) -> None:
        self.table = LockTable(raised(version).freeze(), Bounds(**bounds))
        self.number = 0

    def do(self, command, at_ms=1_000):
        self.number += 1
        applied = self.table.apply(entry(at_ms, batch((self.number, command))))
        return applied.outcomes[0][2]

    @property
    def wall_ms(self) -> int:
        return self.table.now_ms + self.table.wall_offset_ms


def test_a_token_is_found_by_its_digest():
    tokens = Tokens()

    assert tokens.do(create()) == Done()
    assert tokens.table.access.find(digest("a")).name == "ci"
    assert tokens.table.access.find(digest("b")) is None


def test_creating_a_token_is_idempotent_but_a_conflicting_creation_changes_nothing():
    tokens = Tokens()
    tokens.do(create())
    changes = tokens.table.access.changes

    assert tokens.do(create()) == Done()
    assert tokens.do(create(letter="b")) == Done(changed=False)
    assert tokens.do(create(name="other")) == Done(changed=False), "the digest is taken"
    assert tokens.table.access.changes == changes


def test_old_and_new_secret_are_both_valid_during_the_rotation_overlap():
    tokens = Tokens()
    tokens.do(create(ttl_ms=90_000))
    first_end = tokens.table.access.get("ci").ends_wall_ms

    assert tokens.do(RotateAccessToken("ci", digest("b"), 5_000), at_ms=50_000) == Done()
    token = tokens.table.access.get("ci")
    assert tokens.table.access.find(digest("a")) is tokens.table.access.find(digest("b")) is token
    assert token.old_ends_wall_ms == tokens.wall_ms + 5_000
    assert token.ends_wall_ms == first_end + 49_000, "its lifetime begins again"

    assert tokens.do(RotateAccessToken("ci", digest("b"), 9_000)) == Done(changed=False)
    assert tokens.table.access.get("ci") is token, "a repeated request changes nothing"
    tokens.do(RotateAccessToken("ci", digest("c"), 0))
    assert tokens.table.access.find(digest("a")) is tokens.table.access.find(digest("b")) is None


def test_revoking_a_token_also_revokes_its_previous_secret():
    tokens = Tokens()
    tokens.do(create())
    tokens.do(RotateAccessToken("ci", digest("b"), 5_000))

    assert tokens.do(RevokeAccessToken("ci")) == Done()
    assert tokens.do(RevokeAccessToken("ci")) == NotFound()
    assert tokens.do(RotateAccessToken("ci", digest("c"), 0)) == NotFound()
    assert tokens.table.access.find(digest("a")) is tokens.table.access.find(digest("b")) is None


def test_from_cluster_version_3_on_former_secrets_are_kept_for_their_grace_period():
    tokens = Tokens(version=3)
    tokens.do(create(ttl_ms=10))
    expired_ms = tokens.wall_ms + 10
    tokens.do(create(letter="b"), at_ms=2_000)
    tokens.do(RotateAccessToken("ci", digest("c"), 500), at_ms=3_000)
    tokens.do(RotateAccessToken("ci", digest("d"), 0), at_ms=4_000)

    loaded = LockTable.load(tokens.table.freeze().chunks()).access
    ends = (expired_ms, tokens.wall_ms - 500, tokens.wall_ms)
    assert loaded.find(digest("a")).former == tuple(zip(map(digest, "abc"), ends, strict=True))

    tokens.do(RotateAccessToken("ci", digest("e"), 0), at_ms=3_500 + TOKEN_GRACE_MS)
    assert [one for one in "abcde" if tokens.table.access.find(digest(one))] == ["c", "d", "e"]
    tokens.do(RevokeAccessToken("ci"))
    assert not any(tokens.table.access.find(digest(one)) for one in "cde")


def test_number_of_former_secrets_of_a_token_is_limited():
    tokens = Tokens(version=3)
    tokens.do(create())
    for number in range(FORMER_SECRETS_MAX + 1):
        tokens.do(RotateAccessToken("ci", bytes([number]) * 32, 0))

    assert len(tokens.table.access.get("ci").former) == FORMER_SECRETS_MAX
    assert tokens.table.access.find(digest("a")) is None


@pytest.mark.parametrize(("version", "outcome"), [(2, NotFound()), (3, Done())])
def test_an_expired_token_can_be_rotated_from_cluster_version_3_on(version, outcome):
    tokens = Tokens(version)
    tokens.do(create(ttl_ms=10))

    assert tokens.do(RotateAccessToken("ci", digest("b"), 5_000), at_ms=2_000) == outcome
    token = tokens.table.access.get("ci")
    assert token.is_expired(tokens.wall_ms) == (version == 2)
    assert token.old_ends_wall_ms < tokens.wall_ms, "the overlap does not revive it"


def test_token_name_can_be_reused_after_the_token_has_ended():
    tokens = Tokens()
    tokens.do(create(ttl_ms=10))

    assert tokens.do(create(letter="b")) == Done(changed=False)
    assert tokens.do(create(letter="b"), at_ms=1_010) == Done()


def test_at_the_token_limit_the_token_that_expired_first_is_evicted():
    tokens = Tokens(access_tokens=2)
    tokens.do(create("a", "a", ttl_ms=20))
    tokens.do(create("b", "b", ttl_ms=10))

    assert tokens.do(create("c", "c")) == LimitReached("access_tokens_max")
    assert tokens.do(create("c", "c"), at_ms=2_000) == Done()
    assert [token.name for token in tokens.table.access] == ["a", "c"]


def test_recording_a_token_use_updates_its_last_use_time_but_not_the_change_counter():
    tokens = Tokens()
    tokens.do(create())
    changes = tokens.table.access.changes

    assert tokens.do(RecordAccessTokenUse(("ci", "nobody")), at_ms=9_000) == Done()
    assert tokens.table.access.get("ci").used_wall_ms == tokens.wall_ms
    assert tokens.table.access.changes == changes


def test_snapshots_and_restores_keep_the_tokens():
    tokens = Tokens()
    before = b"".join(tokens.table.freeze().chunks())
    tokens.do(create())
    data = b"".join(tokens.table.freeze().chunks())

    assert LockTable.load([data]).freeze().digest() == tokens.table.digest()
    assert [token.name for token in build_restored_table(tokens.table, 0, 0).access] == ["ci"]
    # Only a state with tokens needs the later format.
    assert [one[19] for one in (before, data)] == [1, 2]
    assert decode_snapshot([before]).access == []


@pytest.mark.parametrize(("owner", "identity"), [("ci-1", "shop"), ("ci-1", ""), ("ö x", "a@b")])
def test_holder_combines_an_owner_name_and_an_identity(owner, identity):
    holder = make_holder(owner, identity)

    assert (owner_of(holder), identity_of(holder)) == (owner, identity)
