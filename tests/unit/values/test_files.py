"""File names, and secrets that are given in their place by mistake."""

import traceback
from pathlib import Path

import pytest

from gorilla.client import Client
from gorilla.client.transports.tokens import FileTokenSource, TokenUnavailable
from gorilla.daemon.command_line import main
from gorilla.values.files import (
    FILE_BYTES_MAX,
    FileError,
    looks_like_secret,
    parse_path,
    read_text_file,
)

SECRET = "MIGHAgEAMBMGByqGSM49AgEGCCqG"


def test_a_file_larger_than_the_size_limit_is_rejected(tmp_path):
    (tmp_path / "full").write_bytes(b"a" * FILE_BYTES_MAX)

    assert len(read_text_file(tmp_path / "full")) == FILE_BYTES_MAX
    with pytest.raises(FileError, match="larger than 1 MiB"):
        read_text_file(Path("/dev/zero"))


@pytest.mark.parametrize(
    "value",
    [
        "-----BEGIN PRIVATE KEY-----\nMIGHAgEAMBMG\n-----END PRIVATE KEY-----\n",
        "-----BEGIN PRIVATE KEY----- MIGHAgEAMBMG/a.b",
        "LS0tLS1CRUdJTiBQUklWQVRFIEtFWS0tLS0tCk1JR0g",
        "9f2c4d8e" * 4,
        "/q3Zk1+8Vb0Jb6hT3jKp7Vv2YwE9sAAAAAAAAAAAAAA=",
        "/q3Zk1x8Vb0Jb6hT3jKp7Vv2Yw/9sQm4Lr8Tz1Xc5Nb7Hd2F",
        "qzkvbjhtjkpvywesqmlrtzxcnbhdfgua",
        "0b6f7c1e-52a9-4d3b-9e47-c81f20ad65b3",
        "gorilla_AbCdEfGhIjKlMnOpQrStUv-_",
        "gorilla_" + "t" * 24,
        "eyJhbGciOiJSUzI1NiJ9.eyJzdWIiOiJhIn0.c2lnbmF0dXJlLW9mLWl0",
        "correct horse battery staple",
        'secret = "abc"\nfile = a.pem',
    ],
)
def test_a_secret_given_as_a_file_name_is_recognized(value):
    assert looks_like_secret(value)


@pytest.mark.parametrize(
    "name",
    [
        "token",
        "gorilla_token",
        "Production-2026.pem",
        "secrets/n1/cluster-secret",
        "/run/secrets/gorilla_cluster_secret_previous",
        f"/var/lib/containers/{'9f2c4d8e' * 8}/token",
        "~/.config/gorilla/Token2026",
        "../Secrets/Token2026",
        "/run/secrets/a+b",
        "Secrets/My-Token-File",
        "/var/run/key=prod/token",
        "tokens/CI_DEPLOY_TOKEN",
        "gorilla_cluster_secret_previous",
        "k8s/productionDeployToken",
        "/Volumes/My Secrets/token",
    ],
)
def test_an_ordinary_file_name_is_not_mistaken_for_a_secret(name):
    assert not looks_like_secret(name)


def test_name_of_an_existing_file_is_never_mistaken_for_a_secret(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("9f2c4d8e" * 4).touch()

    assert not looks_like_secret("9f2c4d8e" * 4)


def test_a_missing_token_file_can_appear_later_and_its_name_is_not_printed(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with Client("http://127.0.0.1:1", token_file=SECRET) as client:
        tokens = FileTokenSource(client.settings.token_file)

    with pytest.raises(TokenUnavailable, match="takes the name of a file") as raised:
        tokens.replace_token(None, 1)
    assert SECRET not in "".join([*traceback.format_exception(raised.value), repr(client.settings)])

    (tmp_path / SECRET).write_text("gorilla_a")
    assert tokens.replace_token(None, 1) == "gorilla_a"


def test_a_path_with_a_space_or_a_tilde_is_used_verbatim_if_that_file_exists(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    for name in ("ca.pem ", "~old-ca.pem"):
        Path(name).touch()

        assert parse_path(name) == name


def test_a_passphrase_given_as_the_secret_file_name_is_not_printed(tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("GORILLA_MEMBERS", "n1=127.0.0.1:1/127.0.0.1:2")
    monkeypatch.setenv("GORILLA_CLUSTER_SECRET_FILE", "correct-horse-battery")

    assert main(["check-config"]) == 2
    assert "horse" not in "".join(capsys.readouterr())


def test_gorillad_escapes_terminal_control_characters(capsys):
    main(["check-config", "--config=a\u202e\x9b.toml"])
    main(["check-config", "--config=a\u202e\x9b.toml", "-o", "json"])

    document, text = capsys.readouterr()
    assert (text + document).isascii()
    assert "a\\u202e\\u009b.toml" in document
