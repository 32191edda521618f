"""A restore brings back no secret that the audit trail knows as revoked or rotated."""

from hashlib import sha256

import pytest

from gorilla.domain.access import AccessGrant, AccessToken, AccessTokens
from gorilla.service.snapshots.archive import TokenAct, TokenChange
from gorilla.service.snapshots.restore import withdraw

CREATED_MS, TAKEN_MS = 1_000, 5_000
NEW, OLD, FORMER = (sha256(secret).digest() for secret in (b"new", b"old", b"former"))
GRANTS = (AccessGrant(2, ("deploy/",)),)
CREATE, ROTATE, REVOKE = TokenAct.CREATE, TokenAct.ROTATE, TokenAct.REVOKE


@pytest.mark.parametrize(
    ("acts", "is_kept", "is_valid", "told"),
    [
        ([], True, True, "no access token was revoked or rotated"),
        ([(REVOKE, 6_000)], False, False, "stay revoked: ci."),
        ([(ROTATE, 6_000)], True, False, "nor the new one: ci."),
        ([(ROTATE, 6_000), (REVOKE, 7_000)], False, False, "stay revoked: ci."),
        ([(REVOKE, 6_000), (CREATE, 7_000)], False, False, "are missing: ci."),
        # By a node whose clock is behind.
        ([(REVOKE, 4_000)], False, False, "stay revoked: ci."),
        ([(ROTATE, 4_000)], True, True, "are as in it: ci."),
        # An earlier token of this name.
        ([(REVOKE, 900), (CREATE, 1_001)], True, True, "no access token was revoked or rotated"),
    ],
)
def test_a_token_comes_back_as_the_audit_trail_says(acts, is_kept, is_valid, told):
    token = AccessToken(
        "ci", NEW, GRANTS, "root", CREATED_MS, old_digest=OLD, former=((FORMER, 9),)
    )
    tokens = AccessTokens([token])

    said = withdraw(tokens, [TokenChange(act, "ci", at_ms) for act, at_ms in acts], TAKEN_MS)

    assert [one.grants for one in tokens] == [GRANTS] * is_kept
    assert [tokens.find(digest) is not None for digest in (NEW, OLD, FORMER)] == [is_valid] * 3
    assert told in " ".join(said)
