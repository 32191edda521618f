"""Extracts the code blocks from pages of ``docs``, by language and heading."""

import re
from dataclasses import dataclass

from tests.support.tree import ROOT

_PIECE = re.compile(
    r"^(?:#+ (?P<heading>[^\n]+)"
    r"|```(?P<language>\w+)\n(?P<code>.*?)```(?:\n\n```text\n(?P<output>.*?)```)?)$",
    re.DOTALL | re.MULTILINE,
)
_FILE = re.compile(r"(?:#|//) ([\w-]+\.(?:py|mjs|go))\n")


@dataclass(frozen=True)
class Block:
    """A code block, with its heading and the output shown below it."""

    heading: str
    language: str
    code: str
    output: str

    @property
    def file(self) -> str | None:
        """The name in a first line like ``# worker.py``, under which a reader saves the block."""
        named = _FILE.match(self.code)
        return named[1] if named else None


def text_of(page: str) -> str:
    return (ROOT / "docs" / f"{page}.md").read_text(encoding="utf-8")


def blocks_of(page: str, *languages: str) -> list[Block]:
    """Return the blocks of ``docs/<page>.md`` in these languages, in their order."""
    heading, found = "", []
    for piece in _PIECE.finditer(text_of(page)):
        heading = piece["heading"] or heading
        if piece["language"] in languages:
            found.append(Block(heading, piece["language"], piece["code"], piece["output"] or ""))
    return found


def examples_of(page: str) -> list[Block]:
    """Return the blocks that a page's reader runs or saves, after any linked shell functions."""
    functions = blocks_of("quickstart", "sh")[:1] if "#set-up-the-shell" in text_of(page) else []
    blocks = functions + blocks_of(page, "sh", "python", "js")
    return [block for block in blocks if block.language != "js" or block.file]


def pages_in(folder: str) -> list[str]:
    return sorted(f"{folder}/{page.stem}" for page in (ROOT / "docs" / folder).glob("*.md"))
