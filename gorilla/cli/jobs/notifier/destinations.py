"""Where a notifier's messages go. ``deliver`` returns only if the message has arrived."""

import base64
import os
import re
import signal
import ssl
import subprocess
import threading
import time
import urllib.error
import urllib.request
from concurrent.futures import Future
from contextlib import suppress
from http import HTTPStatus
from typing import Final, NamedTuple, Protocol
from urllib.parse import SplitResult, unquote, urlsplit

import msgspec

from gorilla.cli.failures import CommandError, ExitCode
from gorilla.cli.invocation import current_user
from gorilla.cli.jobs.notifier.messages import Message
from gorilla.cli.jobs.notifier.rendering import render_json, render_subject, render_text
from gorilla.cli.terminal.output import Output

WEBHOOK_TIMEOUT_S: Final = 10.0
WEBHOOK_ATTEMPTS_MAX: Final = 3
RETRY_AFTER_S_MAX: Final = 10
COMMAND_TIMEOUT_S: Final = 30.0

_RESPONSE_BYTES_MAX: Final = 64
# Healthchecks.io sends these with status 200 when it ignores a request.
_UNKNOWN_CHECK_BODY: Final = b"OK (not found)"
_RATE_LIMITED_BODIES: Final = (b"OK (rate limited)", b"OK (rate-limited)")


class Destination(Protocol):
    identity: str
    """What machines with the same destination agree on. It may contain secrets."""

    def deliver(self, message: Message) -> None:
        """Deliver a message, or raise an error that contains no secret."""


def _build_delivery_error(cause: str, *, is_certain: bool = True) -> CommandError:
    verdict = "was not delivered" if is_certain else "may not have been delivered"
    return CommandError(f"The message {verdict}: {cause}.", ExitCode.IO)


class StandardOutput:
    def __init__(self, out: Output) -> None:
        self._out = out
        # Neither a person at a terminal nor another crontab may use up the messages of a mailbox.
        mailbox = os.environ.get("MAILTO") or current_user().rpartition("@")[0]
        reader = f"terminal {current_user()}" if out.is_stdout_terminal else mailbox
        self.identity = f"output {reader}"

    def deliver(self, message: Message) -> None:
        self._out.show_stream_item(msgspec.json.decode(render_json(message)), render_text(message))


class ShellLine:
    def __init__(self, line: str, *, wants_json: bool) -> None:
        self._line, self._wants_json = line, wants_json
        self.identity = f"command {line}"

    def deliver(self, message: Message) -> None:
        data = render_json(message) if self._wants_json else render_text(message).encode()
        with subprocess.Popen(  # noqa: S603 - the user's own line; the message is only its input
            ["/bin/sh", "-c", self._line],
            stdin=subprocess.PIPE,
            env={**os.environb, b"GORILLA_SUBJECT": render_subject(message).encode()},
            process_group=0,
        ) as shell:
            try:
                shell.communicate(data + b"\n", COMMAND_TIMEOUT_S)
            except subprocess.TimeoutExpired:
                cause = f"the command was killed after {COMMAND_TIMEOUT_S:g} s"
                raise _build_delivery_error(cause, is_certain=False) from None
            finally:
                if shell.returncode is None:
                    with suppress(ProcessLookupError):
                        os.killpg(shell.pid, signal.SIGKILL)
        if code := shell.returncode:
            end = f"exited with {code}" if code > 0 else f"was killed by signal {-code}"
            raise _build_delivery_error(f"the command {end}")


class Webhook:
    def __init__(self, url: str) -> None:
        self.identity = f"webhook {url}"
        self._url = _SecretUrl(url, "webhook")

    def deliver(self, message: Message) -> None:
        try:
            self._url.request(render_json(message), WEBHOOK_ATTEMPTS_MAX)
        except _RequestError as error:
            raise _build_delivery_error(str(error), is_certain=error.is_certain) from None


class Heartbeat:
    """The URL of a monitor that raises an alarm when requests stop."""

    def __init__(self, url: str) -> None:
        self._url = _SecretUrl(url, "heartbeat")

    def send(self, *, is_test: bool = False) -> None:
        """Raise unless the monitor has counted the request or, outside a test, enough others."""
        try:
            body = self._url.request(None, 1)  # the next check is the next attempt
        except _RequestError as error:
            raise _build_heartbeat_error(str(error)) from None
        if body == _UNKNOWN_CHECK_BODY:
            raise _build_heartbeat_error(
                'it responded "OK (not found)", so it has no check with this URL. Copy the '
                "check's URL again"
            )
        if is_test and body in _RATE_LIMITED_BODIES:
            raise _build_heartbeat_error(
                'it responded "OK (rate limited)". Repeat the test in a minute'
            )


def _build_heartbeat_error(cause: str) -> CommandError:
    return CommandError(f"The monitor was not told: {cause}.", ExitCode.IO)


class _Response(NamedTuple):
    status: int
    retry_after: str
    body: bytes
    """The start of the body, for a GET only."""


class _RequestError(Exception):
    def __init__(self, cause: str, *, is_certain: bool = True) -> None:
        super().__init__(cause)
        self.is_certain = is_certain


class _SecretUrl:
    """Any part of the URL may be secret, so errors quote no library and no response."""

    def __init__(self, url: str, noun: str) -> None:
        parts = _parse_url(url, noun)
        login, _, address = parts.netloc.rpartition("@")
        self._url, self._noun = parts._replace(netloc=address).geturl(), noun
        self._headers = {"User-Agent": "gorilla-notify"}
        if login:
            pair = f"{unquote(parts.username or '')}:{unquote(parts.password or '')}"
            self._headers["Authorization"] = f"Basic {base64.b64encode(pair.encode()).decode()}"

    def request(self, body: bytes | None, attempts: int) -> bytes:
        """Post JSON, or send a GET and return its response's start; raise ``_RequestError``."""
        response = self._send_within_timeout(body)
        for _ in range(attempts - 1):
            delay_s = _find_retry_delay_s(response)
            if delay_s is None:
                break
            time.sleep(delay_s)
            response = self._send_within_timeout(body)
        status = response.status
        if HTTPStatus.OK <= status < HTTPStatus.MULTIPLE_CHOICES:
            return response.body
        cause = f"the {self._noun} responded with status {status}"
        if HTTPStatus.MULTIPLE_CHOICES <= status < HTTPStatus.BAD_REQUEST:
            cause += ", and redirects are not followed"
        raise _RequestError(cause)

    def _send_within_timeout(self, body: bytes | None) -> _Response:
        """A socket's timeout covers neither a name lookup nor a response that trickles in."""
        response: Future[_Response] = Future()

        def send() -> None:
            try:
                response.set_result(self._send(body))
            except Exception as error:  # reported below
                response.set_exception(error)

        threading.Thread(target=send, name="gorilla-webhook", daemon=True).start()
        try:
            return response.result(WEBHOOK_TIMEOUT_S)
        except Exception as error:  # any library's message may contain the URL
            raise _explain_request_error(error, self._noun) from None

    def _send(self, body: bytes | None) -> _Response:
        # Without further handlers, every status is returned, and no redirect is followed.
        opener = urllib.request.OpenerDirector()
        opener.add_handler(urllib.request.ProxyHandler())
        opener.add_handler(urllib.request.UnknownHandler())
        opener.add_handler(urllib.request.HTTPHandler())
        opener.add_handler(urllib.request.HTTPSHandler(context=ssl.create_default_context()))
        headers = self._headers | ({"Content-Type": "application/json"} if body else {})
        request = urllib.request.Request(self._url, body, headers)  # noqa: S310 - validated
        with opener.open(request, timeout=WEBHOOK_TIMEOUT_S) as response:
            # A webhook's status is final: waiting for its body could only repeat a message.
            is_read = body is None and response.status == HTTPStatus.OK
            received = response.read(_RESPONSE_BYTES_MAX).strip() if is_read else b""
            retry_after = response.headers.get("Retry-After", "").strip()
            return _Response(response.status, retry_after, received)


def _find_retry_delay_s(response: _Response) -> int | None:
    """Return how soon a busy server wants the request again; None if that isn't soon enough."""
    if response.status not in {HTTPStatus.TOO_MANY_REQUESTS, HTTPStatus.SERVICE_UNAVAILABLE}:
        return None
    if not re.fullmatch(r"[0-9]{1,9}", response.retry_after):  # it may be absent, or a date
        return None
    delay_s = int(response.retry_after)
    return delay_s if delay_s <= RETRY_AFTER_S_MAX else None


def _parse_url(url: str, noun: str) -> SplitResult:
    with suppress(ValueError):
        parts = urlsplit(url)
        if re.fullmatch(r"https?://[!-~]+", url) and parts.hostname and parts.port != 0:
            return parts
    raise CommandError(
        f"The {noun} must be one http:// or https:// URL, in ASCII and without spaces or quotes. "
        "The value is not shown, because it is a secret."
    )


def _explain_request_error(error: Exception, noun: str) -> _RequestError:
    is_unsent = isinstance(error, urllib.error.URLError)
    cause = error.reason if isinstance(error, urllib.error.URLError) else error
    if isinstance(cause, ssl.SSLCertVerificationError):
        text = "has a certificate that can't be verified; for a private CA, set SSL_CERT_FILE"
    elif isinstance(cause, TimeoutError):
        text = f"did not respond within {WEBHOOK_TIMEOUT_S:g} s"
    else:
        why = getattr(cause, "strerror", None) or type(cause).__name__
        text = f"{'could not be reached' if is_unsent else 'gave no valid response'} ({why})"
    proxy = " or its proxy" if urllib.request.getproxies().keys() & {"http", "https"} else ""
    return _RequestError(f"the {noun}{proxy} {text}", is_certain=is_unsent)
