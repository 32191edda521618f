"""Every failure gets a message of one or two sentences and a documented exit code."""

import os
import socket

import msgspec
import pytest

from gorilla.cli.app import _explain_with_advice
from gorilla.cli.failures import CommandError, ExitCode, OutputClosed, explain_error
from gorilla.cli.invocation import CliState
from gorilla.client import errors
from gorilla.client.core.refusals import ERROR_CLASSES, make_error
from gorilla.client.log import log
from gorilla.wire.bodies import HolderBody
from gorilla.wire.lock_views import ExplanationBody, LinkBody
from gorilla.wire.problem_body import ProblemBody
from gorilla.wire.problems import PROBLEMS, FieldError, ProblemCode
from tests.support.cli.invoking import DEAD, clean, gorilla

STAMP = "2025-05-04T10:11:12"

CODES = {
    ExitCode.USAGE: {
        ProblemCode.INVALID_REQUEST,
        ProblemCode.INVALID_JSON,
        ProblemCode.BODY_TOO_LARGE,
        ProblemCode.UNSUPPORTED_MEDIA_TYPE,
        ProblemCode.METHOD_NOT_ALLOWED,
    },
    ExitCode.DENIED: {ProblemCode.UNAUTHENTICATED, ProblemCode.FORBIDDEN},
    ExitCode.NOT_FOUND: {
        ProblemCode.LOCK_NOT_FOUND,
        ProblemCode.CHECKPOINT_NOT_FOUND,
        ProblemCode.SESSION_NOT_FOUND,
        ProblemCode.MEMBER_NOT_FOUND,
        ProblemCode.NOT_FOUND,
    },
    ExitCode.CONFLICT: {
        ProblemCode.LOCK_HELD,
        ProblemCode.WAIT_TIMEOUT,
        ProblemCode.DEADLOCK,
        ProblemCode.COOLING_DOWN,
        ProblemCode.JOB_PAUSED,
        ProblemCode.ALREADY_DONE,
        ProblemCode.HOLDER_CHANGED,
        ProblemCode.WAIT_REPLACED,
    },
}


def problem(code: ProblemCode, **extra) -> ProblemBody:
    kind = PROBLEMS[code]
    return ProblemBody(
        type="about:blank",
        title=kind.title,
        status=kind.status,
        detail=kind.detail,
        code=code,
        error_message=kind.detail,
        request_id="r1",
        **extra,
    )


def refusal(code: ProblemCode, **extra) -> errors.Refusal:
    body = problem(code, **extra)
    return errors.Refusal(
        code=code, status=body.status, detail=body.detail, request_id="r1", problem=body
    )


def explanation(sentence: str) -> ExplanationBody:
    return ExplanationBody(
        resource="a", owner=None, held=True, position=None, ready=False, ahead=0, holders=(),
        estimate=None, sentence=sentence,
    )  # fmt: skip


@pytest.mark.parametrize("code", list(ProblemCode))
def test_every_api_problem_code_has_a_message_and_an_exit_code(code):
    status = PROBLEMS[code].status
    error: Exception
    if code in ERROR_CLASSES and issubclass(ERROR_CLASSES[code], errors.RequestRefused):
        error = make_error(refusal(code))
        expected = next(
            (exit_ for exit_, codes in CODES.items() if code in codes), ExitCode.REFUSED
        )
    elif status == 504:
        error, expected = errors.OutcomeUnknown("no response", refusal(code), 2), ExitCode.UNKNOWN
    else:
        assert status == 503
        error, expected = (
            errors.Unavailable("nobody answers", refusal(code), 2),
            ExitCode.UNAVAILABLE,
        )

    told = explain_error(error)

    assert told.code is expected
    assert told.sentence.endswith((".", "?"))
    assert told.sentence[0].isupper()
    assert "\n" not in told.sentence


def test_validation_error_names_each_invalid_field():
    fields = (FieldError("timeout", "must be more than 0"), FieldError("owner", "is missing"))

    told = explain_error(make_error(refusal(ProblemCode.INVALID_REQUEST, errors=fields)))

    assert told == ("timeout: must be more than 0; owner: is missing.", ExitCode.USAGE)


def test_lock_held_message_uses_the_clusters_explanation():
    held = explain_error(
        make_error(refusal(ProblemCode.LOCK_HELD, explain=explanation("b holds a.")))
    )
    waited = explain_error(
        make_error(refusal(ProblemCode.WAIT_TIMEOUT, explain=explanation("b holds a.")))
    )
    bare = explain_error(make_error(refusal(ProblemCode.LOCK_HELD)))

    assert held.sentence == "b holds a."
    assert waited.sentence.endswith("while the request waited for it. b holds a.")
    assert bare.sentence == "Another owner holds the lock."


def test_deadlock_message_lists_the_cycle_of_waits():
    cycle = (
        LinkBody(owner="a", waits_for="x", held_by="b", holds=True),
        LinkBody(owner="b", waits_for="y", held_by="a", holds=True),
    )

    told = explain_error(make_error(refusal(ProblemCode.DEADLOCK, cycle=cycle)))

    assert told.sentence.endswith("a waits for x, held by b; b waits for y, held by a.")


def test_client_side_errors_have_a_message_and_an_exit_code():
    lost = errors.LockLost("a", 7, errors.LossReason.EXPIRED)

    assert explain_error(lost).code is ExitCode.LOST
    assert explain_error(errors.AlreadyHeld("a", "me")).code is ExitCode.CONFLICT
    assert explain_error(errors.ClosedError()).code is ExitCode.SOFTWARE
    assert explain_error(errors.UnexpectedAnswer(refusal(ProblemCode.NOT_FOUND))).sentence.endswith(
        "Is the endpoint right?"
    )


def test_not_found_for_an_unknown_path_suggests_checking_the_endpoint():
    nothing = explain_error(make_error(refusal(ProblemCode.NOT_FOUND)))
    other = msgspec.structs.replace(refusal(ProblemCode.NOT_FOUND), detail="There is no policy.")
    no_policy = explain_error(make_error(other))

    assert nothing.sentence == "There is nothing at this path. Is the endpoint right?"
    assert (no_policy.sentence, no_policy.code) == ("There is no policy.", ExitCode.NOT_FOUND)


def test_local_and_internal_errors_have_their_own_exit_codes():
    assert explain_error(CommandError("No.", ExitCode.USAGE)) == ("No.", ExitCode.USAGE)
    assert explain_error(KeyboardInterrupt()).code is ExitCode.INTERRUPTED
    assert explain_error(OutputClosed()) == ("", ExitCode.CLOSED_PIPE)
    assert explain_error(FileNotFoundError(2, "No such file", "a")) == (
        "a: No such file.",
        ExitCode.IO,
    )
    assert explain_error(OSError("odd")) == ("odd.", ExitCode.IO)
    bug = explain_error(ZeroDivisionError("by zero"))
    assert bug.code is ExitCode.SOFTWARE
    assert "ZeroDivisionError: by zero" in bug.sentence


def test_argument_that_is_not_utf_8_is_a_usage_error():
    with pytest.raises(UnicodeEncodeError) as caught:
        os.fsdecode(b"caf\xe9").encode()

    told = explain_error(caught.value)

    assert told == ("'caf\\udce9' can't be sent: it is not UTF-8.", ExitCode.USAGE)


def test_node_name_at_the_start_of_a_message_is_not_capitalized():
    error = errors.Unavailable("n3 knows no leader")

    assert explain_error(error).sentence == "n3 knows no leader. Nothing was done."
    assert explain_error(errors.Unavailable("no node")).sentence == "No node. Nothing was done."


def test_troubleshooting_hint_depends_on_the_cause_not_on_the_message_text():
    refused = errors.Unavailable("nobody", silences=[errors.Silence.REFUSED])
    hung_up = errors.OutcomeUnknown("nobody", silences=[errors.Silence.HUNG_UP])
    other = errors.Unavailable("it needs a token, and its source says: connection refused")

    assert "Is Gorilla running there" in _explain_with_advice(CliState(), refused).sentence
    assert "the port between the nodes" in _explain_with_advice(CliState(), hung_up).sentence
    assert _explain_with_advice(CliState(), other) == explain_error(other)


@pytest.mark.parametrize("line", ["cluster status {}", "run a {} -- true"])
def test_closed_port_gives_a_hint_and_leaves_client_logging_enabled(line, caplog):
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        options = f"--endpoint http://127.0.0.1:{closed.getsockname()[1]} --deadline 0.2"
        ran = gorilla(*line.format(options).split())
    log.warning("afterwards")

    assert "Is Gorilla running there" in ran.err
    assert "afterwards" in caplog.text


def test_the_phrase_nothing_was_done_appears_only_once_in_a_message():
    error = errors.Unavailable("Nothing was done: no database is configured.")

    assert explain_error(error).sentence == "No database is configured. Nothing was done."


def test_every_exit_code_has_a_meaning():
    assert len({code.meaning for code in ExitCode}) == len(ExitCode)
    assert all(code.meaning.endswith(".") for code in ExitCode)


def test_lock_held_response_with_a_holder_is_a_conflict():
    holder = HolderBody(owner="b", expire_at=STAMP, fencing_token=3)

    assert (
        explain_error(make_error(refusal(ProblemCode.LOCK_HELD, holder=holder))).code
        is ExitCode.CONFLICT
    )


@pytest.mark.parametrize("is_named", [False, True])
def test_failure_at_the_default_endpoint_explains_how_to_name_other_nodes(monkeypatch, is_named):
    monkeypatch.setattr("gorilla.cli.settings.ENDPOINT_DEFAULT", DEAD)
    named = {"GORILLA_ENDPOINTS": DEAD} if is_named else {}

    listed = gorilla("lock", "list", "--deadline", "0.1", **named)
    examined = gorilla("doctor", "--deadline", "0.1", "-o", "json", **named)

    assert listed.code == ExitCode.UNAVAILABLE
    assert ("export GORILLA_ENDPOINTS=" in listed.err) is not is_named
    assert ("export GORILLA_ENDPOINTS=" in examined.out) is not is_named


def test_other_endpoints_are_not_suggested_if_the_default_node_responded(monkeypatch):
    monkeypatch.setattr(os, "environ", clean({}))
    cli = CliState()
    assert cli.settings.values["endpoints"].source == "default"
    refusal = errors.Refusal(status=503, code="archive_unavailable", detail="no database")

    assert "GORILLA_ENDPOINTS" in _explain_with_advice(cli, errors.Unavailable("no node")).sentence
    assert (
        "GORILLA_ENDPOINTS"
        not in _explain_with_advice(cli, errors.Unavailable("none", refusal)).sentence
    )
