"""Safe retries: a request with an idempotency key takes effect at most once."""

import msgspec

from gorilla.domain.commands import Command, Once, Plain


class Key(msgspec.Struct, frozen=True):
    """The idempotency key of a request, and a fingerprint of its content."""

    key: str
    """Chosen by the client, within ``limits``."""
    fingerprint: bytes
    """Digest of the request as it was sent: a different request with the same key is a mistake."""


def once(command: Plain, key: Key | None) -> Command:
    """Return ``command`` bound to ``key``, so that it is done once; unchanged without a key."""
    return command if key is None else Once(key.key, key.fingerprint, command)
