"""Contexts and settings: the precedence of their sources, and the errors for invalid files."""

import os
import stat
import sys
from pathlib import Path
from types import SimpleNamespace

import msgspec
import pytest
from hypothesis import given, strategies as st

from gorilla.cli.context import edit_config_text
from gorilla.cli.failures import CommandError
from gorilla.cli.settings import (
    ConfigFile,
    Context,
    GlobalOptions,
    config_path,
    parse_config,
    resolve_settings,
)
from gorilla.client.settings import split_endpoints
from gorilla.text.extras import install_command
from tests.support.cli.invoking import gorilla, process

CONFIG = """\
# ours
current = "prod"  # the one that counts

[contexts.prod]
endpoints = ["http://prod:4000"]
token = "secret-of-prod"  # change it in May
deadline = 30

# for trying things out
[contexts.test]
endpoints = [
    "http://test-1:4000",
    "http://test-2:4000",
]
"""


@pytest.fixture
def home(tmp_path: Path) -> Path:
    """A config directory with the sample config file."""
    file = tmp_path / "gorilla" / "config.toml"
    file.parent.mkdir()
    file.write_text(CONFIG)
    file.chmod(0o600)
    return tmp_path


def load_settings(home: Path, given: GlobalOptions | None = None, **environ: str):
    return resolve_settings(given or GlobalOptions(), {"XDG_CONFIG_HOME": str(home), **environ})


def config_error(home: Path, text: str) -> str:
    (home / "gorilla" / "config.toml").write_text(text)
    with pytest.raises(CommandError) as raised:
        load_settings(home)
    return str(raised.value).replace(f"{home}/gorilla/", "")


def test_precedence_is_option_then_environment_then_context_then_default(home):
    given = GlobalOptions(context="test", deadline=5)

    bare = load_settings(home.parent)
    of_file = load_settings(home)
    of_environment = load_settings(home, GORILLA_DEADLINE="1m", GORILLA_CONTEXT="prod")
    of_option = load_settings(home, given, GORILLA_DEADLINE="1m", GORILLA_CONTEXT="prod")

    assert [one.deadline_s for one in (bare, of_file, of_environment, of_option)] == [15, 30, 60, 5]
    assert [
        one.values["deadline"].source for one in (bare, of_file, of_environment, of_option)
    ] == [
        "default",
        "context prod",
        "environment GORILLA_DEADLINE",
        "option --deadline",
    ]
    assert bare.endpoints == ("http://127.0.0.1:4000",)
    assert of_file.endpoints == ("http://prod:4000",)
    assert of_option.endpoints == ("http://test-1:4000", "http://test-2:4000")
    assert (of_option.context, of_option.context_source) == ("test", "option --context")


@pytest.mark.parametrize("text", ["0", "-1", "soon"])
def test_invalid_deadline_error_names_the_variable(home, text):
    with pytest.raises(CommandError, match=r"^environment GORILLA_DEADLINE: "):
        load_settings(home, GORILLA_DEADLINE=text)


def test_token_of_the_current_context_is_not_sent_to_other_endpoints(home):
    strange = load_settings(home, GlobalOptions(endpoints=("http://elsewhere:4000",)))
    own = load_settings(home, GlobalOptions(endpoints=("http://prod:4000/api/v1/",)))
    named = load_settings(home, GlobalOptions(endpoints=("http://elsewhere:4000",), context="prod"))
    of_environment = load_settings(home, GORILLA_ENDPOINTS="http://prod:4000,http://elsewhere:4000")

    assert strange.text("token") is None
    assert strange.deadline_s == 30
    assert own.text("token") == "secret-of-prod"
    assert named.text("token") == "secret-of-prod"
    assert of_environment.text("token") is None


def test_a_token_can_be_read_from_a_separate_file(home, tmp_path):
    file = tmp_path / "token"
    file.write_text("secret-word\n")
    file.chmod(0o600)
    config = f'current = "a"\n[contexts.a]\ntoken_file = "{file}"\n'
    (home / "gorilla" / "config.toml").write_text(config)

    assert load_settings(home).text("token") == "secret-word"
    assert load_settings(home).warnings == ()
    assert load_settings(home, GORILLA_TOKEN="other").text("token") == "other"
    assert load_settings(home.parent, GORILLA_TOKEN_FILE=str(file)).text("token") == "secret-word"


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_files_saved_by_windows_tools_can_be_read(home, tmp_path, encoding):
    token = tmp_path / "token"
    token.write_bytes("secret-word\r\n".encode(encoding))
    token.chmod(0o600)
    config = home / "gorilla" / "config.toml"
    text = f"current = 'a'\n\n[contexts.a]\nendpoints = 'http://a:1'\ntoken_file = '{token}'\n"
    config.write_bytes(text.replace("\n", "\r\n").encode(encoding))

    settings = load_settings(home)
    gorilla("context", "add", "b", "--endpoint", "http://b:1", "--use", home=home)

    assert (settings.text("token"), settings.values["endpoints"].value) == (
        "secret-word",
        ("http://a:1",),
    )
    # Whether an edited value keeps its kind of quotes depends on the version of tomlkit.
    edited_line, rest = config.read_bytes().decode().split("\n", 1)
    assert edited_line in {'current = "b"', "current = 'b'"}
    assert rest.startswith(text.partition("\n")[2])


def test_a_token_file_readable_by_other_users_causes_a_warning(home, tmp_path):
    file = tmp_path / "token"
    file.write_text("secret-word")
    file.chmod(0o640)

    (warning,) = load_settings(home.parent, GORILLA_TOKEN_FILE=str(file)).warnings
    (home / "gorilla" / "config.toml").chmod(0o644)
    (other,) = load_settings(home).warnings

    assert warning == f"{file} contains a token, and other users can read it: chmod 600 {file}"
    assert "config.toml contains a token" in other


def test_a_token_file_on_a_read_only_volume_causes_no_warning(home, tmp_path, monkeypatch):
    file = tmp_path / "token"
    file.write_text("secret-word")
    file.chmod(0o644)
    monkeypatch.setattr(os, "statvfs", lambda _path: SimpleNamespace(f_flag=os.ST_RDONLY))

    assert not load_settings(home.parent, GORILLA_TOKEN_FILE=str(file)).warnings


@pytest.mark.parametrize(
    ("content", "why"),
    [(b"", "is empty"), (b"two words", "hold one word"), (b"\xff", "not UTF-8")],
)
def test_a_token_file_that_is_missing_or_contains_no_token_is_rejected(
    home, tmp_path, content, why
):
    file = tmp_path / "token"
    file.write_bytes(content)

    with pytest.raises(CommandError, match=why):
        load_settings(home, GORILLA_TOKEN_FILE=str(file))
    with pytest.raises(CommandError, match="No such file"):
        load_settings(home, GORILLA_TOKEN_FILE=f"{file}.none")


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("current = ", "config.toml is not valid TOML: Invalid value (at end of document)."),
        ("curent = 'a'", "config.toml: curent: unknown key; did you mean current?"),
        (
            "[contexts.a]\nendpoint = ['x']",
            "config.toml: contexts.a.endpoint: unknown key; did you mean endpoints?",
        ),
        (
            "[contexts.a]\nzzz = 1",
            "config.toml: contexts.a.zzz: unknown key; known keys: endpoints, token, token_file, "
            "ca_file, cert_file, key_file, deadline, output.",
        ),
        (
            "[contexts.a]\nendpoints = 3",
            "config.toml: contexts.a.endpoints: expected `array`, got `int`.",
        ),
        (
            "contexts = 3",
            "config.toml: contexts: expected `object`, got `int`.",
        ),
        (
            "[contexts.a]\ntoken = 'a'\ntoken_file = 'b'",
            "config.toml: contexts.a has token and token_file; remove one.",
        ),
        (
            "[contexts.a]\nkey_file = 'b'",
            "config.toml: contexts.a has key_file but no cert_file; add cert_file or remove "
            "key_file.",
        ),
        (
            "current = 'prd'\n[contexts.prod]",
            "config.toml has no context prd (current in the config file); did you mean prod?",
        ),
        (
            "current = 'x'\n[contexts.prod]",
            "config.toml has no context x (current in the config file); known contexts: prod.",
        ),
        (
            "current = 'x'",
            "config.toml has no context x (current in the config file); add it: "
            "gorilla context add x --endpoint URL",
        ),
        (
            "[contexts.a]\ndeadline = 0",
            "config.toml: contexts.a.deadline: must be more than 0 seconds.",
        ),
        (
            "[contexts.a]\ndeadline = 'soon'",
            "config.toml: contexts.a.deadline: 'soon' is not a length of time; use 30, 1.5, 90s, "
            "15m or 1h30m.",
        ),
        (
            "[contexts.a]\noutput = 'xml'",
            "config.toml: contexts.a.output: must be one of table, json, yaml.",
        ),
    ],
)
def test_a_wrong_config_file_is_explained_with_file_key_and_remedy(home, text, message):
    assert config_error(home, text) == message


def test_unreadable_config_file_is_a_usage_error(home):
    (home / "gorilla" / "config.toml").write_bytes(b"\xff")
    (home / "dir" / "gorilla" / "config.toml").mkdir(parents=True)

    garbled = gorilla("context", "list", home=home)
    directory = gorilla("lock", "list", home=home / "dir")

    assert (garbled.code, "is not UTF-8 (line 1); save it as UTF-8." in garbled.err) == (2, True)
    assert (directory.code, "can't be read: Is a directory." in directory.err) == (2, True)


def test_error_for_an_invalid_variable_names_the_variable():
    ran = gorilla("context", "show", GORILLA_DEADLINE="soon")
    form = gorilla("context", "list", GORILLA_OUTPUT="xml")

    assert (ran.code, form.code) == (2, 2)
    assert ran.sentence.startswith("environment GORILLA_DEADLINE: 'soon' is not a length of time")
    assert form.sentence == ("environment GORILLA_OUTPUT: 'xml': must be one of table, json, yaml.")


def test_the_config_file_path_is_taken_from_the_environment():
    assert config_path({"XDG_CONFIG_HOME": "/somewhere"}) == Path("/somewhere/gorilla/config.toml")
    assert config_path({"XDG_CONFIG_HOME": "relative"}).parts[-3:] == (
        ".config",
        "gorilla",
        "config.toml",
    )
    assert config_path({"GORILLA_CONFIG_FILE": "a.toml"}) == Path("a.toml")


def test_token_path_with_an_unknown_home_directory_is_a_usage_error(home):
    (home / "gorilla" / "config.toml").write_text(
        "current = 'a'\n[contexts.a]\ntoken_file = '~nobody-of-that-name/token'\n"
    )

    ran = gorilla("lock", "list", home=home)

    assert (ran.code, "there is no such home directory" in ran.err) == (2, True)


def test_contexts_are_added_used_and_removed_and_comments_stay(home):
    config = home / "gorilla" / "config.toml"
    endpoint = ("--endpoint", "http://new:4000")

    assert gorilla("context", "add", "new", *endpoint, "--deadline", "1m", home=home).code == 0
    assert gorilla("context", "use", "new", home=home).code == 0
    assert gorilla("context", "remove", "test", home=home).code == 0

    assert config.read_text() == (
        '# ours\ncurrent = "new"  # the one that counts\n\n'
        '[contexts.prod]\nendpoints = ["http://prod:4000"]\n'
        'token = "secret-of-prod"  # change it in May\ndeadline = 30\n\n'
        "# for trying things out\n\n"
        '[contexts.new]\nendpoints = ["http://new:4000"]\ndeadline = 60\n'
    )
    assert stat.S_IMODE(config.stat().st_mode) == 0o600
    assert list(config.parent.iterdir()) == [config]


def test_the_first_context_becomes_the_current_one(tmp_path):
    endpoint = ("--endpoint", "http://a:4000")

    first = gorilla("context", "add", "a", *endpoint, home=tmp_path)
    again = gorilla("context", "add", "a", *endpoint, home=tmp_path)
    replaced = gorilla("context", "add", "a", *endpoint, "--replace", home=tmp_path)
    gorilla("context", "remove", "a", home=tmp_path)
    gone = gorilla("context", "use", "a", home=tmp_path)

    assert "the current one" in first.err
    assert (again.code, "--replace" in again.err) == (2, True)
    assert replaced.code == 0
    assert gone.code == 4


def test_file_paths_of_a_context_are_stored_as_absolute_paths(tmp_path):
    gorilla(
        "context", "add", "a", "--endpoint", "http://a", "--ca-file", "ca.pem", home=tmp_path
    )  # fmt: skip

    file = parse_config((tmp_path / "gorilla" / "config.toml").read_text(), tmp_path)

    assert file.contexts["a"].ca_file == str(Path("ca.pem").absolute())


@pytest.mark.parametrize(
    ("arguments", "why"),
    [
        (("a",), "at least one --endpoint"),
        (("a", "--endpoint", "ftp://a"), "must be a URL"),
        (("a", "--endpoint", "http://a:99999"), "is not a URL"),
        (("a b", "--endpoint", "http://a"), "no spaces"),
        (("a", "--endpoint", "http://a", "--token", "x", "--token-file", "y"), "not both"),
        (("a", "--endpoint", "http://a", "--key-file", "x"), "cert_file"),
    ],
)
def test_an_invalid_context_is_rejected_and_not_saved(tmp_path, arguments, why):
    ran = gorilla("context", "add", *arguments, home=tmp_path)

    assert (ran.code, why in ran.err) == (2, True), ran.err
    assert list(tmp_path.iterdir()) == []


def test_show_says_where_each_value_comes_from_and_masks_tokens(home):
    shown = gorilla("context", "show", "-o", "json", home=home, GORILLA_DEADLINE="1m")
    values = msgspec.json.decode(shown.out)["values"]

    assert values["token"] == {"value": "…(14 characters)", "source": "context prod"}
    assert values["deadline"] == {"value": 60, "source": "environment GORILLA_DEADLINE"}
    assert values["ca_file"] == {"value": None, "source": "default"}
    assert "secret-of-prod" not in shown.out + gorilla("context", "show", home=home).out


def test_symlinked_config_file_stays_a_symlink(home, tmp_path):
    config = home / "gorilla" / "config.toml"
    kept = tmp_path / "dotfiles.toml"
    config.rename(kept)
    config.symlink_to(kept)

    gorilla("context", "use", "test", home=home)

    assert config.is_symlink()
    assert 'current = "test"' in kept.read_text()


def test_config_file_is_unchanged_if_the_disk_is_full(home):
    config = home / "gorilla" / "config.toml"
    before = config.read_bytes()
    full = (
        "import resource, runpy, sys; resource.setrlimit(resource.RLIMIT_FSIZE, (10, 10)); "
        "sys.argv = ['gorilla', 'context', 'use', 'test']; runpy.run_module('gorilla.cli', "
        "run_name='__main__')"
    )

    ran = process(home=home, python=("-c", full))

    assert (ran.code, config.read_bytes()) == (74, before)
    assert "can't be written: File too large. It is unchanged." in ran.err
    assert list(config.parent.iterdir()) == [config]


NAMES = st.text(min_size=1, max_size=20).filter(
    lambda name: not any(one <= " " or one == "\x7f" for one in name) and name.isprintable()
)
TEXTS = st.text(max_size=30).filter(
    lambda text: not any("\ud800" <= one <= "\udfff" for one in text)
)
CONTEXTS = st.builds(
    Context,
    endpoints=st.lists(TEXTS, max_size=3).map(lambda texts: split_endpoints(*texts)),
    token=st.none() | TEXTS,
    ca_file=st.none() | TEXTS,
)


@given(st.dictionaries(NAMES, CONTEXTS, max_size=4), NAMES, CONTEXTS)
def test_edited_config_parses_to_the_wanted_content_and_keeps_comments(contexts, name, context):
    place = Path("config.toml")
    file = ConfigFile(contexts=contexts, current=next(iter(contexts), None))
    text = "# ours\n" + edit_config_text("", file, place)
    added = ConfigFile(current=name, contexts={**contexts, name: context})
    removed = ConfigFile(contexts={other: contexts[other] for other in contexts if other != name})

    for wanted in (file, added, removed):
        text = edit_config_text(text, wanted, place)

        assert parse_config(text, place) == wanted
        assert "# ours\n" in text


def test_removing_a_context_preserves_the_comment_above_the_next_context(home):
    assert gorilla("context", "remove", "prod", home=home).code == 0

    text = (home / "gorilla" / "config.toml").read_text()
    assert text.startswith("# ours\n")
    assert text.endswith(CONFIG[CONFIG.index("\n# for trying") :])
    assert "prod" not in text


def test_comments_stay_in_a_file_of_dotted_keys():
    text = '# ours\ncontexts.a.token = "x"  # until May\ncontexts.a.deadline = 60\n'
    wanted = ConfigFile(None, {"a": Context(token="x", deadline=60), "b": Context(token="y")})

    assert (
        edit_config_text(text, wanted, Path("config.toml"))
        == f'{text}\n[contexts.b]\ntoken = "y"\n'
    )


@pytest.mark.parametrize(
    "text",
    [
        'contexts = {a = {token = "x"}, b = {deadline = "1m"}}',
        'contexts.a.token = "x"\ncontexts.b.deadline = 60\ncontexts.a.output = "json"',
        '[contexts]\na.token = "x"\n[contexts.b]\ndeadline = 60',
        '[contexts.a]\r\ntoken = "x"\r\n# b\r\n[contexts.b]\r\ndeadline = 60\r\n',
    ],
)
def test_config_file_in_any_toml_layout_can_be_edited(text):
    place = Path("config.toml")
    wanted = ConfigFile("c", {"b": Context(deadline=60), "c": Context(token="y")})

    assert parse_config(edit_config_text(text, wanted, place), place) == wanted


def test_only_editing_the_config_needs_tomlkit_and_the_error_says_how_to_install_it(
    home, monkeypatch
):
    monkeypatch.setitem(sys.modules, "tomlkit", None)

    listed = gorilla("context", "list", home=home)
    used = gorilla("context", "use", "test", home=home)

    assert (listed.code, used.code) == (0, 2)
    assert used.sentence == f"tomlkit is not installed: {install_command('cli')}"
    assert (home / "gorilla" / "config.toml").read_text() == CONFIG


def test_endpoints_and_deadline_of_a_context_may_be_given_as_strings(tmp_path):
    file = tmp_path / "config.toml"
    file.write_text(
        "current = 'a'\n[contexts.a]\nendpoints = 'http://a:1, http://b:2'\ndeadline = '1m 30s'"
    )

    settings = resolve_settings(GlobalOptions(), {"GORILLA_CONFIG_FILE": str(file)})

    assert (settings.endpoints, settings.deadline_s) == (("http://a:1", "http://b:2"), 90)


@pytest.mark.parametrize("name", ["GORILLA_ENDPOINTS", "GORILLA_DEADLINE", "GORILLA_TOKEN"])
def test_blank_variable_counts_as_unset(tmp_path, name):
    elsewhere = {"XDG_CONFIG_HOME": str(tmp_path)}

    assert resolve_settings(GlobalOptions(), {**elsewhere, name: " "}) == resolve_settings(
        GlobalOptions(), elsewhere
    )


def test_output_format_is_case_insensitive(tmp_path):
    file = tmp_path / "config.toml"
    file.write_text("current = 'a'\n[contexts.a]\noutput = 'YAML'")
    environment = {"GORILLA_CONFIG_FILE": str(file)}

    assert resolve_settings(GlobalOptions(), environment).text("output") == "yaml"
    assert (
        resolve_settings(GlobalOptions(), {**environment, "GORILLA_OUTPUT": "JSON"}).text("output")
        == "json"
    )
