"""Asks the runner of GitHub Actions, or of a CI system with the same interface, for a token."""

import urllib.request
from collections.abc import Mapping
from http.client import HTTPException, HTTPMessage
from typing import IO, Final, NamedTuple
from urllib.error import HTTPError, URLError
from urllib.parse import quote, urlsplit

import msgspec
from typing_extensions import override

from gorilla.client.core import clock
from gorilla.client.transports.tokens import RUNNER_VARIABLE, TokenUnavailable

TOKEN_VARIABLE: Final = "ACTIONS_ID_TOKEN_REQUEST_TOKEN"  # noqa: S105  the name of a variable

ANSWER_BYTES_MAX: Final = 64 * 1024
_PIECE_BYTES: Final = 8 * 1024


class _Answer(msgspec.Struct):
    value: str


class _NoRedirects(urllib.request.HTTPRedirectHandler):
    """Follows no redirect: the request has a secret for the runner's own service."""

    @override
    def redirect_request(
        self,
        req: urllib.request.Request,
        fp: IO[bytes],
        code: int,
        msg: str,
        headers: HTTPMessage,
        newurl: str,
    ) -> None:
        return None


class IdTokenRequest(NamedTuple):
    """The request for tokens with one audience."""

    url: str
    secret: str

    @classmethod
    def found(cls, environment: Mapping[str, str], audience: str) -> "IdTokenRequest | None":
        """Return the request that the runner offers in its variables, or None."""
        url, secret = environment.get(RUNNER_VARIABLE, ""), environment.get(TOKEN_VARIABLE, "")
        if urlsplit(url).scheme not in {"http", "https"} or not secret:
            return None
        joint = "&" if "?" in url else "?"
        return cls(f"{url}{joint}audience={quote(audience, safe='')}", secret)

    def token(self, timeout_s: float) -> str:
        """Return a new token.

        Raises:
            TokenUnavailable: The runner's service gives none within ``timeout_s``.

        """
        headers = {"Authorization": f"Bearer {self.secret}", "Accept": "application/json"}
        try:
            content = self._fetch(headers, clock.now_s() + timeout_s, timeout_s)
            token = msgspec.json.decode(content, type=_Answer).value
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
        # This honours the proxies of the environment, and trusts the system's authorities: those
        # of the cluster may be others.
        opener = urllib.request.build_opener(_NoRedirects)
        request = urllib.request.Request(self.url, headers=headers)  # noqa: S310  checked above
        with opener.open(request, timeout=timeout_s) as answer:
            content = bytearray()
            while piece := answer.read1(_PIECE_BYTES):
                content += piece
                if len(content) > ANSWER_BYTES_MAX or clock.now_s() > until_s:
                    raise TimeoutError
        return bytes(content)
