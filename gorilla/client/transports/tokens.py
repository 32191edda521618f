"""Tokens that a client finds by itself, in a file or at the runner of a CI job, and sends.

A token that nobody chose is sent only once a node has asked for one, and only to the client's own
endpoints. After a refusal for want of a valid token nothing was done, so the call is sent again.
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
from gorilla.client.core.ports import HttpAnswer, Io, NotSent, Opened, Wakeup
from gorilla.client.core.refusals import refusal_of
from gorilla.client.log import log
from gorilla.client.settings import ClientSettings
from gorilla.client.transports.common import UNAUTHORIZED, split_endpoint
from gorilla.wire.problems import ProblemCode

T = TypeVar("T")

AUDIENCE: Final = "gorilla"
"""The audience of the tokens that are asked for, if the settings name none."""

RUNNER_VARIABLE: Final = "ACTIONS_ID_TOKEN_REQUEST_URL"
"""Set by a runner that gives tokens to its jobs."""

TOKEN_VARIABLE: Final = "ACTIONS_ID_TOKEN_REQUEST_TOKEN"  # noqa: S105  the name of a variable

MOUNTED_FILE: Final = "/var/run/secrets/gorilla/token"
"""Where a token is looked for that Kubernetes puts into a container."""

ANSWER_BYTES_MAX: Final = 64 * 1024

LOOK_EVERY_S: Final = 5.0
"""How long the content of a file counts before it is read again (seconds)."""

AGAIN_S: Final = 5.0
"""Pause after an attempt to get a token that failed (seconds)."""

LIFETIME_S: Final = 300.0
"""Assumed lifetime of a token that does not say it (seconds)."""

LEFT_S_LEAST: Final = 0.05
"""A call with less time than this is not sent again at once (seconds)."""

OTHERS_MAX: Final = 2
"""How often one attempt is sent again with another token: the first may end during a wait."""

WAITED_S: Final = 1.0
"""After a wait this long, a call is asked anew, for the rest of its wait (seconds)."""


class TokenUnavailable(Exception):  # noqa: N818 - it says what is the case
    """There is no token now; the message says why, and has no secret in it."""


class TokenSource(ABC):
    """Where tokens come from. Threads may share one.

    Attributes:
        is_chosen: Whether to send a token before a node has asked for one.

    """

    def __init__(self, endpoints: Sequence[str], *, is_chosen: bool) -> None:
        """Give tokens to ``endpoints``; without any, to all that the client is told to ask."""
        self.is_chosen = is_chosen
        self._origins = {split_endpoint(endpoint)[:3] for endpoint in endpoints}

    def may_go_to(self, endpoint: str) -> bool:
        return not self._origins or split_endpoint(endpoint)[:3] in self._origins

    @abstractmethod
    def present(self) -> str | None:
        """Return the present token at once; None: there is none yet."""

    @abstractmethod
    def other_than(self, refused: str | None, patience_s: float) -> str | None:
        """Return a token to use instead of ``refused``; None: there is no better one.

        This may take up to ``patience_s`` (seconds).

        Raises:
            TokenUnavailable: None can be had now.

        """


def with_tokens(
    io: Io,
    settings: ClientSettings,
    environment: Mapping[str, str] = os.environ,
    mounted: str = MOUNTED_FILE,
) -> Io:
    """Return an :class:`Io` that sends a token where one is needed; ``io`` itself if there is none.

    Args:
        io: Sends the requests.
        settings: The client's settings. With a ``token``, nothing is looked for.
        environment: The variables of the environment.
        mounted: The file to use if there is one.

    """
    if settings.token is not None:
        return io
    if settings.token_file is not None:
        return TokenIo(io, FileTokens(settings.token_file))
    if os.path.isfile(mounted):  # noqa: PTH113  this is false where others may not look
        return TokenIo(io, FileTokens(mounted, settings.endpoints))
    request = IdTokenRequest.found(environment, settings.token_audience or AUDIENCE)
    if request is None:
        return io
    is_chosen = settings.token_audience is not None
    return TokenIo(io, RunnerTokens(request.token, settings.endpoints, is_chosen=is_chosen))


class TokenIo(Io):
    """An :class:`Io` that sends calls over another one, with a token where one is needed."""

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
    async def send(self, endpoint: str, call: Call[Any], timeout_s: float) -> HttpAnswer:
        return await self._with_token(
            endpoint, call, timeout_s, self._io.send, lambda answer: answer
        )

    @override
    async def open(self, endpoint: str, call: Call[Any], timeout_s: float) -> Opened:
        return await self._with_token(
            endpoint, call, timeout_s, self._io.open, lambda opened: opened.answer
        )

    async def _with_token(
        self,
        endpoint: str,
        call: Call[Any],
        timeout_s: float,
        ask: Callable[[str, Call[Any], float], Awaitable[T]],
        answer_of: Callable[[T], HttpAnswer],
    ) -> T:
        """Ask with the present token, and again if a node wants another one."""
        until_s = self.now_s() + timeout_s
        token = await self._token(endpoint, timeout_s)
        sent_s = self.now_s()
        got = await ask(endpoint, _authorized(call, token), until_s - sent_s)
        for _ in range(OTHERS_MAX):
            if not self._is_asked_for(endpoint, answer_of(got)):
                break
            token = await self._other(call, token, sent_s, until_s)
            if token is None:
                break
            sent_s = self.now_s()
            got = await ask(endpoint, _authorized(call, token), until_s - sent_s)
        return got

    async def _token(self, endpoint: str, timeout_s: float) -> str | None:
        if not self._tokens.may_go_to(endpoint):
            return None
        token = self._tokens.present()
        if token is None and self._tokens.is_chosen:
            try:
                token = await self._io.aside(lambda: self._tokens.other_than(None, timeout_s / 2))
            except TokenUnavailable:
                return None  # if the node needs one, it says so
        return token

    def _is_asked_for(self, endpoint: str, answer: HttpAnswer) -> bool:
        """Return whether a node wants a valid token, and may get one."""
        if answer.status != UNAUTHORIZED or not self._tokens.may_go_to(endpoint):
            return False
        refusal = refusal_of(answer)
        return refusal is not None and refusal.code == ProblemCode.UNAUTHENTICATED

    async def _other(
        self, call: Call[Any], refused: str | None, sent_s: float, until_s: float
    ) -> str | None:
        """Return a token with which to send a call again at once; None: there is no better one."""
        refused_s = self.now_s()
        patience_s = max(LEFT_S_LEAST, until_s - refused_s)
        try:
            other = await self._io.aside(lambda: self._tokens.other_than(refused, patience_s))
        except TokenUnavailable as error:
            raise NotSent(f"it needs a token, and there is none: {error}") from error
        has_waited = call.wait_s > 0 and refused_s - sent_s > WAITED_S
        if other is not None and (has_waited or until_s - self.now_s() < LEFT_S_LEAST):
            raise NotSent("its token ended meanwhile; there is a new one")
        return other


def _authorized(call: Call[Any], token: str | None) -> Call[Any]:
    if token is None:
        return call
    headers = {**(call.headers or {}), "Authorization": f"Bearer {token}"}
    return replace(call, headers=headers)


class FileTokens(TokenSource):
    """A token in a file that somebody else renews, as Kubernetes does."""

    def __init__(self, path: str, endpoints: Sequence[str] = ()) -> None:
        """Read ``path`` on demand; the token may go to ``endpoints``, or anywhere without any."""
        super().__init__(endpoints, is_chosen=True)
        self._path = path
        self._token: str | None = None
        self._read_again_s = float("-inf")
        self._said = ""

    @override
    def present(self) -> str | None:
        if clock.now_s() >= self._read_again_s:
            from gorilla.values.secrets import note_on_file

            self._read_again_s = clock.now_s() + LOOK_EVERY_S
            try:
                self._token = self._read()
                note = note_on_file(self._path, self._token)
            except TokenUnavailable as error:
                # What was read before may still be valid.
                note = "" if self._token else f"requests are sent without a token: {error}"
            if note and note != self._said:
                self._said = note
                log.warning("%s", note)
        return self._token

    @override
    def other_than(self, refused: str | None, patience_s: float) -> str | None:
        self._token = self._read()
        return self._token if self._token != refused else None

    def _read(self) -> str:
        from gorilla.values.files import NOT_A_NAME, FileError, is_content
        from gorilla.values.secrets import token_in

        try:
            return token_in(self._path)
        except FileError as error:
            why = f"token_file {NOT_A_NAME}" if is_content(self._path) else str(error)
            raise TokenUnavailable(why) from None


class _Fetched(NamedTuple):
    token: str
    renew_s: float
    """When to get the next one, on the client's own clock."""


class RunnerTokens(TokenSource):
    """Tokens that live for minutes. The next one is fetched when half of that time is over."""

    def __init__(
        self,
        fetch: Callable[[float], str],
        endpoints: Sequence[str],
        *,
        is_chosen: bool = False,
        now_s: Callable[[], float] = clock.now_s,
    ) -> None:
        """Fetch nothing yet.

        Args:
            fetch: Returns a new token, within the seconds that it is given.
            endpoints: The endpoints that may get it.
            is_chosen: Whether to send one before a node has asked for it.
            now_s: The client's own clock.

        """
        super().__init__(endpoints, is_chosen=is_chosen)
        self._fetch = fetch
        self._now_s = now_s
        self._fetching = threading.Lock()
        self._held: _Fetched | None = None
        self._failure: tuple[str, float] = ("", float("-inf"))
        self._is_renewing = False

    @override
    def present(self) -> str | None:
        held = self._held
        if held is None:
            return None
        if self._is_due(held) and not self._is_renewing and self._now_s() >= self._failure[1]:
            # Aside: no extension of a lock may have to wait for it.
            self._is_renewing = True
            thread = threading.Thread(target=self._renew, name="gorilla-token", daemon=True)
            try:
                thread.start()
            except RuntimeError:  # the program is ending
                self._is_renewing = False
        return held.token

    @override
    def other_than(self, refused: str | None, patience_s: float) -> str | None:
        if not self._fetching.acquire(timeout=patience_s):
            raise TokenUnavailable("it is still being fetched")
        try:
            held = self._held
            if held is not None and held.token != refused:
                return held.token
            if held is not None and not self._is_due(held):
                return None  # another one would say the same
            return self._fetched(patience_s).token
        finally:
            self._fetching.release()

    def _is_due(self, held: _Fetched) -> bool:
        return self._now_s() >= held.renew_s

    def _renew(self) -> None:
        try:
            with self._fetching:
                if self._held is None or self._is_due(self._held):
                    self._fetched(AGAIN_S)
        except TokenUnavailable as error:
            log.warning("the token can't be renewed yet: %s", error)
        finally:
            self._is_renewing = False

    def _fetched(self, patience_s: float) -> _Fetched:
        why, again_s = self._failure
        asked_s = self._now_s()
        if asked_s < again_s:
            raise TokenUnavailable(why)
        try:
            token = self._fetch(min(patience_s, AGAIN_S))
        except TokenUnavailable as error:
            self._failure = (str(error), self._now_s() + AGAIN_S)
            raise
        self._held = held = _Fetched(token, asked_s + lifetime_s(token) / 2)
        return held


class _Times(msgspec.Struct):
    iat: float
    exp: float


def lifetime_s(token: str) -> float:
    """Return for how long a new JSON Web Token is valid, by the clock of its issuer (seconds)."""
    import base64

    try:
        payload = token.split(".")[1]
        content = base64.urlsafe_b64decode(payload + "=" * (-len(payload) % 4))
        times: _Times = decoder(_Times)(content)
    except (IndexError, ValueError, msgspec.MsgspecError):
        return LIFETIME_S
    return max(0.0, times.exp - times.iat)


class _RunnerAnswer(msgspec.Struct):
    value: str


class IdTokenRequest(NamedTuple):
    """Asks the runner of GitHub Actions, or of a system with the same interface, for tokens."""

    url: str
    secret: str

    @classmethod
    def found(cls, environment: Mapping[str, str], audience: str) -> "IdTokenRequest | None":
        """Return the request that the runner offers in its variables, or None."""
        url, secret = environment.get(RUNNER_VARIABLE, ""), environment.get(TOKEN_VARIABLE, "")
        if not (secret and url.lstrip().lower().startswith(("http:", "https:"))):
            return None
        from urllib.parse import quote

        joint = "&" if "?" in url else "?"
        return cls(f"{url}{joint}audience={quote(audience, safe='')}", secret)

    def token(self, timeout_s: float) -> str:
        """Return a new token.

        Raises:
            TokenUnavailable: The runner's service gives none within ``timeout_s``.

        """
        from http.client import HTTPException
        from urllib.error import HTTPError, URLError

        headers = {"Authorization": f"Bearer {self.secret}", "Accept": "application/json"}
        try:
            content = self._fetch(headers, clock.now_s() + timeout_s, timeout_s)
            token: str = decoder(_RunnerAnswer)(content).value
        except HTTPError as error:
            error.close()
            raise TokenUnavailable(f"the CI service answers {error.code}") from None
        except URLError as error:
            raise TokenUnavailable(f"the CI service can't be asked: {error.reason}") from None
        except (OSError, HTTPException, ValueError, msgspec.MsgspecError) as error:
            why = type(error).__name__
            raise TokenUnavailable(f"the CI service can't be asked: {why}") from None
        if not (token and token.isascii() and token.isprintable()):
            raise TokenUnavailable("the CI service gives no valid token")
        return token

    def _fetch(self, headers: dict[str, str], until_s: float, timeout_s: float) -> bytes:
        from urllib import request as urllib

        # This honours the proxies of the environment, and trusts the system's authorities: those
        # of the cluster may be others. It follows no redirect: the secret is for the runner alone.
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
        with opener.open(request, timeout=timeout_s) as answer:
            content = bytearray()
            while piece := answer.read1(ANSWER_BYTES_MAX):
                content += piece
                if len(content) > ANSWER_BYTES_MAX or clock.now_s() > until_s:
                    raise TimeoutError
        return bytes(content)


keep_old_names(__name__)
