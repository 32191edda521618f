"""One operation of the API, which can be sent to any node, as often as necessary.

Answers are read leniently: members of a body that this client does not know are left out, so it
still works with a newer cluster.
"""

import os
import threading
from binascii import b2a_base64
from collections.abc import Callable, Hashable, Iterable, Mapping
from dataclasses import fields, is_dataclass
from functools import cache
from math import isfinite
from typing import Final, Generic, TypeVar

import msgspec
from msgspec.structs import astuple, replace

from gorilla.client.errors import wrong_type
from gorilla.wire.idempotency import key_in

T = TypeVar("T")
S = TypeVar("S", bound=msgspec.Struct)

KEY_BYTES: Final = 18
"""Random bytes of an idempotency key: 144 bits."""

INSTANCE_BYTES: Final = 9
"""Random bytes of an instance, which only has to differ from the others of its owner."""

JSON: Final = "application/json"

Query = Mapping[str, str | int | float | bool | None]

_ESCAPES: Final = [
    chr(byte) if bytes([byte]).isalnum() or byte in b"_.-~" else f"%{byte:02X}"
    for byte in range(256)
]
_URL_SAFE: Final = bytes.maketrans(b"+/", b"-_")

_encode_json: Final = msgspec.json.Encoder().encode

_preparing: Final = threading.RLock()
# A child would inherit a type that is half prepared, and the lock of a thread that it lacks.
os.register_at_fork(
    before=_preparing.acquire, after_in_parent=_preparing.release, after_in_child=_preparing.release
)


class Call(msgspec.Struct, Generic[T], frozen=True, kw_only=True):
    """One operation; every attempt of it sends the same bytes.

    Attributes:
        method: HTTP method.
        path: Path and query, percent-encoded.
        decode: Reads the body of a success. It raises ``msgspec.MsgspecError`` or ``ValueError``
            if the body is invalid.
        body: Body as it is sent; None: no body.
        key: The Idempotency-Key, which makes it safe to repeat.
        writes: Whether it changes anything.
        repeatable: Whether it may be repeated after an attempt with an unknown outcome.
        insists: Whether to try until the deadline, even if the outcome may then be unknown.
        bare: Whether it may also be repeated without its key. None: it has no key, or the caller
            chose the key, which then stays.
        wait_s: How long the node may wait on purpose (seconds), on top of an attempt's time.
        with_wait: Returns the same call with another wait (seconds), under another key; None if it
            does not wait, or if the caller chose the key.
        waiter: Who waits for which locks: the same in calls that can take over each other's place.
        accept: Media type of the answer.
        headers: Further headers.
        feature: What it uses that nodes of earlier releases lack, in words; None: nothing.

    """

    method: str
    path: str
    decode: Callable[[bytes], T]
    body: bytes | None = None
    key: str | None = None
    writes: bool = False
    repeatable: bool = True
    insists: bool = False
    bare: bool | None = None
    wait_s: float = 0.0
    with_wait: "Callable[[float], Call[T]] | None" = None
    waiter: Hashable = None
    accept: str = JSON
    headers: Mapping[str, str] | None = None
    feature: str | None = None

    def shortened(self, left_s: float) -> "Call[T]":
        """Return the same call, with no more than ``left_s`` left of its wait.

        Only for a call of which no attempt can have acted: this is another request, under another
        key.
        """
        return self if self.with_wait is None else self.with_wait(max(0.0, left_s))

    def without_key(self) -> "Call[T]":
        """Return the same call without a key, for a cluster that has no room for more keys.

        Only for a call of which no attempt can have acted, and whose ``bare`` is not None.
        """
        shorter = self.with_wait
        return replace(
            self,
            key=None,
            bare=None,
            repeatable=bool(self.bare),
            with_wait=shorter and (lambda left_s: shorter(left_s).without_key()),
        )


def read(path: str, body: type[S], query: Query | None = None, *, wait_s: float = 0.0) -> "Call[S]":
    """Return a call that changes nothing."""
    return Call(method="GET", path=target(path, query), decode=decoder(body), wait_s=wait_s)


def ask(
    path: str, decode: Callable[[bytes], T], body: msgspec.Struct, query: Query | None = None
) -> "Call[T]":
    """Return a call that changes nothing, although it sends a body."""
    return Call(method="POST", path=target(path, query), decode=decode, body=_encode(body))


def write(
    method: str,
    path: str,
    decode: Callable[[bytes], T],
    body: msgspec.Struct | None = None,
    *,
    key: str | None = None,
    query: Query | None = None,
) -> "Call[T]":
    """Return a call that takes effect once, however often it is sent: it has a key.

    Without the key, repeating it must do no harm; otherwise see :func:`never_twice`.
    """
    return Call(
        method=method,
        path=target(path, query),
        decode=decode,
        body=None if body is None else _encode(body),
        key=new_key() if key is None else key,
        bare=True if key is None else None,
        writes=True,
    )


def of_instance(call: "Call[T]", instance: str) -> "Call[T]":
    """Return the same call with a key that names ``instance``, unless the caller chose the key."""
    if not instance or call.key is None or call.bare is None:
        return call
    return replace(call, key=key_in(instance, call.key))


def never_twice(call: "Call[T]") -> "Call[T]":
    """Return the same call, marked as unsafe to repeat without its key."""
    return replace(call, bare=None if call.bare is None else False)


def needing(feature: str | None, call: "Call[T]") -> "Call[T]":
    """Return the same call, which names ``feature`` if a node is too old for it."""
    return call if feature is None else replace(call, feature=feature)


def change(
    method: str,
    path: str,
    answer: type[S],
    body: msgspec.Struct | None,
    query: Query | None = None,
) -> "Call[S]":
    """Return a call without a key: after an unknown outcome, it is not repeated."""
    return Call(
        method=method,
        path=target(path, query),
        decode=decoder(answer),
        body=None if body is None else _encode(body),
        writes=True,
        repeatable=False,
    )


def waiting(
    make: Callable[[float], "Call[T]"], wait_s: float, *, fixed: bool, waiter: Hashable = None
) -> "Call[T]":
    """Return a call that waits, and that can be shortened.

    Args:
        make: Returns the call for a given wait (seconds), each time under a new key.
        wait_s: The whole wait (seconds).
        fixed: Whether the caller chose the key: the call can't be shortened then.
        waiter: As that of :class:`Call`.

    """
    call = make(wait_s)
    if not wait_s:
        return call
    shorter = None if fixed else lambda left_s: waiting(make, left_s, fixed=False, waiter=waiter)
    return replace(call, wait_s=wait_s, with_wait=shorter, waiter=waiter)


def new_key() -> str:
    """Return a new random idempotency key."""
    return _random_text(KEY_BYTES)


def new_instance() -> str:
    """Return a new random name for the requests of one job."""
    return _random_text(INSTANCE_BYTES)


def _random_text(size: int) -> str:
    """Do as ``secrets.token_urlsafe``, which would load OpenSSL; ``size`` is a multiple of 3."""
    return b2a_base64(os.urandom(size), newline=False).translate(_URL_SAFE).decode()


@cache
def decoder(body: type[S]) -> Callable[[bytes], S]:
    """Return the decoder for a type of body; members that it does not know are left out.

    Whatever a client's threads decode must go through here. msgspec prepares a type at its first
    use, and a second thread that decodes it meanwhile crashes the interpreter.
    """
    with _preparing:
        decoder: msgspec.json.Decoder[S] = msgspec.json.Decoder(body)
    return decoder.decode


def expecting(decode: Callable[[bytes], T], fits: Callable[[T], bool]) -> Callable[[bytes], T]:
    """Return a decoder that refuses the response to another request, as from a cache."""

    def decode_own(body: bytes) -> T:
        value = decode(body)
        if not fits(value):
            raise ValueError("it is the response to another request")
        return value

    return decode_own


def require_json(argument: str, value: object) -> None:
    """Refuse what would come back as something else: msgspec encodes more than JSON can hold.

    Raises:
        TypeError: It contains bytes or a set.
        ValueError: It contains NaN or an infinity, or is nested too deeply.

    """
    try:
        _require_json(argument, value)
    except RecursionError:
        raise ValueError(f"{argument}: is nested too deeply") from None


def _require_json(argument: str, value: object) -> None:
    if isinstance(value, float) and not isfinite(value):
        raise ValueError(f"{argument}: JSON has no number {value}")
    if isinstance(value, bytes | bytearray | memoryview | set | frozenset):
        raise TypeError(f"{argument}: JSON has no {type(value).__name__}; use a string or a list")
    parts: Iterable[object] = ()
    if isinstance(value, dict):
        parts = [*value, *value.values()]
    elif isinstance(value, list | tuple):
        parts = value
    elif isinstance(value, msgspec.Struct):
        parts = astuple(value)
    elif is_dataclass(value):
        parts = [getattr(value, field.name, None) for field in fields(value)]
    for part in parts:
        _require_json(argument, part)


def nothing(body: bytes) -> None:
    """Read an answer without a body.

    Raises:
        ValueError: There is one.

    """
    if body:
        raise ValueError("the answer should have no body, but it has one")


def segment(text: str, argument: str = "name") -> str:
    """Return a name as one segment of a path; ``.`` and ``..`` are encoded: they would move up."""
    if not isinstance(text, (str, bytes)):
        raise wrong_type(argument, "a string", text)
    quoted = _quoted(text)
    return quoted.replace(".", "%2E") if quoted in {".", ".."} else quoted


def target(path: str, query: Query | None = None) -> str:
    """Return a path with the parameters that have a value."""
    if not query:
        return path
    given = [f"{name}={_parameter(value)}" for name, value in query.items() if value is not None]
    return f"{path}?{'&'.join(given)}" if given else path


def _parameter(value: object) -> str:
    return str(value).lower() if isinstance(value, bool) else _quoted(str(value))


def _quoted(text: str | bytes) -> str:
    """Do as ``urllib.parse.quote`` with nothing safe, in one step."""
    data = text.encode() if isinstance(text, str) else text
    return data.decode("latin-1").translate(_ESCAPES)


def _encode(body: msgspec.Struct) -> bytes:
    """Return a body as JSON; an error names the argument that has no such form."""
    try:
        return _encode_json(body)
    except (TypeError, UnicodeError):
        for name in body.__struct_fields__:
            value = getattr(body, name)
            try:
                _encode_json(None if value is msgspec.UNSET else value)
            except (TypeError, UnicodeError) as error:
                kind = TypeError if isinstance(error, TypeError) else ValueError
                raise kind(f"{name}: must be a JSON value ({error})") from None
        raise
