"""Log lines."""

import contextlib
import io
import json
import logging
import re

import pytest

from gorilla.daemon.command_line import main
from gorilla.logs import log_request_id, set_up_logging

log = logging.getLogger("gorilla.test")


@pytest.fixture(autouse=True)
def _root_logger():
    root = logging.getLogger()
    handlers, level = root.handlers[:], root.level
    yield
    root.handlers[:] = handlers
    root.setLevel(level)


def test_a_text_line_has_time_level_node_and_message():
    out = io.StringIO()
    set_up_logging("info", "text", "n1", out)

    log.warning("disk %d%% full", 91)

    at, level, node, *message = out.getvalue().split()
    assert (at[10], at[-1], level, node) == ("T", "Z", "warning", "n1")
    assert " ".join(message) == "disk 91% full"


def test_a_json_line_is_one_object_with_the_request_id_and_exception():
    out = io.StringIO()
    set_up_logging("info", "json", "n1", out)

    try:
        int("no")
    except ValueError:
        log.exception("failed", extra={"request_id": "r-1"})

    (line,) = out.getvalue().splitlines()
    fields = json.loads(line)
    assert fields["requestId"] == "r-1"
    assert (fields["level"], fields["node"], fields["message"]) == ("error", "n1", "failed")
    assert "ValueError: invalid literal" in fields["exception"]


def test_a_json_line_has_the_fields_of_its_event():
    out = io.StringIO()
    set_up_logging("info", "json", "n1", out)

    log.info("refused", extra={"fields": {"event": "refused", "identity": "ci"}})

    fields = json.loads(out.getvalue())
    assert (fields["event"], fields["identity"], fields["message"]) == ("refused", "ci", "refused")


def test_a_line_break_from_a_client_cannot_forge_a_log_line():
    out = io.StringIO()
    set_up_logging("info", "text", "n1", out)

    log.info("owner %s", "me\r\n2026-01-01T00:00:00.000Z error   n1 forged")

    assert len(out.getvalue().splitlines()) == 1


def test_lines_below_the_level_are_not_written_and_libraries_stay_quiet():
    out = io.StringIO()
    set_up_logging("info", "text", "n1", out)

    log.debug("detail")
    logging.getLogger("aiohttp.access").info("GET /")

    assert out.getvalue() == ""


def test_log_line_does_not_repeat_a_raft_term_that_its_message_contains():
    out = io.StringIO()
    set_up_logging("info", "text", "n1", out).term = 12

    log.info("follows n2 in term 12")

    assert out.getvalue().endswith(" n1 follows n2 in term 12\n")


@pytest.mark.parametrize("style", ["text", "json"])
def test_a_log_line_has_the_raft_term_and_the_id_of_the_current_request(style):
    out = io.StringIO()
    node = set_up_logging("info", style, "n1", out)

    node.term = 12
    before = log_request_id.set("r-7")
    log.info("changed")
    log_request_id.reset(before)
    log.info("later")

    first, second = out.getvalue().splitlines()
    if style == "text":
        assert first.endswith(" n1 changed [r-7] (term 12)")
        assert second.endswith(" n1 later (term 12)")
    else:
        assert json.loads(first)["requestId"] == "r-7"
        assert [json.loads(line)["term"] for line in (first, second)] == [12, 12]
        assert "requestId" not in json.loads(second)


def test_toggling_debug_logging_twice_restores_the_configured_level():
    out = io.StringIO()
    node = set_up_logging("error", "text", "n1", out)

    for _ in range(2):
        log.debug("detail")
        node.toggle_debug()
        log.debug("more detail")
        logging.getLogger("aiohttp.access").info("GET /")

    told = [line.split(" n1 ")[1] for line in out.getvalue().splitlines()]
    assert told == [
        "log.level is debug until the next SIGUSR1",
        "more detail",
        "detail",
        "log.level is error again",
    ]


@pytest.mark.parametrize("style", ["text", "json"])
def test_log_line_contains_no_terminal_control_characters(style):
    stream, name = io.StringIO(), "\u202e\x1b\x7f\x9b\U000e0041é"
    set_up_logging("info", style, "n1", stream)

    logging.getLogger("gorilla").error("%s", name, exc_info=ValueError(name))

    assert stream.getvalue().replace("\n", "").isprintable()
    assert stream.getvalue().count("é") == 2
    assert style == "text" or json.loads(stream.getvalue())["message"] == name


@pytest.mark.parametrize("is_journal", [True, False])
def test_every_line_has_a_priority_only_if_stderr_is_the_journal(tmp_path, monkeypatch, is_journal):
    path = tmp_path / "stderr"
    with path.open("w") as stream, contextlib.redirect_stderr(stream):
        named = (path if is_journal else tmp_path).stat()
        monkeypatch.setenv("JOURNAL_STREAM", f"{named.st_dev}:{named.st_ino}")
        set_up_logging("info", "text", "n1")

        log.info("started")
        log.warning("slow")
        log.error("failed", exc_info=ValueError("why"))
        main(["check-config", "--config", str(tmp_path / "missing.toml")])

    starts = [re.match(r"(<\d>)?", line)[0] for line in path.read_text().splitlines()]
    assert starts[:5] == (["<6>", "<4>", "<3>", "<3>", "<3>"] if is_journal else [""] * 5)
