"""Gives the tests the same environment, whoever runs them and from whichever shell."""

import os
import signal
import time
from datetime import UTC, datetime
from pathlib import Path
from zoneinfo import ZoneInfo

from tools.programs import search_path

PERSONAL_VARIABLES = {
    "CLICOLOR_FORCE", "COLUMNS", "CRON_TZ", "FORCE_COLOR", "JOURNAL_STREAM", "LANGUAGE", "LINES",
    "MAILTO", "NO_COLOR", "SSH_CONNECTION",
}  # fmt: skip
PERSONAL_PREFIXES = ("GORILLA_", "LC_", "OTEL_", "PG")
TEST_OPTION_PREFIX = "GORILLA_TEST_"
LOOPBACK = "localhost,127.0.0.1,::1"


def standardise() -> None:
    """Change this process, from which the workers and all started programs inherit."""
    for name in filter(_is_personal, list(os.environ)):
        del os.environ[name]
    os.environ["TZ"] = "UTC"
    time.tzset()
    os.environ["LANG"] = "C.UTF-8"
    os.environ["PATH"] = search_path()
    _bypass_proxy_on_loopback()
    os.umask(0o022)
    _restore_ignored_signals()


def read_machine_clock() -> datetime:
    """Return the time in the machine's zone, which cron and programs without ``TZ`` follow."""
    try:
        with Path("/etc/localtime").open("rb") as file:
            return datetime.now(ZoneInfo.from_file(file))
    except FileNotFoundError:
        return datetime.now(UTC)


def _is_personal(name: str) -> bool:
    if name.startswith(TEST_OPTION_PREFIX):
        return False
    return name in PERSONAL_VARIABLES or name.startswith(PERSONAL_PREFIXES)


def _bypass_proxy_on_loopback() -> None:
    """The proxy itself stays, because some tests download packages."""
    has_proxy = any(
        name.lower() in {"all_proxy", "http_proxy", "https_proxy"} for name in os.environ
    )
    bypassed = os.environ.get("no_proxy") or os.environ.get("NO_PROXY") or ""
    if has_proxy and bypassed != "*" and LOOPBACK not in bypassed:
        os.environ["no_proxy"] = os.environ["NO_PROXY"] = f"{LOOPBACK},{bypassed}".rstrip(",")


def _restore_ignored_signals() -> None:
    """A shell without job control ignores SIGINT and SIGQUIT in the background; nohup, SIGHUP."""
    for number, usual in (
        (signal.SIGHUP, signal.SIG_DFL),
        (signal.SIGINT, signal.default_int_handler),
        (signal.SIGQUIT, signal.SIG_DFL),
    ):
        if signal.getsignal(number) is signal.SIG_IGN:
            signal.signal(number, usual)
