"""Access control from the configuration of a node."""

import asyncio
import logging
from collections.abc import Iterable, Iterator
from typing import TYPE_CHECKING, Final, Protocol

from gorilla.config import Address
from gorilla.config.sections import AccessRules
from gorilla.daemon.node.tls import certificate_rules
from gorilla.domain.access import AccessGrant, NoteAccessTokens, rights_of
from gorilla.service.access.authentication import (
    FINALISE,
    AccessControl,
    AccessMode,
    ConfiguredRule,
    ConfiguredTokens,
    RuleKind,
    VerifiedProof,
    Verifier,
)
from gorilla.service.access.quotas import IdentityLimits
from gorilla.service.access.rights import Permissions
from gorilla.service.audit.trail import Refusals
from gorilla.service.background import Recurring
from gorilla.service.cluster import ClusterService
from gorilla.service.ports import Clock
from gorilla.service.replication.moments import ReadPoints
from gorilla.service.replication.proposals import Proposals
from gorilla.service.replication.replica import LockReplica

if TYPE_CHECKING:
    from gorilla.config import ClusterConfig
    from gorilla.identity.issuers import TrustedIssuers

NOTE_S_MAX: Final = 5.0
"""Time limit of a record that tokens were used (seconds)."""


class Granting(Protocol):
    """A rule of the configuration that gives rights."""

    @property
    def may(self) -> Iterable[str]:
        """The names of the rights."""
        ...

    @property
    def prefixes(self) -> tuple[str, ...]:
        """The beginnings of the names of the locks."""
        ...

    @property
    def owners(self) -> tuple[str, ...]:
        """The owners as which locks may be acquired; empty: any."""
        ...


def grant_of(rule: Granting) -> AccessGrant:
    """Return the grant of a rule."""
    return AccessGrant(rights_of(rule.may), rule.prefixes, rule.owners)


def verifiers_of(config: "ClusterConfig") -> tuple[Verifier, ...]:
    """Return the verifiers of the proofs that the configuration allows."""
    tokens = {
        bytes.fromhex(token.sha256): VerifiedProof(
            identity=token.name, permissions=Permissions([grant_of(token)])
        )
        for token in config.rules.token
    }
    return (ConfiguredTokens(tokens),) if tokens else ()


def configured_rules(rules: AccessRules) -> Iterator[ConfiguredRule]:
    """Yield the rules of the configuration that give rights, as operators see them."""
    for token in rules.token:
        yield ConfiguredRule(kind=RuleKind.TOKEN, name=token.name, grant=grant_of(token))
    for one in rules.certificate:
        yield ConfiguredRule(kind=RuleKind.CERTIFICATE, name=one.name, grant=grant_of(one))
    for issuer in rules.issuer:
        for rule in issuer.rule:
            yield ConfiguredRule(
                kind=RuleKind.ISSUER, name=issuer.name, grant=grant_of(rule), claims=rule.claims
            )


def identity_limits(config: "ClusterConfig") -> IdentityLimits:
    access = config.access
    return IdentityLimits(
        locks=access.max_locks,
        waits=access.max_waits,
        sessions=access.max_sessions,
        requests_per_s=access.max_requests_per_s,
    )


def access_control(
    config: "ClusterConfig",
    proposals: Proposals,
    replica: LockReplica,
    moments: ReadPoints,
    clock: Clock,
    issuers: "TrustedIssuers | None",
    refusals: Refusals,
    verifiers: Iterable[Verifier],
    *,
    is_public: bool,
) -> AccessControl:
    """Return the access control of a node, which accepts what the configuration allows."""
    loop = asyncio.get_running_loop()

    def note(used: NoteAccessTokens) -> None:
        proposals.propose(used, loop.time() + NOTE_S_MAX, lambda _outcome: None)

    access = AccessControl(
        AccessMode(config.access.mode),
        replica,
        moments.confirmed_ms,
        note,
        refusals,
        clock,
        loop,
        limits=identity_limits(config),
        verifiers=(*verifiers_of(config), *([] if issuers is None else [issuers]), *verifiers),
        certificates=certificate_rules(config.rules).prove,
        rules=configured_rules(config.rules),
        is_public=is_public,
    )
    if issuers is not None:
        issuers.watch_keys(access.give_up)
    if config.rules.token or config.rules.issuer or config.rules.certificate:
        # Their holders are still known once access is open again.
        replica.expect_identities()
    return access


def trusted_issuers(config: "ClusterConfig", clock: Clock) -> "TrustedIssuers | None":
    """Return the identity providers of the configuration; None: there are none."""
    if not config.rules.issuer:
        return None
    # Imported only here: most nodes need no cryptography for it.
    from gorilla.identity.issuers import TrustedIssuers  # noqa: PLC0415

    return TrustedIssuers(config.rules.issuer, clock)


log = logging.getLogger(__name__)

LOOK_EVERY_S: Final = 5.0
"""Interval until a node is ready, and knows the cluster version (seconds)."""


class AccessNotice:
    """Logs one line if access is open to other machines, or if it can't have tokens yet."""

    def __init__(self, access: AccessControl, address: Address, cluster: ClusterService) -> None:
        """``address`` is where the API listens; ``cluster`` knows when this node is ready."""
        self._access = access
        self._cluster = cluster
        self._is_ready = False
        if access.mode is not AccessMode.OPEN:
            loop = asyncio.get_running_loop()
            Recurring(
                loop, "notice of access", self._look, LOOK_EVERY_S, lambda: not self._is_ready
            ).start()
        elif access.is_public:
            log.warning(
                "access is open: whoever can reach %s may acquire and break every lock; set"
                " access.mode as docs/operations/access.md says, or listen on 127.0.0.1",
                address,
            )

    def _look(self) -> None:
        self._is_ready = self._cluster.readiness().ready
        if self._is_ready and self._access.awaits_upgrade:
            log.warning("access.mode is %s. %s", self._access.mode, FINALISE)
