"""The calls on callers and access tokens, with their routes.

They need a proof in every mode: a token made by anybody while access is open would still be valid
when it is enforced.
"""

import re
from typing import Final

from msgspec import UNSET
from msgspec.structs import replace

from gorilla.api.access.check import AccessCheck
from gorilla.api.http.answers import Answer, answer_json, no_content
from gorilla.api.problems import refused
from gorilla.api.requests import Call
from gorilla.api.route_parts import BODY, NOT_SERVED, PAGE_MAX, WRITE, page_size_in
from gorilla.api.router import Parameter, Route, Success
from gorilla.domain.access import AccessGrant, AccessToken, Right, rights_of
from gorilla.domain.limits import ACCESS_TOKENS_MAX
from gorilla.domain.outcomes import Done, NotFound
from gorilla.service.access.authentication import ConfiguredRule
from gorilla.service.access.rights import Caller, as_operate
from gorilla.service.access.tokens import NewToken, TokenService
from gorilla.service.audit.records import without_tokens
from gorilla.wire.access import (
    CallerBody,
    ConfiguredRuleBody,
    CreateTokenBody,
    GrantBody,
    RotateTokenBody,
    TokenBody,
    TokenListBody,
    digest_of,
    given_token_name_of,
    grants_of,
)
from gorilla.wire.bodies import NO_CONTROL_CHARACTERS
from gorilla.wire.fields import NAME_CHARS_MAX, name_of, timeout_ms_of, wait_ms_of
from gorilla.wire.problems import ProblemCode as Code, ProblemError
from gorilla.wire.times import seconds, timestamp

OVERLAP_MS_DEFAULT: Final = 3_600_000

_ACCESS: Final = "/api/v1/access"
_TOKENS: Final = f"{_ACCESS}/tokens"
_TOKEN: Final = f"{_TOKENS}/{{name}}"

_CONTROL: Final = re.compile(r"[\x00-\x1f\x7f-\x9f]")
_INNER_STAR: Final = re.compile(r"\*(?!\Z)")
_STAND_IN: Final = "\N{REPLACEMENT CHARACTER}"

_DENIED: Final = (Code.UNAUTHENTICATED, Code.FORBIDDEN)

_PAGE: Final = (
    Parameter(
        name="limit",
        description="The largest number of tokens to return; default: all.",
        schema={"type": "integer", "minimum": 1, "maximum": PAGE_MAX},
    ),
    Parameter(
        name="cursor",
        description="The cursor of the previous page, unchanged.",
        schema={
            "type": "string",
            "minLength": 1,
            "maxLength": NAME_CHARS_MAX,
            "pattern": NO_CONTROL_CHARACTERS,
        },
    ),
)


class TokenCalls:
    """Handlers of ``/api/v1/access``."""

    def __init__(self, tokens: TokenService, access: AccessCheck, node: str) -> None:
        """Take the service behind the calls, the check of their callers, and this node's name."""
        self._tokens = tokens
        self._access = access
        self._node = node

    async def whoami(self, call: Call) -> Answer:
        """``GET /api/v1/access``."""
        mode, identity = await self._access.who(call)
        body = CallerBody(
            mode=mode.value,
            identity=identity.name or None,
            grants=tuple(map(_grant_body, identity.permissions.grants)),
        )
        if ends_ms := identity.ends_wall_ms:
            left_ms, grace_ms = self._access.end_of(call, identity)
            body = replace(
                body,
                expire_at=timestamp(ends_ms),
                expire_at_ms=ends_ms,
                expires_in=seconds(left_ms),
                grace_until=timestamp(ends_ms + grace_ms) if grace_ms else UNSET,
                grace_until_ms=ends_ms + grace_ms if grace_ms else UNSET,
            )
        return answer_json(body)

    async def list(self, call: Call) -> Answer:
        """``GET /api/v1/access/tokens``: those that the caller may manage."""
        caller = await self._operator(call, "listTokens")
        query = call.query()
        after = query.optional("cursor", name_of, "")
        # Clients of 0.2.0 know no pages, and must not miss a token.
        limit = page_size_in(query) if query.has("limit") else ACCESS_TOKENS_MAX
        call.errors.raise_if_any()
        oversee = caller.identity.permissions.oversee
        shown, has_more = await self._tokens.page(
            lambda token: self._body(token) if oversee(token.grants) else None, after, limit
        )
        rules = [rule for rule in self._access.configured_rules if oversee((rule.grant,))]
        configured = tuple(map(_rule_body, rules)) or UNSET
        cursor = shown[-1].name if has_more else UNSET
        return answer_json(TokenListBody(tokens=shown, configured=configured, cursor=cursor))

    async def create(self, call: Call) -> Answer:
        """``POST /api/v1/access/tokens``."""
        caller = await self._operator(call, "createToken")
        body = await call.body()
        name = body.required("name", given_token_name_of)
        grants = tuple(map(_grant, body.required("grants", grants_of) or ()))
        ttl_ms = body.optional("ttl", timeout_ms_of, 0)
        digest = body.optional("digest", digest_of, None)
        body.finish()
        assert name is not None
        caller.require_grants(grants)
        # The new token has the same identity as one of its name in the settings, or an expired one.
        caller.require_grants(self._access.configured_grants(name), are_stored=True)
        known = await self._tokens.find(name)
        if known is not None and not caller.identity.permissions.cover(known.grants):
            detail = (
                f"The name {name!r} belongs to a token with rights that you don't have, also after "
                "it has expired. Choose another name."
            )
            raise ProblemError(Code.TOKEN_EXISTS, detail)
        made = await self._tokens.create(
            name, grants, by=caller.identity.name, ttl_ms=ttl_ms, digest=digest
        )
        if isinstance(made, Done):
            detail = (
                f"There is a token of the name {name!r} already. Rotate it to get a new one, or"
                " choose another name."
            )
            raise ProblemError(Code.TOKEN_EXISTS, detail)
        return self._answer_new(made, name, status=201)

    async def show(self, call: Call) -> Answer:
        """``GET /api/v1/access/tokens/{name}``."""
        return answer_json(self._body(await self._managed(call, "showToken")))

    async def rotate(self, call: Call) -> Answer:
        """``POST /api/v1/access/tokens/{name}/rotate``; the body may be left out."""
        token = await self._managed(call, "rotateToken")
        call.caller.require_grants(token.grants, are_stored=True)
        body = await call.optional_body()
        overlap_ms = body.optional("overlap", wait_ms_of, OVERLAP_MS_DEFAULT)
        digest = body.optional("digest", digest_of, None)
        body.finish()
        made = await self._tokens.rotate(token.name, overlap_ms=overlap_ms, digest=digest)
        if isinstance(made, NotFound) and await self._tokens.find(token.name) is not None:
            detail = (
                f"The token {token.name!r} has expired, and can be rotated only from cluster "
                "version 3 on. Create it again with the same name."
            )
            raise ProblemError(Code.NOT_FOUND, detail)
        return self._answer_new(made, token.name, status=200)

    async def revoke(self, call: Call) -> Answer:
        """``DELETE /api/v1/access/tokens/{name}``; a body is not read."""
        token = await self._managed(call, "revokeToken")
        if isinstance(await self._tokens.revoke(token.name), NotFound):
            raise self._unknown(token.name)
        return no_content()

    async def _operator(self, call: Call, operation: str) -> Caller:
        caller = await self._access.prove(call, operation)
        caller.require(Right.OPERATE)
        return caller

    async def _managed(self, call: Call, operation: str) -> AccessToken:
        """Return the token that the path names, if the caller may see and revoke it."""
        caller = await self._operator(call, operation)
        name = call.member()
        call.errors.raise_if_any()
        token = await self._tokens.find(name)
        if token is None:
            raise self._unknown(name)
        if not caller.identity.permissions.oversee(token.grants):
            caller.require_grants(as_operate(token.grants), are_stored=True)
        return token

    def _answer_new(self, made: object, name: str, *, status: int) -> Answer:
        if isinstance(made, NewToken):
            return answer_json(self._body(made.record, made.token), status=status)
        if isinstance(made, NotFound):
            raise self._unknown(name)
        raise refused(made, replayed=False)

    def _unknown(self, name: str) -> ProblemError:
        shown = repr(without_tokens(name))
        if not self._access.configured_grants(name):
            return ProblemError(Code.NOT_FOUND, f"There is no token of the name {shown}.")
        detail = (
            f"The token {shown} is part of the configuration of {self._node}. To end it, remove its"
            " [[access.token]] there and on the other nodes, and restart them one by one."
        )
        return ProblemError(Code.NOT_FOUND, detail)

    def _body(self, token: AccessToken, secret: str = "") -> TokenBody:
        is_configured = bool(self._access.configured_grants(token.name))
        return _token_body(token, secret, self._node if is_configured else "")


def _grant(body: GrantBody) -> AccessGrant:
    return AccessGrant(rights_of(body.may), body.prefixes, body.owners or ())


def _grant_body(grant: AccessGrant) -> GrantBody:
    may = tuple(str(right.name).lower() for right in Right if grant.rights & right)
    prefixes = tuple(map(_readable, grant.prefixes))
    owners = tuple(_INNER_STAR.sub(_STAND_IN, _readable(one)) or _STAND_IN for one in grant.owners)
    return GrantBody(may=may, prefixes=prefixes, owners=owners or UNSET)  # type: ignore[arg-type]  # the names of the rights


def _readable(text: str) -> str:
    """Return a text of a grant as the contract allows it: the settings accept any text."""
    if len(text) > NAME_CHARS_MAX:
        text = text[: NAME_CHARS_MAX - 1] + _STAND_IN
    return _CONTROL.sub(_STAND_IN, text)


def _rule_body(rule: ConfiguredRule) -> ConfiguredRuleBody:
    return ConfiguredRuleBody(
        kind=rule.kind.value,
        name=rule.name,
        claims=dict(rule.claims) or UNSET,
        grants=(_grant_body(rule.grant),),
    )


def _token_body(token: AccessToken, secret: str, configured_on: str) -> TokenBody:
    return TokenBody(
        name=token.name,
        token=secret or UNSET,
        grants=tuple(map(_grant_body, token.grants)),
        created_by=token.by,
        created_at=timestamp(token.created_wall_ms),
        created_at_ms=token.created_wall_ms,
        ttl=seconds(token.ttl_ms) if token.ttl_ms else UNSET,
        expire_at=timestamp(token.ends_wall_ms) if token.ends_wall_ms else UNSET,
        expire_at_ms=token.ends_wall_ms or UNSET,
        used_at=timestamp(token.used_wall_ms) if token.used_wall_ms else UNSET,
        used_at_ms=token.used_wall_ms or UNSET,
        old_until=timestamp(token.old_ends_wall_ms) if token.old_ends_wall_ms else UNSET,
        old_until_ms=token.old_ends_wall_ms or UNSET,
        configured_on=configured_on or UNSET,
    )


def token_routes(tokens: TokenService | None, access: AccessCheck, node: str) -> tuple[Route, ...]:
    """Return the routes of access tokens on this node; none without them."""
    if tokens is None:
        return ()
    calls = TokenCalls(tokens, access, node)
    return (
        Route(
            method="GET",
            template=_ACCESS,
            operation_id="getCaller",
            handler=calls.whoami,
            tag="access",
            summary="Show who you are",
            description="The identity that your token proves, and what you may do now.",
            success=Success(status=200, description="You.", body=CallerBody),
            problems=(Code.UNAUTHENTICATED, *NOT_SERVED),
        ),
        *_list_routes(calls),
        *_token_routes(calls),
    )


def _list_routes(calls: TokenCalls) -> tuple[Route, ...]:
    return (
        Route(
            method="GET",
            template=_TOKENS,
            operation_id="listTokens",
            handler=calls.list,
            tag="access",
            summary="List access tokens",
            description="The tokens that you may manage: those for whose locks you have the right "
            "operate, and those that allow no more than yours. Beside them are such rules of the "
            "answering node's settings.",
            query=_PAGE,
            success=Success(status=200, description="Tokens.", body=TokenListBody),
            problems=(*_DENIED, *NOT_SERVED),
        ),
        Route(
            method="POST",
            template=_TOKENS,
            operation_id="createToken",
            handler=calls.create,
            tag="access",
            summary="Create an access token",
            description="The answer shows the token once; the cluster keeps only its SHA-256. You "
            "can give no rights that you don't have. The name of an expired token can be used "
            "again by whoever has its rights.",
            instead_of_key="send the digest of a token that you made: then the same request is "
            "safe to repeat",
            body=CreateTokenBody,
            example={
                "name": "ci-shop",
                "grants": [{"may": ["lock"], "prefixes": ["deploy/"], "owners": ["ci-*"]}],
                "ttl": 7_776_000,
            },
            success=Success(status=201, description="The token.", body=TokenBody),
            problems=(
                *BODY,
                *_DENIED,
                Code.TOKEN_EXISTS,
                Code.QUOTA_EXCEEDED,
                Code.UPGRADE_UNFINISHED,
                *WRITE,
            ),
        ),
    )


def _token_routes(calls: TokenCalls) -> tuple[Route, ...]:
    return (
        Route(
            method="GET",
            template=_TOKEN,
            operation_id="showToken",
            handler=calls.show,
            tag="access",
            summary="Show an access token",
            description="Its rights, who created it, and when it was last used.",
            success=Success(status=200, description="The token.", body=TokenBody),
            problems=(*_DENIED, Code.NOT_FOUND, *NOT_SERVED),
        ),
        Route(
            method="POST",
            template=f"{_TOKEN}/rotate",
            operation_id="rotateToken",
            handler=calls.rotate,
            tag="access",
            summary="Replace an access token",
            description="Gives the token a new secret, with the same rights and lifetime. The old "
            "one stays valid for the overlap; for 24 hours more it only extends and releases "
            "holds. You need all rights of the token.",
            instead_of_key="send the digest of a token that you made: then the same request is "
            "safe to repeat",
            body=RotateTokenBody,
            body_required=False,
            example={"overlap": 3_600},
            success=Success(status=200, description="The new token.", body=TokenBody),
            problems=(*BODY, *_DENIED, Code.NOT_FOUND, Code.UPGRADE_UNFINISHED, *WRITE),
        ),
        Route(
            method="DELETE",
            template=_TOKEN,
            operation_id="revokeToken",
            handler=calls.revoke,
            tag="access",
            summary="Revoke an access token",
            description="Every node refuses it at once. Its waits and event streams end; what it "
            "holds can't be extended any more, and expires. The tokens that it created stay valid: "
            "the list has them, with its name in createdBy.",
            instead_of_key="repeat the request: revoking a token twice does no harm",
            success=Success(status=204, description="It is revoked."),
            problems=(*_DENIED, Code.NOT_FOUND, Code.UPGRADE_UNFINISHED, *WRITE),
        ),
    )
