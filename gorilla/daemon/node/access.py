"""Builds a node's access control from its configuration, and logs warnings at startup."""

import asyncio
import logging
from collections.abc import Iterable, Iterator
from typing import TYPE_CHECKING, Final

from gorilla.config import Address, ClusterConfig
from gorilla.config.sections import AccessRules, GrantConfig
from gorilla.domain.access import AccessGrant, RecordAccessTokenUse, parse_rights
from gorilla.service.access.authentication import (
    FINALISE_UPGRADE_HINT,
    AccessControl,
    AccessMode,
    AccessRuleKind,
    CertificateRule,
    CertificateRules,
    ConfiguredAccessRule,
    ConfiguredTokens,
    CredentialVerifier,
    VerifiedCredential,
)
from gorilla.service.access.quotas import IdentityLimits
from gorilla.service.access.rights import Permissions
from gorilla.service.audit.trail import DeniedRequestLog
from gorilla.service.background import RecurringTimer
from gorilla.service.cluster import ClusterService
from gorilla.service.ports import Clock
from gorilla.service.replication.proposals import Proposals
from gorilla.service.replication.read_points import ReadBarrier
from gorilla.service.replication.replica import LockReplica

if TYPE_CHECKING:
    from gorilla.identity.issuers import TrustedIssuers

log = logging.getLogger("gorilla.daemon.access_notice")

READY_POLL_INTERVAL_S: Final = 5.0
"""Interval at which to poll the node's readiness; the cluster version is known only once it is
ready."""

TOKEN_USE_TIMEOUT_S: Final = 5.0
"""Timeout of the Raft proposal that records when access tokens were last used."""


def build_access_control(
    config: ClusterConfig,
    proposals: Proposals,
    replica: LockReplica,
    reads: ReadBarrier,
    clock: Clock,
    issuers: "TrustedIssuers | None",
    refusals: DeniedRequestLog,
    verifiers: Iterable[CredentialVerifier],
    *,
    is_public: bool,
) -> AccessControl:
    """Build a node's access control, with the credentials and rules of the configuration."""
    loop = asyncio.get_running_loop()

    def note(used: RecordAccessTokenUse) -> None:
        proposals.propose(used, loop.time() + TOKEN_USE_TIMEOUT_S, lambda _outcome: None)

    access = AccessControl(
        AccessMode(config.access.mode),
        replica,
        reads.wait_for_linearizable_read,
        note,
        refusals,
        clock,
        loop,
        limits=_identity_limits(config),
        verifiers=(*_token_verifiers(config), *([] if issuers is None else [issuers]), *verifiers),
        certificates=certificate_rules(config.rules).authenticate,
        rules=_configured_rules(config.rules),
        is_public=is_public,
    )
    if issuers is not None:
        issuers.set_key_retired_callback(access.invalidate_identities_for_key)
    return access


def build_trusted_issuers(config: ClusterConfig, clock: Clock) -> "TrustedIssuers | None":
    """Return the configured identity providers, or None if there are none."""
    if not config.rules.issuer:
        return None
    # Imported lazily: most nodes have no issuers, and need not load cryptography for them.
    from gorilla.identity.issuers import TrustedIssuers  # noqa: PLC0415

    return TrustedIssuers(config.rules.issuer, clock)


def warn_about_access_settings(
    access: AccessControl, address: Address, cluster: ClusterService
) -> None:
    """Warn if access is open to other machines, or if the cluster version is too old for tokens.

    ``address`` is where the API listens. The cluster version is known only when the node is ready.
    """
    is_ready = False

    def check() -> None:
        nonlocal is_ready
        is_ready = cluster.readiness().ready
        if is_ready and access.awaits_upgrade:
            log.warning("access.mode is %s. %s", access.mode, FINALISE_UPGRADE_HINT)

    if access.mode is not AccessMode.OPEN:
        loop = asyncio.get_running_loop()
        RecurringTimer(
            loop, "notice of access", check, READY_POLL_INTERVAL_S, lambda: not is_ready
        ).start()
    elif access.is_public:
        log.warning(
            "access is open: whoever can reach %s may acquire and break every lock; set"
            " access.mode as docs/operations/access.md says, or listen on 127.0.0.1",
            address,
        )


def _grant_from_config(rule: GrantConfig) -> AccessGrant:
    return AccessGrant(parse_rights(rule.may), rule.prefixes, rule.owners)


def certificate_rules(rules: AccessRules) -> CertificateRules:
    return CertificateRules(
        [
            CertificateRule(certificate.name, _grant_from_config(certificate))
            for certificate in rules.certificate
        ]
    )


def _token_verifiers(config: ClusterConfig) -> tuple[CredentialVerifier, ...]:
    tokens = {
        bytes.fromhex(token.sha256): VerifiedCredential(
            identity=token.name, permissions=Permissions([_grant_from_config(token)])
        )
        for token in config.rules.token
    }
    return (ConfiguredTokens(tokens),) if tokens else ()


def _configured_rules(rules: AccessRules) -> Iterator[ConfiguredAccessRule]:
    """Yield the configured access rules in the form that the API shows to operators."""
    for token in rules.token:
        yield ConfiguredAccessRule(
            kind=AccessRuleKind.TOKEN, name=token.name, grant=_grant_from_config(token)
        )
    for certificate in rules.certificate:
        yield ConfiguredAccessRule(
            kind=AccessRuleKind.CERTIFICATE,
            name=certificate.name,
            grant=_grant_from_config(certificate),
        )
    for issuer in rules.issuer:
        for rule in issuer.rule:
            yield ConfiguredAccessRule(
                kind=AccessRuleKind.ISSUER,
                name=issuer.name,
                grant=_grant_from_config(rule),
                claims=rule.claims,
            )


def _identity_limits(config: ClusterConfig) -> IdentityLimits:
    access = config.access
    return IdentityLimits(
        locks=access.max_locks,
        waits=access.max_waits,
        sessions=access.max_sessions,
        checkpoints=access.max_checkpoints,
        jobs=access.max_jobs,
        requests_per_s=access.max_requests_per_s,
    )
