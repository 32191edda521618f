"""Client settings from arguments and from the environment, and their validation."""

import pytest

from gorilla.client import Client
from gorilla.client.settings import ClientSettings, build_settings


def test_default_endpoint_is_the_local_development_node(monkeypatch):
    for name in ("GORILLA_ENDPOINTS", "GORILLA_ENDPOINT"):
        monkeypatch.delenv(name, raising=False)

    settings = build_settings(())

    assert settings.endpoints == ("http://127.0.0.1:4000",)
    assert (settings.deadline_s, settings.attempt_s) == (15.0, 6.0)
    assert ":" in settings.name


def test_environment_fills_in_the_settings_that_arguments_omit(tmp_path):
    certificates = tmp_path / "ca.pem"
    certificates.write_text("x")
    environment = {
        "GORILLA_ENDPOINTS": "https://a:4000/, https://b:4000,",
        "GORILLA_TOKEN": "secret",
        "GORILLA_CA_FILE": str(certificates),
        "GORILLA_CLIENT_NAME": "backup",
        "GORILLA_DEADLINE": "2.5",
        "GORILLA_ATTEMPT": "",
    }

    settings = ClientSettings.from_environment(environment, name="deploy", cert_file=None)

    assert settings.endpoints == ("https://a:4000", "https://b:4000")
    assert settings.token == "secret"
    assert settings.ca_file == str(certificates)
    assert (settings.name, settings.deadline_s, settings.attempt_s) == ("deploy", 2.5, 6.0)


def test_tilde_in_a_file_setting_is_expanded(tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(tmp_path))
    (tmp_path / "ca.pem").write_text("x")

    settings = ClientSettings.from_environment({"GORILLA_CA_FILE": "~/ca.pem"})

    assert settings.ca_file == str(tmp_path / "ca.pem")
    with pytest.raises(ValueError, match=r"ca_file: there is no file ~/other\.pem"):
        ClientSettings.from_environment({"GORILLA_CA_FILE": "~/other.pem"})


def test_gorilla_endpoint_variable_sets_a_single_endpoint():
    settings = ClientSettings.from_environment({"GORILLA_ENDPOINT": "http://a:1"})

    assert settings.endpoints == ("http://a:1",)


def test_client_constructor_reads_settings_from_the_environment(monkeypatch):
    monkeypatch.setenv("GORILLA_ENDPOINTS", "http://a:1,http://b:2")

    with Client(name="me") as client:
        assert client.settings.endpoints == ("http://a:1", "http://b:2")
        assert client.settings.name == "me"


def test_arguments_override_the_environment(monkeypatch):
    monkeypatch.setenv("GORILLA_ENDPOINTS", "http://a:1")
    monkeypatch.setenv("GORILLA_DEADLINE", "not a number")

    with Client("http://c:3", deadline_s=1.0) as client:
        assert client.settings.endpoints == ("http://c:3",)


def test_duplicate_endpoints_are_merged():
    assert ClientSettings(endpoints=("http://a:1/", "http://a:1")).endpoints == ("http://a:1",)


@pytest.mark.parametrize("url", ["http://[::1]:4000", "https://host/below/a/path", "http://h"])
def test_valid_endpoint_urls_are_accepted(url):
    assert ClientSettings(endpoints=(url,)).endpoints == (url,)


@pytest.mark.parametrize(
    "url",
    [
        "localhost:4000", "ftp://a", "http://", "http://a:99999", "http://a:0", "http://u:p@a",
        "http://a?x=1", "http://a#x", "http://a b", "http://ä", "http://a\tb", "", "http://[::1",
    ],
)  # fmt: skip
def test_invalid_endpoint_is_refused_with_the_field_name(url):
    with pytest.raises(ValueError, match=r"^endpoints: "):
        ClientSettings(endpoints=(url,))


@pytest.mark.parametrize(
    ("field", "value"),
    [
        ("endpoints", ()),
        ("token", ""),
        ("token", "a\nb"),
        ("token", "ä"),
        ("ca_file", "no/such/file"),
        ("cert_file", "no/such/file"),
        ("key_file", "no/such/file"),
        ("name", "x" * 256),
        ("name", "a\x00"),
        ("deadline_s", 0),
        ("deadline_s", float("nan")),
        ("attempt_s", -1),
        ("attempt_s", float("inf")),
    ],
)
def test_invalid_value_is_refused_with_the_field_name(field, value):
    with pytest.raises(ValueError, match=f"^{field}: "):
        ClientSettings(**{field: value})


def test_error_for_an_invalid_variable_names_the_variable():
    with pytest.raises(
        ValueError, match=r"^GORILLA_DEADLINE: 'soon' is not a length of time; use 30, "
    ):
        ClientSettings.from_environment({"GORILLA_DEADLINE": "soon"})


@pytest.mark.parametrize("text", ["2s", "2", "2.0", "2 seconds"])
def test_duration_in_a_variable_may_have_a_unit(text):
    names = ("GORILLA_DEADLINE", "GORILLA_ATTEMPT", "GORILLA_WAIT_SLICE")

    settings = ClientSettings.from_environment(dict.fromkeys(names, text))

    assert (settings.deadline_s, settings.attempt_s, settings.wait_slice_s) == (2, 2, 2)


def test_key_file_without_cert_file_is_refused(tmp_path):
    key = tmp_path / "key.pem"
    key.write_text("x")

    with pytest.raises(ValueError, match=r"^key_file: requires cert_file"):
        ClientSettings(key_file=str(key))


def test_invalid_certificate_file_is_refused_when_the_client_is_created(tmp_path):
    empty = tmp_path / "empty.pem"
    empty.write_text("nothing")

    with pytest.raises(ValueError, match=r"^ca_file: "):
        Client("https://a:1", ca_file=str(empty))
    with pytest.raises(ValueError, match=r"^cert_file: "):
        Client("https://a:1", cert_file=str(empty))


def test_secrets_are_not_shown():
    shown = repr(ClientSettings(token="hush", name="n"))

    assert "hush" not in shown
    assert "token=***" in shown
    assert "name='n'" in shown


def test_comma_separated_urls_in_one_endpoint_are_refused_with_a_hint():
    with pytest.raises(ValueError, match="is several URLs: give each as a string of its own"):
        ClientSettings(endpoints=("http://a:1,http://b:2",))
