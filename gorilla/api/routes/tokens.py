"""Routes for the caller's identity and for access tokens.

They require a credential in every mode: a token that an anonymous caller created while access is
open would still be valid when it is enforced.
"""

import re
from typing import Annotated, Final

from msgspec import UNSET
from msgspec.structs import replace

from gorilla.api.access.check import read_unique_credential
from gorilla.api.calls import ApiCall
from gorilla.api.declaration import (
    READ_PROBLEMS,
    WRITE_PROBLEMS,
    ArgumentReader,
    RequiredPermission,
    RouteGroup,
    route,
)
from gorilla.api.parameters import (
    PAGE_SIZE_MAX,
    limit_parameter,
    text_parameter,
)
from gorilla.api.problems import refusal_problem
from gorilla.domain.access import AccessGrant, AccessToken, Right, parse_rights
from gorilla.domain.limits import ACCESS_TOKENS_MAX, TOKEN_GRACE_MS
from gorilla.domain.outcomes import Done, NotFound
from gorilla.service.access.authentication import (
    AccessControl,
    AccessRuleKind,
    ConfiguredAccessRule,
)
from gorilla.service.access.rights import to_operate_grants
from gorilla.service.access.tokens import NewToken, TokenService
from gorilla.service.audit.records import mask_tokens
from gorilla.service.locks.names import find_new_prefix_error
from gorilla.values.prefixes import find_owner_error
from gorilla.wire.access import (
    CallerBody,
    ConfiguredRuleBody,
    CreateTokenBody,
    GrantBody,
    RotateTokenBody,
    TokenBody,
    TokenListBody,
)
from gorilla.wire.fields import NAME_CHARS_MAX, ValidationErrors
from gorilla.wire.problems import ProblemCode as Code, ProblemError
from gorilla.wire.times import format_timestamp, ms_to_seconds

OVERLAP_MS_DEFAULT: Final = 3_600_000

_ACCESS_PATH: Final = "/api/v1/access"
_TOKENS_PATH: Final = f"{_ACCESS_PATH}/tokens"
_TOKEN_PATH: Final = f"{_TOKENS_PATH}/{{name}}"

_CONTROL_CHARACTER_REGEX: Final = re.compile(r"[\x00-\x1f\x7f-\x9f]")
_NON_TRAILING_STAR_REGEX: Final = re.compile(r"\*(?!\Z)")
_REPLACEMENT_CHARACTER: Final = "\N{REPLACEMENT CHARACTER}"

_OPERATOR_PERMISSION: Final = RequiredPermission(Right.OPERATE, in_every_mode=True)

_SEND_DIGEST_HINT: Final = (
    "send the digest of a token that you made: then the same request is safe to repeat"
)


class TokenRoutes(RouteGroup):
    tag = "access"

    def __init__(self, tokens: TokenService, access: AccessControl, node: str) -> None:
        self._tokens = tokens
        self._access = access
        self._node = node

    async def _read_manageable_token(self, call: ApiCall) -> AccessToken:
        """Return the token that the path names, if the caller may see and revoke it."""
        name = call.parse_path_parameter("name")
        call.errors.raise_if_any()
        token = await self._tokens.find(name)
        if token is None:
            raise self._token_not_found_problem(name)
        if not call.caller.identity.permissions.can_manage_token(token.grants):
            call.caller.require_grants(to_operate_grants(token.grants), are_stored=True)
        return token

    async def _read_rotatable_token(self, call: ApiCall) -> AccessToken:
        """Return the token that the path names, if the caller has all of its rights."""
        await call.body()  # while it arrives, the name may pass to a token with more rights
        token = await self._read_manageable_token(call)
        call.caller.require_grants(token.grants, are_stored=True)
        return token

    @route(
        "GET",
        _ACCESS_PATH,
        "getCaller",
        RequiredPermission(None, in_every_mode=True),
        problems=READ_PROBLEMS,
    )
    async def whoami(self, call: ApiCall) -> CallerBody:
        """Show your identity and rights.

        The identity that your credential authenticates, and your current rights.

        Returns:
            The caller.
        """
        identity = call.caller.identity
        body = CallerBody(
            mode=self._access.mode.value,
            identity=identity.name or None,
            grants=tuple(map(_grant_body, identity.permissions.grants)),
        )
        if not (ends_ms := identity.ends_wall_ms):
            return body
        has_grace = isinstance(read_unique_credential(call), str)  # a certificate has none
        ttl_ms = self._access.find_lifetime_ms(identity)
        return replace(
            body,
            expire_at=format_timestamp(ends_ms),
            expire_at_ms=ends_ms,
            expires_in=ms_to_seconds(max(0, self._access.expires_in_ms(identity))),
            grace_until=format_timestamp(ends_ms + TOKEN_GRACE_MS) if has_grace else UNSET,
            grace_until_ms=ends_ms + TOKEN_GRACE_MS if has_grace else UNSET,
            ttl=ms_to_seconds(ttl_ms) if ttl_ms else UNSET,
        )

    @route(
        "GET",
        _TOKENS_PATH,
        "listTokens",
        _OPERATOR_PERMISSION,
        query=(
            # Clients of 0.2.0 don't paginate, and must not miss a token.
            limit_parameter(
                "The maximum number of tokens to return; default: all.", PAGE_SIZE_MAX, None
            ),
            text_parameter("cursor", "The cursor of the previous page, unchanged."),
        ),
        strict_query=False,
        problems=READ_PROBLEMS,
    )
    async def list_tokens(self, call: ApiCall, cursor: str, limit: int | None) -> TokenListBody:
        """List access tokens.

        Lists the tokens that you may manage: tokens for locks on which you have the operate right,
        and tokens that allow no more than your own. Rules in the responding node's configuration
        are listed by the same criteria.

        Returns:
            Tokens.
        """
        can_manage_token = call.caller.identity.permissions.can_manage_token
        shown, has_more = await self._tokens.page(
            lambda token: (
                self._build_token_response(token) if can_manage_token(token.grants) else None
            ),
            cursor,
            limit or ACCESS_TOKENS_MAX,
        )
        rules = [rule for rule in self._access.configured_rules if can_manage_token((rule.grant,))]
        return TokenListBody(
            tokens=shown,
            configured=tuple(map(_rule_body, rules)) or UNSET,
            cursor=shown[-1].name if has_more else UNSET,
        )

    @route(
        "POST",
        _TOKENS_PATH,
        "createToken",
        _OPERATOR_PERMISSION,
        body=CreateTokenBody,
        example={
            "name": "ci-shop",
            "grants": [{"may": ["lock"], "prefixes": ["deploy/"], "owners": ["ci-*"]}],
            "ttl": 7_776_000,
        },
        instead_of_key=_SEND_DIGEST_HINT,
        status=201,
        problems=(Code.TOKEN_EXISTS, Code.QUOTA_EXCEEDED, Code.UPGRADE_UNFINISHED, *WRITE_PROBLEMS),
    )
    async def create(
        self,
        call: ApiCall,
        name: str,
        grants: tuple[GrantBody, ...],
        ttl_ms: int = 0,
        digest: bytes | None = None,
    ) -> TokenBody:
        """Create an access token.

        The response shows the token once; the cluster stores only its SHA-256. You can't grant
        rights that you don't have. The name of an expired token can be reused by a caller with all
        of its rights.

        Returns:
            The token.
        """
        caller, given = call.caller, tuple(map(_to_access_grant, grants))
        _validate_new_grants(given, call.errors)
        caller.require_grants(given)
        # The new token shares its identity with a configured or expired token of the same name.
        caller.require_grants(self._configured_grants(name), are_stored=True)
        known = await self._tokens.find(name)
        if known is not None and not caller.identity.permissions.includes_grants(known.grants):
            detail = (
                f"The name {name!r} belongs to a token with rights that you don't have, also after "
                "it has expired. Choose another name."
            )
            raise ProblemError(Code.TOKEN_EXISTS, detail)
        outcome = await self._tokens.create(
            name,
            given,
            by=caller.identity.name,
            ttl_ms=ttl_ms,
            digest=digest,
            sender_digest=caller.identity.token_digest,
        )
        if isinstance(outcome, Done):
            detail = (
                f"There is a token of the name {name!r} already. Rotate it to get a new one, or"
                " choose another name."
            )
            raise ProblemError(Code.TOKEN_EXISTS, detail)
        return self._new_token_body(outcome, name)

    @route(
        "GET",
        _TOKEN_PATH,
        "showToken",
        _OPERATOR_PERMISSION,
        problems=(Code.NOT_FOUND, *READ_PROBLEMS),
    )
    async def show(
        self, _call: ApiCall, token: Annotated[AccessToken, ArgumentReader(_read_manageable_token)]
    ) -> TokenBody:
        """Show an access token.

        Its rights, who created it, and when it was last used.

        Returns:
            The token.
        """
        return self._build_token_response(token)

    @route(
        "POST",
        f"{_TOKEN_PATH}/rotate",
        "rotateToken",
        _OPERATOR_PERMISSION,
        body=RotateTokenBody,
        body_required=False,
        example={"overlap": 3_600},
        instead_of_key=_SEND_DIGEST_HINT,
        problems=(Code.NOT_FOUND, Code.UPGRADE_UNFINISHED, *WRITE_PROBLEMS),
    )
    async def rotate(
        self,
        call: ApiCall,
        token: Annotated[AccessToken, ArgumentReader(_read_rotatable_token)],
        overlap_ms: int = OVERLAP_MS_DEFAULT,
        digest: bytes | None = None,
    ) -> TokenBody:
        """Replace an access token.

        Gives the token a new secret, with the same rights and lifetime. The old secret stays valid
        for the overlap; for another 24 hours it can only extend and release holds. You need all
        rights of the token.

        Returns:
            The new token.
        """
        outcome = await self._tokens.rotate(
            token.name,
            overlap_ms=overlap_ms,
            digest=digest,
            sender_digest=call.caller.identity.token_digest,
        )
        if isinstance(outcome, Done):
            call.errors.add("digest", "belongs to another token: make a new secret")
            call.errors.raise_if_any()
        if isinstance(outcome, NotFound) and await self._tokens.find(token.name) is not None:
            detail = (
                f"The token {token.name!r} has expired, and can be rotated only from cluster "
                "version 3 on. Create it again with the same name."
            )
            raise ProblemError(Code.NOT_FOUND, detail)
        return self._new_token_body(outcome, token.name)

    @route(
        "DELETE",
        _TOKEN_PATH,
        "revokeToken",
        _OPERATOR_PERMISSION,
        instead_of_key="repeat the request: revoking a token twice does no harm",
        problems=(Code.NOT_FOUND, Code.UPGRADE_UNFINISHED, *WRITE_PROBLEMS),
    )
    async def revoke(
        self, call: ApiCall, token: Annotated[AccessToken, ArgumentReader(_read_manageable_token)]
    ) -> None:
        """Revoke an access token.

        Every node refuses the token at once. Its waits are cancelled and its event streams closed;
        its locks can't be extended any more, and expire. The tokens that it created stay valid: the
        list shows them with its name in createdBy.

        Returns:
            The token is revoked.
        """
        outcome = await self._tokens.revoke(token.name)
        if isinstance(outcome, NotFound):
            raise self._token_not_found_problem(token.name)
        call.expect_outcome(outcome, Done)

    def _configured_grants(self, name: str) -> tuple[AccessGrant, ...]:
        """Return the grants of the configured token ``name``; empty if there is no such token."""
        rules = self._access.configured_rules
        return tuple(
            one.grant for one in rules if one.kind is AccessRuleKind.TOKEN and one.name == name
        )

    def _new_token_body(self, outcome: object, name: str) -> TokenBody:
        if isinstance(outcome, NewToken):
            return self._build_token_response(outcome.record, outcome.token)
        raise (
            self._token_not_found_problem(name)
            if isinstance(outcome, NotFound)
            else refusal_problem(outcome)
        )

    def _token_not_found_problem(self, name: str) -> ProblemError:
        shown = repr(mask_tokens(name))
        if not self._configured_grants(name):
            return ProblemError(Code.NOT_FOUND, f"There is no token of the name {shown}.")
        detail = (
            f"The token {shown} is part of the configuration of {self._node}. To end it, remove its"
            " [[access.token]] there and on the other nodes, and restart them one by one."
        )
        return ProblemError(Code.NOT_FOUND, detail)

    def _build_token_response(self, token: AccessToken, secret: str = "") -> TokenBody:
        is_configured = bool(self._configured_grants(token.name))
        return _token_body(token, secret, self._node if is_configured else "")


def _to_access_grant(body: GrantBody) -> AccessGrant:
    return AccessGrant(parse_rights(body.may), body.prefixes, body.owners or ())


def _validate_new_grants(grants: tuple[AccessGrant, ...], errors: ValidationErrors) -> None:
    """Reject new grants with a prefix or owner that can't match; stored grants are not checked."""
    for grant in grants:
        for texts, find_error in (
            (grant.prefixes, find_new_prefix_error),
            (grant.owners, find_owner_error),
        ):
            for text in texts:
                if error := find_error(text):
                    errors.add("grants", f"has {text!r}: {error}")
    errors.raise_if_any()


def _grant_body(grant: AccessGrant) -> GrantBody:
    may = tuple(str(right.name).lower() for right in Right if grant.rights & right)
    prefixes = tuple(map(_sanitise_pattern, grant.prefixes))
    owners = tuple(
        _NON_TRAILING_STAR_REGEX.sub(_REPLACEMENT_CHARACTER, _sanitise_pattern(one))
        or _REPLACEMENT_CHARACTER
        for one in grant.owners
    )
    return GrantBody(may=may, prefixes=prefixes, owners=owners or UNSET)  # type: ignore[arg-type]  # the names of the rights


def _sanitise_pattern(text: str) -> str:
    """Make a grant's prefix or owner conform to the API schema; settings accept any text."""
    if len(text) > NAME_CHARS_MAX:
        text = text[: NAME_CHARS_MAX - 1] + _REPLACEMENT_CHARACTER
    return _CONTROL_CHARACTER_REGEX.sub(_REPLACEMENT_CHARACTER, text)


def _rule_body(rule: ConfiguredAccessRule) -> ConfiguredRuleBody:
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
        created_at=format_timestamp(token.created_wall_ms),
        created_at_ms=token.created_wall_ms,
        ttl=ms_to_seconds(token.ttl_ms) if token.ttl_ms else UNSET,
        expire_at=format_timestamp(token.ends_wall_ms) if token.ends_wall_ms else UNSET,
        expire_at_ms=token.ends_wall_ms or UNSET,
        used_at=format_timestamp(token.used_wall_ms) if token.used_wall_ms else UNSET,
        used_at_ms=token.used_wall_ms or UNSET,
        old_until=format_timestamp(token.old_ends_wall_ms) if token.old_ends_wall_ms else UNSET,
        old_until_ms=token.old_ends_wall_ms or UNSET,
        configured_on=configured_on or UNSET,
    )
