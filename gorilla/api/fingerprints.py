"""The fingerprint that detects an idempotency key being reused for a different request."""

import json
from collections.abc import Mapping, Sequence
from functools import lru_cache
from hashlib import blake2b
from typing import Final

import msgspec

CACHED_BODY_BYTES_MAX: Final = 1_024
CACHED_BODIES_MAX: Final = 1_024
"""Maximum number of request bodies whose parsed form is cached, each of at most
``CACHED_BODY_BYTES_MAX``. The cache helps because a job sends the same body repeatedly."""

_FINGERPRINT_BYTES: Final = 16
_EMPTY_DIGEST: Final = blake2b(digest_size=_FINGERPRINT_BYTES)
"""Copying a digest is faster than creating one."""

_CACHED_IDENTITIES_MAX: Final = 20_000
_digests_by_identity: Final[dict[str, bytes]] = {}

_encode_json_sorted = msgspec.json.Encoder(order="sorted").encode


def fingerprint_request(
    method: str,
    path: Sequence[str],
    query: Mapping[str, Sequence[str]],
    body: bytes,
    identity: str = "",
) -> bytes:
    """Return a digest that identifies a request's method, path, query, body and caller.

    Args:
        method: Its HTTP method.
        path: Its path segments, decoded.
        query: Its parameters, decoded.
        body: The raw body: a JSON object, or empty. White space and the order of members make no
            difference.
        identity: The caller's identity, if identities apply: another caller must not get the stored
            response.

    """
    if body:
        is_large = len(body) > CACHED_BODY_BYTES_MAX
        body = _canonicalise_json(body) if is_large else _canonicalise_json_cached(body)
    digest = _EMPTY_DIGEST.copy()
    digest.update(_encode_json_sorted((method, path, query)) + body)
    return digest.digest() + identity_digest(identity) if identity else digest.digest()


def identity_digest(identity: str) -> bytes:
    """Return the part of a fingerprint that stands for the caller's identity."""
    digest = _digests_by_identity.get(identity)
    if digest is None:
        if len(_digests_by_identity) >= _CACHED_IDENTITIES_MAX:
            _digests_by_identity.clear()
        digest = blake2b(identity.encode(), digest_size=_FINGERPRINT_BYTES).digest()
        _digests_by_identity[identity] = digest
    return digest


def identity_of_digest(digest: bytes) -> str | None:
    """Reverse :func:`identity_digest`; None unless this node has recently seen the identity."""
    return next((name for name, known in _digests_by_identity.items() if known == digest), None)


def _canonicalise_json(body: bytes) -> bytes:
    """Return JSON in a canonical form; invalid JSON is returned unchanged."""
    try:
        return _encode_json_sorted(
            json.loads(body, parse_int=_preserve_number, parse_float=_preserve_number)
        )
    except (ValueError, RecursionError):
        return body


_canonicalise_json_cached: Final = lru_cache(maxsize=CACHED_BODIES_MAX)(_canonicalise_json)


def _preserve_number(number: str) -> msgspec.Raw:
    """Preserve a number's original text: decoding could round it."""
    return msgspec.Raw(number.encode())
