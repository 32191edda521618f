"""``Call``: one API operation, which can be sent to any node and retried.

Responses are decoded leniently: unknown fields are ignored, so that this client still works with a
newer cluster.
"""

import os
import threading
from binascii import b2a_base64
from collections import deque
from collections.abc import Callable, Hashable, Iterable, Mapping
from dataclasses import fields, is_dataclass
from functools import cache
from math import isfinite
from typing import Any, Final, Generic, TypeVar
from weakref import ref

import msgspec
from msgspec.structs import astuple, replace

from gorilla import keep_old_names
from gorilla.client.errors import make_type_error
from gorilla.wire.idempotency import key_with_instance, number_key

T = TypeVar("T")
S = TypeVar("S", bound=msgspec.Struct)

IDEMPOTENCY_KEY_BYTES: Final = 18
"""Number of random bytes in a plain idempotency key (144 bits)."""

INSTANCE_ID_BYTES: Final = 9
"""Number of random bytes in a job instance id, which only has to be unique per owner."""

_SLOT_ID_BYTES: Final = 18
_CALL_ID_BYTES: Final = 9
"""Number of random bytes that distinguish a call from that of a clone with the same slots."""

_FREE_SLOTS_MAX: Final = 16_384
"""Number of free slots that a process retains: the batches of eight of the keeper's lanes."""

JSON_MEDIA_TYPE: Final = "application/json"

HOLDS_LANE: Final = "holds"
EXTENSIONS_LANE: Final = "extensions"
"""The lanes of batches. Extensions have their own, because a node serves them before acquires."""

FAILURE_PARAMETER: Final = "failure"
"""The key of the failure text in a release's query. The text is sent in a header instead, because
proxies log URLs."""

Query = Mapping[str, str | int | float | bool | None]

_PERCENT_ESCAPES: Final = [
    chr(byte) if bytes([byte]).isalnum() or byte in b"_.-~" else f"%{byte:02X}"
    for byte in range(256)
]
_BASE64_TO_URL_SAFE: Final = bytes.maketrans(b"+/", b"-_")

_TIME_FIELDS: Final = ("hour", "minute", "second", "microsecond", "tzinfo", "fold")
_DATE_FIELDS: Final = {
    "date": ("year", "month", "day"),
    "datetime": ("year", "month", "day", *_TIME_FIELDS),
    "time": _TIME_FIELDS,
}


def convert_date_subclass(value: Any) -> object:  # noqa: ANN401  whatever msgspec can't encode
    """Convert a subclass of a date or time to its base class, which msgspec encodes.

    A label must not depend on the class, and ``isoformat`` writes UTC differently.

    Raises:
        TypeError: The value is something else, or is missing, like ``NaT`` of pandas.

    """
    # By name, because freezegun replaces the imported classes with its subclasses.
    bases = [
        kind
        for kind in type(value).__mro__
        if kind.__module__ == "datetime" and kind.__name__ in _DATE_FIELDS
    ]
    if not bases or value != value:  # noqa: PLR0124
        raise TypeError(f"Encoding objects of type {type(value).__name__} is unsupported")
    if getattr(value, "nanosecond", 0):  # the base class would drop them
        return value.isoformat()
    return bases[0](**{name: getattr(value, name) for name in _DATE_FIELDS[bases[0].__name__]})


_encode_json: Final = msgspec.json.Encoder(enc_hook=convert_date_subclass).encode

_decoder_lock: Final = threading.RLock()
# Otherwise a forked child could inherit a half-prepared type, and a lock that is held by a thread
# that the child does not have.
os.register_at_fork(
    before=_decoder_lock.acquire,
    after_in_parent=_decoder_lock.release,
    after_in_child=_decoder_lock.release,
)


class _Reservation:
    """Keeps a slot in use for as long as this object exists."""


class _Slot(ref[_Reservation]):
    """A slot, for which a cluster retains the response to the highest number."""

    # With these defaults, a slot whose creation was interrupted counts as another process's.
    id = ""
    number = 0
    pid = 0


_slots: Final[dict[str, _Slot]] = {}
"""The slots of this process, by id. A slot that is removed while in use never becomes free."""

_free_slots: Final[deque[_Slot]] = deque()
"""The most recently freed slot is reused first, so that a burst's slots expire at the cluster."""


class _NumberedKey:
    """A key with the next number of a free slot; all copies of a call share this object.

    The slot is in use for as long as anything refers to the call, and so could resend it. The weak
    reference's callback is a C function, and each step on the pool is atomic. So no mutex is
    needed, and an exception from a signal handler can at worst lose a slot.

    Attributes:
        is_slot_new: Whether the cluster has to make room for the slot.
        senders: Number of batches and retry loops in which the key may have taken effect.
        successor: The key that replaces this one, which was superseded before it took effect.

    """

    __slots__ = ("is_slot_new", "reservation", "senders", "slot_id", "successor", "text")

    def __init__(self) -> None:
        pid, last = os.getpid(), _take_free_slot()
        if last is not None and last.pid != pid:  # servers that fork in C run no fork hooks
            _forget_slots()
            last = None
        self.slot_id = _random_url_safe_text(_SLOT_ID_BYTES) if last is None else last.id
        self.reservation: _Reservation | None = _Reservation()
        slot = _Slot(self.reservation, _free_slots.append)
        slot.id, slot.number, slot.pid = self.slot_id, 1 if last is None else last.number + 1, pid
        _slots[slot.id] = slot
        self.text = number_key(_random_url_safe_text(_CALL_ID_BYTES), slot.id, slot.number)
        self.is_slot_new = last is None
        self.senders = 0
        self.successor: _NumberedKey | None = None


def _take_free_slot() -> _Slot | None:
    try:
        while len(_free_slots) > _FREE_SLOTS_MAX:
            _slots.pop(_free_slots.popleft().id, None)
        return _free_slots.pop()
    except IndexError:
        return None


def _forget_slots() -> None:
    _slots.clear()
    _free_slots.clear()


class Call(msgspec.Struct, Generic[T], frozen=True, kw_only=True):
    """One API operation: its request, its response decoder, and the rules for retrying it.

    Attributes:
        method: HTTP method.
        path: Path and query, percent-encoded.
        decode: Decodes the body of a successful response. Raises ``msgspec.MsgspecError`` or
            ``ValueError`` if the body is invalid.
        body: The encoded body, which is the same in every attempt, or None if there is no body.
        key: The Idempotency-Key, which makes the call safe to retry.
        numbered: The state of ``key``; None if the call has no key, or if the caller chose it.
        writes: Whether the call changes the cluster's state.
        repeatable: Whether the call may be retried after an attempt with an unknown outcome.
        retries_until_deadline: Whether to retry until the deadline, even if the outcome may then be
            unknown.
        retryable_without_key: Whether the call may also be retried without its key. None if the
            call has no key, or if the caller chose the key, which is then never omitted.
        wait_s: How long the node may deliberately delay its response (seconds), in addition to an
            attempt's timeout.
        with_wait: Returns the same call with another wait (seconds), under a new key; None if the
            call does not wait, or if the caller chose the key.
        waiter: Identifies the owner and its locks; equal in calls that can take over each other's
            place in the queue.
        accept: Media type of the response.
        headers: Additional headers.
        feature: Name of the feature that the call needs and that nodes of earlier releases lack, if
            any.
        is_punctual: Whether a working node responds as soon as the wait ends, so that the first
            attempt gets only half of an attempt's timeout on top of the wait.
        batch_lane: The kind of concurrent calls with which ``AsyncClient`` may send this call in
            one batch; None if it is always sent alone.
        is_for_hold: Whether the call only extends or releases an existing hold, by a secret that no
            other cluster knows. Only such a call may go to a host's last address in a DNS outage.

    """

    method: str
    path: str
    decode: Callable[[bytes], T]
    body: bytes | None = None
    key: str | None = None
    numbered: _NumberedKey | None = None
    writes: bool = False
    repeatable: bool = True
    retries_until_deadline: bool = False
    retryable_without_key: bool | None = None
    wait_s: float = 0.0
    with_wait: "Callable[[float], Call[T]] | None" = None
    waiter: Hashable = None
    accept: str = JSON_MEDIA_TYPE
    headers: Mapping[str, str] | None = None
    feature: str | None = None
    is_punctual: bool = False
    batch_lane: str | None = None
    is_for_hold: bool = False

    def alone(self) -> "Call[T]":
        """Return the same call, to be sent in a request of its own."""
        return self if self.batch_lane is None else replace(self, batch_lane=None)

    def shortened(self, left_s: float) -> "Call[T]":
        """Return the same call with its wait reduced to ``left_s`` seconds.

        Valid only if no attempt can have taken effect: the result is a different request, under a
        new key.
        """
        return self if self.with_wait is None else self.with_wait(max(0.0, left_s))

    def begin_sending(self, *, is_table_full: bool = False) -> "Call[T]":
        """Return the call to send now, which counts as possibly done until :meth:`mark_not_done`.

        A full key table has no room for a new slot, so such a call loses its key, unless an earlier
        attempt may have taken effect under that key.
        """
        call, numbered = self, self.numbered
        if numbered is None or self.key is None:
            return self
        replaced = numbered.text
        while numbered.successor is not None:
            numbered = numbered.successor
            call = replace(self, key=self.key.replace(replaced, numbered.text), numbered=numbered)
        if is_table_full and numbered.is_slot_new and not numbered.senders:
            return call.without_key()
        numbered.senders += 1
        return call

    def mark_not_done(self, *, is_final: bool = False) -> None:
        """Record that the attempts since :meth:`begin_sending` had no effect.

        With ``is_final``, no attempt ever will. That frees the slot, which the traceback of the
        refusal would otherwise keep in use.
        """
        if self.numbered is not None:
            self.numbered.senders -= 1
            if is_final:
                self.numbered.reservation = None

    def renumbered(self, *, is_uncertain: bool) -> "Call[T] | None":
        """Return a superseded call in a new slot; None if an earlier attempt may have taken effect.

        The result is what :meth:`begin_sending` returns from now on, for all copies of the call.
        """
        numbered = self.numbered
        if numbered is None:
            return None  # the caller may have sent its own key before
        if numbered.slot_id in _slots:
            _forget_slots()  # a clone of this process uses the slot, and has all others too
        if is_uncertain or numbered.senders > 1:
            return None
        numbered.successor = _NumberedKey()
        return self.begin_sending()

    def without_key(self) -> "Call[T]":
        """Return the same call without its idempotency key, for a cluster whose key table is full.

        Valid only if no attempt can have taken effect, and ``retryable_without_key`` is not None.
        """
        shorter = self.with_wait
        if self.numbered is not None:
            _slots.pop(self.numbered.slot_id, None)  # reuse only slots that the cluster has
        return replace(
            self,
            key=None,
            numbered=None,
            retryable_without_key=None,
            repeatable=bool(self.retryable_without_key),
            with_wait=shorter and (lambda left_s: shorter(left_s).without_key()),
        )


def build_read_call(
    path: str, body: type[S], query: Query | None = None, *, wait_s: float = 0.0
) -> "Call[S]":
    """Return a read-only GET call."""
    return Call(
        method="GET", path=build_request_target(path, query), decode=decoder(body), wait_s=wait_s
    )


def build_post_read_call(
    path: str, decode: Callable[[bytes], T], body: msgspec.Struct, query: Query | None = None
) -> "Call[T]":
    """Return a read-only call that sends a body, and therefore uses POST."""
    return Call(
        method="POST", path=build_request_target(path, query), decode=decode, body=_encode(body)
    )


def build_write_call(
    method: str,
    path: str,
    decode: Callable[[bytes], T],
    body: msgspec.Struct | None = None,
    *,
    key: str | None = None,
    query: Query | None = None,
    batch_lane: str | None = None,
    is_for_hold: bool = False,
) -> "Call[T]":
    """Return a write with an idempotency key: it takes effect once, however often it is sent.

    The write must be harmless to retry without the key; otherwise wrap it in
    :func:`mark_unsafe_without_key`.
    """
    numbered, headers = _NumberedKey() if key is None else None, None
    if query and FAILURE_PARAMETER in query:
        from gorilla.wire import failure_text  # noqa: PLC0415  not for a success

        text = failure_text.encode_failure_header(str(query[FAILURE_PARAMETER]))
        query, headers = {**query, FAILURE_PARAMETER: None}, {failure_text.FAILURE_HEADER: text}
    return Call(
        method=method,
        path=build_request_target(path, query),
        decode=decode,
        body=None if body is None else _encode(body),
        key=key if numbered is None else numbered.text,
        numbered=numbered,
        retryable_without_key=True if key is None else None,
        headers=headers,
        writes=True,
        batch_lane=batch_lane,
        is_for_hold=is_for_hold,
    )


def add_instance_id_to_key(call: "Call[T]", instance: str) -> "Call[T]":
    """Add the job instance id to the call's idempotency key, unless the caller chose the key."""
    if not instance or call.key is None or call.retryable_without_key is None:
        return call
    return replace(call, key=key_with_instance(instance, call.key))


def mark_unsafe_without_key(call: "Call[T]") -> "Call[T]":
    """Return the same call, marked as unsafe to retry without its idempotency key."""
    return replace(
        call, retryable_without_key=None if call.retryable_without_key is None else False
    )


def mark_required_feature(feature: str | None, call: "Call[T]") -> "Call[T]":
    """Mark the call as needing ``feature``, so that an older node's error can name the feature."""
    return call if feature is None else replace(call, feature=feature)


def build_keyless_write_call(
    method: str,
    path: str,
    answer: type[S],
    body: msgspec.Struct | None,
    query: Query | None = None,
) -> "Call[S]":
    """Return a write without an idempotency key, which is not retried after an unknown outcome."""
    return Call(
        method=method,
        path=build_request_target(path, query),
        decode=decoder(answer),
        body=None if body is None else _encode(body),
        writes=True,
        repeatable=False,
    )


def build_waiting_call(
    build_call: Callable[[float], "Call[T]"], wait_s: float, *, fixed: bool, waiter: Hashable = None
) -> "Call[T]":
    """Return a call that waits at the node, and whose wait can be shortened for a retry.

    Args:
        build_call: Returns the call for a given wait (seconds), each time under a new key.
        wait_s: The whole wait (seconds).
        fixed: Whether the caller chose the key, in which case the wait can't be shortened.
        waiter: See :class:`Call`.

    """
    call = build_call(wait_s)
    if not wait_s:
        return call
    shorter = (
        None
        if fixed
        else lambda left_s: build_waiting_call(build_call, left_s, fixed=False, waiter=waiter)
    )
    return replace(call, wait_s=wait_s, with_wait=shorter, waiter=waiter)


def new_idempotency_key() -> str:
    """Return a new plain idempotency key; the client's own keys are numbered instead."""
    return _random_url_safe_text(IDEMPOTENCY_KEY_BYTES)


def new_instance_id() -> str:
    """Return a new random id that distinguishes one job's requests from those of other jobs."""
    return _random_url_safe_text(INSTANCE_ID_BYTES)


def _random_url_safe_text(size: int) -> str:
    """Like ``secrets.token_urlsafe``, but loads no OpenSSL; ``size`` must be a multiple of 3."""
    return b2a_base64(os.urandom(size), newline=False).translate(_BASE64_TO_URL_SAFE).decode()


@cache
def decoder(body: type[S]) -> Callable[[bytes], S]:
    """Return the JSON decoder for a body type; it ignores unknown fields.

    All decoding in a client's threads must use this function. msgspec prepares a type on first use,
    and a second thread that decodes the type meanwhile crashes the interpreter.
    """
    with _decoder_lock:
        decoder: msgspec.json.Decoder[S] = msgspec.json.Decoder(body)
    return decoder.decode


def reject_mismatched_responses(
    decode: Callable[[bytes], T], matches_request: Callable[[T], bool]
) -> Callable[[bytes], T]:
    """Wrap ``decode`` to reject the response to a different request, such as a cached one."""

    def decode_own(body: bytes) -> T:
        value = decode(body)
        if not matches_request(value):
            raise ValueError("it is the response to another request")
        return value

    return decode_own


def require_json(argument: str, value: object) -> None:
    """Reject a value that would not survive a JSON round trip, although msgspec encodes it.

    Raises:
        TypeError: The value contains bytes or a set.
        ValueError: The value contains NaN or an infinity, or is nested too deeply.

    """
    try:
        _require_json_recursively(argument, value)
    except RecursionError:
        raise ValueError(f"{argument}: is nested too deeply") from None


def _require_json_recursively(argument: str, value: object) -> None:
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
        _require_json_recursively(argument, part)


def decode_empty(body: bytes) -> None:
    """Decode a response that must have no body.

    Raises:
        ValueError: The response has a body.

    """
    if body:
        raise ValueError("the response should have no body, but it has one")


def quote_segment(text: str, argument: str = "name") -> str:
    """Percent-encode a name as one path segment; ``.`` and ``..`` are escaped too."""
    if not isinstance(text, (str, bytes)):
        raise make_type_error(argument, "a string", text)
    quoted = _percent_encode(text)
    return quoted.replace(".", "%2E") if quoted in {".", ".."} else quoted


def build_request_target(path: str, query: Query | None = None) -> str:
    """Return the request target: the path, with those query parameters that are not None."""
    if not query:
        return path
    given = [
        f"{name}={_format_parameter(value)}" for name, value in query.items() if value is not None
    ]
    return f"{path}?{'&'.join(given)}" if given else path


def _format_parameter(value: object) -> str:
    return str(value).lower() if isinstance(value, bool) else _percent_encode(str(value))


def _percent_encode(text: str | bytes) -> str:
    """Percent-encode like ``urllib.parse.quote`` with ``safe=""``, in a single pass."""
    data = text.encode() if isinstance(text, str) else text
    return data.decode("latin-1").translate(_PERCENT_ESCAPES)


def _encode(body: msgspec.Struct) -> bytes:
    """Encode a body as JSON; an error names the field that can't be encoded."""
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


keep_old_names(__name__)
