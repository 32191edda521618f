"""The access tokens of a restored cluster: what was withdrawn since the snapshot stays so."""

from collections.abc import Collection, Sequence
from hashlib import blake2b
from typing import Final

from msgspec.structs import replace

from gorilla.domain.access import DIGEST_BYTES, AccessToken, AccessTokens
from gorilla.service.snapshots.keeper import TokenAct, TokenChange

CLOCKS_MS: Final = 10 * 60 * 1000
"""How far the clocks of two nodes may differ without a change being overlooked."""

UNKNOWN: Final = (
    "Access tokens are as they were then. The database has no audit trail of this cluster, so "
    "tokens that were revoked or rotated since are valid again: revoke or rotate them again."
)
_LIMIT: Final = (
    "The audit trail may lack the last seconds, and times when the database was down: tokens that "
    "were revoked or rotated then are valid again."
)


def withdraw(tokens: AccessTokens, changes: Sequence[TokenChange], taken_ms: int) -> list[str]:
    """End the secrets that were revoked or rotated after a snapshot; return what to tell of it.

    Args:
        tokens: Those of the snapshot; they are changed.
        changes: By the audit trail, from ``CLOCKS_MS`` before the snapshot on, the oldest first.
        taken_ms: The wall time of the snapshot.

    """
    created = _created(changes, taken_ms)
    if not len(tokens) and not created:
        return []
    revoked, rotated, doubtful = _ended(tokens, changes, taken_ms)
    for token in list(tokens):
        if token.name in revoked:
            tokens.drop(token.name)
        elif token.name in rotated:
            tokens.set(_without_secret(token))
    return _told(revoked, rotated, doubtful, created)


def _ended(
    tokens: AccessTokens, changes: Sequence[TokenChange], taken_ms: int
) -> tuple[set[str], set[str], set[str]]:
    """Return the tokens that were revoked since, rotated since, and perhaps rotated since."""
    revoked: set[str] = set()
    rotated: set[str] = set()
    doubtful: set[str] = set()
    for change in changes:
        token, is_later = tokens.get(change.name), change.at_ms >= taken_ms
        if token is None or change.act is TokenAct.CREATE:
            continue
        if change.act is TokenAct.ROTATE:
            (rotated if is_later else doubtful).add(change.name)
        elif is_later or change.at_ms > token.created_wall_ms:
            # Whatever the clocks say: the snapshot would not have it after its revocation.
            revoked.add(change.name)
    return revoked, rotated - revoked, doubtful - rotated - revoked


def _without_secret(token: AccessToken) -> AccessToken:
    """Return a token that nobody can show. Another rotation keeps its rights and its holds."""
    nobody = blake2b(token.digest, digest_size=DIGEST_BYTES).digest()  # no secret has this SHA-256
    return replace(token, digest=nobody, old_digest=b"", old_ends_wall_ms=0, former=())


def _created(changes: Sequence[TokenChange], taken_ms: int) -> list[str]:
    """Return the tokens that were created after the snapshot, and not revoked again."""
    last = {
        change.name: change.act
        for change in changes
        if change.at_ms >= taken_ms and change.act is not TokenAct.ROTATE
    }
    return [name for name, act in last.items() if act is TokenAct.CREATE]


def _told(
    revoked: Collection[str],
    rotated: Collection[str],
    doubtful: Collection[str],
    created: Collection[str],
) -> list[str]:
    groups = (
        (revoked, "Access tokens that were revoked since stay revoked: {}."),
        (
            rotated,
            "Access tokens that were rotated since have no valid secret, neither the old nor the "
            "new one: {}. Give them one with gorilla token rotate; if no token that may do so is "
            "left, run gorillad token bootstrap --replace first.",
        ),
        (
            doubtful,
            "Access tokens that were rotated shortly before the snapshot are as in it: {}. If the "
            "nodes' clocks differed, the old secret may be back: rotate them again.",
        ),
        (created, "Access tokens that were created since are missing: {}. Create them again."),
    )
    told = [text.format(", ".join(sorted(names))) for names, text in groups if names]
    if not revoked and not rotated:
        told.insert(0, "By the audit trail, no access token was revoked or rotated since.")
    return [*told, _LIMIT]
