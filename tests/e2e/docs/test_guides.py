"""The examples of the tutorial, the quick start and the guides, run on a local cluster."""

from dataclasses import replace
from pathlib import Path

import pytest

from tests.support.cluster.real_cluster import running_nodes
from tests.support.docs.object_store import running_object_store
from tests.support.docs.page_runs import follow, matches_output
from tests.support.docs.pages import examples_of, pages_in
from tests.support.selection import long

pytestmark = [pytest.mark.e2e, pytest.mark.needs("curl")]

GUIDES = pages_in("guides")
TASKS = [page for page in pages_in("howto") if examples_of(page) and page != "howto/crontab"]
"""All tasks run on a production cluster, in test_tasks.py; that of crontabs needs its token."""
RUN_APART = {"guides/fencing", "guides/go"}
"""The first runs below, and the second in tests/e2e/go."""


@pytest.fixture(scope="module")
def settings(tmp_path_factory):
    with running_nodes(tmp_path_factory.mktemp("cluster")) as nodes:
        yield {
            "GORILLA": nodes.url("n2"),
            "GORILLA_ENDPOINTS": ",".join(map(nodes.url, nodes.names)),
        }


def test_guide_pages_are_discovered():
    assert len(GUIDES) >= 9
    assert len(TASKS) >= 6


@pytest.mark.parametrize(
    "page",
    ["quickstart", "reference/python", *sorted({*GUIDES} - RUN_APART), *map(long, TASKS)],
)
def test_examples_print_the_documented_output(page: str, settings, tmp_path: Path):
    follow(examples_of(page), settings, tmp_path)


def test_fencing_shell_examples_print_the_documented_output(settings, tmp_path: Path):
    """Its SQL and Python are run by tests/integration/docs/test_fencing.py."""
    commands = [block for block in examples_of("guides/fencing") if block.language == "sh"]
    keys = {"AWS_ACCESS_KEY_ID": "key", "AWS_SECRET_ACCESS_KEY": "secret"}

    with running_object_store() as store:
        follow(commands, {**settings, **keys, "S3": store.url}, tmp_path)


def test_the_tutorial_works_on_a_new_cluster(tmp_path: Path):
    with running_nodes(tmp_path, count=1) as nodes:
        follow(examples_of("tutorial"), {"GORILLA_ENDPOINTS": nodes.url("n1")}, tmp_path / "home")


def test_history_examples_report_the_holder_and_the_leader(tmp_path: Path, database):
    *blocks, who_led = examples_of("operations/history")

    with running_nodes(tmp_path, GORILLA_DATABASE_URL=database) as nodes:
        assert matches_output(who_led.output, nodes.leader())
        blocks.append(replace(who_led, output=nodes.leader()))
        follow(blocks, {"GORILLA": nodes.url("n2")}, tmp_path / "home")


@pytest.mark.parametrize(
    ("told", "written", "same"),
    [
        ("a  b\n", "a b\r\n", True),
        ("held for … s\n", "held for 3.2 s", True),
        ("held for … s\n", "held for 3.2 minutes", False),
        ("one\n", "one\ntwo", False),
        ("…\n", "one\ntwo", False),
        ("", "a warning", False),
    ],
)
def test_output_comparison_ignores_spacing_and_treats_ellipses_as_wildcards(
    told: str, written: str, same: bool
):
    assert matches_output(told, written.replace("\r\n", "\n")) == same
