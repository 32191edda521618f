"""Wherever a file is named: its content in that place is not printed, and its size is bounded."""

import os
import traceback

import pytest

from gorilla.client import Client
from gorilla.client.transports.tokens import FileTokens, TokenUnavailable
from gorilla.config.sections import SECTIONS
from gorilla.config.values import settings_of
from gorilla.daemon.command_line import main
from tests.support.cli.invoking import gorilla

SECRET = "MIGHAgEAMBMGByqGSM49AgEGCCqG"
CONTENTS = (
    f"-----BEGIN PRIVATE KEY-----\n{SECRET}\n-----END PRIVATE KEY-----",
    f"gorilla_{SECRET * 10}",  # too long for the name of a file, as a JWT is
)
SETTINGS = [
    setting.variable
    for name, section in SECTIONS.items()
    for setting in settings_of(name, section)
    if setting.name.endswith("_file")
]
GORILLAD = [
    *(f"{variable}=@ check-config" for variable in (*SETTINGS, "GORILLA_CONFIG")),
    "GORILLA_TLS_KEY_FILE=@ check-config -o json",
    "check-config --config=@",
    "check-config --env-file=@",
    "certificate n1 --ca-cert=@ --ca-key=/dev/null",
    "certificate n1 --ca-cert=/dev/null --ca-key=@",
]
GORILLA = [
    *(f"GORILLA_{name}_FILE=@ context show" for name in ("CONFIG", "TOKEN", "CA", "CERT", "KEY")),
    "token whoami --key-file=@",
    "context add a --endpoint=http://a --token-file=@",
    "context add a --endpoint=http://a --cert-file=a.pem --key-file=@",
]


def parts(line, value):
    """Return the variables and the arguments of a line, with the value in the place of @."""
    words = [word.replace("@", value) for word in line.split()]
    variables = dict(word.split("=", 1) for word in words if word.startswith("GORILLA_"))
    return variables, words[len(variables) :]


@pytest.fixture
def gorillad(tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    for name in [name for name in os.environ if name.startswith("GORILLA_")]:
        monkeypatch.delenv(name)
    monkeypatch.setenv("GORILLA_MEMBERS", "n1=127.0.0.1:1/127.0.0.1:2")

    def run(line, value):
        variables, arguments = parts(line, value)
        for name, text in variables.items():
            monkeypatch.setenv(name, text)
        return main(arguments), "".join(capsys.readouterr())

    return run


@pytest.mark.parametrize("content", CONTENTS, ids=["key", "token"])
@pytest.mark.parametrize("line", GORILLAD)
def test_gorillad_does_not_print_a_secret_that_stands_for_its_file(gorillad, line, content):
    code, said = gorillad(line, content)

    assert code == 2
    assert "the name of a file, not its content" in said
    assert SECRET not in said


def test_a_cluster_secret_of_plain_words_is_not_printed_either(gorillad):
    code, said = gorillad("GORILLA_CLUSTER_SECRET_FILE=@ check-config", "correct-horse-battery")

    assert code == 2
    assert "horse" not in said


@pytest.mark.parametrize("content", CONTENTS, ids=["key", "token"])
@pytest.mark.parametrize("line", GORILLA)
def test_gorilla_does_not_print_a_secret_that_stands_for_its_file(line, content, tmp_path):
    variables, arguments = parts(line, content)

    ran = gorilla(*arguments, home=tmp_path, **variables)

    assert ran.code == 2
    assert "the name of a file, not its content" in ran.err
    assert SECRET not in ran.out + ran.err


@pytest.mark.parametrize("field", ["ca_file", "cert_file", "key_file"])
@pytest.mark.parametrize("content", CONTENTS, ids=["key", "token"])
def test_the_client_does_not_print_a_secret_that_stands_for_its_file(field, content):
    with pytest.raises(ValueError, match=f"{field}: takes the name of a file") as raised:
        Client("http://127.0.0.1:1", **{field: content})

    assert SECRET not in str(raised.value)


def test_a_token_file_of_any_name_may_come_later_and_is_not_printed_till_then(
    tmp_path, monkeypatch
):
    monkeypatch.chdir(tmp_path)
    with Client("http://127.0.0.1:1", token_file=SECRET) as client:
        tokens = FileTokens(client.settings.token_file)

    with pytest.raises(TokenUnavailable, match="takes the name of a file") as raised:
        tokens.other_than(None, 1)
    assert SECRET not in "".join([*traceback.format_exception(raised.value), repr(client.settings)])

    (tmp_path / SECRET).write_text("gorilla_a")
    assert tokens.other_than(None, 1) == "gorilla_a"


@pytest.fixture
def large(tmp_path):
    with (tmp_path / "large").open("wb") as file:
        file.truncate(2 << 20)
    return file.name


@pytest.mark.parametrize("line", [line for line in GORILLAD if "_TLS_" not in line])
def test_gorillad_refuses_a_file_that_is_too_large(gorillad, line, large):
    code, said = gorillad(line, large)

    assert code != 0
    assert "larger than 1 MiB" in said


@pytest.mark.parametrize("variable", ["GORILLA_CONFIG_FILE", "GORILLA_TOKEN_FILE"])
def test_gorilla_refuses_a_file_that_is_too_large(variable, large, tmp_path):
    ran = gorilla("context", "show", home=tmp_path, **{variable: large})

    assert ran.code == 2
    assert "larger than 1 MiB" in ran.err


@pytest.mark.parametrize("field", ["ca_file", "cert_file", "key_file"])
def test_the_client_refuses_a_file_that_is_too_large(field, large):
    with pytest.raises(ValueError, match=f"^{field}: .* larger than 1 MiB"):
        Client("https://127.0.0.1:1", **{"cert_file": __file__, field: large})


def test_gorillad_escapes_what_would_control_a_terminal(gorillad):
    name = "a\u202e\x9b.toml"
    _, text = gorillad("check-config --config=@", name)
    _, document = gorillad("check-config --config=@ -o json", name)

    assert (text + document).isascii()
    assert "a\\u202e\\u009b.toml" in document
