"""The fingerprint that detects an idempotency key being reused for a different request."""

import json
import re
from collections.abc import Mapping, Sequence
from functools import lru_cache
from hashlib import blake2b
from typing import Final

import msgspec

from gorilla.wire.fields import NAME_CHARS_MAX

CACHED_BODY_BYTES_MAX: Final = 1_024
CACHED_BODIES_MAX: Final = 1_024
"""Maximum number of request bodies whose parsed form is cached, each of at most
``CACHED_BODY_BYTES_MAX``. The cache helps because a job sends the same body repeatedly."""

OWNER_AND_REST_REGEX: Final = re.compile(
    rb'\{"owner":"([ !#-\[\]-~]{1,%d})"(,[^\\]*+)' % NAME_CHARS_MAX
)
"""Splits a body that begins with a valid owner in plain ASCII. The clients draw a new owner for
each hold, so the caches know such a body by its rest. That must pass :func:`is_cacheable_rest`."""

_OWNER_PLACEHOLDER: Final = b"\\n"
"""A rest has no escapes, and gains none in canonical form."""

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
    if body and len(body) > CACHED_BODY_BYTES_MAX:
        body = _canonicalise_json(body)
    elif body:
        parts = OWNER_AND_REST_REGEX.fullmatch(body)
        if parts and (around := _canonicalise_around_owner(parts[2])):
            body = around[0] + parts[1] + around[1]
        else:
            body = _canonicalise_json_cached(body)
    digest = _EMPTY_DIGEST.copy()
    digest.update(_encode_json_sorted((method, path, query)) + body)
    return digest.digest() + identity_digest(identity) if identity else digest.digest()


def is_cacheable_rest(rest: bytes) -> bool:
    """Return whether the rest of a body can't override its owner; of two, the last would count."""
    return b'"owner"' not in rest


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


@lru_cache(maxsize=CACHED_BODIES_MAX)
def _canonicalise_around_owner(rest: bytes) -> Sequence[bytes]:
    """Return a body's canonical form before and after its owner; nothing if that is ambiguous."""
    if not is_cacheable_rest(rest):
        return ()
    body = b'{"owner":"%b"%b' % (_OWNER_PLACEHOLDER, rest)
    return _canonicalise_json(body).split(_OWNER_PLACEHOLDER)


def _preserve_number(number: str) -> msgspec.Raw:
    """Preserve a number's original text: decoding could round it."""
    return msgspec.Raw(number.encode())
