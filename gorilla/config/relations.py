"""Validation across settings, with messages for operators."""

import itertools
from collections.abc import Callable, Iterator, Mapping
from types import MappingProxyType
from typing import Final
from urllib.parse import urlsplit

from gorilla.config.database_url import read_database_url
from gorilla.config.sections import (
    CERTIFICATE_IDENTITY_PREFIX,
    AccessRules,
    ClusterConfig,
    GrantConfig,
    IssuerConfig,
    MemberConfig,
)
from gorilla.config.values import ConfigProblem, is_url
from gorilla.values.addresses import Address, is_same_address, parse_configured_address
from gorilla.values.lists import split_items
from gorilla.values.prefixes import find_prefix_error
from gorilla.values.secrets import redact_url

MEMBERS_MAX: Final = 9
SECRET_CHARS_MIN: Final = 16


def find_cross_setting_problems(config: ClusterConfig) -> list[ConfigProblem]:
    checks: tuple[Callable[[ClusterConfig], Iterator[ConfigProblem]], ...] = (
        _check_members,
        _check_members_unique,
        _check_secret,
        _check_election_timing,
        _check_limits,
        _check_database_url,
        _check_tls,
        _check_issuers,
    )
    return [problem for check in checks for problem in check(config)]


def _check_members(config: ClusterConfig) -> Iterator[ConfigProblem]:
    if not config.members:
        yield ConfigProblem(
            "member", "", "list every node of the cluster as a [[member]] (three or five)"
        )
    if len(config.members) > MEMBERS_MAX:
        yield ConfigProblem(
            "member", str(len(config.members)), f"a cluster has at most {MEMBERS_MAX} members"
        )
    for member in config.members:
        for key in ("http", "peer", "bind_http", "bind_peer"):
            yield from _check_address(member, key)


def _check_address(member: MemberConfig, key: str) -> Iterator[ConfigProblem]:
    text: str = getattr(member, key)
    if not text and key.startswith("bind"):
        return
    name = f"member {member.name}: {key}"
    try:
        address = parse_configured_address(text)
    except ValueError as error:
        yield ConfigProblem(name, repr(text), str(error))
        return
    if address.is_wildcard and not key.startswith("bind"):
        yield ConfigProblem(
            name,
            repr(text),
            f"nobody can connect to {address.host}; write an address that others can reach here, "
            f"and this one as bind_{key}",
        )


def _check_members_unique(config: ClusterConfig) -> Iterator[ConfigProblem]:
    seen: dict[str, str] = {}
    for member in config.members:
        for key, value in (("name", member.name), ("http", member.http), ("peer", member.peer)):
            mark = f"{'name' if key == 'name' else 'address'} {value}"
            if mark in seen:
                yield ConfigProblem(
                    f"member {member.name}: {key}",
                    repr(value),
                    f"is already the {seen[mark]}; choose another one",
                )
            seen.setdefault(mark, f"{key} of member {member.name}")


def find_equivalent_addresses(config: ClusterConfig) -> Iterator[ConfigProblem]:
    """Yield a problem for each address that duplicates an earlier one written differently.

    Only a new configuration is rejected for such duplicates: a node that already ran with them must
    still start.
    """
    addresses = [
        (member.name, key, text)
        for member in config.members
        for key, text in (("http", member.http), ("peer", member.peer))
    ]
    for (owner, use, earlier), (name, key, text) in itertools.combinations(addresses, 2):
        if text != earlier and is_same_address(text, earlier):
            remedy = f"is the same address as {earlier}, the {use} of member {owner}"
            yield ConfigProblem(
                f"member {name}: {key}", repr(text), f"{remedy}; choose another one"
            )


def _check_secret(config: ClusterConfig) -> Iterator[ConfigProblem]:
    secret = config.cluster.secret
    if secret and len(secret.reveal()) < SECRET_CHARS_MIN:
        yield ConfigProblem(
            "cluster.secret", "", f"is too short; use at least {SECRET_CHARS_MIN} characters"
        )
    if config.cluster.secret_previous and not secret:
        yield ConfigProblem("cluster.secret_previous", "", "needs cluster.secret, the new one")
    if secret:
        return
    open_to_others = [m.name for m in config.members if not _peer_bind_or_loopback(m).is_loopback]
    if open_to_others:
        yield ConfigProblem(
            "cluster.secret",
            "",
            "must be set, because other machines can reach the peer port of "
            f"{', '.join(open_to_others)}; create one with: openssl rand -hex 32",
        )


def _peer_bind_or_loopback(member: MemberConfig) -> Address:
    try:
        return member.peer_bind
    except ValueError:
        return Address("localhost", 1)  # reported as a separate problem


def _check_election_timing(config: ClusterConfig) -> Iterator[ConfigProblem]:
    timing = config.consensus
    if timing.election_timeout_ms_min <= 3 * timing.heartbeat_interval_ms:
        yield ConfigProblem(
            "consensus.election_timeout_ms_min",
            str(timing.election_timeout_ms_min),
            f"must exceed 3 x consensus.heartbeat_interval_ms ({timing.heartbeat_interval_ms}); "
            "otherwise, one late heartbeat starts an election",
        )
    spread = timing.election_timeout_ms_max - timing.election_timeout_ms_min
    if spread < 2 * timing.heartbeat_interval_ms:
        yield ConfigProblem(
            "consensus.election_timeout_ms_max",
            str(timing.election_timeout_ms_max),
            f"must exceed consensus.election_timeout_ms_min ({timing.election_timeout_ms_min}) by "
            f"at least 2 x consensus.heartbeat_interval_ms ({timing.heartbeat_interval_ms}); "
            "otherwise, several nodes start elections at the same time",
        )
    longest = 2 * timing.election_timeout_ms_max
    if not timing.election_timeout_ms_min <= timing.leader_fallback_ms <= longest:
        yield ConfigProblem(
            "consensus.leader_fallback_ms",
            str(timing.leader_fallback_ms),
            "must be between consensus.election_timeout_ms_min and 2 x "
            f"consensus.election_timeout_ms_max ({timing.election_timeout_ms_min} to {longest})",
        )


def _check_limits(config: ClusterConfig) -> Iterator[ConfigProblem]:
    locks, journal = config.locks, config.journal
    for prefix in split_items(locks.leader_prefixes):
        if error := find_prefix_error(prefix):
            yield ConfigProblem("locks.leader_prefixes", repr(prefix), error)
    if locks.request_deadline_s <= locks.leader_grace_s:
        yield ConfigProblem(
            "locks.request_deadline_s",
            f"{locks.request_deadline_s:g}",
            f"must exceed locks.leader_grace_s ({locks.leader_grace_s:g})",
        )
    if journal.retain_entries >= journal.compact_entries:
        yield ConfigProblem(
            "journal.retain_entries",
            str(journal.retain_entries),
            f"must be less than journal.compact_entries ({journal.compact_entries})",
        )


def _check_database_url(config: ClusterConfig) -> Iterator[ConfigProblem]:
    url = config.database.url
    if not url:
        return
    try:
        read_database_url(url.reveal())
    except ValueError as error:
        yield ConfigProblem("database.url", "", f"{error} (value not shown)")


def _check_tls(config: ClusterConfig) -> Iterator[ConfigProblem]:
    tls = config.tls
    if bool(tls.cert_file) != bool(tls.key_file):
        missing = "key_file" if tls.cert_file else "cert_file"
        yield ConfigProblem(
            f"tls.{missing}", "", "is missing: a certificate and its key go together"
        )
    if tls.cert_file:
        return
    for key in ("client_ca_file", "peer_ca_file", "required"):
        if getattr(tls, key):
            yield ConfigProblem(f"tls.{key}", "", "needs tls.cert_file and tls.key_file")


# -- access

PUBLIC_ISSUER_OWNER_CLAIMS: Final[Mapping[str, tuple[str, ...]]] = MappingProxyType(
    {
        "https://token.actions.githubusercontent.com": (
            "repository_id",
            "repository_owner_id",
            "enterprise_id",
            "repository",
            "repository_owner",
            "sub",
        ),
        "https://gitlab.com": (
            "project_id",
            "namespace_id",
            "project_path",
            "namespace_path",
            "sub",
        ),
    }
)
"""Public OIDC issuers, from which anyone can get a token, each with the claims that identify a
token's owner."""


def find_access_rule_problems(rules: AccessRules) -> Iterator[ConfigProblem]:
    """Yield the problems in the access rules' issuer names and lock prefixes."""
    names = [issuer.name for issuer in rules.issuer]
    if CERTIFICATE_IDENTITY_PREFIX in names:
        remedy = "choose another name: identities of client certificates begin with it"
        yield ConfigProblem("access.issuer", repr(CERTIFICATE_IDENTITY_PREFIX), remedy)
    for name in sorted({name for name in names if names.count(name) > 1}):
        yield ConfigProblem("access.issuer", repr(name), "each issuer needs a name of its own")
    for where, grant in iter_grant_tables(rules):
        for prefix in grant.prefixes:
            # Other mistakes only cause a note: a node that already ran with them must still start.
            if prefix.endswith("*") and (error := find_prefix_error(prefix)):
                yield ConfigProblem(f"{where}.prefixes", repr(prefix), error)


def iter_grant_tables(rules: AccessRules) -> Iterator[tuple[str, GrantConfig]]:
    """Yield every table that grants rights, with the name by which messages refer to it."""
    yield from ((f"access.token {one.name}", one) for one in rules.token)
    for issuer in rules.issuer:
        for number, rule in enumerate(issuer.rule, start=1):
            yield f"access.issuer {issuer.name}.rule {number}", rule
    yield from ((f"access.certificate {one.name}", one) for one in rules.certificate)


def _check_issuers(config: ClusterConfig) -> Iterator[ConfigProblem]:
    seen: dict[str, str] = {}
    for issuer in config.rules.issuer:
        key = f"access.issuer {issuer.name}"
        if issuer.issuer in seen:
            remedy = f"is the issuer of {seen[issuer.issuer]} too; write all rules there"
            yield ConfigProblem(f"{key}.issuer", repr(issuer.issuer), remedy)
        seen.setdefault(issuer.issuer, issuer.name)
        yield from _check_key_source(issuer, key)
        yield from _check_public_issuer_rules(issuer, key)


def _check_key_source(issuer: IssuerConfig, key: str) -> Iterator[ConfigProblem]:
    if issuer.keys:
        if is_url(issuer.keys) and not is_safe_key_url(issuer.keys):
            remedy = "must begin with https://, or an attacker could replace the keys in transit"
            yield ConfigProblem(f"{key}.keys", repr(redact_url(issuer.keys)), remedy)
    elif not is_safe_key_url(issuer.issuer):
        remedy = "is not an https:// URL for key discovery; set keys to their URL or file"
        yield ConfigProblem(f"{key}.issuer", repr(issuer.issuer), remedy)


def _check_public_issuer_rules(issuer: IssuerConfig, key: str) -> Iterator[ConfigProblem]:
    """Yield a problem for each rule that any user of a public issuer could satisfy."""
    owners = PUBLIC_ISSUER_OWNER_CLAIMS.get(issuer.issuer)
    if owners is None:
        return
    for number, rule in enumerate(issuer.rule, start=1):
        if not any(_identifies_one_owner(rule.claims.get(name)) for name in owners):
            remedy = (
                f"everybody can get tokens of {issuer.issuer}: add a claim that only your jobs"
                f" have, such as {owners[0]}"
            )
            yield ConfigProblem(f"{key}.rule {number}.claims", "", remedy)


def _identifies_one_owner(value: object) -> bool:
    """Return whether a claim value, which may end in ``*``, matches only one owner."""
    if not isinstance(value, str) or not value.endswith("*"):
        return value is not None
    # An owner's name is followed by a slash, so octo/* does not match octopus/x.
    return "/" in value.lstrip("/")


def is_loopback(url: str) -> bool:
    """Return whether a URL's host is a loopback address."""
    try:
        host = urlsplit(url).hostname or ""
    except ValueError:
        return False
    return Address(host, 0).is_loopback


def is_safe_key_url(url: str) -> bool:
    """Return whether it is safe to fetch keys from a URL: it uses TLS, or a loopback address."""
    try:
        parts = urlsplit(url)
    except ValueError:
        return False
    if not parts.hostname or not url.isprintable():
        return False
    return parts.scheme == "https" or (parts.scheme == "http" and is_loopback(url))
