"""The options that all replicated structs share."""

import msgspec


class Record(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, gc=False):
    """A value of the log, of a snapshot or of the running digest.

    Fields are encoded by position, so new ones are appended with a default and never reordered. A
    node that doesn't know a field refuses the bytes: if it ignored the field, its state would
    differ from that of other nodes.
    """
