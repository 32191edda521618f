"""The client's log, ``gorilla.client``. ``logging`` is loaded when there is something to say."""

import sys
from typing import Any, Final


class _Log:
    """Stands for the logger, and has its methods."""

    def __init__(self) -> None:
        self._is_muted = False

    def mute(self) -> None:
        """Log nothing until :meth:`unmute`: the program says these things in its own words."""
        self._is_muted = True

    def unmute(self) -> None:
        self._is_muted = False

    def __getattr__(self, name: str) -> Any:  # noqa: ANN401  whatever a logger has
        # Where nobody has loaded logging, nobody has asked for the levels below warnings.
        if self._is_muted or (name in {"debug", "info"} and "logging" not in sys.modules):
            return _ignore
        try:
            import logging  # noqa: PLC0415  slow to load
        except (ImportError, OSError):  # the caller must go on, as to report a lost lock
            return _ignore
        return getattr(logging.getLogger("gorilla.client"), name)


def _ignore(*_arguments: object) -> None:
    pass


log: Final = _Log()
