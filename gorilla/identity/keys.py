"""An issuer's public keys: parsing a JWK set, fetching it, and caching it."""

import asyncio
import contextlib
import json
import logging
from collections.abc import Iterable, Iterator
from typing import TYPE_CHECKING, Any, Final, Protocol

from aiohttp import ClientError, ClientResponseError, ClientSession, ClientTimeout, DummyCookieJar
from cryptography.exceptions import UnsupportedAlgorithm
from jwt import PyJWK, PyJWTError
from yarl import URL

from gorilla.config.relations import is_loopback, is_safe_key_url
from gorilla.config.sections import IssuerConfig
from gorilla.config.values import is_url
from gorilla.service.ports import Clock
from gorilla.values.files import FileError, read_text_file
from gorilla.values.secrets import redact_url

if TYPE_CHECKING:
    from collections.abc import Callable

log = logging.getLogger("gorilla.identity.key_cache")

ALGORITHMS: Final = frozenset({
    "RS256", "RS384", "RS512", "PS256", "PS384", "PS512", "ES256", "ES384", "ES512", "EdDSA",
})  # fmt: skip
"""Accepted algorithms. All are asymmetric: with a symmetric one, any verifier could also sign."""

_RSA_ALGORITHMS: Final = sorted(name for name in ALGORITHMS if name.startswith(("RS", "PS")))

KEYS_PER_ISSUER_MAX: Final = 100
"""Maximum number of keys loaded per issuer."""

_PUBLIC_JWK_FIELDS: Final = ("kty", "alg", "kid", "crv", "n", "e", "x", "y")


class IssuerKeys:
    """The public signing keys of one token issuer, each for one algorithm."""

    def __init__(self, keys: Iterable[PyJWK] = ()) -> None:
        self._keys = tuple(keys)

    def __len__(self) -> int:
        return len(self._keys)

    def __iter__(self) -> Iterator[PyJWK]:
        return iter(self._keys)

    def reuse_unchanged_keys(self, previous_keys: "IssuerKeys") -> "IssuerKeys":
        """Return this key set, reusing the key objects of ``previous_keys`` for unchanged keys."""
        return IssuerKeys(
            next((one for one in previous_keys if _is_same_key(one, key)), key)
            for key in self._keys
        )

    def find(self, key_id: object, algorithm: object) -> PyJWK | None:
        """Return the key of this id for this algorithm, or None.

        Without a key id, a key is returned only if it is the only one for the algorithm.
        """
        fitting = [key for key in self._keys if key.algorithm_name == algorithm]
        if key_id is not None:
            return next((key for key in fitting if key.key_id == key_id), None)
        return fitting[0] if len(fitting) == 1 else None


def parse_key_set(content: bytes) -> IssuerKeys:
    """Read a JWK set. Keys that can't verify signatures are left out, so none may remain.

    Raises:
        ValueError: The content is not a JWK set.

    """
    try:
        document = json.loads(content)
    except (ValueError, RecursionError) as error:
        raise ValueError("it is not JSON") from error
    listed = document.get("keys") if isinstance(document, dict) else None
    if not isinstance(listed, list):
        raise ValueError('it is not a JWK set: {"keys": […]}')  # noqa: TRY004  a fault in a document
    jwks = [each for jwk in listed[:KEYS_PER_ISSUER_MAX] for each in _split_by_algorithm(jwk)]
    return IssuerKeys(filter(None, map(_parse_key, jwks)))


def _split_by_algorithm(jwk: object) -> list[object]:
    """Return a JWK for each algorithm of a key. Only an RSA key's type leaves that open."""
    if isinstance(jwk, dict) and jwk.get("kty") == "RSA" and "alg" not in jwk:
        return [{**jwk, "alg": algorithm} for algorithm in _RSA_ALGORITHMS]
    return [jwk]


def _parse_key(jwk: object) -> PyJWK | None:
    if not isinstance(jwk, dict) or jwk.get("use", "sig") != "sig":
        return None
    if "alg" in jwk and str(jwk["alg"]) not in ALGORITHMS:
        return None
    public: dict[str, Any] = {name: jwk[name] for name in _PUBLIC_JWK_FIELDS if name in jwk}
    try:
        key = PyJWK(public)
    except (PyJWTError, UnsupportedAlgorithm, LookupError, TypeError, ValueError, AttributeError):
        # Not logged, because the messages of these errors contain the key.
        return None
    return key if key.algorithm_name in ALGORITHMS else None


def _is_same_key(first: PyJWK, second: PyJWK) -> bool:
    return (
        first.key_id == second.key_id
        and first.algorithm_name == second.algorithm_name
        and bool(first.key == second.key)
    )


# -- sources: a file, a URL, or OpenID discovery

FETCHED_DOCUMENT_BYTES_MAX: Final = 512 * 1024
"""Maximum size of a fetched document."""

FETCH_S_MAX: Final = 10.0
"""Timeout for fetching one document (seconds)."""

DISCOVERY_PATH: Final = "/.well-known/openid-configuration"


class KeysUnavailableError(Exception):
    """An issuer's keys can't be loaded now. The message names the file or URL, and the reason."""


class KeySource(Protocol):
    """A source of an issuer's JWK set: a file, a URL or OpenID discovery."""

    refresh_s: float
    """Interval at which the keys are reloaded (seconds)."""
    retry_s: float
    """Minimum interval between reloads triggered by tokens with unknown keys (seconds)."""

    async def read(self) -> bytes:
        """Return the JWK set.

        Raises:
            KeysUnavailableError: It can't be read.

        """
        ...


class FileKeySource:
    """A JWK set in a local file that is updated externally."""

    refresh_s = 60.0
    retry_s = 1.0

    def __init__(self, path: str) -> None:
        self._path = path

    async def read(self) -> bytes:
        try:
            return (await asyncio.to_thread(read_text_file, self._path)).encode()
        except FileError as error:
            raise KeysUnavailableError(str(error)) from error


class UrlKeySource:
    refresh_s = 3_600.0
    retry_s = 30.0

    def __init__(self, url: str) -> None:
        self._url = url

    async def read(self) -> bytes:
        return await _fetch(self._url)


class OidcDiscoveryKeySource:
    """A JWK set whose URL the issuer publishes, as OpenID Connect Discovery describes."""

    refresh_s = UrlKeySource.refresh_s
    retry_s = UrlKeySource.retry_s

    def __init__(self, issuer: str) -> None:
        self._issuer = issuer
        self._url = issuer.rstrip("/") + DISCOVERY_PATH

    async def read(self) -> bytes:
        """Fetch the issuer's discovery document, and then the JWK set that it points to."""
        content = await _fetch(self._url)
        try:
            document = json.loads(content)
        except (ValueError, RecursionError) as error:
            raise KeysUnavailableError(f"{self._url}: it is not JSON") from error
        fields = document if isinstance(document, dict) else {}
        if fields.get("issuer") != self._issuer:
            raise KeysUnavailableError(
                f"{self._url}: it describes the issuer {fields.get('issuer')!r:.200}, not"
                f" {self._issuer!r}"
            )
        return await _fetch(str(fields.get("jwks_uri")))


def choose_key_source(config: IssuerConfig) -> KeySource:
    if not config.keys:
        return OidcDiscoveryKeySource(config.issuer)
    return UrlKeySource(config.keys) if is_url(config.keys) else FileKeySource(config.keys)


async def _fetch(url: str) -> bytes:
    """Fetch a document, without redirects.

    Raises:
        KeysUnavailableError: It can't be fetched, or is too large.

    """
    shown = redact_url(url)
    if not is_safe_key_url(url):
        raise KeysUnavailableError(f"{shown!r:.200}: it must begin with https://")
    try:
        async with (
            ClientSession(
                cookie_jar=DummyCookieJar(),
                timeout=ClientTimeout(total=FETCH_S_MAX),
                trust_env=not is_loopback(url),
            ) as session,
            session.get(URL(url), allow_redirects=False) as response,
        ):
            if response.status != 200:  # noqa: PLR2004  of HTTP
                raise KeysUnavailableError(f"{shown}: it responds with {response.status}")
            content = bytearray()
            while piece := await response.content.readany():
                content += piece
                if len(content) > FETCHED_DOCUMENT_BYTES_MAX:
                    raise KeysUnavailableError(
                        f"{shown}: it has more than {FETCHED_DOCUMENT_BYTES_MAX} bytes"
                    )
            return bytes(content)
    except TimeoutError as error:
        raise KeysUnavailableError(f"{shown}: no response within {FETCH_S_MAX:g} s") from error
    except ClientResponseError as error:
        # The exception's full text contains the whole URL.
        raise KeysUnavailableError(f"{shown}: {error.message}") from None
    except (ClientError, OSError, ValueError) as error:
        raise KeysUnavailableError(f"{shown}: {str(error) or type(error).__name__}") from error


# -- the cache

REFRESH_RETRY_S: Final = 30.0
"""Delay before the background refresh retries a failed load of the keys (seconds)."""

INITIAL_LOAD_RETRY_S: Final = 5.0
"""Minimum interval between on-demand key loads while no keys are cached yet (seconds)."""

KEY_LOAD_WAIT_S_MAX: Final = 3.0
"""How long a request waits for keys to load (seconds); shorter than a client's timeout."""

OUTAGE_LOG_INTERVAL_S: Final = 600.0
"""Interval between log messages while an issuer's keys are unavailable (seconds)."""


class KeyCache:
    """Caches and refreshes the public keys of one issuer.

    Attributes:
        fault: Why the last attempt to read them failed; None if it did not.
        on_retired: Called with each key that the issuer does not use any more.

    """

    def __init__(self, name: str, source: KeySource, clock: Clock) -> None:
        """Create an empty cache.

        Args:
            name: The name of the issuer.
            source: Where its keys are.
            clock: The clock for refresh and retry intervals.

        """
        self.name = name
        self.fault: str | None = None
        self.on_retired: Callable[[object], object] = lambda _find_key: None
        self._source = source
        self._clock = clock
        self._keys = IssuerKeys()
        self._read_s = float("-inf")
        self._read_wall_ms = 0
        self._tried_s = float("-inf")
        self._logged_s = float("-inf")
        self._reading: asyncio.Task[None] | None = None

    @property
    def keys(self) -> IssuerKeys:
        """The most recently loaded keys."""
        return self._keys

    @property
    def is_loaded(self) -> bool:
        """Whether a key set has ever been read, even an empty one."""
        return self._read_s > float("-inf")

    @property
    def is_up_to_date(self) -> bool:
        """Whether the cached keys are current, so a token with an unknown key can be rejected."""
        return self.is_loaded and self.fault is None and self._reading is None

    @property
    def seconds_until_refresh(self) -> float:
        """Time until the next scheduled refresh (seconds)."""
        now_s = self._clock.monotonic()
        due_s = self._read_s + (self._source.refresh_s if self._keys else 0)
        return max(due_s, self._tried_s + REFRESH_RETRY_S) - now_s

    def retry_after_for_token(self, issued_s: object) -> float:
        """Return the seconds to wait before retrying a token whose signing key is unknown.

        Returns 0 if waiting won't help, such as when the keys were loaded after the token was
        issued (``issued_s``, its ``iat`` claim).
        """
        if not isinstance(issued_s, int | float) or issued_s * 1_000 <= self._read_wall_ms:
            return 0.0
        return max(0.0, self._tried_s + self._source.retry_s - self._clock.monotonic())

    async def reload_if_allowed(self) -> IssuerKeys:
        """Reload the keys because a token names an unknown key, and return them.

        Invalid tokens cause at most one attempt per ``retry_s`` of the source, and concurrent
        callers share that attempt.
        """
        retry_s = (
            self._source.retry_s if self._keys else min(INITIAL_LOAD_RETRY_S, self._source.retry_s)
        )
        since_s = self._clock.monotonic() - self._tried_s
        if self._reading is not None or since_s >= retry_s:
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(self.refresh(), KEY_LOAD_WAIT_S_MAX)
        return self._keys

    async def refresh(self) -> None:
        """Load the keys from the source; on failure, keep the previous keys."""
        if self._reading is None:
            self._tried_s = self._clock.monotonic()
            self._reading = asyncio.create_task(self._load_from_source())
        # The caller may be cancelled while other callers still need the keys.
        await asyncio.shield(self._reading)

    async def _load_from_source(self) -> None:
        began_wall_ms = self._clock.wall_ms()
        try:
            keys = parse_key_set(await self._source.read())
        except (KeysUnavailableError, ValueError) as error:
            self._record_load_failure(str(error))
        else:
            self._log_loaded_keys(keys)
            earlier, self._keys, self.fault = (
                self._keys,
                keys.reuse_unchanged_keys(self._keys),
                None,
            )
            self._read_s, self._logged_s = self._clock.monotonic(), float("-inf")
            self._read_wall_ms = began_wall_ms
            for retired in set(earlier) - set(self._keys):
                self.on_retired(retired)
        finally:
            self._reading = None

    def _log_loaded_keys(self, keys: IssuerKeys) -> None:
        if keys and (self.fault is not None or not self._keys):
            count = len({key.key_id or key for key in keys})
            log.info("the keys of issuer %s are here: %d", self.name, count)
        elif not keys and (self._keys or not self.is_loaded):
            log.warning(
                "issuer %s has no public key that verifies signatures; its tokens are refused",
                self.name,
            )

    def _record_load_failure(self, reason: str) -> None:
        self.fault = reason
        now_s = self._clock.monotonic()
        if now_s - self._logged_s < OUTAGE_LOG_INTERVAL_S:
            return
        self._logged_s = now_s
        effect = (
            "the earlier ones stay in use"
            if self._keys
            else "its tokens can't be checked until then"
        )
        log.warning("the keys of issuer %s can't be read (%s); %s", self.name, reason, effect)
