"""Builds the API calls for the caller's identity, access tokens and the audit trail."""

import secrets
from collections.abc import Callable, Sequence
from datetime import timedelta
from hashlib import sha256
from typing import Final, TypedDict

import msgspec
from msgspec import UNSET, UnsetType
from msgspec.structs import replace

from gorilla import keep_old_names
from gorilla.client.calls.call import Call, build_read_call, decode_empty, decoder, quote_segment
from gorilla.client.calls.options import Grant, TimeArgument, format_time_argument
from gorilla.text.quantities import convert_timedelta
from gorilla.wire.access import (
    CallerBody,
    CreateTokenBody,
    GrantBody,
    RotateTokenBody,
    TokenBody,
    TokenListBody,
)
from gorilla.wire.audit import AuditBody

_ACCESS_PATH: Final = "/api/v1/access"
_TOKENS_PATH: Final = f"{_ACCESS_PATH}/tokens"

TOKEN_PAGE_SIZE: Final = 200
"""Page size of the token list; a page of the largest tokens still fits into a response."""

_TOKEN_PREFIX: Final = "gorilla_"  # noqa: S105  not a secret
_TOKEN_RANDOM_BYTES: Final = 18
"""Number of random bytes in an access token (144 bits)."""


def whoami() -> Call[CallerBody]:
    """Request the caller's identity and permissions."""
    return build_read_call(_ACCESS_PATH, CallerBody)


def list_tokens(limit: int | None = None, cursor: str | None = None) -> Call[TokenListBody]:
    """List the tokens that the caller may manage; nodes of 0.2.0 ignore the paging."""
    return build_read_call(_TOKENS_PATH, TokenListBody, {"limit": limit, "cursor": cursor})


def show_token(name: str) -> Call[TokenBody]:
    """Request the details of one access token."""
    return build_read_call(_token_path(name), TokenBody)


def create_token(
    name: str, grants: Sequence[Grant], ttl: float | timedelta | None
) -> Call[TokenBody]:
    """Create an access token.

    The token is generated locally and only its digest is sent, so the request does not disclose the
    token, and is safe to retry.
    """
    token = _new_token()
    body = CreateTokenBody(
        name=name,
        grants=tuple(map(_grant_body, grants)),
        ttl=UNSET if ttl is None else convert_timedelta(ttl),
        digest=_digest(token),
    )
    return _build_token_write_call("POST", _TOKENS_PATH, _decoder_with_token(token), body)


def rotate_token(name: str, overlap: float | timedelta | None) -> Call[TokenBody]:
    """Replace a token; the new token is generated locally, as in :func:`create_token`."""
    token = _new_token()
    body = RotateTokenBody(
        overlap=UNSET if overlap is None else convert_timedelta(overlap), digest=_digest(token)
    )
    return _build_token_write_call(
        "POST", f"{_token_path(name)}/rotate", _decoder_with_token(token), body
    )


def revoke_token(name: str) -> Call[None]:
    """Revoke a token."""
    return Call(method="DELETE", path=_token_path(name), decode=decode_empty, writes=True)


class AuditQuery(TypedDict, total=False):
    """Filters of the audit trail; a filter that is omitted or None matches every record."""

    since: TimeArgument | None
    """Only records at or after this time."""
    until: TimeArgument | None
    """Only records that had begun by this time."""
    identity: str | None
    """The identity of the caller; an empty string selects unauthenticated requests."""
    kind: str | None
    """The kind of record: ``act``, ``refused`` or ``warned``."""


def audit_page(
    query: AuditQuery, limit: int | None = None, cursor: str | None = None
) -> Call[AuditBody]:
    """Request a page of audit records, newest first.

    Raises:
        TypeError: ``query`` has an unknown filter.
        ValueError: A ``datetime`` has no time zone.

    """
    unknown = query.keys() - AuditQuery.__annotations__.keys()
    if unknown:
        raise TypeError(f"unknown filters of the audit trail: {', '.join(unknown)}")
    parameters = {
        "from": format_time_argument("since", query.get("since")),
        "to": format_time_argument("until", query.get("until")),
        "identity": query.get("identity"),
        "kind": query.get("kind"),
        "limit": limit,
        "cursor": cursor,
    }
    return build_read_call(f"{_ACCESS_PATH}/audit", AuditBody, parameters)


def _build_token_write_call(
    method: str, path: str, decode: Callable[[bytes], TokenBody], body: msgspec.Struct
) -> Call[TokenBody]:
    return Call(
        method=method, path=path, decode=decode, body=msgspec.json.encode(body), writes=True
    )


def _decoder_with_token(token: str) -> Callable[[bytes], TokenBody]:
    """Return a decoder that adds the token to the response; the cluster has only its digest."""
    return lambda content: replace(decoder(TokenBody)(content), token=token)


def _token_path(name: str) -> str:
    return f"{_TOKENS_PATH}/{quote_segment(name)}"


def _new_token() -> str:
    return _TOKEN_PREFIX + secrets.token_urlsafe(_TOKEN_RANDOM_BYTES)


def _digest(token: str) -> str:
    return sha256(token.encode()).hexdigest()


def _grant_body(grant: Grant) -> GrantBody:
    owners: tuple[str, ...] | UnsetType = tuple(grant.get("owners", ())) or UNSET
    # The cluster validates the values.
    return GrantBody(
        may=tuple(grant["may"]),  # type: ignore[arg-type]
        prefixes=tuple(grant.get("prefixes", ("",))),
        owners=owners,
    )


keep_old_names(__name__)
