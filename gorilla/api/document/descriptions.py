"""Reads field descriptions from attribute docstrings, the strings below the fields.

Python discards these strings, so they are read from the source files. A node does that once, at
startup, when it builds the API document.
"""

import ast
import inspect
import sys
from functools import cache
from itertools import pairwise


def read_field_descriptions(struct: type) -> dict[str, str]:
    """Return the description of each documented field, including inherited fields.

    A field that is declared again without a description does not inherit one.
    """
    descriptions: dict[str, str] = {}
    for base in reversed(struct.__mro__):
        if base.__module__.startswith("gorilla."):
            descriptions |= _read_module(base.__module__).get(base.__name__, {})
    return {name: text for name, text in descriptions.items() if text}


@cache
def _read_module(module_name: str) -> dict[str, dict[str, str]]:
    """Return the descriptions in a module, by class and field."""
    try:
        source = inspect.getsource(sys.modules[module_name])
    except OSError:  # installed as bytecode only, which must not keep a node from starting
        return {}
    return {
        definition.name: {
            ast.unparse(field.target): _string_literal(below)
            for field, below in pairwise([*definition.body, None])
            if isinstance(field, ast.AnnAssign)
        }
        for definition in ast.parse(source).body
        if isinstance(definition, ast.ClassDef)
    }


def _string_literal(statement: ast.stmt | None) -> str:
    """Return the text of a bare string statement as one line, or "" for any other statement."""
    if isinstance(statement, ast.Expr) and isinstance(statement.value, ast.Constant):
        return " ".join(str(statement.value.value).split())
    return ""
