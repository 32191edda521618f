"""Warnings about access rules that probably match no lock or caller.

Such rules are not rejected, because a node that started with them must start again after an
upgrade. Nor are they corrected, because that would grant permissions by guesswork.
"""

import re
from collections.abc import Iterator

from gorilla.config.relations import iter_grant_tables
from gorilla.config.sections import AccessRules, CertificateConfig, GrantConfig, IssuerRule
from gorilla.service.locks.names import find_new_prefix_error
from gorilla.values.prefixes import find_list_warning, find_owner_error


def find_rule_warnings(rules: AccessRules) -> Iterator[str]:
    for where, grant in iter_grant_tables(rules):
        for key, text, why in _check_grant_values(grant):
            if why:
                yield f"{where}.{key} has {text!r}, which may match nothing: {why}"


def _check_grant_values(grant: GrantConfig) -> Iterator[tuple[str, str, str | None]]:
    for prefix in grant.prefixes:
        yield (
            "prefixes",
            prefix,
            find_new_prefix_error(prefix) or find_list_warning(prefix, "prefix"),
        )
    for owner in grant.owners:
        yield "owners", owner, find_owner_error(owner) or find_list_warning(owner, "owner")
    if isinstance(grant, CertificateConfig):
        yield "name", grant.name, _check_certificate_name(grant.name)
    if isinstance(grant, IssuerRule):
        for name, value in grant.claims.items():
            yield f"claims.{name}", str(value), _check_claim_value(str(value))
            if re.fullmatch(r"\w+(?:\.\w+)+", name):
                yield "claims", name, "for a claim within another, write the name without quotes"


def _check_certificate_name(name: str) -> str | None:
    if label := re.match(r"(?i)/?CN ?= ?|(?:DNS|URI|email):", name):
        return f"leave out {label[0].strip()} and write only the name"
    if "*" in (name[:-1] if name.endswith("*") else name.removeprefix("*.")):
        return "a * works either as the last character, or as *. at the beginning"
    if re.fullmatch(r"[\w*-]+(?:\.[\w*-]+)+", name) and name != name.lower():
        return f"the DNS names of certificates are compared in lower case; write {name.lower()}"
    return find_list_warning(name, "name")


def _check_claim_value(value: str) -> str | None:
    if "*" in value[:-1]:
        return "a * works only as the last character"
    return find_list_warning(value, "value")
