"""The base class and the field types that all replicated structs share."""

from typing import Annotated, ClassVar, NamedTuple

import msgspec

from gorilla.domain import limits
from gorilla.domain.holders import INSTANCE_CHARS


class ReplicatedStruct(
    msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, gc=False
):
    """A value stored in the log, in a snapshot or in the running digest.

    Fields are encoded by position, so new ones are appended with a default and never reordered. A
    node that doesn't know a field refuses the bytes: if it ignored the field, its state would
    differ from that of other nodes.
    """

    feature_level: ClassVar[int] = 1
    """For a command: the lowest cluster version at which it may be written."""

    def find_inconsistency(self) -> str | None:
        """For a command: return a validation error that involves several fields, or None."""
        return None


class InclusiveBounds(NamedTuple):
    """In ``Annotated``: the inclusive bounds of a number or a length, checked before proposing.

    This is not ``msgspec.Meta``, because an entry that is already in the log must be decoded
    whatever its values.
    """

    minimum: int
    maximum: int | None = None


LockName = Annotated[str, InclusiveBounds(1, limits.LOCK_NAME_CHARS_MAX)]
LockNameOrEmpty = Annotated[str, InclusiveBounds(0, limits.LOCK_NAME_CHARS_MAX)]
RequestedLocks = Annotated[tuple[LockName, ...], InclusiveBounds(1, limits.LOCKS_PER_COMMAND_MAX)]
Name = LockName
"""The name of an owner, a member or an access token in a list."""
Prefix = LockNameOrEmpty
Holder = Annotated[str, InclusiveBounds(1, limits.HOLDER_CHARS_MAX + 1 + INSTANCE_CHARS)]
Operator = Annotated[str, InclusiveBounds(0, limits.HOLDER_CHARS_MAX)]
Identity = Annotated[str, InclusiveBounds(1, limits.IDENTITY_CHARS_MAX)]
Secret = Annotated[str, InclusiveBounds(1, limits.SECRET_CHARS_MAX)]
SecretOrEmpty = Annotated[str, InclusiveBounds(0, limits.SECRET_CHARS_MAX)]
Reason = Annotated[str, InclusiveBounds(0, limits.REASON_CHARS_MAX)]
Label = Annotated[str, InclusiveBounds(0, limits.LABEL_CHARS_MAX)]
Metadata = Annotated[bytes, InclusiveBounds(0, limits.METADATA_BYTES_MAX)]
TtlMs = Annotated[int, InclusiveBounds(1, limits.TTL_MS_MAX)]
DurationMs = Annotated[int, InclusiveBounds(0, limits.TTL_MS_MAX)]
WaitMs = Annotated[int, InclusiveBounds(0, limits.WAIT_MS_MAX)]
Slots = Annotated[int, InclusiveBounds(0, limits.SLOTS_MAX)]
