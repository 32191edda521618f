"""The page at ``/docs``: the API description as readable HTML."""

import re
from collections.abc import Iterator, Sequence
from html import escape
from typing import Any, Final
from urllib.parse import quote, urlencode

import msgspec

from gorilla.text.shell import shell_quote

_PAGE_CSS: Final = """
h1{font-size:20px;line-height:28px}
h2{font-size:17px;margin:36px 0 8px}h3{font-size:14px;margin:20px 0 4px}
p{margin:8px 0;max-width:48rem}
main a{text-decoration:underline}
details{border-top:1px solid var(--line);padding:8px 0}
summary{cursor:pointer}summary code{overflow-wrap:anywhere;margin-right:8px}
.method{display:inline-block;min-width:4.2rem;font-weight:650;color:var(--soft)}
code,pre{font:13px/1.45 ui-monospace,monospace}
pre{background:var(--sunk);padding:10px;border-radius:7px;margin:8px 0;white-space:pre-wrap}
.command{position:relative}.command pre{padding-right:72px}
.command button{position:absolute;top:6px;right:6px;font:inherit;font-size:12px;padding:2px 8px;
color:var(--soft);background:var(--card);border:1px solid var(--firm);border-radius:6px}
table{border-collapse:collapse;width:100%;margin:12px 0}
td,th{border-bottom:1px solid var(--line);padding:4px 8px 4px 0;text-align:left;vertical-align:top}
th{color:var(--dim);font-size:12px;font-weight:400}
td:last-child,pre{overflow-wrap:anywhere}
@media(max-width:40rem){
tr{display:block;border-bottom:1px solid var(--line);padding:4px 0}
th{border:0}th+th{display:none}
td{display:inline-block;border:0;padding:0 12px 0 0}td:last-child{display:block}}
"""

_PAGE_JAVASCRIPT: Final = """
document.querySelector("#address").textContent = new URL(".", location).href.replace(/\\/$/, "");
for (const button of document.querySelectorAll(".command button")) {
  button.addEventListener("click", () => {
    getSelection().selectAllChildren(button.previousSibling);
    button.textContent = document.execCommand("copy") ? "Copied" : "Selected";
    setTimeout(() => (button.textContent = "Copy"), 2000);
  });
}
for (const summary of document.querySelectorAll("summary")) {
  summary.addEventListener("click", () => history.replaceState(0, "", "#" + summary.parentNode.id));
}
const open = () => document.querySelector("details:target")?.setAttribute("open", "");
addEventListener("hashchange", open);
addEventListener("load", open);
"""
"""The page's JavaScript. It puts the node's address into the examples (behind a proxy, only the
browser has it), implements the copy buttons (``navigator.clipboard`` is missing over plain HTTP),
and stores the expanded call in the URL fragment."""

_SHELL_VARIABLES_BY_PATH_PARAMETER: Final = {
    "token": "TOKEN",
    "group": "GROUP",
    "session": "SESSION",
}
"""Path parameters that come from an earlier response, and their shell variables."""

_QUERY_EXAMPLES: Final = {"reason": "it hangs", "prefix": "deploy/", "q": "shop"}
"""Example values for required query parameters."""

_HEADER_EXAMPLES: Final = {"leaveJob": ("-H 'Gorilla-Machine: web-1'",)}
"""Options of curl for the headers that an operation's example body needs."""

_SHELL_SETUP: Final = r"""G=<span id="address">http://127.0.0.1:4000</span>
AUTH="Authorization:${GORILLA_TOKEN:+ Bearer $GORILLA_TOKEN}"
field() { a=$(cat); printf '%s\n' "$a" &gt;&amp;2
  printf %s "$a" | sed -n "s/.*\"$1\":\"\([^\"]*\)\".*/\1/p"; }"""

_TUTORIAL_STEPS: Final = {
    "acquireLock": (
        "Acquire the lock",
        "The response has a `token`, the secret for your hold. If another owner holds the "
        "lock, the response is 409 `lock_held`, and names the holder.",
    ),
    "extendLock": (
        "Extend it before it expires",
        "**Extending replaces the token.** The old one no longer works, so keep the new one.",
    ),
    "releaseLock": ("Release it", "Use the latest token. The response is 204, without a body."),
}

_CODE_SPAN_PATTERN: Final = re.compile(r"`([^`]+)`")
_BOLD_PATTERN: Final = re.compile(r"\*\*([^*]+)\*\*")
_PROBLEM_SEPARATOR: Final = re.compile(r" (?=`\w+`: )")


def render_docs_page(
    document: dict[str, Any], first_operation_ids: Sequence[str], frame_style: str
) -> bytes:
    """Render an OpenAPI document as a complete HTML page.

    Args:
        document: The document.
        first_operation_ids: The ids of the operations to show first.
        frame_style: The colours and the header of the page at ``/``, as CSS.

    """
    info, style = document["info"], frame_style + _PAGE_CSS
    introduction, *rules = info["description"].split("\n\n")
    calls = {call[2]["operationId"]: call for call in _iter_operations(document)}
    parts = [
        '<!doctype html><html lang="en"><head><meta charset="utf-8">',
        '<meta name="viewport" content="width=device-width,initial-scale=1">',
        f"<title>API · {escape(info['title'])}</title><style>{style}</style></head><body>",
        f'<header><div class="wide"><a class="cluster" href="./">{escape(info["title"])}</a><nav>',
        '<a href="./">Locks</a><a href="docs" aria-current="page">API</a>',
        '<a href="openapi.json">OpenAPI</a></nav></div></header><main class="wide">',
        f"<h1>The API of {escape(info['title'])} {escape(info['version'])}</h1>",
        f"<p>{escape(introduction)}</p><h2>Try it</h2>",
        "<p>Paste this into a shell first; all examples use it. <code>field</code> prints a "
        "response and extracts one value from it. Where access is enforced, set "
        "<code>GORILLA_TOKEN</code> first.</p>",
        _render_command(_SHELL_SETUP),
    ]
    for number, (name, (title, text)) in enumerate(_TUTORIAL_STEPS.items(), 1):
        parts += [
            f"<h3>{number}. {title}</h3><p>{_render_prose(text)}</p>",
            _render_example(*calls[name]),
        ]
    parts += [
        "<h2>Everyday calls</h2>",
        *(_render_operation(*calls[name], document) for name in first_operation_ids),
    ]
    for tag in document["tags"]:
        title = escape(tag["name"].capitalize())
        parts.append(f"<h2>{title}</h2><p>{escape(tag['description'])}</p>")
        parts += [
            _render_operation(*call, document)
            for name, call in calls.items()
            if tag["name"] in call[2]["tags"] and name not in first_operation_ids
        ]
    parts += ["<h2>For all calls</h2>", *(f"<p>{escape(rule)}</p>" for rule in rules)]
    parts += [
        _render_problem_codes(document["x-problems"]),
        f"</main><script>{_PAGE_JAVASCRIPT}</script></body></html>",
    ]
    return "".join(parts).encode()


def _iter_operations(document: dict[str, Any]) -> Iterator[tuple[str, str, dict[str, Any]]]:
    """Yield the method, the path and the OpenAPI operation of every call."""
    for path, methods in document["paths"].items():
        for method, operation in methods.items():
            yield method, path, operation


def _render_operation(
    method: str, path: str, operation: dict[str, Any], document: dict[str, Any]
) -> str:
    fields = [
        (f"<code>{escape(name)}</code>", escape(place), escape(kind), _render_prose(meaning))
        for name, place, kind, meaning in _request_fields(operation, document)
    ]
    response_fields = [
        (f"<code>{escape(name)}</code>", escape(kind), _render_prose(meaning))
        for name, kind, meaning in _response_fields(operation, document)
    ]
    responses = [
        (
            escape(status),
            "<br>".join(map(_render_prose, _PROBLEM_SEPARATOR.split(response["description"]))),
        )
        for status, response in operation["responses"].items()
    ]
    return (
        f'<details id="{escape(operation["operationId"])}">'
        f'<summary><span class="method">{escape(method.upper())}</span> '
        f"<code>{escape(path)}</code> {escape(operation['summary'])}</summary>"
        f"<p>{_render_prose(operation['description'])}</p>"
        + _render_example(method, path, operation)
        + _render_table(("Field", "In", "Type", "Meaning"), fields)
        + _render_table(("Response field", "Type", "Meaning"), response_fields)
        + _render_table(("Status", "Meaning"), responses)
        + "</details>"
    )


def _render_example(method: str, path: str, operation: dict[str, Any]) -> str:
    """Render a call's curl command, and its response if the document has an example."""
    response = (
        _success_response(operation).get("content", {}).get("application/json", {}).get("example")
    )
    command = _render_command(escape(_build_curl_command(method, path, operation)))
    if response is None:
        return command
    shown = msgspec.json.format(msgspec.json.encode(response), indent=0).decode()
    return f'{command}<pre class="answer">{escape(shown)}</pre>'


def _render_command(html: str) -> str:
    return f'<div class="command"><pre>{html}</pre><button type="button">Copy</button></div>'


def _success_response(operation: dict[str, Any]) -> dict[str, Any]:
    responses: dict[str, dict[str, Any]] = operation["responses"]
    return next(response for status, response in responses.items() if status < "300")


def _render_table(column_headings: Sequence[str], rows: Sequence[Sequence[str]]) -> str:
    """Render an HTML table from cells that are already HTML; return "" if there are no rows."""
    if not rows:
        return ""
    head = "".join(f'<th scope="col">{escape(one)}</th>' for one in column_headings)
    body = "".join(f"<tr><td>{'</td><td>'.join(cells)}</td></tr>" for cells in rows)
    return f"<table><tr>{head}</tr>{body}</table>"


def _render_prose(text: str) -> str:
    """Escape text as HTML, and convert Markdown code spans and bold text to tags."""
    return _BOLD_PATTERN.sub(
        r"<strong>\1</strong>", _CODE_SPAN_PATTERN.sub(r"<code>\1</code>", escape(text))
    )


def _build_curl_command(method: str, path: str, operation: dict[str, Any]) -> str:
    """Return a curl command that sends an example request for the operation."""
    query = {}
    for parameter in operation.get("parameters", ()):
        name = parameter["name"]
        if parameter["in"] == "path":
            example = quote(str(parameter["example"]), safe="")
            path = path.replace(
                f"{{{name}}}",
                f"${_SHELL_VARIABLES_BY_PATH_PARAMETER[name]}"
                if name in _SHELL_VARIABLES_BY_PATH_PARAMETER
                else example,
            )
        elif parameter["in"] == "query" and parameter["required"]:
            query[name] = _QUERY_EXAMPLES.get(name, "…")
    words = ["curl", "-sS"] if method == "get" else ["curl", "-sS", "-X", method.upper()]
    words.append(f'"$G{path}{"?" if query else ""}{urlencode(query)}"')
    words += _HEADER_EXAMPLES.get(operation["operationId"], ())
    if "security" not in operation:
        words.append('-H "$AUTH"')
    if "requestBody" in operation:
        example = operation["requestBody"]["content"]["application/json"]["example"]
        body = shell_quote(msgspec.json.encode(example).decode())
        words += ["-H 'Content-Type: application/json'", f"\\\n    -d {body}"]
    for link in _success_response(operation).get("links", {}).values():
        for name in _SHELL_VARIABLES_BY_PATH_PARAMETER.keys() & link["parameters"]:
            field = link["parameters"][name].rpartition("/")[2]
            return (
                f"{_SHELL_VARIABLES_BY_PATH_PARAMETER[name]}=$({' '.join(words)} | field {field})"
            )
    return " ".join(words)


def _request_fields(
    operation: dict[str, Any], document: dict[str, Any]
) -> Iterator[tuple[str, str, str, str]]:
    """Yield the name, location, type and description of each parameter and body field."""
    for parameter in operation.get("parameters", ()):
        kind = _describe_type(parameter["schema"], document, is_required=parameter["required"])
        yield parameter["name"], parameter["in"], kind, parameter["description"]
    if "requestBody" in operation:
        body = _resolve_reference(
            operation["requestBody"]["content"]["application/json"]["schema"], document
        )
        for name, schema in body.get("properties", {}).items():
            kind = _describe_type(schema, document, is_required=name in body.get("required", ()))
            yield name, "body", kind, _find_description(schema, document)


def _response_fields(
    operation: dict[str, Any], document: dict[str, Any]
) -> Iterator[tuple[str, str, str]]:
    """Yield the name, type and description of each field of the successful response."""
    content = (
        _success_response(operation).get("content", {}).get("application/json", {"schema": {}})
    )
    for name, schema in (
        _resolve_reference(content["schema"], document).get("properties", {}).items()
    ):
        yield (
            name,
            _describe_type(schema, document, is_required=False),
            _find_description(schema, document),
        )


def _find_description(schema: dict[str, Any], document: dict[str, Any]) -> str:
    """Return a field's own description, or else that of its type or its items."""
    for one in (schema, *schema.get("anyOf", ())):
        found = one if "description" in one else _resolve_reference(one, document)
        if "description" in found:
            return str(found["description"])
        if "items" in found:
            return f"Each: {_find_description(found['items'], document)}"
    return ""


def _describe_type(schema: dict[str, Any], document: dict[str, Any], *, is_required: bool) -> str:
    """Describe a schema's type for readers, such as "number, required"."""
    found = _resolve_reference(schema, document)
    choices = [_resolve_reference(each, document) for each in found.get("anyOf", (found,))]
    types = [str(each["type"]) for each in choices if each.get("type", "null") != "null"]
    if "enum" in found:
        types = [" | ".join(map(str, found["enum"]))]
    kind = " or ".join(dict.fromkeys(types)) or "any"
    return f"{kind}, required" if is_required else kind


def _resolve_reference(schema: dict[str, Any], document: dict[str, Any]) -> dict[str, Any]:
    """Follow ``$ref`` links and return the schema that they point to."""
    while "$ref" in schema:
        schema = document["components"]["schemas"][schema["$ref"].rpartition("/")[2]]
    return schema


def _render_problem_codes(problems: list[dict[str, Any]]) -> str:
    rows = [
        (
            f'<code id="{escape(row["code"])}">{escape(row["code"])}</code>',
            str(row["status"]),
            escape(row["detail"]),
        )
        for row in problems
    ]
    return f"<h2>Problem codes</h2>{_render_table(('Code', 'Status', 'Meaning'), rows)}"
