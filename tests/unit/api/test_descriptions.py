"""The string below a field describes that field in the API document."""

import importlib.util
import sys
from pathlib import Path
from types import ModuleType

import pytest

from gorilla.api.document.descriptions import read_field_descriptions
from gorilla.api.document.openapi import build_openapi_document
from gorilla.api.routes.locks import LockRoutes

SOURCE = '''
class Base:
    """Not a field."""

    wrapped: int
    """First line,
    second line."""
    bare: int
    redeclared: int
    """Only for the base."""


class Derived(Base):
    redeclared: str
    own: int = 0
    """Its own."""
'''


def import_source(path: Path, monkeypatch: pytest.MonkeyPatch) -> ModuleType:
    path.write_text(SOURCE)
    spec = importlib.util.spec_from_file_location(f"gorilla.{path.stem}", path)
    assert spec is not None
    assert spec.loader is not None
    module = importlib.util.module_from_spec(spec)
    monkeypatch.setitem(sys.modules, spec.name, module)
    spec.loader.exec_module(module)
    return module


def test_descriptions_are_unwrapped_and_inherited_unless_the_field_is_redeclared(
    tmp_path, monkeypatch
):
    module = import_source(tmp_path / "with_source.py", monkeypatch)

    assert read_field_descriptions(module.Derived) == {
        "wrapped": "First line, second line.",
        "own": "Its own.",
    }


def test_a_module_without_its_source_file_has_no_descriptions(tmp_path, monkeypatch):
    path = tmp_path / "without_source.py"
    module = import_source(path, monkeypatch)
    path.unlink()

    assert read_field_descriptions(module.Derived) == {}


def test_a_field_description_overrides_that_of_its_type_in_the_document():
    document = build_openapi_document(LockRoutes.declared_routes(), "1.2.3")

    properties = document["components"]["schemas"]["LockBody"]["properties"]
    assert properties["limit"]["description"].endswith("only if above 1.")
    assert properties["onceFor"]["description"].startswith("The run-once label of the hold")
    assert properties["resource"]["description"] == "The name of the lock."
