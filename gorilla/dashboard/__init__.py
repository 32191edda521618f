"""The page at ``/``: who holds which lock, and how the cluster is, live."""

import base64
import hashlib
import re
from functools import cache
from importlib.resources import files
from typing import Final

import msgspec

_INLINE: Final = re.compile(r"<(style|script)>(.*?)</\1>", re.DOTALL)


class DashboardPage(msgspec.Struct, frozen=True):
    """A page with everything in it, and the policy that lets nothing else run."""

    html: bytes
    security_policy: str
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
    return DashboardPage(text.encode(), _policy_of(text), _text_of("frame.css"))


def _filled(element: re.Match[str]) -> str:
    """Replace the names of files in an element by their contents."""
    tag, names = element.groups()
    return f"<{tag}>\n{''.join(map(_text_of, names.split()))}</{tag}>"


def _text_of(name: str) -> str:
    return files(__name__).joinpath(name).read_text("utf-8")


def _policy_of(html: str) -> str:
    """Allow the page's own style and script by their digests, and requests to its own node."""
    digests = {name: _digest(source) for name, source in _INLINE.findall(html)}
    return (
        f"default-src 'none'; script-src {digests['script']}; style-src {digests['style']}; "
        "connect-src 'self'; img-src data:; base-uri 'none'; form-action 'none'; "
        "frame-ancestors 'none'"
    )


def _digest(source: str) -> str:
    digest = hashlib.sha256(source.encode()).digest()
    return f"'sha256-{base64.b64encode(digest).decode()}'"
