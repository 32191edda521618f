"""Background threads of ``gorilla run`` that detect a revoked lock or an expiring token.

No guarantee of ``gorilla run`` depends on either watcher. If a stream breaks, no node accepts the
stream, or no node reports the token's expiry, the hold continues.
"""

import contextlib
import threading
from collections.abc import Callable, Iterator, Mapping
from typing import TYPE_CHECKING, Final

from msgspec import UNSET

from gorilla.cli.terminal.times import format_timestamp
from gorilla.client import Client
from gorilla.client.errors import GorillaError, Unauthenticated, Unavailable
from gorilla.client.settings import ClientSettings
from gorilla.text.quantities import format_duration
from gorilla.wire.problems import ProblemCode

if TYPE_CHECKING:
    from gorilla.client import Events
    from gorilla.wire.access import CallerBody
    from gorilla.wire.events import StreamBody

REVOCATION_WATCH_DELAY_S: Final = 0.1
"""Seconds before the watch starts, so that a short command opens no event stream."""

WATCHED_LEASE_S_MIN: Final = 6.0
"""Shortest lease, in seconds, for which the event stream is watched for revocations. Shorter leases
are extended so often that an extension detects a revocation just as quickly."""

STREAM_RETRY_S: Final = 5.0
"""Seconds before another attempt if no node could serve the event stream."""

_HOLD_END_EVENT_TYPES: Final = ("forced", "released")
"""The event types that indicate that another client ended a hold. Ending the session that owns the
hold produces ``released``."""


class RevocationWatcher:
    """Detects a revoked lock from the event stream, sooner than the next extension would.

    Attributes:
        message: A message about the revocation, or None if there is nothing to report.

    """

    def __init__(self, settings: ClientSettings, owner: str, holds: Mapping[str, int]) -> None:
        """Prepare to watch ``holds``, which maps each lock name to its fencing token."""
        self._settings = settings
        self._owner = owner
        self._holds = holds
        self._thread_lock = threading.Lock()
        self._stopped = threading.Event()
        self._stream: Events | None = None
        self._is_reported = False
        self.message: str | None = None

    def start(self, on_lost: Callable[[], object]) -> None:
        """Start watching, and call ``on_lost`` once if the cluster has ended the hold."""
        threading.Thread(
            target=self._watch_events, args=(on_lost,), name="gorilla-revocation", daemon=True
        ).start()

    def stop(self) -> None:
        """Stop watching; ``on_lost`` is not called after this."""
        with self._thread_lock:
            self._stopped.set()
            stream = self._stream
        if stream is not None:
            stream.close()

    def _watch_events(self, on_lost: Callable[[], object]) -> None:
        if self._stopped.wait(REVOCATION_WATCH_DELAY_S):
            return
        # Use a separate client, so that the watch neither delays extensions nor influences which
        # node they go to.
        with contextlib.suppress(ValueError), Client(settings=self._settings) as client:
            self._read_events(client, on_lost)

    def _read_events(self, client: Client, on_lost: Callable[[], object]) -> None:
        from gorilla.text.prefixes import find_common_prefix  # noqa: PLC0415 - not for short runs

        prefix = find_common_prefix(self._holds)
        with self._thread_lock:
            if self._stopped.is_set():
                return
            stream = self._stream = client.events(
                prefix or None, self._owner, _HOLD_END_EVENT_TYPES, positions=True
            )
        for number, event in enumerate(self._follow_through_outages(stream)):
            if self._is_hold_end_event(event):
                self._report_lock_lost(_describe_revocation(event), on_lost)
                return
            # A stream does not report what happened before its start, or in a gap.
            if (number == 0 or _event_type(event) == "gap") and self._has_hold_ended(client):
                # An event with the reason may still follow.
                self._report_lock_lost(None, on_lost)

    def _follow_through_outages(self, stream: "Events") -> Iterator["StreamBody"]:
        """Yield the stream's events, until the watch is stopped or the cluster refuses it."""
        while not self._stopped.is_set():
            try:
                yield from stream
            except Unavailable as error:
                if error.code == ProblemCode.OVERLOADED:
                    return  # the nodes have as many watchers as they allow
                self._stopped.wait(STREAM_RETRY_S)
            except GorillaError:
                return  # the request was refused, or the client was closed

    def _has_hold_ended(self, client: Client) -> bool:
        """Return whether a hold is known to have ended."""
        with contextlib.suppress(GorillaError):
            return any(
                all(holder.fencing_token != token for holder in client.show(resource).holders)
                for resource, token in self._holds.items()
            )
        return False

    def _is_hold_end_event(self, event: "StreamBody") -> bool:
        hold = getattr(event, "resource", None), getattr(event, "fencing_token", None)
        return _event_type(event) in _HOLD_END_EVENT_TYPES and hold in self._holds.items()

    def _report_lock_lost(self, message: str | None, on_lost: Callable[[], object]) -> None:
        with self._thread_lock:
            if self._stopped.is_set():
                return
            self.message = message
            if not self._is_reported:
                self._is_reported = True
                on_lost()


def _event_type(event: "StreamBody") -> object:
    return event.__struct_config__.tag


def _describe_revocation(event: "StreamBody") -> str | None:
    """Describe who force-released the lock and why, or return None for another type of event."""
    from gorilla.wire.events import ForcedEventBody  # noqa: PLC0415 - not for short commands

    if not isinstance(event, ForcedEventBody):
        return None
    by = f" by {event.by}" if isinstance(event.by, str) else ""
    return f"{event.resource!r} was force-released{by}: {event.reason.rstrip('.')}"


TOKEN_CHECK_INTERVAL_S: Final = 300.0
"""Seconds between two checks of the access token. Even a token without an expiry is checked,
because rotating it gives it one."""

FIRST_TOKEN_CHECK_TIMEOUT_S: Final = 2.0
"""Seconds that a short command waits for the first token check before it exits."""


class TokenWatcher:
    """Warns when the access token is about to expire; polls in a thread with its own client."""

    def __init__(
        self,
        settings: ClientSettings,
        warn: Callable[[str], object],
        every_s: float = TOKEN_CHECK_INTERVAL_S,
    ) -> None:
        """Start watching if the settings have a token; ``warn`` is called once per warning."""
        self._settings = settings
        self._warn = warn
        self._every_s = every_s
        self._first_check_done = threading.Event()
        self._stopped = threading.Event()
        self._was_accepted = False
        self._announced_ms = 0
        if (settings.token, settings.token_file) == (None, None):
            self._first_check_done.set()
        else:
            threading.Thread(target=self._watch, name="gorilla-token-end", daemon=True).start()

    def stop(self, wait_s: float) -> None:
        """Stop watching, after waiting up to ``wait_s`` for the first check."""
        self._first_check_done.wait(wait_s)
        self._stopped.set()

    def _watch(self) -> None:
        while self._check_token():
            self._first_check_done.set()
            if self._stopped.wait(self._every_s):
                return
        self._first_check_done.set()

    def _check_token(self) -> bool:
        """Check the token once, and warn of any change; return whether to keep checking."""
        try:
            with Client(settings=self._settings) as client:
                caller = client.tokens.whoami()
        except (Unavailable, ValueError):  # an outage, or a certificate is being replaced
            return True
        except Unauthenticated as error:
            if self._was_accepted:  # otherwise the lock request reports the error
                self._warn_unless_stopped(f"the access token is no longer accepted. {error}")
            return False
        except GorillaError:
            return False  # a node of release 0.1.0 has no such endpoint
        self._was_accepted = True
        self._warn_of_expiry(caller)
        return True

    def _warn_of_expiry(self, caller: "CallerBody") -> None:
        from gorilla.wire.access import EXPIRY_WARNING_S  # noqa: PLC0415 - only with a token

        left_s, ends_ms, grace = caller.expires_in, caller.expire_at_ms, caller.grace_until
        if (
            left_s is UNSET
            or ends_ms is UNSET
            or left_s > EXPIRY_WARNING_S
            or ends_ms == self._announced_ms
        ):
            return
        if self._settings.token is None and ":" in (caller.identity or ""):
            return  # an identity provider's token in a file is renewed externally
        self._announced_ms = ends_ms
        kept = (
            ""
            if grace is UNSET
            else f"; one that is held can be kept until {format_timestamp(grace)} UTC"
        )
        self._warn_unless_stopped(
            f"the access token of {caller.identity!r} expires in {format_duration(left_s)}: "
            f"replace it. After that it acquires no lock{kept}."
        )

    def _warn_unless_stopped(self, text: str) -> None:
        if not self._stopped.is_set():
            self._warn(text)
