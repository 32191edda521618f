"""The order in which a token's new secret and its sender's revocation appear in the log."""

from gorilla.domain.access import AccessToken, AccessTokens


class TokenChange:
    """Follows the tokens, entry by entry, while a command of a revocable sender may be applied.

    Attributes:
        name: The token that the command creates or rotates.
        is_sender_revoked: Whether the sender's token has been removed. It never becomes false.
        is_order_unknown: Whether one snapshot brought both the chosen secret and the revocation.

    """

    def __init__(
        self,
        tokens: AccessTokens,
        sender: AccessToken,
        sender_digest: bytes,
        name: str,
        *,
        chosen_digest: bytes | None,
        unusable_digest: bytes | None,
    ) -> None:
        """Start from the present ``tokens``.

        Args:
            chosen_digest: The digest of a secret that the sender knows already.
            unusable_digest: A new token's digest for which a revoked sender has no secret.

        """
        self.name = name
        self.is_sender_revoked = False
        self.is_order_unknown = False
        self._tokens = tokens
        self._sender = sender
        self._sender_digest = sender_digest
        self._chosen_digest = chosen_digest
        self._unusable_digest = unusable_digest
        # A token is told from a later token of the same name by the time of its creation.
        self._chosen_created_ms = self._find_chosen_created_ms()
        self._tainted_created_ms: int | None = None

    def observe(self, tokens: AccessTokens) -> None:
        """Note the tokens after an entry, or those of a snapshot, which are another object."""
        hides_order = tokens is not self._tokens and not self.is_sender_revoked
        self._tokens = tokens
        self.is_sender_revoked = self.is_sender_revoked or not self._has_sender()
        earlier_ms, self._chosen_created_ms = (
            self._chosen_created_ms,
            self._find_chosen_created_ms(),
        )
        if not self.is_sender_revoked or self._chosen_created_ms in {None, earlier_ms}:
            return
        if hides_order:
            self.is_order_unknown = True
        else:  # within one entry, the revocation counts as first
            self._tainted_created_ms = self._chosen_created_ms

    def needs_removal(self) -> bool:
        """Return whether a revoked sender has set the token's secret, or left it without any."""
        record = self._tokens.get(self.name)
        if record is None or not self.is_sender_revoked:
            return False
        # A further rotation is no cure: the sender may have made it with the chosen secret.
        is_tainted = record.created_wall_ms == self._tainted_created_ms
        return is_tainted or record.digest == self._unusable_digest

    def _has_sender(self) -> bool:
        record = self._tokens.get(self._sender.name)
        # A token that replaces an expired one keeps its digests; after a revocation it does not.
        return record is not None and (
            record.created_wall_ms == self._sender.created_wall_ms
            or self._sender_digest in dict(record.former)
        )

    def _find_chosen_created_ms(self) -> int | None:
        record = self._tokens.find(self._chosen_digest) if self._chosen_digest else None
        return record.created_wall_ms if record and record.name == self.name else None
