"""How full the table of idempotency keys is, and which identities use most of their shares."""

from heapq import nlargest

from gorilla.api.fingerprints import identity_digest, identity_of_digest
from gorilla.domain.table import TableReader


def find_fullest_shares(table: TableReader, count: int) -> tuple[float, list[tuple[bytes, float]]]:
    """Return the used fraction of the table, and that of the fullest shares by identity digest."""
    shares = table.idempotency_key_shares()
    return shares.pop(b""), nlargest(count, shares.items(), key=lambda share: share[1])


def name_identity(table: TableReader, digest: bytes) -> str:
    """Return the name of the identity with this digest, or else the digest in hexadecimal.

    The table stores only digests. A node knows the access tokens, and other identities once it has
    served them.
    """
    tokens = (token.name for token in table.access if identity_digest(token.name) == digest)
    return identity_of_digest(digest) or next(tokens, digest.hex())
