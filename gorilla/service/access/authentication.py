"""Authentication of requests by access token, client certificate or another credential."""

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from enum import StrEnum
from hashlib import sha256
from typing import Final, Protocol

import msgspec

from gorilla.config.sections import CERTIFICATE_IDENTITY_PREFIX
from gorilla.domain.access import AccessGrant, AccessToken, RecordAccessTokenUse
from gorilla.domain.limits import TOKEN_GRACE_MS
from gorilla.domain.versions import ACCESS_LEVEL
from gorilla.service.access.quotas import NO_LIMITS, IdentityLimits, Quotas
from gorilla.service.access.rights import (
    Identity,
    Permissions,
    TokenNoLongerValidError,
    UnauthenticatedError,
)
from gorilla.service.audit.trail import DeniedRequestLog
from gorilla.service.background import RecurringTimer
from gorilla.service.errors import GorillaError, StartingError
from gorilla.service.ports import Clock
from gorilla.service.replication.replica import LockReplica
from gorilla.service.time import EventLoop
from gorilla.tls.names import ClientCertificate

TOKEN_PREFIX: Final = "gorilla_"  # noqa: S105  the beginning of every token, not a token
"""The prefix by which secret scanners recognise access tokens."""

CREDENTIAL_CHARS_MAX: Final = 16 * 1_024
"""Maximum length of a credential; a longer one is rejected without verification."""

CACHED_IDENTITIES_MAX: Final = 20_000
"""Maximum number of identities in the cache of verified credentials."""

EXPIRY_SWEEP_INTERVAL_S: Final = 1.0
RECORD_TOKEN_USE_INTERVAL_S: Final = 60.0
LAST_USE_RESOLUTION_MS: Final = 3_600_000
"""Accuracy of the recorded time of a token's last use (milliseconds)."""

TOKENS_PER_USE_RECORD_MAX: Final = 256
"""Maximum number of tokens in one ``RecordAccessTokenUse`` command."""

_NO_CREDENTIAL_MESSAGE: Final = (
    "This cluster asks for a token, in the header Authorization: Bearer …. An operator creates one"
    " with `gorilla token create`."
)

_NO_CREDENTIAL_IN_OPEN_MODE_MESSAGE: Final = (
    "This call needs an access token, in the header Authorization: Bearer …, although this node"
    " serves locks without one. `gorillad token bootstrap` creates the first."
)

_UNKNOWN_CREDENTIAL_MESSAGE: Final = (
    "The token is not known to this cluster: it was revoked, replaced or mistyped."
)

FINALISE_UPGRADE_HINT: Final = (
    f"Access tokens need cluster version {ACCESS_LEVEL}. When all nodes are upgraded, run `gorilla"
    " cluster finalise`; if nobody has the right operate yet, set"
    f" cluster.finalise_level to {ACCESS_LEVEL} on every node and restart them one by one. Then"
    " run `gorillad token bootstrap` (docs/operations/access.md)."
)
"""The message for a cluster that uses access control but is still at cluster version 1."""

Credential = str | ClientCertificate
"""A bearer token, or the connection's client certificate. The client chooses a token's text, so the
two are distinguished by type."""

_CERTIFICATE_NAME_PREFIX: Final = f"{CERTIFICATE_IDENTITY_PREFIX}:"

_CERTIFICATE_DIGEST_CHARS: Final = 16


class AccessMode(StrEnum):
    """How a node treats requests that lack the required permission."""

    OPEN = "open"
    """Callers are not authenticated."""
    WARN = "warn"
    """Unauthorised requests are served, and recorded."""
    ENFORCE = "enforce"
    """Unauthorised requests are refused."""


class AccessRuleKind(StrEnum):
    TOKEN = "token"  # noqa: S105  a kind
    CERTIFICATE = "certificate"
    ISSUER = "issuer"


class ConfiguredAccessRule(msgspec.Struct, frozen=True, kw_only=True):
    """An access rule from the settings; it grants rights to every caller that matches it."""

    kind: AccessRuleKind
    name: str
    """The token's name, the issuer's name, or a name in the certificate."""
    grant: AccessGrant
    claims: Mapping[str, str | int | bool] = {}
    """The claims that a token from the issuer must contain."""


class VerifiedCredential(msgspec.Struct, frozen=True, kw_only=True):
    identity: str
    permissions: Permissions
    ends_wall_ms: int = 0
    """The wall time at which the credential expires, or 0 if it never expires."""
    is_single_use: bool = False
    """Whether the credential is valid for one request only."""
    key: object = None
    """The key that verified the credential; distrusting the key invalidates the credential."""
    is_withdrawn: Callable[[], bool] | None = None
    """Returns whether that key is no longer trusted."""


class CredentialVerifier(Protocol):
    """The port that verifies one kind of credential other than the cluster's access tokens."""

    def accepts(self, credential: str) -> bool:
        """Return whether the credential has the format that this verifier handles."""
        ...

    async def verify(self, credential: str) -> VerifiedCredential:
        """Verify a credential.

        Raises:
            UnauthenticatedError: The credential is invalid; the message says why.
            NotServedError: The credential can't be verified at the moment.

        """
        ...


class ConfiguredTokens:
    """Verifies the tokens in the settings, which work before the cluster has tokens of its own."""

    def __init__(self, by_digest: Mapping[bytes, VerifiedCredential]) -> None:
        self._by_digest = dict(by_digest)

    def accepts(self, credential: str) -> bool:
        return hash_token(credential) in self._by_digest

    async def verify(self, credential: str) -> VerifiedCredential:
        found = self._by_digest.get(hash_token(credential))
        if found is None:
            raise UnauthenticatedError("The token is not part of the configuration.")
        return found


class CertificateRule(msgspec.Struct, frozen=True):
    """The rights granted to client certificates whose name matches a pattern."""

    name: str
    """The name pattern: it may end in ``*``, or begin with ``*.`` to match one DNS label."""
    grant: AccessGrant

    def matches(self, name: str) -> bool:
        if self.name.endswith("*"):
            return name.startswith(self.name[:-1])
        if self.name.startswith("*."):
            first, dot, rest = name.partition(".")
            return bool(first and dot) and rest == self.name[2:]
        return name == self.name


class CertificateRules:
    """Maps the names in a client certificate to an identity and its rights."""

    def __init__(self, rules: Sequence[CertificateRule]) -> None:
        """Store the rules; a certificate gets the combined rights of all rules that match it."""
        self._rules = tuple(rules)

    def authenticate(self, certificate: ClientCertificate) -> VerifiedCredential:
        """Return the identity and permissions of a client certificate.

        The identity is the certificate's first name that a rule matches, because several clients
        may share its other names. A certificate that no rule matches has an identity but no rights.
        """
        matching = [
            one for one in certificate.names if any(rule.matches(one) for rule in self._rules)
        ]
        names = (
            matching or certificate.names or (certificate.digest.hex()[:_CERTIFICATE_DIGEST_CHARS],)
        )
        grants = [rule.grant for rule in self._rules if any(map(rule.matches, certificate.names))]
        return VerifiedCredential(
            identity=f"{_CERTIFICATE_NAME_PREFIX}{names[0]}",
            permissions=Permissions(grants),
            ends_wall_ms=certificate.ends_wall_ms,
        )


class _CachedIdentity(msgspec.Struct, frozen=True):
    identity: Identity
    token: AccessToken | None
    """The access token's record; None for other credentials."""
    is_single_use: bool = False
    key: object = None


class AccessControl:
    """Authenticates the requests to one node, and caches the verified identities.

    Attributes:
        mode: The configured access mode; it never changes while the node runs.
        is_public: Whether other machines can reach the API.
        configured_rules: All rules in the settings that give rights.

    """

    def __init__(
        self,
        mode: AccessMode,
        replica: LockReplica,
        confirm: Callable[[], Awaitable[object]],
        note: Callable[[RecordAccessTokenUse], None],
        refusals: DeniedRequestLog,
        clock: Clock,
        loop: EventLoop,
        *,
        limits: IdentityLimits = NO_LIMITS,
        verifiers: Iterable[CredentialVerifier] = (),
        certificates: Callable[[ClientCertificate], VerifiedCredential] | None = None,
        rules: Iterable[ConfiguredAccessRule] = (),
        is_public: bool = False,
    ) -> None:
        """Authenticate callers by the tokens in ``replica``, ``verifiers`` and ``certificates``.

        Args:
            confirm: Waits until the replica has applied every write acknowledged before the call;
                raises a ``NotServedError`` if that is not possible.
            note: Proposes a command that records token use, without waiting for its outcome.
            certificates: Authenticates a client certificate, or is None if none are accepted.

        """
        self.mode: Final = mode
        self.is_public = is_public
        self.configured_rules = tuple(rules)
        self.refusals = refusals
        self.quotas = Quotas(limits, loop, lambda: replica.table.usage)
        self._replica = replica
        self._confirm = confirm
        self._note = note
        self._clock = clock
        self._loop = loop
        self._verifiers = tuple(verifiers)
        self._certificates = certificates
        self._sweeping = RecurringTimer(
            loop,
            "expiry of access tokens",
            self._on_sweep_timer,
            EXPIRY_SWEEP_INTERVAL_S,
            lambda: self._cache,
        )
        self._noted_s = loop.time()
        self._cache: dict[Credential, _CachedIdentity] = {}
        self._confirming: asyncio.Future[object] | None = None
        self._used: set[str] = set()
        replica.watch_access(self.invalidate_revoked_identities)

    @property
    def awaits_upgrade(self) -> bool:
        """Whether the cluster version is too low for access tokens and identities."""
        table = self._replica.table
        return table.cluster_version < ACCESS_LEVEL and not table.is_new

    def require_identity_support(self) -> None:
        """Raise unless the cluster version is known to support recording each holder's identity.

        Without its identity, a holder could not be distinguished from others or held to its quotas.

        Raises:
            StartingError: Nothing was done.

        """
        if self._replica.table.cluster_version >= ACCESS_LEVEL:
            return
        if self.awaits_upgrade:
            raise StartingError(
                f"This node enforces access, and grants nothing yet. {FINALISE_UPGRADE_HINT}"
            )
        raise StartingError("this node is starting: it does not have the state of the cluster yet")

    @property
    def is_public_without_auth(self) -> bool:
        """Whether other machines can reach the API without authentication."""
        return self.is_public and self.mode is AccessMode.OPEN

    async def identify(self, credential: Credential | None) -> Identity:
        """Authenticate a credential and return its identity.

        Args:
            credential: The request's token, or else its connection's client certificate; None if
                there is neither.

        Raises:
            UnauthenticatedError: The credential is missing or invalid.
            NotServedError: The credential can't be verified at the moment.

        """
        if credential is None and self.mode is AccessMode.OPEN:
            raise UnauthenticatedError(_NO_CREDENTIAL_IN_OPEN_MODE_MESSAGE)
        if credential is None:
            raise UnauthenticatedError(
                f"This node asks for a token. {FINALISE_UPGRADE_HINT}"
                if self.awaits_upgrade
                else _NO_CREDENTIAL_MESSAGE
            )
        known = self._cache.get(credential)
        if known is None:
            known = await self._verify_credential(credential)
            if known.is_single_use:
                return known.identity
            if len(self._cache) >= CACHED_IDENTITIES_MAX:
                self._evict_idle()
            # Concurrent requests with the same new credential must share one identity.
            known = self._cache.setdefault(credential, known)
            self._sweeping.start()
        identity = known.identity
        if 0 < identity.ends_wall_ms <= self._clock.wall_ms():
            self._invalidate(credential)
            name = identity.name
            if isinstance(credential, str):
                raise TokenNoLongerValidError(f"The token of {name!r} has expired.", identity)
            raise UnauthenticatedError(f"The certificate of {name!r} has expired.", name)
        if known.token is not None:
            self._used.add(identity.name)
        return identity

    async def identify_linearizably(self, credential: Credential | None) -> Identity:
        """Like :meth:`identify`, but honour every revocation acknowledged before this call."""
        identity = await self.identify(credential)
        known = None if credential is None else self._cache.get(credential)
        if known is None or known.token is None:
            return identity  # this credential does not depend on replicated state
        await self._wait_until_up_to_date()
        return await self.identify(credential)

    async def learn_of_revocations(self, identity: Identity) -> None:
        """Wait until this node knows whether the token of ``identity`` has been revoked by now."""
        if identity.token_digest:
            await self._wait_until_up_to_date()

    def is_still_valid(self, identity: Identity, *, has_grace: bool) -> bool:
        """Return whether the credential that authenticated ``identity`` is valid at this moment.

        ``Identity.is_invalidated`` is not enough: it follows an expiry only at the next sweep, is
        not maintained outside the cache, and does not tell a revocation from a grace period.
        """
        ends_ms, is_replaced = identity.ends_wall_ms, identity.is_invalidated
        if digest := identity.token_digest:
            token = self._replica.table.access.find(digest)
            if token is None or token.name != identity.name:
                return False
            if digest in {token.digest, token.old_digest}:
                ends_ms = _secret_expiry_ms(token, digest)
            else:
                ends_ms, is_replaced = dict(token.former)[digest], True
        elif identity.is_withdrawn is not None and identity.is_withdrawn():
            return False
        if is_replaced and not has_grace:
            return False
        return not ends_ms or self._clock.wall_ms() < ends_ms + (TOKEN_GRACE_MS if has_grace else 0)

    def expires_in_ms(self, identity: Identity) -> int:
        """Return the time until an expiring credential expires; negative if it already has."""
        return identity.ends_wall_ms - self._clock.wall_ms()

    def find_lifetime_ms(self, identity: Identity) -> int:
        """Return the lifetime of a stored token's current secret; 0 for any other credential."""
        token = self._replica.table.access.find(identity.token_digest)
        return token.ttl_ms if token and token.digest == identity.token_digest else 0

    def find_recently_expired_identity(self, error: UnauthenticatedError) -> Identity | None:
        """Return an expired token's identity during its grace period for extend and release."""
        if (
            isinstance(error, TokenNoLongerValidError)
            and self.expires_in_ms(error.expired_identity) > -TOKEN_GRACE_MS
        ):
            return error.expired_identity
        return None

    async def _verify_credential(self, credential: Credential) -> _CachedIdentity:
        if isinstance(credential, ClientCertificate):
            if self._certificates is None:
                raise UnauthenticatedError(_NO_CREDENTIAL_MESSAGE)
            return _make_cache_entry(self._certificates(credential))
        if len(credential) > CREDENTIAL_CHARS_MAX or not credential.isascii():
            raise UnauthenticatedError(_UNKNOWN_CREDENTIAL_MESSAGE)
        for verifier in self._verifiers:
            if verifier.accepts(credential):
                return _make_cache_entry(await verifier.verify(credential))
        if not credential.startswith(TOKEN_PREFIX):
            raise UnauthenticatedError(
                f"{_UNKNOWN_CREDENTIAL_MESSAGE} Tokens begin with {TOKEN_PREFIX}."
            )
        digest = hash_token(credential)
        token = self._replica.table.access.find(digest)
        if token is None:
            # The token may have been created at another node a moment ago.
            await self._wait_until_up_to_date()
            token = self._replica.table.access.find(digest)
        if token is None:
            raise UnauthenticatedError(
                f"The token is not known. {FINALISE_UPGRADE_HINT}"
                if self.awaits_upgrade
                else _UNKNOWN_CREDENTIAL_MESSAGE
            )
        return _CachedIdentity(_make_token_identity(token, digest), token)

    async def _wait_until_up_to_date(self) -> None:
        """Wait until the replica is up to date; concurrent callers share one read barrier."""
        earlier = self._confirming
        if earlier is not None:
            # That read barrier may have started before the caller's token was created.
            await asyncio.wait((earlier,))
        if self._confirming in {None, earlier}:
            self._confirming = asyncio.ensure_future(self._confirm())
        confirming = self._confirming
        assert confirming is not None
        try:
            await asyncio.shield(confirming)
        finally:
            if self._confirming is confirming and confirming.done():
                self._confirming = None

    def invalidate_revoked_identities(self) -> None:
        """Invalidate the identities whose tokens were revoked or replaced."""
        access = self._replica.table.access
        for credential, known in list(self._cache.items()):
            if known.token is None or not isinstance(credential, str):
                continue
            digest = hash_token(credential)
            token = access.find(digest)
            if token is known.token:
                continue
            if token is None or token.grants != known.token.grants or digest in dict(token.former):
                self._invalidate(credential)
            else:
                known.identity.ends_wall_ms = _secret_expiry_ms(token, digest)
                self._cache[credential] = _CachedIdentity(known.identity, token)

    def invalidate_identities_for_key(self, key: object) -> None:
        """Invalidate the identities that were verified with a key which is no longer trusted."""
        for credential, known in list(self._cache.items()):
            if known.key is key:
                self._invalidate(credential)

    def _invalidate(self, credential: Credential) -> None:
        known = self._cache.pop(credential, None)
        if known is not None:
            known.identity.invalidate()

    def _evict_idle(self) -> None:
        """Evict the oldest idle identities from the cache."""
        idle = [credential for credential, known in self._cache.items() if known.identity.is_idle]
        for credential in idle[: CACHED_IDENTITIES_MAX // 10]:
            del self._cache[credential]

    def _on_sweep_timer(self) -> None:
        self.invalidate_expired_identities()
        if self._used and self._loop.time() - self._noted_s >= RECORD_TOKEN_USE_INTERVAL_S:
            self._noted_s = self._loop.time()
            with contextlib.suppress(GorillaError):  # nothing depends on it
                self._record_token_uses()

    def invalidate_expired_identities(self) -> None:
        """Invalidate the identities whose credentials have expired."""
        now_ms = self._clock.wall_ms()
        for credential, known in list(self._cache.items()):
            if 0 < known.identity.ends_wall_ms <= now_ms:
                self._invalidate(credential)

    def _record_token_uses(self) -> None:
        used, self._used = self._used, set()
        now_ms, access = self._clock.wall_ms(), self._replica.table.access
        names = [
            name
            for name in sorted(used)
            if (token := access.get(name)) is not None
            and now_ms - token.used_wall_ms >= LAST_USE_RESOLUTION_MS
        ]
        for start in range(0, len(names), TOKENS_PER_USE_RECORD_MAX):
            self._note(
                RecordAccessTokenUse(tuple(names[start : start + TOKENS_PER_USE_RECORD_MAX]))
            )


def _make_cache_entry(verified: VerifiedCredential) -> _CachedIdentity:
    identity = Identity(
        verified.identity,
        verified.permissions,
        verified.ends_wall_ms,
        is_withdrawn=verified.is_withdrawn,
    )
    return _CachedIdentity(identity, None, verified.is_single_use, verified.key)


def hash_token(token: str) -> bytes:
    """Return the SHA-256 digest of a token; tokens are random, so no slow hash is needed."""
    return sha256(token.encode()).digest()


def _make_token_identity(token: AccessToken, digest: bytes) -> Identity:
    """Return the identity that ``token`` authenticates when its secret has this ``digest``.

    Raises:
        TokenNoLongerValidError: The secret has been replaced by a rotation.

    """
    permissions, ended_ms = Permissions(token.grants), dict(token.former).get(digest)
    if ended_ms is not None:
        message = f"The token of {token.name!r} was replaced by a new one."
        replaced = Identity(token.name, permissions, ended_ms, token_digest=digest)
        raise TokenNoLongerValidError(message, replaced)
    return Identity(token.name, permissions, _secret_expiry_ms(token, digest), token_digest=digest)


def _secret_expiry_ms(token: AccessToken, digest: bytes) -> int:
    assert digest in {token.digest, token.old_digest}
    return token.ends_wall_ms if digest == token.digest else token.old_ends_wall_ms
