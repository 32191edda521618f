"""Settings of the command line in the forms in which people write them."""

import pytest

from gorilla.cli.settings import GlobalOptions, resolved


def test_values_of_a_context_may_be_written_as_text(tmp_path):
    file = tmp_path / "config.toml"
    file.write_text(
        "current = 'a'\n[contexts.a]\nendpoints = 'http://a:1, http://b:2'\ndeadline = '1m 30s'"
    )

    settings = resolved(GlobalOptions(), {"GORILLA_CONFIG_FILE": str(file)})

    assert (settings.endpoints, settings.deadline_s) == (("http://a:1", "http://b:2"), 90)


@pytest.mark.parametrize("name", ["GORILLA_ENDPOINTS", "GORILLA_DEADLINE", "GORILLA_TOKEN"])
def test_a_variable_of_spaces_is_not_set(tmp_path, name):
    elsewhere = {"XDG_CONFIG_HOME": str(tmp_path)}

    assert resolved(GlobalOptions(), {**elsewhere, name: " "}) == resolved(
        GlobalOptions(), elsewhere
    )


def test_a_form_of_output_may_be_in_capitals(tmp_path):
    file = tmp_path / "config.toml"
    file.write_text("current = 'a'\n[contexts.a]\noutput = 'YAML'")
    environment = {"GORILLA_CONFIG_FILE": str(file)}

    assert resolved(GlobalOptions(), environment).text("output") == "yaml"
    assert (
        resolved(GlobalOptions(), {**environment, "GORILLA_OUTPUT": "JSON"}).text("output")
        == "json"
    )
