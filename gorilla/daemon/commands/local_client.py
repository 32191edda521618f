"""The HTTP client that ``gorillad`` commands use to call nodes, mainly on this machine."""

import ssl
from typing import Final, TypeVar

import aiohttp
import msgspec

from gorilla.config import Address, ClusterConfig, MemberConfig
from gorilla.daemon.failures import CommandError
from gorilla.daemon.node.local_operator import load_key, sign_credential
from gorilla.service.time import SystemClock
from gorilla.values.files import FileError
from gorilla.values.pem import load_ca_file

CONNECT_TIMEOUT_S: Final = 3.0

ResponseT = TypeVar("ResponseT")


class RequestRefusedError(CommandError):
    """The node rejected the request; ``problem`` is the ``code`` of its error response."""

    def __init__(self, message: str, problem: str) -> None:
        super().__init__(message)
        self.problem = problem


class NodeUnreachableError(Exception):
    """Nothing listens at the member's address."""


class _ErrorResponse(msgspec.Struct, frozen=True):
    detail: str
    code: str = ""


class LocalClient:
    """An HTTP client for one member, with operator rights if it can read the member's data."""

    def __init__(self, config: ClusterConfig, member: MemberConfig) -> None:
        self._config = config
        self._member = member

    def _load_operator_key(self) -> bytes | None:
        """Return the operator key in the member's data directory, or None if it is unreadable."""
        try:
            return load_key(self._config.data_dir(self._member.name))
        except OSError:
            return None  # the directory belongs to another user

    async def request(
        self,
        method: str,
        path: str,
        response_type: type[ResponseT],
        body: object = None,
        timeout_s: float = 30.0,
    ) -> ResponseT:
        """Send a request, and return the decoded response body.

        Raises:
            NodeUnreachableError: Nothing listens at the member's address.
            CommandError: The node rejected the request or did not respond; the message says why.

        """
        timeout = aiohttp.ClientTimeout(total=timeout_s, connect=CONNECT_TIMEOUT_S)
        name, key = self._member.name, self._load_operator_key()
        is_local = key is not None
        proof = f"Bearer {sign_credential(key, SystemClock().wall_ms())}" if key is not None else ""
        try:
            async with (
                aiohttp.ClientSession(timeout=timeout) as session,
                session.request(
                    method,
                    f"{self._base_url(is_local=is_local)}{path}",
                    json=body,
                    headers={"Authorization": proof} if proof else {},
                    ssl=self._tls_context(is_local=is_local),
                ) as response,
            ):
                return _decode_response(await response.read(), response_type, ok=response.ok)
        except aiohttp.ClientConnectorError as error:
            raise NodeUnreachableError(str(error)) from error
        except (aiohttp.ClientError, TimeoutError) as error:
            raise CommandError(f"{name} did not respond: {str(error) or 'timed out'}") from error

    async def try_get(
        self, path: str, response_type: type[ResponseT], timeout_s: float
    ) -> ResponseT | None:
        """Return the decoded response to a GET request, or None after any failure."""
        try:
            return await self.request("GET", path, response_type, timeout_s=timeout_s)
        except (CommandError, NodeUnreachableError, OSError):
            return None

    def _base_url(self, *, is_local: bool) -> str:
        address = self._member.http_bind if is_local else self._member.http_address
        if address.is_wildcard:
            address = Address("::1" if ":" in address.host else "127.0.0.1", address.port)
        return f"{_scheme(self._config)}://{address}"

    def _tls_context(self, *, is_local: bool) -> ssl.SSLContext | bool:
        """Return the TLS context: it trusts a local node's own certificate, or else the peer CA."""
        tls = self._config.tls
        if not tls.required:
            return True
        trusted = tls.cert_file if is_local else tls.peer_ca_file
        if not trusted:
            return ssl.create_default_context()
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        try:
            load_ca_file(context, trusted)
        except FileError as error:
            raise CommandError(str(error)) from error
        if is_local:
            context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
            context.check_hostname = False
        return context


def member_url(config: ClusterConfig, member: MemberConfig) -> str:
    """Return the URL at which other machines reach a member."""
    return f"{_scheme(config)}://{member.http_address}"


def _scheme(config: ClusterConfig) -> str:
    """Return ``https`` only if TLS is required; otherwise some nodes may not serve TLS yet."""
    return "https" if config.tls.required else "http"


def _decode_response(content: bytes, response_type: type[ResponseT], *, ok: bool) -> ResponseT:
    try:
        if ok:
            return msgspec.json.decode(content, type=response_type)
        problem = msgspec.json.decode(content, type=_ErrorResponse)
    except msgspec.DecodeError as error:
        raise CommandError(
            "the node's response can't be read: does the node run another release?"
        ) from error
    raise RequestRefusedError(problem.detail, problem.code)
