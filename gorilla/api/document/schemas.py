"""Simplifies JSON schemas for code generators, without changing their meaning.

Each rule here solves a problem of a real generator; gorilla/DESIGN.md lists them.
"""

from collections.abc import Mapping
from typing import Any, Final

import msgspec

from gorilla.wire.bodies import LockMode
from gorilla.wire.history import EntryBody
from gorilla.wire.lock_requests import RequestedSeconds, WaitSeconds

Schema = dict[str, Any]

REFERENCE_TEMPLATE: Final = "#/components/schemas/{name}"
"""The template of a ``$ref`` to a named schema."""

INT32_MAX: Final = (1 << 31) - 1

_ANNOTATION_KEYWORDS: Final = ("description", "examples", "default")
"""Annotation keywords, which describe a value and don't affect validation."""

_JSON_TYPES: Final[dict[type, str]] = {str: "string", bool: "boolean", int: "integer"}


def simplify_schema(schema: Schema) -> Schema:
    """Return an equivalent schema in the form that code generators handle best."""
    simplified = {name: _simplify_keyword_value(name, value) for name, value in schema.items()}
    if simplified.get("type") == "array":
        simplified.setdefault("items", {})
    for change in (_merge_number_types, _use_one_of_if_tagged, _add_enum_type, _add_number_format):
        simplified = change(simplified)
    return simplified


def extract_shared_schemas(schemas: Mapping[str, Schema]) -> dict[str, Schema]:
    """Replace widely used inline schemas by references, and add them as named components."""
    found = {name: _reference_shared_schemas(schema) for name, schema in schemas.items()}
    return {**found, **{name: dict(schema) for name, schema in _SHARED_SCHEMAS.items()}}


def _simplify_keyword_value(name: str, value: object) -> object:
    if name == "properties" and isinstance(value, dict):
        return {each: simplify_schema(schema) for each, schema in value.items()}
    if name in {"items", "additionalProperties", "not", "if", "then"} and isinstance(value, dict):
        return simplify_schema(value)
    if name in {"anyOf", "oneOf", "allOf"} and isinstance(value, list):
        return [simplify_schema(schema) for schema in value]
    return value


def _merge_number_types(schema: Schema) -> Schema:
    """Drop ``integer`` from an ``anyOf`` that has ``number``; unwrap a single alternative."""
    choices = schema.get("anyOf", [])
    if any(choice.get("type") == "number" for choice in choices):
        choices = [choice for choice in choices if choice.get("type") != "integer"]
        schema = {**schema, "anyOf": choices}
    if len(choices) == 1:
        about = {name: value for name, value in schema.items() if name != "anyOf"}
        return {**choices[0], **about}
    return schema


def _use_one_of_if_tagged(schema: Schema) -> Schema:
    """Replace ``anyOf`` by ``oneOf`` if a discriminator selects exactly one alternative."""
    if "discriminator" not in schema or "anyOf" not in schema:
        return schema
    return {"oneOf" if name == "anyOf" else name: value for name, value in schema.items()}


def _add_enum_type(schema: Schema) -> Schema:
    """Add the type to an enum; an enum with one value becomes a constant."""
    words = schema.get("enum")
    if not words:
        return schema
    simplified = {"type": _JSON_TYPES[type(words[0])], **schema}
    if len(words) == 1:
        simplified["const"] = simplified.pop("enum")[0]
    return simplified


def _add_number_format(schema: Schema) -> Schema:
    """Add a format to large numbers: without it, generators assume 32 bits."""
    if schema.get("type") == "number":
        return {"format": "double", **schema}
    if schema.get("type") == "integer" and schema.get("maximum", INT32_MAX + 1) > INT32_MAX:
        return {"format": "int64", **schema}
    return schema


def _reference_shared_schemas(schema: Schema) -> Schema:
    """Replace inline copies of the shared schemas by references."""
    about = {name: value for name, value in schema.items() if name in _ANNOTATION_KEYWORDS}
    rest = {name: value for name, value in schema.items() if name not in _ANNOTATION_KEYWORDS}
    for name, shape in _UNANNOTATED_SHARED_SCHEMAS.items():
        if rest == shape:
            return {"$ref": REFERENCE_TEMPLATE.format(name=name), **about}
    return {name: _reference_shared_schemas_in_value(value) for name, value in schema.items()}


def _reference_shared_schemas_in_value(value: object) -> object:
    if isinstance(value, list):
        return [_reference_shared_schemas_in_value(each) for each in value]
    return _reference_shared_schemas(value) if isinstance(value, dict) else value


def _build_named_schema(name: str, shape: object) -> Schema:
    (schema,), _ = msgspec.json.schema_components([shape], ref_template=REFERENCE_TEMPLATE)
    return {"title": name, **simplify_schema(schema)}


_SHARED_SCHEMAS: Final[dict[str, Schema]] = {
    name: _build_named_schema(name, shape)
    for name, shape in {
        "AskedSeconds": RequestedSeconds,
        "AskedWait": WaitSeconds,
        "EntryBody": EntryBody,
        "Mode": LockMode,
    }.items()
}
_UNANNOTATED_SHARED_SCHEMAS: Final[dict[str, Schema]] = {
    name: {
        key: value for key, value in schema.items() if key not in {"title", *_ANNOTATION_KEYWORDS}
    }
    for name, schema in _SHARED_SCHEMAS.items()
}
