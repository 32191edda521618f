"""The Idempotency-Key header: its rule, and how a key names the job that sends it."""

from typing import Final

from gorilla import keep_old_names
from gorilla.wire.fields import FieldRuleError

HEADER: Final = "Idempotency-Key"
REPLAYED_HEADER: Final = "Idempotency-Replayed"

KEY_CHARS_MAX: Final = 255
KEY_PATTERN: Final = r"^[ -~]*$"

INSTANCE_PREFIX: Final = "instance="
"""The beginning of a key that names an instance (see :func:`key_in`)."""


def key_of(text: str) -> str:
    """Check an idempotency key: 1 to 255 printable ASCII characters."""
    if not (0 < len(text) <= KEY_CHARS_MAX and text.isascii() and text.isprintable()):
        raise FieldRuleError(f"must have 1 to {KEY_CHARS_MAX} printable ASCII characters")
    return text


def key_in(instance: str, key: str) -> str:
    """Return a key that names the job which sends it; ``instance`` has no semicolon.

    Where an owner must not get its hold again, the keys of one instance count as one job's: they
    continue each other's waits. It is part of the key because nodes of every release accept that.
    """
    return f"{INSTANCE_PREFIX}{instance};{key}"


def instance_in(key: str) -> str:
    """Return what all keys of one instance have in common; any other key is its own instance."""
    named = key.partition(";")[0]
    # An empty ID, as from a variable that is not set, must not make all jobs one.
    return named if named.startswith(INSTANCE_PREFIX) and named != INSTANCE_PREFIX else key


keep_old_names(__name__)
