"""Validates Idempotency-Key headers, and handles the job instance and slot in a key."""

from typing import Final

from gorilla import keep_old_names
from gorilla.wire.fields import FieldRuleError

IDEMPOTENCY_KEY_HEADER: Final = "Idempotency-Key"
REPLAYED_HEADER: Final = "Idempotency-Replayed"

KEY_CHARS_MAX: Final = 255
KEY_PATTERN: Final = r"^[ -~]*$"

INSTANCE_PREFIX: Final = "instance="
"""The prefix of a key that identifies a job instance (see :func:`key_with_instance`)."""


def validate_idempotency_key(text: str) -> str:
    """Validate an idempotency key: 1 to 255 printable ASCII characters."""
    if not (0 < len(text) <= KEY_CHARS_MAX and text.isascii() and text.isprintable()):
        raise FieldRuleError(f"must have 1 to {KEY_CHARS_MAX} printable ASCII characters")
    return text


def key_with_instance(instance: str, key: str) -> str:
    """Prefix ``key`` with the sending job instance's id, which must not contain a semicolon.

    With ``reuse`` false, requests whose keys name the same instance count as the same job, so a
    request can resume the wait of an earlier one. The id is sent inside the key because nodes of
    every release accept that.
    """
    return f"{INSTANCE_PREFIX}{instance};{key}"


def number_key(key: str, slot: str, number: int) -> str:
    """Append a slot and the request's number in it, so that a node retains one response per slot.

    Args:
        key: An ordinary key. It is new for each call, so that cloned processes, which share their
            slots, never get each other's responses.
        slot: A secret of 16 to 64 URL-safe characters, used for one call at a time.
        number: Higher than that of the slot's previous call; at most 15 digits.

    """
    return f"{key};slot={slot};seq={number}"


def extract_key_instance(key: str) -> str:
    """Return the instance prefix of an idempotency key, or the whole key if it has none.

    A slot must never stand for the instance: its calls come from different jobs.
    """
    named = key.partition(";")[0]
    # An empty ID, as from an unset variable, must not merge all jobs into one.
    return named if named.startswith(INSTANCE_PREFIX) and named != INSTANCE_PREFIX else key


keep_old_names(__name__)
