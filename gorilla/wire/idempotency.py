"""Validates Idempotency-Key headers, and handles the job instance id that a key may contain."""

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


def extract_key_instance(key: str) -> str:
    """Return the instance prefix of an idempotency key, or the whole key if it has none."""
    named = key.partition(";")[0]
    # An empty ID, as from an unset variable, must not merge all jobs into one.
    return named if named.startswith(INSTANCE_PREFIX) and named != INSTANCE_PREFIX else key


keep_old_names(__name__)
