"""The page at ``/``: who holds which lock, and how the cluster is, live."""

import re
from functools import cache
from importlib.resources import files
from typing import Final

import msgspec

_INLINE: Final = re.compile(r"<(style|script)>(.*?)</\1>", re.DOTALL)


class DashboardPage(msgspec.Struct, frozen=True):
    """A page with everything in it."""

    html: bytes
    frame_style: str


@cache
def dashboard_page(*, has_actions: bool = True) -> DashboardPage:
    """Read the page that is shipped with the program.

    Args:
        has_actions: Whether the page offers to end what others hold.

    """
    text = _INLINE.sub(_filled, _text_of("page.html"))
    if not has_actions:
        text = text.replace("<body>", '<body data-actions="off">', 1)
    return DashboardPage(text.encode(), _text_of("frame.css"))


def _filled(element: re.Match[str]) -> str:
    """Replace the names of files in an element by their contents."""
    tag, names = element.groups()
    return f"<{tag}>\n{''.join(map(_text_of, names.split()))}</{tag}>"


def _text_of(name: str) -> str:
    return files(__name__).joinpath(name).read_text("utf-8")
