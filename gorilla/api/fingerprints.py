"""The fingerprint by which a request is recognised under its idempotency key."""

import json
from collections.abc import Mapping, Sequence
from functools import lru_cache
from hashlib import blake2b
from typing import Final

import msgspec

REPEATED_BYTES_MAX: Final = 1_024
REPEATED_BODIES_MAX: Final = 1_024
"""A job sends the same body again and again. A node remembers what it has made of so many bodies of
at most so many bytes."""

_FINGERPRINT_BYTES: Final = 16

_encode_sorted = msgspec.json.Encoder(order="sorted").encode


def fingerprint_of(
    method: str,
    path: Sequence[str],
    query: Mapping[str, Sequence[str]],
    body: bytes,
    identity: str = "",
) -> bytes:
    """Return a digest that tells a request from others.

    Args:
        method: Its HTTP method.
        path: Its segments, decoded.
        query: Its parameters, decoded.
        body: The body as it arrived: a JSON object, or nothing. Spaces and the order of members
            make no difference.
        identity: The caller's identity, if identities count: another caller can't have the answer.

    """
    what = [method, list(path), {name: list(values) for name, values in query.items()}]
    digest = blake2b(_encode_sorted(what), digest_size=_FINGERPRINT_BYTES)
    digest.update(_canonical(body) if len(body) > REPEATED_BYTES_MAX else _known_canonical(body))
    if not identity:
        return digest.digest()
    return digest.digest() + blake2b(identity.encode(), digest_size=_FINGERPRINT_BYTES).digest()


def _canonical(body: bytes) -> bytes:
    """Return JSON in a canonical form; what can't be read is returned as it is."""
    try:
        return _encode_sorted(json.loads(body, parse_int=_as_written, parse_float=_as_written))
    except (ValueError, RecursionError):
        return body


_known_canonical: Final = lru_cache(maxsize=REPEATED_BODIES_MAX)(_canonical)


def _as_written(number: str) -> msgspec.Raw:
    """Keep a number as it was written: decoding could round it."""
    return msgspec.Raw(number.encode())
