"""The dashboard's page: its elements, relative addresses and safe handling of text."""

import re

from gorilla.dashboard import dashboard_page


def _inline(tag: str) -> str:
    found = re.findall(rf"<{tag}>(.*?)</{tag}>", dashboard_page().html.decode(), re.DOTALL)
    assert len(found) == 1
    return str(found[0])


def test_the_script_never_turns_text_into_html():
    script = _inline("script")
    for dangerous in (
        "innerHTML", "outerHTML", "insertAdjacentHTML", "document.write", "eval(", "Function(",
        "DOMParser", "srcdoc", "javascript:", "setAttribute",
    ):  # fmt: skip
        assert dangerous not in script


def test_every_url_is_relative_so_that_the_dashboard_works_under_a_path_prefix():
    html, script = dashboard_page().html.decode(), _inline("script")
    assert set(re.findall(r"""["'`](api/v1/[a-z]+)""", script)) >= {
        "api/v1/access",
        "api/v1/cluster",
        "api/v1/locks",
    }
    assert not re.findall(
        r"""\b(?:ask|askOr|fetch|link|recalled|remembered|withQuery)\(["'`]/""", script
    )
    assert not re.findall(r"""(?:href|src|action)="/""", html)


def test_every_element_that_the_script_names_is_on_the_page():
    html, script = dashboard_page().html.decode(), _inline("script")
    # What a view makes may be missing; the script says so with a question mark.
    named = set(re.findall(r"""byId\("([\w-]+)"\)(?!\?)""", script))
    assert named
    assert all(f'id="{name}"' in html for name in named)
