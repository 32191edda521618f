"""The log lines of a node, as text or JSON."""

import logging
import os
import sys
from contextvars import ContextVar
from datetime import UTC, datetime
from typing import Any, Final, Literal, TextIO

import msgspec
from typing_extensions import override

from gorilla.text.unicode import (
    escape_invisible,
    escape_invisible_in_json,
    escape_invisible_in_lines,
)

_log = logging.getLogger("gorilla.observability")

LOG_LEVELS: Final = {
    "debug": logging.DEBUG,
    "info": logging.INFO,
    "warning": logging.WARNING,
    "error": logging.ERROR,
}
_SYSLOG_PRIORITIES: Final = (
    (logging.CRITICAL, 2),
    (logging.ERROR, 3),
    (logging.WARNING, 4),
    (logging.INFO, 6),
)
_QUIET_LIBRARIES: Final = ("aiohttp", "asyncio", "alembic", "sqlalchemy")
"""Libraries that log only warnings and errors, regardless of the node's log level."""

log_request_id: Final[ContextVar[str]] = ContextVar("log_request_id", default="")
"""The request id to add to log lines in this context; left unset for requests that log nothing."""


class NodeLogContext:
    """The node name and term that appear in each log line, and the switch for debug logging.

    Attributes:
        node: Name of the node.
        term: The current Raft term, or 0 while it is unknown.

    """

    def __init__(self, node: str, level: str) -> None:
        """Store the node's name and its configured log level, a key of ``LOG_LEVELS``."""
        self.node = node
        self.term = 0
        self._level = level
        self._is_full = False

    def toggle_debug(self) -> None:
        """Toggle between debug logging and the configured log level."""
        self._is_full = not self._is_full
        if self._is_full:
            set_level("debug")
            _log.info("log.level is debug until the next SIGUSR1")
        else:
            _log.info("log.level is %s again", self._level)
            set_level(self._level)


def set_level(level: str) -> None:
    """Set the minimum log level to ``level``, a key of ``LOG_LEVELS``."""
    logging.getLogger().setLevel(LOG_LEVELS[level])
    for name in _QUIET_LIBRARIES:
        logging.getLogger(name).setLevel(max(LOG_LEVELS[level], logging.WARNING))


def set_up_logging(
    level: str, style: Literal["text", "json"], node: str, stream: TextIO | None = None
) -> NodeLogContext:
    """Send every log line to ``stream`` (standard error), replacing earlier handlers.

    Args:
        level: A key of ``LOG_LEVELS``.
        style: ``text`` for people, ``json`` (one object a line) for machines.
        node: Name of the node, part of every line.
        stream: The destination; standard error by default.

    """
    handler = (
        _JournalHandler(sys.stderr)
        if stream is None and _is_stderr_journal()
        else logging.StreamHandler(stream or sys.stderr)
    )
    log = NodeLogContext(node, level)
    handler.setFormatter(_JsonFormatter(log) if style == "json" else _TextFormatter(log))
    logging.getLogger().handlers[:] = [handler]
    set_level(level)
    return log


def is_json_logging() -> bool:
    """Return whether the log lines of this process are JSON."""
    return any(isinstance(one.formatter, _JsonFormatter) for one in logging.getLogger().handlers)


def journal_prefix(level: int) -> str:
    """Return the prefix with the priority of a line on stderr; empty unless journald reads it."""
    return _format_priority(level) if _is_stderr_journal() else ""


def _is_stderr_journal() -> bool:
    # A child whose stderr is redirected inherits the variable, so it must name this very stream.
    try:
        status = os.fstat(sys.stderr.fileno())
    except (AttributeError, OSError, ValueError):
        return False
    return os.environ.get("JOURNAL_STREAM") == f"{status.st_dev}:{status.st_ino}"


def _format_priority(level: int) -> str:
    return f"<{next((number for least, number in _SYSLOG_PRIORITIES if level >= least), 7)}>"


class _JournalHandler(logging.StreamHandler[TextIO]):
    """Begins each line, also of a traceback, with a priority, which journald removes."""

    @override
    def format(self, record: logging.LogRecord) -> str:
        prefix = _format_priority(record.levelno)
        return prefix + super().format(record).replace("\n", f"\n{prefix}")


class _BaseFormatter(logging.Formatter):
    """Base of the formatters: the fields of a log line, with the node, its term and the request."""

    def __init__(self, log: NodeLogContext) -> None:
        super().__init__()
        self._log = log

    def _fields(self, record: logging.LogRecord) -> dict[str, Any]:
        at = datetime.fromtimestamp(record.created, UTC)
        fields = {
            "at": f"{at:%Y-%m-%dT%H:%M:%S}.{at.microsecond // 1000:03d}Z",
            "level": record.levelname.lower(),
            "node": self._log.node,
            "term": self._log.term,
            "logger": record.name,
            "message": record.getMessage(),
        }
        request_id = getattr(record, "request_id", "") or log_request_id.get()
        if request_id:
            fields["requestId"] = request_id
        fields |= getattr(record, "fields", {})
        if record.exc_info:
            fields["exception"] = self.formatException(record.exc_info)
        return fields


class _JsonFormatter(_BaseFormatter):
    @override
    def format(self, record: logging.LogRecord) -> str:
        return escape_invisible_in_json(msgspec.json.encode(self._fields(record)).decode())


class _TextFormatter(_BaseFormatter):
    @override
    def format(self, record: logging.LogRecord) -> str:
        fields = self._fields(record)
        # One event is one line, so a client can't forge a log line with a line break.
        message = escape_invisible(fields["message"])
        request = f" [{fields['requestId']}]" if "requestId" in fields else ""
        known = not fields["term"] or f"term {fields['term']}" in message
        term = "" if known else f" (term {fields['term']})"
        line = f"{fields['at']} {fields['level']:<7} {self._log.node} {message}{request}{term}"
        return (
            f"{line}\n{escape_invisible_in_lines(fields['exception'])}"
            if "exception" in fields
            else line
        )
