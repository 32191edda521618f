"""Project rules that no linter checks. A review comment that recurs becomes a test here."""

import ast
import functools
import json
import os
import re
from collections.abc import Iterable, Iterator
from pathlib import Path

import pytest

from gorilla.service.errors import ChangeRefusalReason
from gorilla.wire.problems import PROBLEMS, ProblemCode

ROOT = Path(__file__).parents[1]
CODE = ("gorilla", "tests", "migrations", "benchmarks", "tools")

SKIPPED_DIRECTORIES = {
    ".git", ".venv", ".gorilla", ".hypothesis", "dist", "build", "coverage-report",
}  # fmt: skip
TEXT_SUFFIXES = {
    ".cfg", ".css", ".example", ".html", ".in", ".js", ".md", ".mako", ".py", ".pyi", ".service",
    ".sh", ".sql", ".toml", ".txt", ".yaml", ".yml", "",
}  # fmt: skip

# Whole words: each thing has one name (docs/glossary.md), and filler words are left out.
BANNED_WORDS = {
    r"master|slave": "leader, follower",
    r"blacklist|whitelist": "say what is refused, what is allowed",
    r"simply|obviously|just works": "leave it out",
    r"Manager|Helper|Utils?": "name a type after what it is",
    r"pytest\.mark\.skip|pytest\.skip(?!\(f?\"this machine )|skipif": (
        "a test runs, says what this machine lacks, or is deleted"
    ),
    r"NotImplementedError": "nothing unfinished is committed",
}
UNNUMBERED_MARK = re.compile(r"\b(?:TODO|FIXME|XXX|HACK)\b(?!\(#\d+\))")
# Home and scratch directories of a developer's machine; /tmp itself is standard POSIX.
MACHINE_PATH = re.compile(r"(?<![\w.~>-])/(?:home|root|Users|work|opt|mnt)/[\w.]")
SILENT_EXCEPT = re.compile(r"except[^:\n]*:\s*(?:#[^\n]*)?\n?\s*(?:pass|\.\.\.)\s*$", re.MULTILINE)

TOP_LEVEL_MODULES = {
    "api", "cli", "client", "config", "consensus", "daemon", "dashboard", "domain",
    "module_path", "moved", "logs", "service", "storage", "text", "wire",
    "tls", "identity", "diagnosis", "values",
    "pytest_plugin", "testing",
}  # fmt: skip


@functools.cache
def files() -> tuple[Path, ...]:
    found = []
    for directory, below, names in os.walk(ROOT):
        below[:] = sorted(name for name in below if not is_skipped(name))
        paths = (Path(directory, name) for name in sorted(names) if name not in {".env", ".git"})
        found += [path for path in paths if path.suffix in TEXT_SUFFIXES]
    return tuple(found)


def is_skipped(directory: str) -> bool:
    return directory in SKIPPED_DIRECTORIES or directory.endswith(("cache", "cache__", ".egg-info"))


@functools.cache
def text_of(path: Path) -> str:
    return path.read_text(encoding="utf-8")


def python_files(*tops: str) -> Iterator[Path]:
    for path in files():
        if path.suffix == ".py" and path.relative_to(ROOT).parts[0] in tops:
            yield path


def named(path: Path, line: int | None = None) -> str:
    return f"{path.relative_to(ROOT)}" + (f":{line}" if line else "")


def lines_with(pattern: re.Pattern[str], paths: Iterable[Path]) -> list[str]:
    own = Path(__file__)
    return [
        f"{named(path, number)} {line.strip()[:80]}"
        for path in paths
        if path != own
        for number, line in enumerate(text_of(path).splitlines(), start=1)
        if pattern.search(line)
    ]


@pytest.mark.parametrize("word", BANNED_WORDS)
def test_code_contains_no_banned_words(word):
    pattern = re.compile(rf"\b(?:{word})\b")

    found = lines_with(pattern, python_files(*CODE))

    assert found == [], f"say instead: {BANNED_WORDS[word]}"


def test_unfinished_work_markers_cite_an_issue_number():
    assert lines_with(UNNUMBERED_MARK, files()) == []


def test_tree_contains_no_machine_specific_paths():
    assert lines_with(MACHINE_PATH, files()) == []


def test_no_exception_is_silently_swallowed():
    found = [named(path) for path in python_files("gorilla") if SILENT_EXCEPT.search(text_of(path))]

    assert found == []


NODE_ROOMS = ("api", "consensus", "daemon", "identity", "service", "storage")
SCHEDULING = {"call_at", "call_later", "call_soon", "create_task", "ensure_future", "gather"}
MAY_SCHEDULE = {
    "the mechanism itself": {"service/background.py": "start"},
    "an error stops the node": {
        "consensus/driver.py": "_schedule _set_timer",
        "daemon/node/services.py": "call_soon call_at",
        "service/replication/proposals.py": "_schedule_flush _set_timer",
    },
    "awaited, so its error is raised where somebody waits": {
        "api/routes/batch.py": "run_batch",
        "api/shared_responses.py": "get_or_compute",
        "consensus/membership/leader.py": "execute",
        "consensus/peers/dialer.py": "_resolve",
        "daemon/node/services.py": "_write_history",
        "daemon/node/process.py": "_form_cluster",
        "identity/issuers.py": "run",
        "identity/keys.py": "refresh",
        "service/access/authentication.py": "_wait_until_up_to_date",
    },
    "once, for one connection, request or event": {
        "api/http/tls.py": "accept_socket",
        "service/access/tokens.py": "_start_cleanup",
        "api/events/feed.py": "_schedule_send_round _on_event",
        "api/http/listener.py": "_open_connection _pause_accepting",
        "api/http/connection.py": "_start_next_request handle_deadline",
        "consensus/driver.py": "_log_leader _fail",
        "consensus/membership/requests.py": "_receive_request",
        "consensus/peers/link.py": "connection_made _close_transport",
        "service/locks/waits.py": (
            "_on_first_outcome _read_queue_times _retry_claim _on_claim _reserve_queue_position"
        ),
    },
    "it only ends a pause": {
        "api/shared_responses.py": "_compute_after_pause",
        "api/access/slowdown.py": "delay_after_failure",
        "service/history/writer.py": "_write_until_stopped",
        "service/pacing.py": "_pause",
    },
    "a command that runs nodes, not a node": {
        "daemon/commands/children.py": "__init__",
        "daemon/commands/drill/command.py": "_fetch_cluster_status",
        "daemon/commands/drill/scratch.py": "wait_until_ready",
        "daemon/commands/up.py": (
            "_open_database _run_nodes _start _supervise_until_stop _stop_nodes _find_leader"
        ),
    },
}
"""The functions that schedule work on the event loop directly, by the reason why that is safe."""


def scheduling_functions() -> Iterator[tuple[str, str]]:
    for path in python_files("gorilla"):
        name = path.relative_to(ROOT / "gorilla")
        nodes = ast.walk(ast.parse(text_of(path))) if name.parts[0] in NODE_ROOMS else ()
        for function in nodes:
            if isinstance(function, ast.FunctionDef | ast.AsyncFunctionDef) and any(
                isinstance(call, ast.Call)
                and getattr(call.func, "attr", "") in SCHEDULING
                and "run_with_restarts(" not in ast.unparse(call)
                for call in ast.walk(function)
            ):
                yield name.as_posix(), function.name


def test_only_listed_functions_schedule_work_on_the_event_loop_directly():
    allowed = {
        (path, function)
        for paths in MAY_SCHEDULE.values()
        for path, functions in paths.items()
        for function in functions.split()
    }

    assert set(scheduling_functions()) == allowed, (
        "use RecurringTimer or run_with_restarts (service/background.py), or give the reason here"
    )


def test_every_noqa_and_type_ignore_names_its_rule():
    blanket = re.compile(r"#\s*(?:noqa(?!: [A-Z])|type:\s*ignore(?!\[))")

    assert lines_with(blanket, python_files(*CODE)) == []


def test_constants_that_a_page_cites_exist_in_their_files():
    stale = [
        f"{named(page)}: {name} in {file}"
        for page in files()
        if page.suffix == ".md"
        for name, file in re.findall(r"`([A-Z_]+)`\s+in\s+`(\w+/[\w/]+\.py)`", text_of(page))
        if file.startswith(CODE)
        and not ((ROOT / file).exists() and re.search(rf"\b{name}\b", text_of(ROOT / file)))
    ]

    assert stale == []


def test_test_files_that_comments_and_pages_cite_exist():
    names = {path.name for path in files()}
    stale = [
        f"{named(path)}: {name}"
        for path in files()
        if path.suffix in {".md", ".py"} and path != Path(__file__)
        if "recipes" not in path.parts  # they name the reader's files
        for name in re.findall(r"(?:#.*|`[\w/]*)\b(test_\w+\.py)", text_of(path))
        if name not in names
    ]

    assert stale == []


def test_every_long_test_says_why_it_is_long():
    unexplained = re.compile(r"^@pytest\.mark\.long$")
    # The docstring of that file has the reason for all of its tests.
    paths = (path for path in python_files("tests") if path.name != "test_benchmarks.py")

    assert lines_with(unexplained, paths) == [], "only repetitions and large sizes are long"


def test_lock_files_pin_versions_and_hashes_and_contain_no_urls():
    locks = sorted((ROOT / "deploy" / "lock").glob("*.txt"))

    names = ["build", "client", "conda", "dev", "embedded", "runtime", "tracing"]
    assert [path.stem for path in locks] == names
    for path in locks:
        text = text_of(path)
        assert not re.search(r"https?://|--(?:extra-)?index-url|--find-links|file:", text), path
        pinned = re.findall(r"(?m)^([a-z0-9][a-z0-9._-]*)==", text)
        hashed = re.findall(r"(?m)^[a-z0-9][a-z0-9._-]*==[^\n]*\\\n    --hash=sha256:", text)
        assert len(pinned) == len(hashed) > 0


def test_top_level_packages_match_the_expected_list():
    found = {
        path.stem
        for path in (ROOT / "gorilla").iterdir()
        if (path / "__init__.py").is_file() or (path.suffix == ".py" and path.stem != "__init__")
    }

    assert found == TOP_LEVEL_MODULES


def test_every_problem_code_has_a_row_in_the_reference_with_its_status():
    page = (ROOT / "docs" / "reference" / "api-problems.md").read_text(encoding="utf-8")
    rows = dict(re.findall(r"(?m)^\| `(\w+)` \| (\d{3}) \|", page))

    assert rows == {code.value: str(PROBLEMS[code].status) for code in ProblemCode}


def test_markdown_links_point_to_existing_files():
    broken = [
        f"{named(path)} -> {target}"
        for path in files()
        if path.suffix == ".md"
        for target in re.findall(r"\]\(([^)#\s]+)(?:#[^)]*)?\)", text_of(path))
        if "://" not in target and not (path.parent / target).exists()
    ]

    assert broken == []


def anchors_of(page: Path) -> set[str]:
    """Return the anchors that GitHub gives to the headings of a page, and the explicit ones."""
    text = re.sub(r"(?ms)^ *```.*?^ *```$", "", text_of(page))
    headings = re.findall(r"(?m)^#+ (.+)$", re.sub(r"\]\([^)]*\)", "]", text))
    anchors = {re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-") for heading in headings}
    return anchors | set(re.findall(r'<a id="([^"]+)">', text))


def test_markdown_anchors_point_to_existing_headings():
    broken = [
        f"{named(path)} -> {target}#{anchor}"
        for path in files()
        if path.suffix == ".md"
        for target, anchor in re.findall(r"\]\(([^)#\s:]*\.md|)#([^)]+)\)", text_of(path))
        if anchor not in anchors_of(path.parent / target if target else path)
    ]

    assert broken == []


def test_links_from_messages_of_this_and_earlier_releases_lead_into_the_manual():
    shipped = [
        path for path in files() if named(path).startswith(("gorilla/", "deploy/", "clients/"))
    ]
    texts = map(text_of, [ROOT / "tests" / "released" / "manual-links.txt", *shipped])
    links = {link for text in texts for link in re.findall(r"(docs/[\w/-]+\.md)#?([\w-]*)", text)}
    broken = [
        f"{page}#{anchor}"
        for page, anchor in links
        if not (ROOT / page).is_file() or (anchor and anchor not in anchors_of(ROOT / page))
    ]

    assert len(links) > 60
    assert broken == []


def test_every_decision_record_has_the_four_standard_sections():
    records = sorted((ROOT / "docs" / "adr").glob("0*.md"))

    assert len(records) >= 9
    for path in records:
        headings = re.findall(r"(?m)^## (.+)$", text_of(path))
        assert headings == ["Context", "Decision", "Consequences", "What would change our mind"]


def test_membership_page_documents_every_refusal_reason():
    page = (ROOT / "docs" / "operations" / "membership.md").read_text(encoding="utf-8")
    assert re.findall(r"^\| `([a-z_]+)` \|", page, re.MULTILINE) == [
        one.value for one in ChangeRefusalReason
    ]


def test_the_list_of_complexity_exceptions_only_shrinks():
    listed = json.loads(text_of(ROOT / "complexipy-snapshot.json"))

    assert sum(len(file["functions"]) for file in listed) == 65, (
        "if make lint has removed an exception, lower this figure; never raise it"
    )
