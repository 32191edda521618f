"""No installation that is called hash-checked lets pip fetch a build tool by itself."""

import re
from importlib.metadata import version

from tests.support.tree import ROOT


def test_make_deps_has_installed_the_locked_build_tools():
    pins = re.findall(r"(?m)^(\S+)==(\S+)", (ROOT / "deploy/lock/build.txt").read_text())

    assert pins
    assert [(name, version(name)) for name, _ in pins] == pins


def test_the_image_and_the_manual_build_with_the_locked_tools():
    found = 0
    for path in (ROOT / "deploy/container/Dockerfile", *(ROOT / "docs").rglob("*.md")):
        text = path.read_text(encoding="utf-8").replace("\\\n", "")
        for command in re.finditer(r"pip [^\n&]*--require-hashes[^\n&]*runtime\.txt", text):
            found += 1
            assert "--no-build-isolation" in command[0], path
            assert re.search(r"--require-hashes.*build\.txt", text[: command.start()]), path
    assert found >= 2
