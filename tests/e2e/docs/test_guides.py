"""``docs/guides`` run as they stand: every ``sh`` block, and the output printed below it."""

from pathlib import Path

import pytest

from tests.support.cluster.real_cluster import running_nodes
from tests.support.docs.object_store import running_object_store
from tests.support.docs.pages import run_shell_of
from tests.support.tree import ROOT

pytestmark = [pytest.mark.e2e, pytest.mark.needs("curl")]

PAGES = sorted(
    page.stem
    for page in (ROOT / "docs" / "guides").glob("*.md")
    if page.stem != "python-client"  # test_docs_pages.py runs it
)


@pytest.fixture(scope="module")
def environment(tmp_path_factory):
    nodes_directory = tmp_path_factory.mktemp("cluster")
    with running_nodes(nodes_directory) as nodes, running_object_store() as store:
        yield {
            "GORILLA": nodes.url("n2"),
            "S3": store.url,
            "AWS_ACCESS_KEY_ID": "key",
            "AWS_SECRET_ACCESS_KEY": "secret",
        }


def test_the_guides_are_found():
    assert len(PAGES) >= 12


@pytest.mark.parametrize("name", PAGES)
def test_every_command_of_a_guide_does_what_the_page_says(name: str, environment, tmp_path: Path):
    run_shell_of(f"guides/{name}", environment, tmp_path)


@pytest.mark.long
def test_the_guide_to_the_shell_works_where_access_is_enforced(tmp_path: Path):
    with running_nodes(tmp_path, count=1, GORILLA_ACCESS_MODE="enforce") as nodes:
        token = nodes.gorillad("token", "bootstrap", "--node", "n1").stdout.strip()
        variables = {"GORILLA": nodes.url("n1"), "GORILLA_TOKEN": token}

        run_shell_of("guides/shell", variables, tmp_path / "shell")
