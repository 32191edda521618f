"""The page at ``/docs``: the API description as readable HTML."""

import base64
import hashlib
import re
from collections.abc import Iterator, Sequence
from html import escape
from typing import Any, Final
from urllib.parse import quote, urlencode

import msgspec

from gorilla.shell import quoted

_STYLE: Final = """
:root{color-scheme:light dark;--line:#8884;--soft:#8882;--key:#0a66c2;background:#fff;color:#1b1f24}
@media(prefers-color-scheme:dark){:root{--key:#79b8ff;background:#14171a;color:#e6e9ec}}
body{font:15px/1.5 system-ui,sans-serif;max-width:60rem;margin:0 auto;padding:1rem}
h1{margin:.5rem 0}h2{margin-top:2.5rem;border-bottom:1px solid var(--line)}
details{border:1px solid var(--line);border-radius:6px;margin:.5rem 0;padding:.4rem .8rem}
summary{cursor:pointer}summary code{font-size:1rem;overflow-wrap:anywhere}
.method{display:inline-block;min-width:4.5rem;font-weight:700;color:var(--key)}
code,pre{font:13px/1.45 ui-monospace,monospace}
pre{background:var(--soft);padding:.6rem;border-radius:6px;overflow:auto}
table{border-collapse:collapse;width:100%;margin:.6rem 0}
td,th{border-bottom:1px solid var(--line);padding:.25rem .5rem .25rem 0;text-align:left;
vertical-align:top}
td:last-child,pre{overflow-wrap:anywhere}pre{white-space:pre-wrap}a{color:var(--key)}
@media(max-width:40rem){
tr{display:block;border-bottom:1px solid var(--line);padding:.25rem 0}
th{border:0}th+th{display:none}
td{display:inline-block;border:0;padding:0 .7rem 0 0}td:last-child{display:block}}
"""

_SCRIPT: Final = """
document.querySelector("#address").textContent = new URL(".", location).href.replace(/\\/$/, "");
"""
"""Puts the address of the node into the examples. Behind a proxy, only the browser knows it."""

_SECRETS: Final = {"token": "$TOKEN", "group": "$GROUP", "session": "$SESSION"}
"""Parameters of the path that only an earlier answer has, as variables of a shell."""

_QUERY: Final = {"reason": "it hangs", "prefix": "deploy/", "q": "shop"}
"""Examples for the parameters that a query must have."""

_VARIABLES: Final = """G=<span id="address">http://127.0.0.1:4000</span>
AUTH="Authorization:${GORILLA_TOKEN:+ Bearer $GORILLA_TOKEN}"  # your access token, if you need one
TOKEN=…    # from the answer to an acquire
GROUP=…    # from the answer to an acquire of several locks
SESSION=…  # the id from the answer to the opening of a session"""

_CODE: Final = re.compile(r"`([^`]+)`")
_EACH_PROBLEM: Final = re.compile(r" (?=`\w+`: )")


def _digest(source: str) -> str:
    """Return what allows a script or a style with this text in a security policy."""
    digest = base64.b64encode(hashlib.sha256(source.encode()).digest()).decode()
    return f"'sha256-{digest}'"


SECURITY_POLICY: Final = (
    f"default-src 'none'; script-src {_digest(_SCRIPT)}; style-src {_digest(_STYLE)}; "
    "base-uri 'none'; form-action 'none'; frame-ancestors 'none'"
)


def docs_page(document: dict[str, Any], first: Sequence[str]) -> str:
    """Render an OpenAPI document as a whole page, beginning with the operations ``first``."""
    info = document["info"]
    parts = [
        '<!doctype html><html lang="en"><head><meta charset="utf-8">',
        '<meta name="viewport" content="width=device-width,initial-scale=1">',
        f"<title>{escape(info['title'])}</title><style>{_STYLE}</style></head><body><main>",
        f"<h1>{escape(info['title'])} <small>{escape(info['version'])}</small></h1>",
        f"<p>{escape(info['description'])}</p>",
        '<p><a href="./">The locks of this cluster</a> · <a href="openapi.json">This document for '
        "programs</a></p>",
        f"<p>The examples use these variables:</p><pre>{_VARIABLES}</pre>",
        "<p>Where access is enforced, set <code>GORILLA_TOKEN</code> first.</p>",
    ]
    calls = list(_calls(document))
    everyday = [call for name in first for call in calls if call[2]["operationId"] == name]
    parts += ["<h2>Everyday calls</h2>", *(_operation(*call, document) for call in everyday)]
    for tag in document["tags"]:
        parts.append(f"<h2>{escape(tag['name'])}</h2><p>{escape(tag['description'])}</p>")
        parts += [
            _operation(*call, document)
            for call in calls
            if tag["name"] in call[2]["tags"] and call not in everyday
        ]
    parts += [_problems(document["x-problems"]), f"</main><script>{_SCRIPT}</script></body></html>"]
    return "".join(parts)


def _calls(document: dict[str, Any]) -> Iterator[tuple[str, str, dict[str, Any]]]:
    """Yield the method, the path and the description of every call."""
    for path, methods in document["paths"].items():
        for method, operation in methods.items():
            yield method, path, operation


def _operation(method: str, path: str, operation: dict[str, Any], document: dict[str, Any]) -> str:
    fields = [
        (f"<code>{escape(name)}</code>", escape(place), escape(kind), _prose(meaning))
        for name, place, kind, meaning in _fields(operation, document)
    ]
    answer_fields = [
        (f"<code>{escape(name)}</code>", escape(kind), _prose(meaning))
        for name, kind, meaning in _answer_fields(operation, document)
    ]
    answers = [
        (escape(status), "<br>".join(map(_prose, _EACH_PROBLEM.split(answer["description"]))))
        for status, answer in operation["responses"].items()
    ]
    return (
        f'<details><summary><span class="method">{escape(method.upper())}</span> '
        f"<code>{escape(path)}</code> {escape(operation['summary'])}</summary>"
        f"<p>{_prose(operation['description'])}</p>"
        f'<pre class="curl">{escape(_curl(method, path, operation))}</pre>'
        + _table(("Field", "In", "Type", "Meaning"), fields)
        + _table(("Field of the answer", "Type", "Meaning"), answer_fields)
        + _table(("Status", "Meaning"), answers)
        + "</details>"
    )


def _table(heads: Sequence[str], rows: Sequence[Sequence[str]]) -> str:
    """Return a table of cells that are HTML already; nothing without rows."""
    if not rows:
        return ""
    head = "".join(f'<th scope="col">{escape(one)}</th>' for one in heads)
    body = "".join(f"<tr><td>{'</td><td>'.join(cells)}</td></tr>" for cells in rows)
    return f"<table><tr>{head}</tr>{body}</table>"


def _prose(text: str) -> str:
    """Return a text as HTML, with its code as such."""
    return _CODE.sub(r"<code>\1</code>", escape(text))


def _curl(method: str, path: str, operation: dict[str, Any]) -> str:
    """Return a command that sends an example of the call."""
    query = {}
    for parameter in operation.get("parameters", ()):
        name = parameter["name"]
        if parameter["in"] == "path":
            value = _SECRETS.get(name) or quote(str(parameter["example"]), safe="")
            path = path.replace(f"{{{name}}}", value)
        elif parameter["in"] == "query" and parameter["required"]:
            query[name] = _QUERY.get(name, "…")
    words = ["curl"] if method == "get" else ["curl", "-X", method.upper()]
    words.append(f'"$G{path}{"?" if query else ""}{urlencode(query)}"')
    if "security" not in operation:
        words.append('-H "$AUTH"')
    if "requestBody" in operation:
        example = operation["requestBody"]["content"]["application/json"]["example"]
        body = quoted(msgspec.json.encode(example).decode())
        words += ["-H 'Content-Type: application/json'", f"\\\n    -d {body}"]
    return " ".join(words)


def _fields(
    operation: dict[str, Any], document: dict[str, Any]
) -> Iterator[tuple[str, str, str, str]]:
    """Yield what a call takes: its name, its place, its type, and what it means."""
    for parameter in operation.get("parameters", ()):
        kind = _kind(parameter["schema"], document, is_required=parameter["required"])
        yield parameter["name"], parameter["in"], kind, parameter["description"]
    if "requestBody" in operation:
        body = _resolved(
            operation["requestBody"]["content"]["application/json"]["schema"], document
        )
        for name, schema in body.get("properties", {}).items():
            kind = _kind(schema, document, is_required=name in body.get("required", ()))
            yield name, "body", kind, _meaning(schema, document)


def _answer_fields(
    operation: dict[str, Any], document: dict[str, Any]
) -> Iterator[tuple[str, str, str]]:
    """Yield what the answer has if the call succeeds: the name, the type, and what it means."""
    success = next(answer for status, answer in operation["responses"].items() if status < "300")
    content = success.get("content", {}).get("application/json", {"schema": {}})
    for name, schema in _resolved(content["schema"], document).get("properties", {}).items():
        yield name, _kind(schema, document, is_required=False), _meaning(schema, document)


def _meaning(schema: dict[str, Any], document: dict[str, Any]) -> str:
    """Return the description that is nearest to a field."""
    for one in (schema, *schema.get("anyOf", ())):
        found = one if "description" in one else _resolved(one, document)
        if "description" in found:
            return str(found["description"])
        if "items" in found:
            return f"Each: {_meaning(found['items'], document)}"
    return ""


def _kind(schema: dict[str, Any], document: dict[str, Any], *, is_required: bool) -> str:
    """Return the type in words, such as "number, required"."""
    found = _resolved(schema, document)
    choices = [_resolved(each, document) for each in found.get("anyOf", (found,))]
    types = [str(each["type"]) for each in choices if each.get("type", "null") != "null"]
    if "enum" in found:
        types = [" | ".join(map(str, found["enum"]))]
    kind = " or ".join(dict.fromkeys(types)) or "any"
    return f"{kind}, required" if is_required else kind


def _resolved(schema: dict[str, Any], document: dict[str, Any]) -> dict[str, Any]:
    """Return a schema itself, where there is only a reference to it."""
    while "$ref" in schema:
        schema = document["components"]["schemas"][schema["$ref"].rpartition("/")[2]]
    return schema


def _problems(problems: list[dict[str, Any]]) -> str:
    rows = [
        (
            f'<code id="{escape(row["code"])}">{escape(row["code"])}</code>',
            str(row["status"]),
            escape(row["detail"]),
        )
        for row in problems
    ]
    return f"<h2>Problem codes</h2>{_table(('Code', 'Status', 'Meaning'), rows)}"
