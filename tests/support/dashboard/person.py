"""Simulates a user with real mouse and key events, and counts them."""

import asyncio
import json
import time

from tests.support.dashboard.browser import POLL_S, Page

KEYS = {"Tab": 9, "Enter": 13, "Escape": 27, "/": 191}
TABS_MAX = 40
CLICKABLE_S_MAX = 20

_CLICK_POINT_SCRIPT = """
(() => {
  const shown = document.querySelector("dialog[open]") ?? document;
  const one = [...shown.querySelectorAll(SELECTOR)].find((each) => each.checkVisibility() &&
    (each.innerText ?? "").trim().startsWith(TEXT));
  if (!one) return null;
  one.scrollIntoView({ block: "center" });
  const { x, y, width, height } = one.getClientRects()[0], at = [x + width / 2, y + height / 2];
  return one.contains(document.elementFromPoint(...at)) ? at : null;
})()
"""


class Person:
    """A simulated user of a page; ``clicks`` and ``keys`` count the inputs.

    A typed text counts as one key, because its length is arbitrary.
    """

    def __init__(self, page: Page) -> None:
        self.page = page
        self.clicks = 0
        self.keys = 0
        self._since_s = time.monotonic()

    def __str__(self) -> str:
        """Summarize the inputs and the elapsed time."""
        seconds = time.monotonic() - self._since_s
        return f"{self.clicks} clicks, {self.keys} keys or texts, {seconds:.1f} s"

    async def click(self, text: str) -> None:
        """Click the link, button or label that begins with ``text``."""
        await self.click_on("a, button, label", text)

    async def click_on(self, selector: str, text: str = "") -> None:
        """Click the element that matches ``selector``, once it is visible and not covered."""
        place = _CLICK_POINT_SCRIPT.replace("SELECTOR", json.dumps(selector)).replace(
            "TEXT", json.dumps(text)
        )
        deadline_s = time.monotonic() + CLICKABLE_S_MAX
        while (at := await self.page.evaluate(place)) is None:
            assert time.monotonic() < deadline_s, (
                f"{text or selector!r} can't be clicked in:\n{await self.page.text()}"
            )
            await asyncio.sleep(POLL_S)
        where = {"x": at[0], "y": at[1], "button": "left", "clickCount": 1}
        for event in ("mousePressed", "mouseReleased"):
            await self.page.send("Input.dispatchMouseEvent", type=event, **where)
        self.clicks += 1

    async def type(self, text: str) -> None:
        """Type where the focus is."""
        await self.page.send("Input.insertText", text=text)
        self.keys += 1

    async def press(self, key: str) -> None:
        text = {"Enter": "\r", "/": "/"}.get(key, "")
        common = {"key": key, "code": key, "windowsVirtualKeyCode": KEYS[key]}
        await self.page.send("Input.dispatchKeyEvent", type="keyDown", text=text, **common)
        await self.page.send("Input.dispatchKeyEvent", type="keyUp", **common)
        self.keys += 1

    async def tab_to(self, label: str) -> None:
        """Press Tab until the focused element has ``label`` as its text or name."""
        seen = []
        for _ in range(TABS_MAX):
            await self.press("Tab")
            focused = "document.activeElement.name || document.activeElement.textContent"
            seen.append(await self.page.evaluate(focused))
            if seen[-1] == label:
                return
        raise AssertionError(f"{label!r} is not among {seen}")
