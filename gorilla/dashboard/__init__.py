"""The dashboard at ``/``: a live view of the held locks and the cluster's health."""

import re
from functools import cache
from importlib.resources import files
from typing import Final

import msgspec

_INLINE_ELEMENT_PATTERN: Final = re.compile(r"<(style|script)>(.*?)</\1>", re.DOTALL)


class DashboardPage(msgspec.Struct, frozen=True):
    """The dashboard's HTML, with scripts and styles inlined, and the CSS that other pages share."""

    html: bytes
    frame_style: str


@cache
def dashboard_page(*, has_actions: bool = True) -> DashboardPage:
    """Assemble the dashboard from the files that are shipped with the package.

    Args:
        has_actions: Whether the page offers actions, such as breaking another holder's lock.

    """
    text = _INLINE_ELEMENT_PATTERN.sub(_inline_files, _read_asset("page.html"))
    if not has_actions:
        text = text.replace("<body>", '<body data-actions="off">', 1)
    return DashboardPage(text.encode(), _read_asset("frame.css"))


def _inline_files(element: re.Match[str]) -> str:
    """Replace the file names in a ``<style>`` or ``<script>`` element with the files' contents."""
    tag, names = element.groups()
    return f"<{tag}>\n{''.join(map(_read_asset, names.split()))}</{tag}>"


def _read_asset(name: str) -> str:
    return files(__name__).joinpath(name).read_text("utf-8")
