"""Announces the end of the access token of ``gorilla run`` and ``gorilla elect``.

No promise depends on it: if no node says when the token ends, nothing is said.
"""

import threading
from collections.abc import Callable
from typing import Final

from msgspec import UNSET

from gorilla.cli.terminal.durations import duration, shown
from gorilla.client import Client
from gorilla.client.errors import GorillaError, Unauthenticated, Unavailable
from gorilla.client.settings import ClientSettings
from gorilla.wire.access import NOTICE_S, CallerBody

EVERY_S: Final = 300.0
"""Interval of the checks (seconds): a rotation gives an end to a token that had none."""

FIRST_S: Final = 2.0
"""How long a short command waits for the first answer before it exits (seconds)."""


class TokenWatcher:
    """Asks when the token ends, in a thread and with a client of its own."""

    def __init__(
        self, settings: ClientSettings, warn: Callable[[str], object], every_s: float = EVERY_S
    ) -> None:
        """Start watching, if the settings have a token; ``warn`` gets each announcement once."""
        self._settings = settings
        self._warn = warn
        self._every_s = every_s
        self._looked = threading.Event()
        self._over = threading.Event()
        self._was_accepted = False
        self._told_ms = 0
        if (settings.token, settings.token_file) == (None, None):
            self._looked.set()
        else:
            threading.Thread(target=self._watch, name="gorilla-token-end", daemon=True).start()

    def end(self, patience_s: float) -> None:
        """Stop watching, after waiting up to ``patience_s`` for the first answer."""
        self._looked.wait(patience_s)
        self._over.set()

    def _watch(self) -> None:
        while self._look():
            self._looked.set()
            if self._over.wait(self._every_s):
                return
        self._looked.set()

    def _look(self) -> bool:
        """Ask once, and announce what is new; return whether to ask again."""
        try:
            with Client(settings=self._settings) as client:
                caller = client.tokens.whoami()
        except (Unavailable, ValueError):  # no node answers, or a certificate is being replaced
            return True
        except Unauthenticated as error:
            if self._was_accepted:  # otherwise the request for the lock says so
                self._say(f"the access token is no longer accepted. {error}")
            return False
        except GorillaError:
            return False  # a node of 0.1.0
        self._was_accepted = True
        self._announce(caller)
        return True

    def _announce(self, caller: CallerBody) -> None:
        left_s, ends_ms, grace = caller.expires_in, caller.expire_at_ms, caller.grace_until
        if left_s is UNSET or ends_ms is UNSET or left_s > NOTICE_S or ends_ms == self._told_ms:
            return
        if self._settings.token is None and ":" in (caller.identity or ""):
            return  # an issuer's token in a file: whoever put it there renews it
        self._told_ms = ends_ms
        kept = "" if grace is UNSET else f"; one that is held can be kept until {shown(grace)} UTC"
        self._say(
            f"the access token of {caller.identity!r} expires in {duration(left_s)}: replace it. "
            f"After that it acquires no lock{kept}."
        )

    def _say(self, text: str) -> None:
        if not self._over.is_set():
            self._warn(text)
