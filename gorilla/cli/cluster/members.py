"""Requests to the members that a cluster names. Their addresses don't say whether they speak TLS.

A running cluster moves to TLS node by node, so each member is asked in the way that it understands.
A token goes to a member without TLS only if that member has answered a handshake in plain text, and
neither an endpoint nor any node is known to have TLS.
"""

import dataclasses
import socket
import ssl
from http import HTTPStatus
from typing import Any, Final

from gorilla.client.calls import Call
from gorilla.client.core.ports import HttpAnswer, Io, NotSent
from gorilla.client.core.runner import run_now
from gorilla.client.settings import ClientSettings
from gorilla.client.transports.blocking import BlockingIo
from gorilla.client.transports.common import place_of, reason_of

_PLAIN: Final = "http://"
_SECURED: Final = "https://"
_KEPT_BACK: Final = (
    "it has no TLS, so your token was not sent there: turn on TLS, or give it as an endpoint"
)


class MemberRequests:
    """Sends single requests to members. Their URLs begin with ``http:``, whatever they speak.

    Attributes:
        is_secured: Whether the cluster is known to have TLS, at an endpoint or at any node.

    """

    def __init__(self, settings: ClientSettings, io: Io) -> None:
        """Ask through ``io``, which has these settings."""
        self.is_secured = any(url.startswith(_SECURED) for url in settings.endpoints)
        self._io = io
        self._without_token: BlockingIo | None = None
        if (settings.token, settings.token_file) != (None, None):
            without = dataclasses.replace(settings, token=None, token_file=None)
            self._without_token = BlockingIo(without)
        self._has_tls: dict[str, bool] = {}

    def send(self, url: str, call: Call[Any], timeout_s: float) -> HttpAnswer:
        """Send a request to the member at ``url``.

        Raises:
            AttemptFailed: It did not answer.

        """
        if url not in self._has_tls:
            prefers_tls = self.is_secured or self._without_token is not None
            self._has_tls[url] = prefers_tls and speaks_tls(url, timeout_s)
        if not self._has_tls[url]:
            answer = self._send_plain(url, call, timeout_s)
            if answer.status != HTTPStatus.BAD_REQUEST or not speaks_tls(url, timeout_s):
                return answer
            self._has_tls[url] = True
        return run_now(self._io.send(url.replace(_PLAIN, _SECURED, 1), call, timeout_s))

    def _send_plain(self, url: str, call: Call[Any], timeout_s: float) -> HttpAnswer:
        if not self.is_secured or self._without_token is None:
            return run_now(self._io.send(url, call, timeout_s))
        answer = run_now(self._without_token.send(url, call, timeout_s))
        if answer.status == HTTPStatus.UNAUTHORIZED:
            raise NotSent(_KEPT_BACK)
        return answer

    def close(self) -> None:
        """Close all connections that are not those of the given ``io``."""
        if self._without_token is not None:
            self._without_token.close()


def speaks_tls(url: str, timeout_s: float) -> bool:
    """Return whether there is TLS at the place of ``url``, whatever its certificate.

    Raises:
        NotSent: Nobody answers there, or the connection ended before that was clear.

    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE  # nothing is sent, and nothing believed
    place = place_of(url)
    try:
        with (
            socket.create_connection((place.host, place.port), timeout_s) as plain,
            context.wrap_socket(plain, server_hostname=place.host),
        ):
            return True
    except (ssl.SSLEOFError, ssl.SSLZeroReturnError, ssl.SSLSyscallError) as error:
        raise NotSent("it hung up when it was asked for TLS") from error
    except ssl.SSLError as error:
        return "ALERT" in (error.reason or "")  # it refused the handshake, in the words of TLS
    except OSError as error:
        raise NotSent(reason_of(error, is_sent=False)) from error
