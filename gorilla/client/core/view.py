"""The properties of a hold on both faces; reading them sends no request."""

import os
from typing import TYPE_CHECKING, Any, NoReturn

from typing_extensions import override

from gorilla.client.core.keepalive import Extension
from gorilla.client.core.kinds import Group, Kind, OneLock
from gorilla.client.core.lease import Hold, LeaseState
from gorilla.client.errors import ForkedError, LockLost
from gorilla.wire.bodies import LockBody, ReleaseRequestBody

if TYPE_CHECKING:
    from weakref import ref


class HeldView:
    """A hold, as its holder sees it.

    All that can be read of it, except for ``lost``, ``trouble``, ``resource`` and ``owner``, raises
    :class:`LockLost` once it is lost, and :class:`ForkedError` in another process than the one that
    acquired it.
    """

    def __init__(self, extension: Extension, owner: str) -> None:
        """Show what ``extension`` extends."""
        self._extension = extension
        self._kind: Kind[Any] = extension.kind
        self._hold: Hold = extension.hold
        self._requester = extension.requester
        self._pid = os.getpid()
        self.owner = owner
        """The owner under which it is held."""
        self.kept_in: ref[set[object]] | None = None
        """The set that keeps it alive until the program uses it; weak, to avoid a cycle."""

    @property
    def resource(self) -> str:
        """The lock's name; for several locks, all names."""
        return self._hold.resource

    @property
    def lost(self) -> LockLost | None:
        """The error that says why it is lost, or None; never raises."""
        return self._hold.look(self._requester.now_s())

    @property
    def trouble(self) -> Exception | None:
        """Why it could not be extended lately; None: nothing is wrong; never raises."""
        return self._hold.trouble

    def check(self) -> None:
        """Check that the lock is surely held at this moment.

        Raises:
            LockLost: It is lost, or was released.

        """
        if self.kept_in is not None:
            self._keep_no_more()
        self._check()

    def _keep_no_more(self) -> None:
        """Stop keeping it alive: from now on, that is up to the program."""
        kept_in, self.kept_in = self.kept_in, None
        kept = None if kept_in is None else kept_in()
        if kept is not None:
            kept.discard(self)

    def _check(self) -> None:
        if os.getpid() != self._pid:
            raise ForkedError
        self._hold.check(self._requester.now_s())

    def remaining(self) -> float:
        """Return for how many more seconds the lock is surely held, on the client's own clock.

        The time counts from the moment at which the last request that was answered was sent.

        Raises:
            LockLost: The lock is lost.

        """
        self.check()
        return self._hold.remaining_s(self._requester.now_s())

    @override
    def __repr__(self) -> str:
        """Show its name, owner and state, without its secret."""
        standing = self._hold.standing
        left = f", {self._hold.remaining_s(self._requester.now_s()):.3g} s left"
        end = left if standing is LeaseState.HELD and self.lost is None else ""
        return f"<{type(self).__name__} {self.resource!r} of {self.owner!r}: {standing.value}{end}>"

    @override
    def __reduce__(self) -> NoReturn:
        """Refuse to be copied: a copy would not be told when the lock is lost."""
        raise TypeError(
            f"a {type(self).__name__} can't be pickled or copied: pass its resource and "
            "fencing_token instead, and hold the lock in one process"
        )


class LockView(HeldView):
    """A lock, as its holder sees it."""

    @property
    def fencing_token(self) -> int:
        """The number of the grant; protected systems refuse smaller numbers than they have seen.

        Raises:
            LockLost: The lock is lost.

        """
        self.check()
        return self._hold.fencing_token

    @property
    def token(self) -> str:
        """The secret that proves the hold; every extension replaces it.

        Raises:
            LockLost: The lock is lost.

        """
        self.check()
        return self._hold.secret

    @property
    def granted_at(self) -> str:
        """When it was granted, on the cluster's clock (UTC); of several locks, the first."""
        assert isinstance(self._kind, OneLock | Group)
        return self._kind.locks[0].created_at

    @property
    def release_requested(self) -> ReleaseRequestBody | None:
        """The request to release the lock, as of the last extension; None: there is none."""
        assert isinstance(self._kind, OneLock | Group)
        return self._kind.release_requested


class GroupView(LockView):
    """Several locks that were granted at once, as their holder sees them."""

    @property
    def locks(self) -> tuple[LockBody, ...]:
        """Each lock, as the last answer described it.

        Raises:
            LockLost: They are lost.

        """
        self.check()
        assert isinstance(self._kind, Group)
        return self._kind.body.locks

    @property
    def fencing_tokens(self) -> dict[str, int]:
        """The fencing token of each lock, by its name.

        Raises:
            LockLost: They are lost.

        """
        return {lock.resource: lock.fencing_token for lock in self.locks}
