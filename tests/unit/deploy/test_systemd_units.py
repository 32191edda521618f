"""No unit that we print takes a directory of the node, and every timer is punctual."""

import re
from pathlib import PurePosixPath

import pytest

from tests.support.tree import ROOT

NODE_UNIT = ROOT / "deploy/gorillad.service"
FENCE = re.compile(r"(?m)^ *```")
PARENTS = {
    "StateDirectory": "/var/lib",
    "RuntimeDirectory": "/run",
    "CacheDirectory": "/var/cache",
    "LogsDirectory": "/var/log",
    "ConfigurationDirectory": "/etc",
}
"""systemd creates these directories for a unit, and sets their owner or mode."""


def other_units() -> list[tuple[str, str]]:
    """Return the place and text of each unit in a page or in deploy/, except the node's."""
    pages = (ROOT / "README.md", *ROOT.glob("docs/**/*.md"), *ROOT.glob("deploy/**/*.md"))
    blocks = [(page, text) for page in pages for text in FENCE.split(page.read_text())[1::2]]
    files = {*ROOT.glob("deploy/**/*.service"), *ROOT.glob("deploy/**/*.timer")} - {NODE_UNIT}
    return [
        (str(path.relative_to(ROOT)), text)
        for path, text in (*blocks, *((file, file.read_text()) for file in files))
        if re.search(r"(?m)^\s*\[(Service|Timer)\]$", text)
    ]


def directories_of(unit: str) -> set[PurePosixPath]:
    return {
        PurePosixPath(parent, name)
        for setting, parent in PARENTS.items()
        for names in re.findall(rf"(?m)^\s*{setting}\s*=(.*)$", unit)
        for name in re.findall(r"""[^\s:"']+""", names)
    }


def takes_from_node(unit: str) -> bool:
    # The installer creates /etc/gorilla.
    nodes = {*directories_of(NODE_UNIT.read_text()), PurePosixPath("/etc/gorilla")}
    return any(
        one.is_relative_to(other) or other.is_relative_to(one)
        for one in directories_of(unit)
        for other in nodes
    )


@pytest.mark.parametrize(
    ("line", "is_taken"),
    [
        ("StateDirectory=gorilla", True),
        ("StateDirectory=notifier gorilla/", True),
        ("StateDirectory=gorilla/notifier", True),
        ("ConfigurationDirectory=gorilla", True),
        ("StateDirectory=gorilla-notify", False),
    ],
)
def test_shared_directory_is_recognised(line, is_taken):
    assert takes_from_node(f"[Service]\n{line}\n") == is_taken


def test_no_unit_shares_a_directory_with_the_node():
    units = other_units()

    assert any(directories_of(text) for _, text in units)
    assert [place for place, text in units if takes_from_node(text)] == []


def test_every_timer_starts_its_job_within_a_second():
    timers = [(place, text.split()) for place, text in other_units() if "[Timer]" in text]

    assert timers
    assert [place for place, words in timers if "AccuracySec=1s" not in words] == []
