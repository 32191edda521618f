"""Calls on callers and access tokens."""

import secrets
from collections.abc import Callable, Sequence
from hashlib import sha256
from typing import Final, Required, TypedDict

import msgspec
from msgspec import UNSET, UnsetType
from msgspec.structs import replace

from gorilla.client.calls.call import Call, decoder, nothing, read, segment
from gorilla.wire.access import (
    CallerBody,
    CreateTokenBody,
    GrantBody,
    RotateTokenBody,
    TokenBody,
    TokenListBody,
)

_ACCESS: Final = "/api/v1/access"
_TOKENS: Final = f"{_ACCESS}/tokens"

PAGE: Final = 200
"""Tokens on a page. So many of the largest still fit into an answer."""

_PREFIX: Final = "gorilla_"
_RANDOM_BYTES: Final = 18
"""Random bytes of a token: 144 bits."""


class Grant(TypedDict, total=False):
    """Some rights to some locks."""

    may: Required[Sequence[str]]
    """Any of ``look``, ``lock``, ``break`` and ``operate``; each includes ``look``."""
    prefixes: Sequence[str]
    """The rights apply to locks whose names begin with one of these. By default to all locks."""
    owners: Sequence[str]
    """The owners as which locks may be acquired: names, or prefixes of names followed by ``*``. By
    default any."""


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
