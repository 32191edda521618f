"""The rights of client certificates: rules of the configuration, by the names in a certificate."""

from collections.abc import Sequence
from typing import Final

import msgspec

from gorilla.config.sections import OF_CERTIFICATES
from gorilla.domain.access import AccessGrant
from gorilla.service.access.control import Proved
from gorilla.service.access.permissions import Permissions
from gorilla.tls.clients import ClientCertificate

PREFIX: Final = f"{OF_CERTIFICATES}:"

_DIGEST_CHARS: Final = 16


class CertificateRule(msgspec.Struct, frozen=True):
    """The rights of the certificates with a certain name."""

    name: str
    """A name; it may end in ``*``, or begin with ``*.``, which stands for one part of a host."""
    grant: AccessGrant

    def fits(self, name: str) -> bool:
        """Return whether ``name`` is one that it means."""
        if self.name.endswith("*"):
            return name.startswith(self.name[:-1])
        if self.name.startswith("*."):
            first, dot, rest = name.partition(".")
            return bool(first and dot) and rest == self.name[2:]
        return name == self.name


class CertificateRules:
    """The rules for the certificates of clients."""

    def __init__(self, rules: Sequence[CertificateRule]) -> None:
        """Take the rules; all that fit count together."""
        self._rules = tuple(rules)

    def prove(self, certificate: ClientCertificate) -> Proved:
        """Return what a certificate proves.

        The identity is its first name that a rule means: other names in it may be the same for
        several clients. Without such a rule it has an identity, and no rights.
        """
        meant = [one for one in certificate.names if any(rule.fits(one) for rule in self._rules)]
        names = meant or certificate.names or (certificate.digest.hex()[:_DIGEST_CHARS],)
        grants = [rule.grant for rule in self._rules if any(map(rule.fits, certificate.names))]
        return Proved(
            identity=f"{PREFIX}{names[0]}",
            permissions=Permissions(grants),
            ends_wall_ms=certificate.ends_wall_ms,
        )
