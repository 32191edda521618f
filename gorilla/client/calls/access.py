"""Calls on callers, access tokens and the audit trail."""

import secrets
from collections.abc import Callable, Sequence
from hashlib import sha256
from typing import Final, TypedDict

import msgspec
from msgspec import UNSET, UnsetType
from msgspec.structs import replace

from gorilla.client.calls.call import Call, decoder, nothing, read, segment
from gorilla.client.calls.options import Grant, Moment, moment_text
from gorilla.wire.access import (
    CallerBody,
    CreateTokenBody,
    GrantBody,
    RotateTokenBody,
    TokenBody,
    TokenListBody,
)
from gorilla.wire.audit import AuditBody

_ACCESS: Final = "/api/v1/access"
_TOKENS: Final = f"{_ACCESS}/tokens"

PAGE: Final = 200
"""Tokens on a page. So many of the largest still fit into an answer."""

_PREFIX: Final = "gorilla_"
_RANDOM_BYTES: Final = 18
"""Random bytes of a token: 144 bits."""


def whoami() -> Call[CallerBody]:
    """Ask who the caller is, and what it may do."""
    return read(_ACCESS, CallerBody)


def listed(limit: int | None = None, cursor: str | None = None) -> Call[TokenListBody]:
    """Ask for the tokens that the caller may manage; nodes of 0.2.0 always send all."""
    return read(_TOKENS, TokenListBody, {"limit": limit, "cursor": cursor})


def show(name: str) -> Call[TokenBody]:
    """Ask for one token."""
    return read(_path(name), TokenBody)


def create(name: str, grants: Sequence[Grant], ttl: float | None) -> Call[TokenBody]:
    """Create a token.

    It is made here, and only its digest is sent: the token itself never leaves this machine, and
    the request is safe to repeat.
    """
    token = _new_token()
    body = CreateTokenBody(
        name=name,
        grants=tuple(map(_grant_body, grants)),
        ttl=UNSET if ttl is None else ttl,
        digest=_digest(token),
    )
    return _change("POST", _TOKENS, _with_token(token), body)


def rotate(name: str, overlap: float | None) -> Call[TokenBody]:
    """Replace a token; the new one is made here, as in :func:`create`."""
    token = _new_token()
    body = RotateTokenBody(overlap=UNSET if overlap is None else overlap, digest=_digest(token))
    return _change("POST", f"{_path(name)}/rotate", _with_token(token), body)


def revoke(name: str) -> Call[None]:
    """Revoke a token."""
    return Call(method="DELETE", path=_path(name), decode=nothing, writes=True)


class AuditQuery(TypedDict, total=False):
    """Filters of the audit trail; one that is left out or None does not restrict it."""

    since: Moment | None
    """Only what happened at this moment or later."""
    until: Moment | None
    """Only what had begun by this moment."""
    identity: str | None
    """The identity of the caller; an empty one selects requests that proved none."""
    kind: str | None
    """``act``, ``refused`` or ``warned``."""


def audit_page(
    query: AuditQuery, limit: int | None = None, cursor: str | None = None
) -> Call[AuditBody]:
    """Ask a node for a page of records, those that began last first.

    Raises:
        TypeError: There is no such field.
        ValueError: A moment has no time zone.

    """
    unknown = query.keys() - AuditQuery.__annotations__.keys()
    if unknown:
        raise TypeError(f"no such part of a question about the audit trail: {', '.join(unknown)}")
    asked = {
        "from": moment_text("since", query.get("since")),
        "to": moment_text("until", query.get("until")),
        "identity": query.get("identity"),
        "kind": query.get("kind"),
        "limit": limit,
        "cursor": cursor,
    }
    return read(f"{_ACCESS}/audit", AuditBody, asked)


def _change(
    method: str, path: str, decode: Callable[[bytes], TokenBody], body: msgspec.Struct
) -> Call[TokenBody]:
    return Call(
        method=method, path=path, decode=decode, body=msgspec.json.encode(body), writes=True
    )


def _with_token(token: str) -> Callable[[bytes], TokenBody]:
    """Return a decoder that adds the token, which the cluster does not know, to its answer."""
    return lambda content: replace(decoder(TokenBody)(content), token=token)


def _path(name: str) -> str:
    return f"{_TOKENS}/{segment(name)}"


def _new_token() -> str:
    return _PREFIX + secrets.token_urlsafe(_RANDOM_BYTES)


def _digest(token: str) -> str:
    return sha256(token.encode()).hexdigest()


def _grant_body(grant: Grant) -> GrantBody:
    owners: tuple[str, ...] | UnsetType = tuple(grant.get("owners", ())) or UNSET
    # The cluster names what is wrong.
    return GrantBody(
        may=tuple(grant["may"]),  # type: ignore[arg-type]
        prefixes=tuple(grant.get("prefixes", ("",))),
        owners=owners,
    )
