"""Gets access tokens from a file or a CI runner, renews them, and adds them to requests.

A CI runner's token that was not configured explicitly is sent only after a node has demanded a
credential. Discovered tokens go only to the client's own endpoints. A request that got a 401 had no
effect, so it is resent.
"""

# ruff: noqa: PLC0415  what only one source of tokens needs is loaded by it

import os
import threading
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Any, Final, NamedTuple, TypeVar

import msgspec
from msgspec.structs import replace
from typing_extensions import override

from gorilla import keep_old_names
from gorilla.client.calls import Call
from gorilla.client.calls.call import decoder
from gorilla.client.core import clock
from gorilla.client.core.ports import HttpResponse, Io, NotSent, OpenedStream, Wakeup
from gorilla.client.core.refusals import parse_refusal
from gorilla.client.log import log
from gorilla.client.settings import ClientSettings
from gorilla.client.transports.common import HTTP_UNAUTHORIZED, split_endpoint
from gorilla.wire.problems import ProblemCode

T = TypeVar("T")

OIDC_AUDIENCE_DEFAULT: Final = "gorilla"
"""The audience of the requested tokens, unless the settings name another."""

CI_OIDC_URL_VARIABLE: Final = "ACTIONS_ID_TOKEN_REQUEST_URL"
"""The environment variable that a CI runner sets if it issues tokens to its jobs."""

TOKEN_VARIABLE: Final = "ACTIONS_ID_TOKEN_REQUEST_TOKEN"  # noqa: S105  the name of a variable

KUBERNETES_CREDENTIAL_PATH: Final = "/var/run/secrets/gorilla/token"
"""The default path of a token that Kubernetes mounts into a container."""

RESPONSE_BYTES_MAX: Final = 64 * 1024

TOKEN_FILE_REREAD_INTERVAL_S: Final = 5.0
"""Seconds for which a token file's content is cached before the file is reread."""

FETCH_RETRY_DELAY_S: Final = 5.0
"""Delay before retrying a failed token fetch (seconds)."""

LIFETIME_S_DEFAULT: Final = 300.0
"""Assumed lifetime of a token that does not state its lifetime (seconds)."""

RESEND_TIME_LEFT_S_MIN: Final = 0.05
"""Minimum remaining time for resending a call within the same attempt (seconds)."""

RESENDS_MAX: Final = 2
"""Maximum resends of one attempt with a new token; the first token may expire during a wait."""

RESEND_WAITED_S_MAX: Final = 1.0
"""If a call has already waited this many seconds when its token is rejected, it is not resent as
is, but retried with the rest of its wait."""


class TokenUnavailable(Exception):  # noqa: N818 - it says what is the case
    """No token is available now; the message gives the reason, and contains no secret."""


class TokenSource(ABC):
    """A thread-safe source of access tokens.

    Attributes:
        is_sent_eagerly: Whether to send a token before a node has demanded a credential.

    """

    def __init__(self, endpoints: Sequence[str], *, is_sent_eagerly: bool) -> None:
        """Restrict the tokens to ``endpoints``; if that is empty, they may go to any endpoint."""
        self.is_sent_eagerly = is_sent_eagerly
        self._origins = {split_endpoint(endpoint)[:3] for endpoint in endpoints}

    def may_send_to(self, endpoint: str) -> bool:
        return not self._origins or split_endpoint(endpoint)[:3] in self._origins

    @abstractmethod
    def current(self) -> str | None:
        """Return the current token without blocking; None if there is no token yet."""

    @abstractmethod
    def replace_token(self, refused_token: str | None, timeout_s: float) -> str | None:
        """Return a token to use instead of ``refused_token``; None if there is no better token.

        This may block for up to ``timeout_s`` seconds.

        Raises:
            TokenUnavailable: No token can be obtained now.

        """


def wrap_io_with_tokens(
    io: Io,
    settings: ClientSettings,
    environment: Mapping[str, str] = os.environ,
    mounted: str = KUBERNETES_CREDENTIAL_PATH,
) -> Io:
    """Wrap ``io`` so that it adds tokens to requests; return ``io`` if there is no token source.

    Args:
        io: Sends the requests.
        settings: The client's settings. If they have a ``token``, no other source is used.
        environment: The environment variables.
        mounted: The token file to use if it exists.

    """
    if settings.token is not None:
        return io
    if settings.token_file is not None:
        return AuthenticatingIo(io, FileTokenSource(settings.token_file))
    if os.path.isfile(mounted):  # noqa: PTH113  this is false where others may not look
        return AuthenticatingIo(io, FileTokenSource(mounted, settings.endpoints))
    request = IdTokenRequest.from_environment(
        environment, settings.token_audience or OIDC_AUDIENCE_DEFAULT
    )
    if request is None:
        return io
    is_sent_eagerly = settings.token_audience is not None
    return AuthenticatingIo(
        io, CiRunnerTokenSource(request.token, settings.endpoints, is_sent_eagerly=is_sent_eagerly)
    )


class AuthenticatingIo(Io):
    """An :class:`Io` wrapper that adds an access token to the requests that need it."""

    def __init__(self, io: Io, tokens: TokenSource) -> None:
        self._io = io
        self._tokens = tokens

    @override
    def now_s(self) -> float:
        return self._io.now_s()

    @override
    async def pause(self, seconds: float) -> None:
        await self._io.pause(seconds)

    @override
    def wakeup(self) -> Wakeup:
        return self._io.wakeup()

    @override
    async def send(self, endpoint: str, call: Call[Any], timeout_s: float) -> HttpResponse:
        return await self._with_token(
            endpoint, call, timeout_s, self._io.send, lambda response: response
        )

    @override
    async def open(self, endpoint: str, call: Call[Any], timeout_s: float) -> OpenedStream:
        return await self._with_token(
            endpoint, call, timeout_s, self._io.open, lambda opened: opened.response
        )

    @override
    def find_batch_end(self, call: Call[Any], /) -> Wakeup | None:
        return self._io.find_batch_end(call)

    @override
    def can_token_change(self) -> bool:
        return True

    async def _with_token(
        self,
        endpoint: str,
        call: Call[Any],
        timeout_s: float,
        send: Callable[[str, Call[Any], float], Awaitable[T]],
        get_response: Callable[[T], HttpResponse],
    ) -> T:
        """Send a call with the current token, and resend it with a new token after a 401."""
        until_s = self.now_s() + timeout_s
        token = await self._token_for_endpoint(endpoint, timeout_s)
        sent_s = self.now_s()
        got = await send(endpoint, _add_authorization_header(call, token), until_s - sent_s)
        for _ in range(RESENDS_MAX):
            if not self._is_token_challenge(endpoint, get_response(got)):
                break
            token = await self._replacement_token(call, token, sent_s, until_s)
            if token is None:
                break
            sent_s = self.now_s()
            got = await send(endpoint, _add_authorization_header(call, token), until_s - sent_s)
        return got

    async def _token_for_endpoint(self, endpoint: str, timeout_s: float) -> str | None:
        if not self._tokens.may_send_to(endpoint):
            return None
        token = self._tokens.current()
        if token is None and self._tokens.is_sent_eagerly:
            try:
                token = await self._io.run_blocking(
                    lambda: self._tokens.replace_token(None, timeout_s / 2)
                )
            except TokenUnavailable:
                return None  # a node that needs a token responds with 401
        return token

    def _is_token_challenge(self, endpoint: str, response: HttpResponse) -> bool:
        """Return whether a node demands a valid token, and is allowed to receive our tokens."""
        if response.status != HTTP_UNAUTHORIZED or not self._tokens.may_send_to(endpoint):
            return False
        refusal = parse_refusal(response)
        return refusal is not None and refusal.code == ProblemCode.UNAUTHENTICATED

    async def _replacement_token(
        self, call: Call[Any], refused_token: str | None, sent_s: float, until_s: float
    ) -> str | None:
        """Return a new token for resending a call at once; None if there is no better token."""
        refused_s = self.now_s()
        timeout_s = max(RESEND_TIME_LEFT_S_MIN, until_s - refused_s)
        try:
            other = await self._io.run_blocking(
                lambda: self._tokens.replace_token(refused_token, timeout_s)
            )
        except TokenUnavailable as error:
            raise NotSent(f"it needs a token, and there is none: {error}") from error
        has_waited = call.wait_s > 0 and refused_s - sent_s > RESEND_WAITED_S_MAX
        if other is not None and (has_waited or until_s - self.now_s() < RESEND_TIME_LEFT_S_MIN):
            raise NotSent("its token expired meanwhile, and was renewed")
        return other


def _add_authorization_header(call: Call[Any], token: str | None) -> Call[Any]:
    if token is None:
        return call
    headers = {**(call.headers or {}), "Authorization": f"Bearer {token}"}
    return replace(call, headers=headers)


class FileTokenSource(TokenSource):
    """Reads the token from a file that another process renews, as Kubernetes does."""

    def __init__(self, path: str, endpoints: Sequence[str] = ()) -> None:
        """Read ``path`` on demand; send the token only to ``endpoints``, unless that is empty."""
        super().__init__(endpoints, is_sent_eagerly=True)
        self._path = path
        self._token: str | None = None
        self._read_again_s = float("-inf")
        self._last_warning = ""

    @override
    def current(self) -> str | None:
        if clock.now_s() >= self._read_again_s:
            from gorilla.values.secrets import describe_secret_file_warning

            self._read_again_s = clock.now_s() + TOKEN_FILE_REREAD_INTERVAL_S
            try:
                self._token = self._read()
                note = describe_secret_file_warning(self._path, self._token)
            except TokenUnavailable as error:
                # The previously read token may still be valid.
                note = "" if self._token else f"requests are sent without a token: {error}"
            if note and note != self._last_warning:
                self._last_warning = note
                log.warning("%s", note)
        return self._token

    @override
    def replace_token(self, refused_token: str | None, timeout_s: float) -> str | None:
        self._token = self._read()
        return self._token if self._token != refused_token else None

    def _read(self) -> str:
        from gorilla.values.files import NOT_A_FILE_NAME_MESSAGE, FileError, looks_like_secret
        from gorilla.values.secrets import read_token_file

        try:
            return read_token_file(self._path)
        except FileError as error:
            why = (
                f"token_file {NOT_A_FILE_NAME_MESSAGE}"
                if looks_like_secret(self._path)
                else str(error)
            )
            raise TokenUnavailable(why) from None


class _FetchedToken(NamedTuple):
    token: str
    renew_s: float
    """When to fetch the next token, on the client's own clock."""


class CiRunnerTokenSource(TokenSource):
    """Short-lived tokens from a CI runner, each renewed after half of its lifetime."""

    def __init__(
        self,
        fetch: Callable[[float], str],
        endpoints: Sequence[str],
        *,
        is_sent_eagerly: bool = False,
        now_s: Callable[[], float] = clock.now_s,
    ) -> None:
        """Configure the source; no token is fetched yet.

        Args:
            fetch: Returns a new token within the given timeout (seconds).
            endpoints: The endpoints that may receive the tokens.
            is_sent_eagerly: Whether to send a token before a node has demanded a credential.
            now_s: The client's own clock.

        """
        super().__init__(endpoints, is_sent_eagerly=is_sent_eagerly)
        self._fetch = fetch
        self._now_s = now_s
        self._fetching = threading.Lock()
        self._held: _FetchedToken | None = None
        self._failure: tuple[str, float] = ("", float("-inf"))
        self._is_renewing = False

    @override
    def current(self) -> str | None:
        held = self._held
        if held is None:
            return None
        if (
            self._is_renewal_due(held)
            and not self._is_renewing
            and self._now_s() >= self._failure[1]
        ):
            # Renew in the background: an extension of a lock must never wait for a token.
            self._is_renewing = True
            thread = threading.Thread(target=self._renew, name="gorilla-token", daemon=True)
            try:
                thread.start()
            except RuntimeError:  # the program is ending
                self._is_renewing = False
        return held.token

    @override
    def replace_token(self, refused_token: str | None, timeout_s: float) -> str | None:
        if not self._fetching.acquire(timeout=timeout_s):
            raise TokenUnavailable("it is still being fetched")
        try:
            held = self._held
            if held is not None and held.token != refused_token:
                return held.token
            if held is not None and not self._is_renewal_due(held):
                return None  # a new token would have the same claims
            return self._fetch_token(timeout_s).token
        finally:
            self._fetching.release()

    def _is_renewal_due(self, fetched_token: _FetchedToken) -> bool:
        return self._now_s() >= fetched_token.renew_s

    def _renew(self) -> None:
        try:
            with self._fetching:
                if self._held is None or self._is_renewal_due(self._held):
                    self._fetch_token(FETCH_RETRY_DELAY_S)
        except TokenUnavailable as error:
            log.warning("the token can't be renewed yet: %s", error)
        finally:
            self._is_renewing = False

    def _fetch_token(self, timeout_s: float) -> _FetchedToken:
        why, again_s = self._failure
        asked_s = self._now_s()
        if asked_s < again_s:
            raise TokenUnavailable(why)
        try:
            token = self._fetch(min(timeout_s, FETCH_RETRY_DELAY_S))
        except TokenUnavailable as error:
            self._failure = (str(error), self._now_s() + FETCH_RETRY_DELAY_S)
            raise
        self._held = held = _FetchedToken(token, asked_s + lifetime_s(token) / 2)
        return held


class _TimeClaims(msgspec.Struct):
    iat: float
    exp: float


def lifetime_s(token: str) -> float:
    """Return the lifetime of a JSON Web Token (seconds), from its ``iat`` and ``exp`` claims."""
    import base64

    try:
        payload = token.split(".")[1]
        content = base64.urlsafe_b64decode(payload + "=" * (-len(payload) % 4))
        times: _TimeClaims = decoder(_TimeClaims)(content)
    except (IndexError, ValueError, msgspec.MsgspecError):
        return LIFETIME_S_DEFAULT
    return max(0.0, times.exp - times.iat)


class _RunnerResponse(msgspec.Struct):
    value: str


class IdTokenRequest(NamedTuple):
    """Requests OIDC tokens from a GitHub Actions runner, or a system with the same interface."""

    url: str
    secret: str

    @classmethod
    def from_environment(
        cls, environment: Mapping[str, str], audience: str
    ) -> "IdTokenRequest | None":
        """Return the token request that the runner's environment variables describe, or None."""
        url, secret = environment.get(CI_OIDC_URL_VARIABLE, ""), environment.get(TOKEN_VARIABLE, "")
        if not (secret and url.lstrip().lower().startswith(("http:", "https:"))):
            return None
        from urllib.parse import quote

        joint = "&" if "?" in url else "?"
        return cls(f"{url}{joint}audience={quote(audience, safe='')}", secret)

    def token(self, timeout_s: float) -> str:
        """Fetch a new token from the runner.

        Raises:
            TokenUnavailable: The runner's service returns no token within ``timeout_s``.

        """
        from http.client import HTTPException
        from urllib.error import HTTPError, URLError

        headers = {"Authorization": f"Bearer {self.secret}", "Accept": "application/json"}
        try:
            content = self._fetch(headers, clock.now_s() + timeout_s, timeout_s)
            token: str = decoder(_RunnerResponse)(content).value
        except HTTPError as error:
            error.close()
            raise TokenUnavailable(f"the CI service responded with {error.code}") from None
        except URLError as error:
            raise TokenUnavailable(
                f"the request to the CI service failed: {error.reason}"
            ) from None
        except (OSError, HTTPException, ValueError, msgspec.MsgspecError) as error:
            why = type(error).__name__
            raise TokenUnavailable(f"the request to the CI service failed: {why}") from None
        if not (token and token.isascii() and token.isprintable()):
            raise TokenUnavailable("the CI service returned no valid token")
        return token

    def _fetch(self, headers: dict[str, str], until_s: float, timeout_s: float) -> bytes:
        from urllib import request as urllib

        # This honours the proxies of the environment, and trusts the system's CAs rather than the
        # cluster's. It follows no redirect, because the secret is only for the runner.
        opener = urllib.OpenerDirector()
        for handler in (
            urllib.ProxyHandler(),
            urllib.HTTPHandler(),
            urllib.HTTPSHandler(),
            urllib.UnknownHandler(),
            urllib.HTTPErrorProcessor(),
            urllib.HTTPDefaultErrorHandler(),
        ):
            opener.add_handler(handler)
        request = urllib.Request(self.url, headers=headers)  # noqa: S310  checked above
        with opener.open(request, timeout=timeout_s) as response:
            content = bytearray()
            while piece := response.read1(RESPONSE_BYTES_MAX):
                content += piece
                if len(content) > RESPONSE_BYTES_MAX or clock.now_s() > until_s:
                    raise TimeoutError
        return bytes(content)


keep_old_names(__name__)
