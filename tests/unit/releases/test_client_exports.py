"""The Go and JavaScript clients still export the names in ``tests/released/*-exports.toml``.

The names are read from the formatted sources, so these tests need neither toolchain.
``tests/e2e/javascript/jobs.test.mts`` checks that the type declarations match the module.
"""

import re
import tomllib

import pytest

from tests.support.releases.builds import RELEASES
from tests.support.tree import ROOT

CLIENTS = ROOT / "clients"
VERSIONS = list(RELEASES)[list(RELEASES).index("0.5.0") :]


def find_all(pattern: str, source: str) -> list:
    return re.findall(pattern, source, re.MULTILINE)


def read_go_exports() -> set[str]:
    paths = [path for path in (CLIENTS / "go").glob("*.go") if not path.stem.endswith("_test")]
    source = "\n".join(path.read_text() for path in paths)
    names = set(find_all(r"^(?:func|type|var|const) ([A-Z]\w*)", source))
    names.update(map(".".join, find_all(r"^func \(\w+ \*?([A-Z]\w*)\) ([A-Z]\w*)", source)))
    for block in find_all(r"^(?:var|const) \(\n((?s:.*?))^\)", source):
        names.update(find_all(r"^\t([A-Z]\w*)", block))
    for kind, block in find_all(r"^type ([A-Z]\w*) struct \{\n((?s:.*?))^\}", source):
        for fields in find_all(r"^\t(\w+(?:, \w+)*)", block):
            names.update(f"{kind}.{one}" for one in fields.split(", ") if one[0].isupper())
    return names


def read_javascript_exports() -> set[str]:
    source = (CLIENTS / "javascript" / "gorilla.d.mts").read_text()
    names = set(find_all(r"^export \w+ (\w+)", source))
    for kind, block in find_all(r"^export (?:class|interface) (\w+).*\{\n((?s:.*?))^\}", source):
        members = find_all(r"^  (?:readonly )?(\w+)[?:(<]", block)
        names.update(f"{kind}.{member}" for member in members)
    return names


READERS = {"go": read_go_exports, "javascript": read_javascript_exports}


@pytest.mark.parametrize("client", READERS)
@pytest.mark.parametrize("version", VERSIONS)
def test_every_name_that_a_released_client_exported_still_exists(version, client):
    record = tomllib.loads((ROOT / "tests" / "released" / f"{version}-exports.toml").read_text())

    assert len(record[client]) > 50
    assert set(record[client]) - READERS[client]() == set()
