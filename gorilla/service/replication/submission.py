"""The submission of commands, which all services share."""

import secrets
from collections.abc import Callable
from typing import Final

from gorilla.domain import limits
from gorilla.domain.commands import Plain
from gorilla.domain.outcomes import Outcome
from gorilla.service.replication.keys import Key, once
from gorilla.service.replication.proposals import IsGone, Proposals
from gorilla.service.replication.replica import LockReplica
from gorilla.service.replication.upgrade import require_level
from gorilla.service.settings import LockSettings
from gorilla.service.time import EventLoop

SECRET_BYTES: Final = 18
"""Random bytes of a secret: 144 bits, 24 characters that need no escaping in a path."""
SECRET_CHARS: Final = SECRET_BYTES * 4 // 3


def new_secret() -> str:
    """Return a new secret that can't be guessed."""
    return secrets.token_urlsafe(SECRET_BYTES)


def may_be_secret(secret: str) -> bool:
    """Return whether ``secret`` has a valid length; commands can't carry any other."""
    return 1 <= len(secret) <= limits.SECRET_CHARS_MAX


class Submitter:
    """The submission of commands with the deadline of a request, and what services need for it."""

    def __init__(
        self,
        proposals: Proposals,
        replica: LockReplica,
        loop: EventLoop,
        settings: LockSettings,
        make_secret: Callable[[], str] = new_secret,
    ) -> None:
        """Submit through ``proposals``; services find the other parts they need here."""
        self.proposals = proposals
        self.replica = replica
        self.loop = loop
        self.settings = settings
        self.make_secret = make_secret

    async def submit(
        self, command: Plain, key: Key | None, is_gone: IsGone | None = None
    ) -> Outcome:
        """Submit ``command``, which every cluster version has, and return its outcome.

        Args:
            command: The command.
            key: The idempotency key, if there is one.
            is_gone: Tells whether the caller has hung up; then nothing is done, if still possible.

        Raises:
            NotServedError: Nothing was done, and nothing will be.
            OutcomeUnknownError: It may have been done.

        """
        deadline_s = self.loop.time() + self.settings.request_deadline_s
        return await self.proposals.submit(once(command, key), deadline_s, is_gone)

    async def submit_if_known(
        self, command: Plain, key: Key | None, is_gone: IsGone | None = None
    ) -> Outcome:
        """Do as :meth:`submit` with a command that may need a later cluster version.

        Raises:
            UpgradeUnfinishedError: It does. Nothing was done.

        """
        require_level(command, self.replica)
        return await self.submit(command, key, is_gone)
