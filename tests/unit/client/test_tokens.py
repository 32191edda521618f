"""When a client renews its access token over many hours, and what happens if it gets none."""

import base64
import json
import time

import pytest

from gorilla.client.settings import ClientSettings
from gorilla.client.transports import tokens as transport
from gorilla.client.transports.tokens import (
    CiRunnerTokenSource,
    FileTokenSource,
    IdTokenRequest,
    TokenUnavailable,
    lifetime_s,
    wrap_io_with_tokens,
)

ENDPOINT = "https://locks.example:4000"
LIFETIME_S = 300


def make_jwt(**claims):
    payload = base64.urlsafe_b64encode(json.dumps(claims).encode()).rstrip(b"=").decode()
    return f"eyJ9.{payload}.c2ln"


class Runner:
    """A fake CI runner that issues tokens by a clock that the test advances."""

    def __init__(self) -> None:
        self.now_s = 0.0
        self.given: list[float] = []
        self.is_down = False
        self.asked = 0

    def token(self, _timeout_s):
        self.asked += 1
        if self.is_down:
            raise TokenUnavailable("it is down")
        self.given.append(self.now_s)
        return make_jwt(iat=self.now_s, exp=self.now_s + LIFETIME_S)

    def tokens(self):
        return CiRunnerTokenSource(self.token, [ENDPOINT], now_s=lambda: self.now_s)


def wait_for_renewal(tokens):
    until_s = time.monotonic() + 5
    while tokens._is_renewing and time.monotonic() < until_s:
        time.sleep(0.001)


def expiry_s(token):
    return json.loads(base64.urlsafe_b64decode(token.split(".")[1] + "=="))["exp"]


def test_a_program_that_runs_for_hours_always_has_a_valid_token():
    runner = Runner()
    tokens = runner.tokens()
    assert tokens.current() is None
    tokens.replace_token(None, 1)
    for _ in range(10 * 60 * 6):
        runner.now_s += 10
        # An outage of two minutes in each hour.
        runner.is_down = runner.now_s % 3_600 < 120
        token = tokens.current()
        assert token is not None
        assert expiry_s(token) > runner.now_s
        wait_for_renewal(tokens)

    assert 10 * 3_600 / LIFETIME_S < len(runner.given) <= 10 * 3_600 / (LIFETIME_S / 2)


def test_refused_token_is_fetched_again_only_after_enough_time_has_passed():
    runner = Runner()
    tokens = runner.tokens()
    first = tokens.replace_token(None, 1)
    assert tokens.replace_token(first, 1) is None
    runner.now_s = 10_000

    second = tokens.replace_token(first, 1)

    assert second not in {None, first}
    assert tokens.replace_token(first, 1) == second
    assert runner.asked == 2


def test_token_request_to_an_unavailable_ci_runner_is_retried_only_after_a_delay():
    runner = Runner()
    runner.is_down = True
    tokens = runner.tokens()
    for _ in range(5):
        with pytest.raises(TokenUnavailable, match="it is down"):
            tokens.replace_token(None, 1)
    assert runner.asked == 1

    runner.is_down = False
    runner.now_s += transport.FETCH_RETRY_DELAY_S
    assert tokens.replace_token(None, 1)


@pytest.mark.parametrize(
    ("endpoint", "may"),
    [
        (ENDPOINT, True),
        (f"{ENDPOINT}/below", True),
        ("http://locks.example:4000", False),
        ("https://locks.example", False),
        ("https://other.example:4000", False),
    ],
)
def test_discovered_token_is_sent_only_to_the_configured_endpoints(endpoint, may):
    assert Runner().tokens().may_send_to(endpoint) == may


@pytest.mark.parametrize(
    "token", ["", "a.b", "a.b.c", make_jwt(), make_jwt(iat="x", exp=1), "é.é.é"]
)
def test_token_without_lifetime_claims_gets_the_default_lifetime(token):
    assert lifetime_s(token) == transport.LIFETIME_S_DEFAULT


@pytest.mark.parametrize("content", [b"", b"two words", b"\xff\xfe", b"a\x00b"])
def test_error_for_an_invalid_token_file_does_not_reveal_its_content(tmp_path, content):
    path = tmp_path / "token"
    path.write_bytes(content)

    with pytest.raises(
        TokenUnavailable, match=r"token (must hold one word|is empty|.*not text)"
    ) as caught:
        FileTokenSource(str(path)).replace_token(None, 1)
    assert "two" not in str(caught.value)


def test_the_last_token_is_still_used_if_the_token_file_becomes_unreadable(tmp_path, monkeypatch):
    path = tmp_path / "token"
    path.write_text("first")
    tokens = FileTokenSource(str(path))
    assert tokens.current() == "first"
    path.unlink()
    monkeypatch.setattr(transport, "TOKEN_FILE_REREAD_INTERVAL_S", 0.0)
    tokens._read_again_s = 0.0

    assert tokens.current() == "first"


def test_the_audience_is_added_to_the_github_actions_id_token_request():
    environment = {
        "ACTIONS_ID_TOKEN_REQUEST_URL": "https://runner.example/token?api-version=2.0",
        "ACTIONS_ID_TOKEN_REQUEST_TOKEN": "secret",
    }
    request = IdTokenRequest.from_environment(environment, "https://locks.example/a&b")
    assert request is not None
    assert request.url.endswith("?api-version=2.0&audience=https%3A%2F%2Flocks.example%2Fa%26b")
    for changed in ({"ACTIONS_ID_TOKEN_REQUEST_TOKEN": ""}, {}):
        environment = {"ACTIONS_ID_TOKEN_REQUEST_URL": "file:///etc/passwd", **changed}
        assert IdTokenRequest.from_environment(environment, "gorilla") is None


def test_explicit_token_takes_precedence_over_other_token_sources(tmp_path):
    mounted = tmp_path / "token"
    mounted.write_text("found")
    environment = {
        "ACTIONS_ID_TOKEN_REQUEST_URL": "https://runner.example",
        "ACTIONS_ID_TOKEN_REQUEST_TOKEN": "secret",
    }
    io = object()

    def kind(environment, mounted="/nowhere", **settings):
        made = wrap_io_with_tokens(io, ClientSettings(**settings), environment, str(mounted))  # type: ignore[arg-type]
        return None if made is io else type(made._tokens)

    assert kind(environment, mounted, token="mine") is None
    assert kind({}) is None
    assert kind({}, mounted) is FileTokenSource
    assert kind(environment) is CiRunnerTokenSource
    assert kind(environment, token_file="/nowhere") is FileTokenSource


@pytest.mark.parametrize(
    ("environment", "expected"),
    [
        ({"TOKEN": "a", "TOKEN_FILE": "b", "ID_TOKEN": "c"}, ("a", None)),
        ({"TOKEN_FILE": "b", "ID_TOKEN": "c"}, (None, "b")),
        ({"ID_TOKEN": "c"}, ("c", None)),
    ],
)
def test_token_variables_are_read_in_order_of_precedence(environment, expected):
    variables = {f"GORILLA_{name}": value for name, value in environment.items()}
    settings = ClientSettings.from_environment(variables)

    assert (settings.token, settings.token_file) == expected
    assert ClientSettings.from_environment(variables, token="d").token_file is None


def test_token_and_token_file_are_mutually_exclusive():
    with pytest.raises(ValueError, match="token_file: can't be combined with token"):
        ClientSettings(token="a", token_file="b")
