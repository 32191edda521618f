"""Generates ``gorilla/client/__init__.pyi`` from the table of the client's exports.

The package imports its exports lazily, which type checkers and editors can't follow; they read the
stub instead. ``make generate`` runs this, and a test fails if the stub is out of date::

    python -m tools.exports
"""

from typing import Final

import gorilla.client
from tools.faces import CLIENT, format_source

STUB: Final = CLIENT / "__init__.pyi"
STUB_HEADER: Final = (
    "# Written by `make generate` from gorilla/client/__init__.py: change it there.\n"
)


def generate_stub() -> str:
    """Return the source of a stub that imports every export, and has the same ``__all__``."""
    modules: dict[str, str] = vars(gorilla.client)["_MODULE_BY_NAME"]
    listed: list[str] = vars(gorilla.client)["__all__"]
    lines = [STUB_HEADER]
    for name, module in modules.items():
        # A stub exports a name outside of ``__all__`` only if it is imported ``as`` itself.
        alias = "" if name in listed else f" as {name}"
        lines.append(f"from gorilla.{module} import {name}{alias}")
    lines.append(f"__all__ = {listed}")
    return format_source("\n".join(lines), STUB)


if __name__ == "__main__":
    STUB.write_text(generate_stub(), encoding="utf-8")
