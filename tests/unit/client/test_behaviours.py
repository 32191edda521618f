"""``BEHAVIOURS.md`` names exactly the end-to-end tests of the client."""

import ast
import re

from tests.support.conformance.table import TABLE
from tests.support.tree import ROOT

PAGE = ROOT / "tests" / "e2e" / "client" / "BEHAVIOURS.md"
FILES = sorted((ROOT / "tests" / "e2e" / "client").glob("test_*.py"))

SCENARIO = r'"([^"]+)"'
ASYNC_ONLY = "**asyncio: "
DRIVE_BOTH_AT_ONCE = {
    "test_mutual_exclusion_holds_under_injected_faults",
    "test_no_lock_stays_held_whenever_a_program_is_interrupted",
    "test_checkers_detect_overlapping_holds_and_falling_fencing_tokens",
}


def parameters_by_test() -> dict[str, set[str]]:
    return {
        node.name: {argument.arg for argument in node.args.args}
        for path in FILES
        for node in ast.parse(path.read_text(encoding="utf-8")).body
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef)
        and node.name.startswith("test_")
    }


def promises(form: str = r"test_\w+") -> list[tuple[str, list[str]]]:
    """Return each item of the page, with the tests or scenarios in the comment below it."""
    items = re.findall(r"(?m)^- (.*(?:\n  .*)*)", PAGE.read_text(encoding="utf-8"))
    parts = (item.partition("<!--") for item in items)
    return [(promise, re.findall(form, comment)) for promise, _, comment in parts]


def test_documented_guarantees_cite_exactly_the_behaviour_tests_that_exist():
    named = [name for _, names in promises() for name in names]

    assert sorted(named) == sorted(parameters_by_test())
    assert len(named) > 30


def test_every_documented_guarantee_has_a_test():
    assert [promise for promise, names in promises(rf"test_\w+|{SCENARIO}") if not names] == []


def test_every_scenario_that_the_page_names_is_in_the_conformance_suite():
    named = {name for _, names in promises(SCENARIO) for name in names}

    assert named
    assert named <= {row.name for row in TABLE}


def test_each_guarantee_is_tested_on_both_clients_unless_it_is_for_asyncio_only():
    parameters = parameters_by_test()

    for promise, names in promises():
        for name in names:
            on_both = bool(parameters[name] & {"face", "program"}) or name in DRIVE_BOTH_AT_ONCE
            assert on_both != promise.startswith(ASYNC_ONLY), name
