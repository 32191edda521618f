"""Text as people save it."""

from pathlib import Path

import pytest

from gorilla.text import FILE_BYTES_MAX, TextError, decoded, is_content, text_in, trimmed

TEXT = "größe = 5\nname = 'x'\n"


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-32"])
@pytest.mark.parametrize("line_end", ["\n", "\r\n", "\r"])
def test_a_text_is_the_same_however_an_editor_saved_it(encoding, line_end):
    assert decoded(TEXT.replace("\n", line_end).encode(encoding)) == TEXT


def test_marks_within_files_that_were_joined_are_no_part_of_them():
    assert decoded(f"\ufeff\ufeff{TEXT}\ufeff{TEXT}".encode()) == TEXT + TEXT


@pytest.mark.parametrize("around", ["\ufeff", " \r\n", "\u00a0", "\u200b\n", "\ufeff "])
def test_a_value_has_nothing_invisible_around_it(around):
    assert trimmed(f"{around}a b{around}") == "a b"


@pytest.mark.parametrize("encoding", ["utf-16-le", "utf-16-be"])
def test_a_text_in_utf_16_begins_with_its_mark_whichever_byte_comes_first(encoding):
    assert decoded(f"\ufeff{TEXT}".encode(encoding)) == TEXT


@pytest.mark.parametrize(
    ("data", "told"),
    [
        ("a = 5\n".encode("utf-16-le"), "UTF-16 without a byte-order mark"),
        ("a = 5\nb = 'größe'\n".encode("latin-1"), r"not UTF-8 \(line 2\); save it as UTF-8"),
        ("\ufeffab".encode("utf-16-le")[:-1], "not UTF-16; save it as UTF-8"),
    ],
)
def test_what_is_no_text_is_refused_with_what_it_seems_to_be(data, told):
    with pytest.raises(TextError, match=told):
        decoded(data)


def test_a_file_is_read_up_to_a_bound(tmp_path):
    (tmp_path / "full").write_bytes(b"a" * FILE_BYTES_MAX)

    assert len(text_in(tmp_path / "full")) == FILE_BYTES_MAX
    with pytest.raises(OSError, match="larger than 1 MiB"):
        text_in(Path("/dev/zero"))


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
def test_a_secret_is_told_from_the_name_of_a_file(value):
    assert is_content(value)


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
def test_the_name_of_a_missing_file_may_be_shown(name):
    assert not is_content(name)


def test_a_file_that_exists_may_have_any_name(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("9f2c4d8e" * 4).touch()

    assert not is_content("9f2c4d8e" * 4)
