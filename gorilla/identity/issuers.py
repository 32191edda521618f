"""Verifies JSON Web Tokens of trusted issuers, and matches their claims with the rules."""

import asyncio
import math
from collections.abc import Callable, Iterable, Mapping, Sequence
from hashlib import sha256
from typing import Any, Final

import jwt
from jwt import PyJWK
from typing_extensions import override

from gorilla.config.sections import IssuerConfig, IssuerRule
from gorilla.config.values import NESTED_CLAIM_SEPARATOR
from gorilla.domain.access import AccessGrant, parse_rights
from gorilla.domain.limits import IDENTITY_CHARS_MAX
from gorilla.identity.keys import INITIAL_LOAD_RETRY_S, KeyCache, choose_key_source
from gorilla.service.access.authentication import CredentialVerifier, VerifiedCredential
from gorilla.service.access.rights import (
    Identity,
    Permissions,
    TokenNoLongerValidError,
    UnauthenticatedError,
)
from gorilla.service.background import wait_for_event
from gorilla.service.errors import NotServedError
from gorilla.service.ports import Clock

CLOCK_LEEWAY_S: Final = 30.0
"""Allowed clock skew between an issuer and a node (seconds)."""

REFRESH_CHECK_S_MIN: Final = 1.0
REFRESH_CHECK_S_MAX: Final = 60.0
"""Minimum and maximum interval between checks for keys that need a refresh (seconds)."""

REQUIRED_CLAIMS: Final = ("iss", "sub", "aud", "exp")
"""Claims that a token must have."""

_JWT_PREFIX: Final = "ey"
"""The prefix of a base64url-encoded JSON object, and therefore of a JWT."""

_JWT_DOT_COUNT: Final = 2
_SHOWN_VALUE_CHARS_MAX: Final = 100


def _build_identity(issuer: str, subject: str) -> str:
    """Return the identity ``issuer:subject``; if too long, truncate it and add a digest.

    The digest comes before the colon, where no subject can imitate it.
    """
    whole = f"{issuer}:{subject}"
    if len(whole) <= IDENTITY_CHARS_MAX:
        return whole
    digest = sha256(subject.encode()).hexdigest()[:32]
    return f"{issuer}#{digest}:{subject}"[:IDENTITY_CHARS_MAX].rstrip()


class TrustedIssuer:
    def __init__(self, config: IssuerConfig, keys: KeyCache, leeway_s: float) -> None:
        self.keys = keys
        self._config = config
        self._leeway_s = leeway_s

    async def verify(
        self, token: str, header: dict[str, Any], issued_s: object
    ) -> VerifiedCredential:
        """Verify a token that names this issuer; see :meth:`CredentialVerifier.verify`.

        ``header`` and ``issued_s`` (the ``iat`` claim) come from the still unverified token.
        """
        key = await self._find_key(header, issued_s)
        try:
            claims, is_expired = self._decode_claims(token, key), False
        except jwt.ExpiredSignatureError:
            claims, is_expired = self._decode_claims(token, key, may_be_expired=True), True
        config = self._config
        if not claims["sub"].isprintable():
            raise self._token_rejected_error("its sub must have printable characters")
        identity = _build_identity(config.name, claims["sub"])
        grants = grants_for_claims(config.rule, claims)
        if not grants:
            raise self._token_rejected_error(
                f"no rule matches it; it has {_format_claims(config.rule, claims)}. An operator can"
                " add a rule to [[access.issuer]]"
            )
        permissions = Permissions(grants)
        ends_ms = (int(claims["exp"]) + int(self._leeway_s)) * 1_000

        def is_withdrawn() -> bool:
            return key not in self.keys.keys

        if is_expired:
            expired = Identity(identity, permissions, ends_ms, is_withdrawn=is_withdrawn)
            raise TokenNoLongerValidError(f"The token of {identity!r} has expired.", expired)
        return VerifiedCredential(
            identity=identity,
            permissions=permissions,
            ends_wall_ms=ends_ms,
            key=key,
            is_withdrawn=is_withdrawn,
        )

    async def _find_key(self, header: dict[str, Any], issued_s: object) -> PyJWK:
        sought = header.get("kid"), header.get("alg")
        key = self.keys.keys.find(*sought) or (await self.keys.reload_if_allowed()).find(*sought)
        if key is None:
            if not self.keys.is_up_to_date:
                raise NotServedError(
                    f"The keys of issuer {self._config.name} can't be read now:"
                    f" {self.keys.fault or 'not yet'}",
                    INITIAL_LOAD_RETRY_S,
                )
            if due_s := self.keys.retry_after_for_token(issued_s):
                raise NotServedError(
                    f"The token is newer than the known keys of issuer {self._config.name}. The"
                    f" keys are read again in {math.ceil(due_s)} s.",
                    due_s,
                )
            raise self._token_rejected_error(
                f"the issuer has no key {sought[0]!r:.100} for the algorithm {sought[1]!r:.100}"
            )
        return key

    def _decode_claims(
        self, token: str, key: PyJWK, *, may_be_expired: bool = False
    ) -> dict[str, Any]:
        try:
            return jwt.decode(
                token,
                key,
                algorithms=[key.algorithm_name],
                audience=self._config.audience,
                issuer=self._config.issuer,
                leeway=self._leeway_s,
                options={
                    "require": list(REQUIRED_CLAIMS),
                    "enforce_minimum_key_length": True,
                    "verify_exp": not may_be_expired,
                },
            )
        except jwt.ExpiredSignatureError:
            raise
        except jwt.InvalidAudienceError as error:
            raise self._token_rejected_error(
                f"it is for another audience than {self._config.audience!r}. Clients that fetch"
                " tokens ask for the one in GORILLA_TOKEN_AUDIENCE"
            ) from error
        except jwt.PyJWTError as error:
            raise self._token_rejected_error(str(error)) from error

    def _token_rejected_error(self, reason: str) -> UnauthenticatedError:
        return UnauthenticatedError(
            f"The token of issuer {self._config.name} is not accepted: {reason.rstrip('.')}."
        )


class TrustedIssuers(CredentialVerifier):
    def __init__(
        self, configs: Sequence[IssuerConfig], clock: Clock, leeway_s: float = CLOCK_LEEWAY_S
    ) -> None:
        """Trust the issuers in ``configs``, allowing ``leeway_s`` seconds of clock skew."""
        self._issuers = {
            config.issuer: TrustedIssuer(
                config, KeyCache(config.name, choose_key_source(config), clock), leeway_s
            )
            for config in configs
        }

    def set_key_retired_callback(self, on_retired: Callable[[object], object]) -> None:
        """Register ``on_retired``, to be called with each key that an issuer withdraws."""
        for issuer in self._issuers.values():
            issuer.keys.on_retired = on_retired

    @override
    def accepts(self, credential: str) -> bool:
        return credential.startswith(_JWT_PREFIX) and credential.count(".") == _JWT_DOT_COUNT

    @override
    async def verify(self, credential: str) -> VerifiedCredential:
        try:
            # Decoded unverified only to find the issuer; the token is then verified with the
            # issuer's key.
            unverified = jwt.decode_complete(credential, options={"verify_signature": False})
        except jwt.PyJWTError as error:
            raise UnauthenticatedError(f"The token can't be read: {error}.") from error
        named = unverified["payload"].get("iss")
        issuer = self._issuers.get(named) if isinstance(named, str) else None
        if issuer is None:
            raise UnauthenticatedError(
                f"The issuer {named!r:.200} of the token is not trusted here."
                f" {self._advise_on_unknown_issuer(named)}"
            )
        return await issuer.verify(
            credential, unverified["header"], unverified["payload"].get("iat")
        )

    def _advise_on_unknown_issuer(self, issuer_claim: object) -> str:
        if any(
            trusted.rstrip("/").lower() == str(issuer_claim).rstrip("/").lower()
            for trusted in self._issuers
        ):
            return (
                "A trusted issuer differs only in case or a trailing /: an operator must"
                " write it in [[access.issuer]] exactly as the token has it."
            )
        return "An operator can add it as [[access.issuer]]."

    async def run(self, stop: asyncio.Event) -> None:
        """Load the issuers' keys now and refresh them periodically, until ``stop`` is set."""
        caches = [issuer.keys for issuer in self._issuers.values()]
        while caches and not stop.is_set():
            await asyncio.gather(
                *(keys.refresh() for keys in caches if keys.seconds_until_refresh <= 0)
            )
            due_s = min(keys.seconds_until_refresh for keys in caches)
            await wait_for_event(stop, min(max(REFRESH_CHECK_S_MIN, due_s), REFRESH_CHECK_S_MAX))


def grants_for_claims(
    rules: Iterable[IssuerRule], claims: Mapping[str, Any]
) -> tuple[AccessGrant, ...]:
    return tuple(
        AccessGrant(parse_rights(rule.may), rule.prefixes, rule.owners)
        for rule in rules
        if all(
            claim_matches(_find_claim(claims, name), wanted) for name, wanted in rule.claims.items()
        )
    )


def _find_claim(claims: Mapping[str, Any], name: str) -> object:
    """Look up a claim by name; the name may be a path to a nested claim."""
    found: object = claims
    for part in name.split(NESTED_CLAIM_SEPARATOR):
        found = found.get(part) if isinstance(found, Mapping) else None
    return found


def claim_matches(value: object, wanted: str | int | bool) -> bool:  # noqa: FBT001  a value of any kind
    """Return whether a claim has the wanted value.

    Issuers encode numbers and booleans either natively or as strings, so both forms match. A list
    matches if any of its elements does.
    """
    if isinstance(value, list):
        return any(claim_matches(one, wanted) for one in value if not isinstance(one, list))
    text, pattern = _claim_to_text(value), _claim_to_text(wanted)
    if text is None or pattern is None:
        return False
    if isinstance(wanted, str) and pattern.endswith("*"):
        return text.startswith(pattern[:-1])
    return text == pattern


def _claim_to_text(value: object) -> str | None:
    if isinstance(value, bool):
        return str(value).lower()
    return str(value) if isinstance(value, str | int) else None


def _format_claims(rules: Sequence[IssuerRule], claims: Mapping[str, Any]) -> str:
    """Format the claims that the rules refer to. Other claims are omitted for privacy."""
    names = sorted({name for rule in rules for name in rule.claims})
    return ", ".join(
        f"no {name}"
        if (value := _find_claim(claims, name)) is None
        else f"{name} = {value!r:.{_SHOWN_VALUE_CHARS_MAX}}"
        for name in names
    )
