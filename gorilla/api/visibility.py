"""The filter for every response: it removes the locks that the caller may not see.

It relies on the body types, in which a lock name has the type ``Resource``. So a new route or field
needs no code of its own. Two things can't be filtered afterwards, and are restricted beforehand:
pages and counts (``Caller.visible_prefixes``), and sentences (``Caller.may_see``).
"""

from functools import cache
from typing import Final, TypeVar, get_args

import msgspec
from msgspec import UNSET
from msgspec.structs import FieldInfo, fields, replace

from gorilla.service.access.rights import LockVisibilityCheck
from gorilla.wire.bodies import Resource

S = TypeVar("S", bound=msgspec.Struct)

_LOCK_NAME_ANNOTATION: Final = get_args(Resource)[-1]
"""The annotation that distinguishes lock names from other names."""


def hide_invisible_locks(body: S, may_see: LockVisibilityCheck) -> S:
    """Return ``body`` without the list items that name a lock hidden from the caller.

    The body's own lock is never removed: the caller named it in the request.
    """
    changes: dict[str, object] = {}
    for field in _nested_fields_with_lock_names(type(body)):
        value = shown = getattr(body, field.name)
        if isinstance(value, msgspec.Struct):
            shown = hide_invisible_locks(value, may_see)
        elif isinstance(value, tuple):
            shown = tuple(
                hide_invisible_locks(item, may_see) if isinstance(item, msgspec.Struct) else item
                for item in value
                if _is_item_visible(item, may_see)
            )
        if shown != value:
            changes[field.name] = UNSET if not shown and field.default is UNSET else shown
    return replace(body, **changes) if changes else body


def _is_item_visible(item: str | msgspec.Struct, may_see: LockVisibilityCheck) -> bool:
    if isinstance(item, str):
        return may_see(item)
    values = (getattr(item, field.name) for field in _fields_with_lock_names(type(item)))
    return all(may_see(value) for value in values if isinstance(value, str))


@cache
def _fields_with_lock_names(struct_type: type[msgspec.Struct]) -> tuple[FieldInfo, ...]:
    return tuple(field for field in fields(struct_type) if _contains_lock_names(field.type))


@cache
def _nested_fields_with_lock_names(struct_type: type[msgspec.Struct]) -> tuple[FieldInfo, ...]:
    """Return the fields that can contain lock names, except plain ``Resource`` fields."""
    return tuple(field for field in _fields_with_lock_names(struct_type) if field.type != Resource)


def _contains_lock_names(annotation: object) -> bool:
    if isinstance(annotation, type) and issubclass(annotation, msgspec.Struct):
        return bool(_fields_with_lock_names(annotation))
    return annotation is _LOCK_NAME_ANNOTATION or any(
        map(_contains_lock_names, get_args(annotation))
    )
