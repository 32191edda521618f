"""Validation of commands before they enter the log.

A command declares its limits in its field types (``structs.InclusiveBounds``), and rules that
involve several fields in ``find_inconsistency``. This module derives decoders that enforce the
limits, which is many times faster than checking each field in Python.
"""

import re
from collections.abc import Callable, Mapping
from functools import reduce
from operator import or_
from types import GenericAlias, UnionType
from typing import Annotated, Final, Union, cast, get_args, get_origin

import msgspec
from msgspec import Meta

from gorilla.domain.commands import (
    Acquire,
    Batch,
    ClaimTurn,
    Command,
    IdempotentCommand,
    Release,
    Renew,
    UnkeyedCommand,
)
from gorilla.domain.structs import DurationMs, ReplicatedStruct, TtlMs


def _add_limit_checks(hint: object, substitutes: Mapping[object, object]) -> object:
    """Return a type with the same encoding as ``hint`` that decodes only within the limits.

    A type that is a key of ``substitutes`` is replaced by its value, wherever it occurs.
    """
    if hint in substitutes:
        return substitutes[hint]
    origin, parts = get_origin(hint), get_args(hint)
    if origin is Annotated:
        base, (low, high) = parts
        meta = Meta(ge=low, le=high) if base is int else Meta(min_length=low, max_length=high)
        return Annotated[_add_limit_checks(base, substitutes), meta]
    if origin in {Union, UnionType}:
        return reduce(or_, (_add_limit_checks(part, substitutes) for part in parts))
    if origin is tuple:
        return GenericAlias(tuple, tuple(_add_limit_checks(part, substitutes) for part in parts))
    if not (isinstance(hint, type) and issubclass(hint, ReplicatedStruct)):
        return hint
    fields = [
        (field.name, cast("type", _add_limit_checks(field.type, substitutes)))
        for field in msgspec.structs.fields(hint)
    ]
    tag = hint.__struct_config__.tag
    return msgspec.defstruct(hint.__name__, fields, bases=(ReplicatedStruct,), tag=tag, frozen=True)


def _make_decoders(
    command_types: object,
) -> tuple[Callable[[bytes], object], Callable[[bytes], Batch]]:
    """Return command and batch decoders for ``command_types``, with or without idempotency key."""
    command = or_(
        command_types, _add_limit_checks(IdempotentCommand, {UnkeyedCommand: command_types})
    )
    batch = _add_limit_checks(Batch, {Command: command})
    return msgspec.msgpack.Decoder(command).decode, msgspec.msgpack.Decoder(batch).decode


_encode: Final = msgspec.msgpack.Encoder().encode
_decode_command, _decode_batch = _make_decoders(_add_limit_checks(UnkeyedCommand, {}))
# An acquire with a ttl can't be inconsistent, so these decoders are a complete validation.
_decode_plain_command, _decode_plain_batch = _make_decoders(
    _add_limit_checks(
        Acquire | Release | Renew | ClaimTurn, {DurationMs: _add_limit_checks(TtlMs, {})}
    )
)


def is_plain_batch(data: bytes) -> bool:
    """Return whether an encoded batch is valid and has only plain commands.

    The *plain* commands are those of almost every request: an acquire with a ttl, a release, a
    renewal and a claim. Every cluster version has them.
    """
    try:
        _decode_plain_batch(data)
    except (ValueError, RecursionError):
        return False
    return True


def count_plain_commands(data: bytes) -> int | None:
    """Return the number of commands in an encoded batch; None unless :func:`is_plain_batch`."""
    try:
        return len(_decode_plain_batch(data).commands)
    except (ValueError, RecursionError):
        return None


def find_validation_error(value: Command | Batch) -> str | None:
    """Return the validation error of a command or a batch, or None if it may be proposed."""
    try:
        _decode_plain_command(_encode(value))
    except (ValueError, OverflowError):
        return _find_exceeded_limit(value) or value.find_inconsistency()
    return None


def _find_exceeded_limit(value: Command | Batch) -> str | None:
    decode = _decode_batch if isinstance(value, Batch) else _decode_command
    try:
        decode(_encode(value))
    except (ValueError, OverflowError) as error:
        message, _, path = str(error).partition(" - at ")
        return f"{_resolve_field_path(value, path)}: {message}"
    return None


def _resolve_field_path(value: object, path: str) -> str:
    """Translate the positions in a decoder's error, such as ``$[3]``, to ``Acquire.ttl_ms``."""
    name = type(value).__name__
    for position in map(int, re.findall(r"\d+", path)):
        if isinstance(value, ReplicatedStruct):
            is_tagged = value.__struct_config__.tag is not None
            if is_tagged and position == 0:
                break
            field = value.__struct_fields__[position - is_tagged]
            name, value = f"{name}.{field}", getattr(value, field)
        elif isinstance(value, tuple | list):
            name, value = f"{name}[{position}]", value[position]
    return name
