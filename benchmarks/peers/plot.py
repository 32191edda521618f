"""The rates of one run as a small bar chart in SVG, in colours for light and dark pages alike."""

from collections.abc import Mapping
from html import escape
from itertools import cycle

Rates = Mapping[str, Mapping[str, float]]
"""Cycles a second, by the title of the load and then by the name of the service."""

TEXT = "#7a828e"
OWN = "#2f81f7"
OTHERS = ("#79b0f5", "#9198a1", "#c98a1b", "#3f9e63", "#a371f7")
"""The first service has its own colour, and the others these in turn."""

COLUMNS = 2
NAME_PX, BAR_PX, NUMBER_PX, ROW_PX = 150, 160, 60, 18
TITLE = "Cycles per second; each load has its own scale"


def plot(rates: Rates) -> str:
    """Return the chart: a panel for each load, with a bar for each service."""
    width = NAME_PX + BAR_PX + NUMBER_PX
    height = ROW_PX * (2 + max(map(len, rates.values())))
    panels = [
        f'<g transform="translate({at % COLUMNS * width} {ROW_PX + at // COLUMNS * height})">\n'
        f"{_panel(title, of_load)}</g>\n"
        for at, (title, of_load) in enumerate(rates.items())
    ]
    size = COLUMNS * width, ROW_PX + -(-len(panels) // COLUMNS) * height
    return (
        f'<svg xmlns="http://www.w3.org/2000/svg" role="img" viewBox="0 0 {size[0]} {size[1]}" '
        f'width="{size[0]}" font-family="sans-serif" font-size="12" fill="{TEXT}">\n'
        f'<title>{TITLE}</title>\n<text y="12">{TITLE}</text>\n{"".join(panels)}</svg>\n'
    )


def _panel(title: str, rates: Mapping[str, float]) -> str:
    lines = [f'<text x="{NAME_PX}" y="{ROW_PX + 4}" font-weight="bold">{escape(title)}</text>']
    colours = cycle(OTHERS)
    for row, (name, rate) in enumerate(rates.items()):
        top, length = ROW_PX * (row + 1) + 10, BAR_PX * rate / max(rates.values())
        lines += [
            f'<text x="{NAME_PX - 6}" y="{top + 11}" text-anchor="end">{escape(name)}</text>',
            f'<rect x="{NAME_PX}" y="{top}" width="{length:.1f}" height="14" '
            f'fill="{next(colours) if row else OWN}"/>',
            f'<text x="{NAME_PX + length + 4:.1f}" y="{top + 11}">{rate:,.0f}</text>',
        ]
    return "".join(f"{line}\n" for line in lines)
