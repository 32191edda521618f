"""``clients/javascript/gorilla.mjs`` in a real browser, in a page that came over plain HTTP.

Such a page is not a secure context and lacks some APIs, unless its host is localhost; this host is
not.
"""

import contextlib
from collections.abc import AsyncIterator

import aiohttp
import pytest
from aiohttp import web

from tests.support.cluster.local_cluster import free_ports
from tests.support.cluster.nodes import Nodes
from tests.support.dashboard.browser import browser_page
from tests.support.tree import ROOT

pytestmark = pytest.mark.e2e

HOST = "shop.example"
MODULE = ROOT / "clients" / "javascript" / "gorilla.mjs"
PAGE = """<!doctype html><meta charset="utf-8"><pre>begun</pre>
<script type="module">
const tell = (text) => document.querySelector("pre").append("\\n", text);
try {
  const { Gorilla, Refused } = await import("/gorilla.mjs");
  const gorilla = new Gorilla();
  tell(`a secure page: ${isSecureContext}`);
  await gorilla.withLock("orders/42", { timeout: 1 }, async (lock) => {
    const other = await gorilla.acquire("orders/42").catch((error) => error);
    tell(`somebody else: ${other instanceof Refused && other.code}`);
    await new Promise((resolve) => setTimeout(resolve, 1500));
    tell(`extended: ${lock.remaining() > 0}`);
  });
  const next = await new Gorilla("/", { name: "page" }).acquire("orders/42", { wait: 5 });
  tell(`afterwards free: ${await next.release()}`);
  await Promise.all(["a", "b", "c"].map((name) => gorilla.acquire(name, { timeout: 600 })));
  const isBatch = ({ name }) => name.endsWith("/api/v1/batch");
  await new Promise((resolve) => {
    const look = (list) => list.getEntries().some(isBatch) && resolve();
    new PerformanceObserver(look).observe({ type: "resource", buffered: true });
  });
  tell("concurrent calls were a batch");
  const moved = await new Gorilla("/moved").acquire("orders/42").catch((error) => error);
  tell(`behind a redirect: ${moved.name}, ${/redirects/.test(moved.message)}`);
} catch (error) {
  tell(error.stack);
}
tell("over");
</script>"""


@contextlib.asynccontextmanager
async def site(node: str) -> AsyncIterator[int]:
    """Serve the page, the module and the API of a node at one origin; gives the port."""

    async def page(_request: web.Request) -> web.Response:
        return web.Response(text=PAGE, content_type="text/html")

    async def module(_request: web.Request) -> web.Response:
        return web.Response(text=MODULE.read_text(), content_type="text/javascript")

    async def api(request: web.Request) -> web.Response:
        kept = {"Content-Type", "Idempotency-Key"} & set(request.headers)
        async with session.request(
            request.method,
            node + request.raw_path,
            data=await request.read(),
            headers={name: request.headers[name] for name in kept},
        ) as answer:
            body = await answer.read()
            passed = ("Content-Type", "X-Gorilla-Node")
            headers = {name: answer.headers[name] for name in passed if name in answer.headers}
            return web.Response(status=answer.status, body=body, headers=headers)

    async def moved(request: web.Request) -> web.Response:
        raise web.HTTPMovedPermanently(request.raw_path.removeprefix("/moved"))

    app = web.Application()
    app.router.add_route("*", "/moved/{path:.*}", moved)
    app.router.add_get("/", page)
    app.router.add_get("/gorilla.mjs", module)
    app.router.add_route("*", "/api/{path:.*}", api)
    runner = web.AppRunner(app)
    (port,) = free_ports(1)
    async with aiohttp.ClientSession() as session:
        await runner.setup()
        try:
            await web.TCPSite(runner, "127.0.0.1", port).start()
            yield port
        finally:
            await runner.cleanup()


async def test_client_acquires_extends_and_releases_locks_in_a_plain_http_page(tmp_path):
    nodes = Nodes(tmp_path, 1)
    rules = f"--host-resolver-rules=MAP {HOST} 127.0.0.1"
    try:
        nodes.start()
        await nodes.until_ready()
        async with site(nodes.url("n1")) as port, browser_page(rules) as page:
            await page.open(f"http://{HOST}:{port}/")
            await page.until("over")

            assert (await page.text("pre")).split("\n") == [
                "begun",
                "a secure page: false",
                "somebody else: lock_held",
                "extended: true",
                "afterwards free: true",
                "concurrent calls were a batch",
                "behind a redirect: Unavailable, true",
                "over",
            ]
    finally:
        nodes.close()
