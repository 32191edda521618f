"""Loading the configuration: precedence, validation errors, and their messages."""

import re
from pathlib import Path

import pytest

from gorilla.cli.settings import GlobalOptions
from gorilla.client.settings import ENVIRONMENT_VARIABLES
from gorilla.config import ClusterConfig, ConfigError, Secret, load_config
from gorilla.config.loader import load_with_sources
from tests.support.tree import ROOT

ONE_MEMBER = """
[[member]]
name = "n1"
http = "127.0.0.1:4000"
peer = "127.0.0.1:4100"
"""
SECRET = "0123456789abcdef-very-secret"


def load(tmp_path: Path, text: str = ONE_MEMBER, **environ: str) -> ClusterConfig:
    path = tmp_path / "cluster.toml"
    path.write_text(text)
    return load_config(path, environ)


def problems(tmp_path: Path, text: str = ONE_MEMBER, **environ: str) -> list[str]:
    with pytest.raises(ConfigError) as caught:
        load(tmp_path, text, **environ)
    return [str(problem) for problem in caught.value.problems]


def test_settings_omitted_from_the_file_get_their_defaults(tmp_path):
    config = load(tmp_path)

    assert config.consensus.heartbeat_interval_ms == 100
    assert config.data_dir("n1") == Path(".gorilla/n1")
    assert config.member("n1").http_bind == ("127.0.0.1", 4000)


def test_the_environment_overrides_the_file(tmp_path):
    text = ONE_MEMBER + '[log]\nlevel = "warning"\nformat = "json"\n'

    config = load(tmp_path, text, GORILLA_LOG_LEVEL="debug")

    assert (config.log.level, config.log.format) == ("debug", "json")


def test_an_empty_variable_counts_as_unset(tmp_path):
    text = ONE_MEMBER + '[log]\nlevel = "warning"\n'

    config = load(tmp_path, text, GORILLA_LOG_LEVEL="", GORILLA_LOCKS_PENDING_MAX="")

    assert config.log.level == "warning"


def test_environment_variables_are_converted_to_the_type_of_their_setting(tmp_path):
    config = load(
        tmp_path, GORILLA_LOCKS_MAX_TIMEOUT_S="1.5", GORILLA_CONSENSUS_HEARTBEAT_INTERVAL_MS="50"
    )

    assert config.locks.max_timeout_s == 1.5
    assert config.consensus.heartbeat_interval_ms == 50


def test_a_cluster_can_be_described_by_the_environment_alone():
    config = load_config(
        None,
        {
            "GORILLA_MEMBERS": "n-1=10.0.0.1:4000/10.0.0.1:4100, n2=[fd00::2]:4000/[fd00::2]:4100",
            "GORILLA_MEMBER_N_1_BIND_HTTP": "0.0.0.0:4000",
            "GORILLA_CLUSTER_SECRET": SECRET,
        },
    )

    assert [member.name for member in config.members] == ["n-1", "n2"]
    assert config.members[0].http_bind == ("0.0.0.0", 4000)
    assert config.members[1].peer_address == ("fd00::2", 4100)
    assert str(config.members[1].peer_address) == "[fd00::2]:4100"


@pytest.mark.parametrize("key", ["HTTP", "BIND_HTTP", "PEER", "BIND_PEER"])
def test_an_ipv4_address_written_as_ipv6_is_listened_on_as_ipv4(tmp_path, key):
    member = load(tmp_path, **{f"GORILLA_MEMBER_N1_{key}": "[::ffff:127.0.0.2]:4900"}).members[0]

    bind = member.http_bind if key.endswith("HTTP") else member.peer_bind
    assert bind == ("127.0.0.2", 4900)
    assert bind.is_loopback


def test_every_problem_is_reported_at_once_with_key_value_and_remedy(tmp_path):
    text = (
        ONE_MEMBER + '[locks]\npending_max = "many"\n[log]\nlevle = "info"\n[databse]\nurl = ""\n'
    )

    told = problems(tmp_path, text, GORILLA_LOG_FORMAT="yaml", GORILLA_HTTP_MAX_CONNECTIONS="0")

    assert sorted(told) == [
        "GORILLA_HTTP_MAX_CONNECTIONS = '0': write a whole number from 10 to 100000, like 4096",
        "GORILLA_LOG_FORMAT = 'yaml': write one of text, json",
        "databse: there is no such key; did you mean database?",
        "locks.pending_max = 'many': write a whole number from 1 to 60000, like 10000",
        "log.levle: there is no such key; did you mean level?",
    ]


@pytest.mark.parametrize("text", ["nan", "inf", "-1", "0", "", "1e400", "true", "[]"])
def test_a_timeout_that_is_not_a_valid_duration_is_rejected(tmp_path, text):
    value = text or '""'

    told = problems(tmp_path, ONE_MEMBER + f"[locks]\nmax_timeout_s = {value}\n")

    assert len(told) == 1
    assert told[0].startswith("locks.max_timeout_s = ")


def test_a_misspelled_variable_is_rejected_with_a_suggested_correction(tmp_path):
    assert problems(tmp_path, GORILLA_DATABASE_ULR="postgresql://x") == [
        "GORILLA_DATABASE_ULR: there is no such key; did you mean GORILLA_DATABASE_URL?"
    ]


def test_kubernetes_service_variables_are_ignored(tmp_path):
    config = load(
        tmp_path,
        GORILLA_SERVICE_HOST="10.0.0.7",
        GORILLA_PORT="tcp://10.0.0.7:4000",
        GORILLA_PORT_4000_TCP_ADDR="10.0.0.7",
        GORILLA_HTTP_SERVICE_PORT_API="4000",
    )

    assert config.members


def test_cli_and_client_variables_are_ignored_by_the_server_configuration(tmp_path):
    pages = [ROOT / "docs/reference" / name for name in ("cli.md", "gorilla-run.md", "client.md")]
    named = set(re.findall(r"GORILLA_[A-Z_]*[A-Z]", "".join(map(Path.read_text, pages))))
    options = {
        f"GORILLA_{field.upper()}" for field in set(GlobalOptions.__struct_fields__) - {"no_color"}
    }
    others = (named | options | set(ENVIRONMENT_VARIABLES)) - {"GORILLA_CONFIG"}

    assert {"GORILLA_ENDPOINTS", "GORILLA_FENCING_TOKEN", "GORILLA_OUTPUT"} <= others
    assert load(tmp_path, **dict.fromkeys(others, "x")).members


@pytest.mark.parametrize(
    ("name", "meant"),
    [
        ("GORILLA_HTTP_PORT", "GORILLA_MEMBER_N1_HTTP=host:port"),
        ("GORILLA_PEER_PORT", "GORILLA_MEMBER_N1_PEER=host:port"),
        ("GORILLA_HOST", "GORILLA_MEMBER_N1_HTTP=host:port"),
        ("GORILLA_BIND_ADDRESS", "GORILLA_MEMBER_N1_HTTP=host:port"),
        ("GORILLA_MEMBER_N1_PORT", "GORILLA_MEMBER_N1_HTTP=host:port"),
        ("GORILLA_DB_PORT", "GORILLA_DATABASE_URL"),
        ("GORILLA_POSTGRES_HOST", "GORILLA_DATABASE_URL"),
        ("GORILLA_SECRET", "GORILLA_CLUSTER_SECRET"),
        ("GORILLA_DATA_DIR", "GORILLA_NODE_DATA_DIR"),
        ("GORILLA_TLS_ENABLED", "GORILLA_TLS_CERT_FILE, which turns TLS on"),
        ("GORILLA_TLS_CA_FILE", "GORILLA_TLS_CLIENT_CA_FILE or GORILLA_TLS_PEER_CA_FILE"),
        ("GORILLA_LOGLEVEL", "GORILLA_LOG_LEVEL"),
        ("GORILLA_LOG_VERBOSITY", "GORILLA_LOG_LEVEL"),
    ],
)
def test_a_variable_that_resembles_a_setting_is_rejected_with_a_suggestion(tmp_path, name, meant):
    assert problems(tmp_path, **{name: "8080"}) == [
        f"{name}: there is no such key; did you mean {meant}?"
    ]


def test_the_correction_suggested_for_a_member_port_variable_names_that_member(tmp_path):
    members = "n1=a:1/a:2,n2=b:1/b:2,n3=c:1/c:2"

    assert problems(tmp_path, "", GORILLA_MEMBERS=members, GORILLA_N2_PORT="8080") == [
        "GORILLA_N2_PORT: there is no such key; did you mean GORILLA_MEMBER_N2_HTTP=host:port?"
    ]


@pytest.mark.parametrize("name", ["GORILLA_HAPROXY_PORT", "GORILLA_GRAFANA_HOST"])
def test_the_port_variable_of_another_program_is_listed_as_ignored(tmp_path, name):
    path = tmp_path / "cluster.toml"
    path.write_text(ONE_MEMBER)

    assert load_with_sources(path, {name: "8080"}).ignored == (name,)


def test_variables_of_container_images_are_listed_as_ignored(tmp_path):
    path = tmp_path / "cluster.toml"
    path.write_text(ONE_MEMBER)
    names = ("GORILLA_HOME", "GORILLA_VERSION", "GORILLA_IMAGE_TAG", "GORILLA_PORT")
    environ = dict.fromkeys(names, "4000")

    found = load_with_sources(path, {**environ, "GORILLA_LOG_LEVEL": "info", "HOME": "x"})

    assert found.ignored == ("GORILLA_HOME", "GORILLA_IMAGE_TAG", "GORILLA_PORT", "GORILLA_VERSION")


def test_non_default_settings_are_listed_with_their_source(tmp_path):
    path, secret = tmp_path / "cluster.toml", tmp_path / "secret"
    path.write_text(ONE_MEMBER + "[log]\nlevel = 'debug'\n[locks]\nmax_wait_s = 300\n")
    secret.write_text(SECRET)
    environ = {
        "GORILLA_CLUSTER_SECRET_FILE": str(secret),
        "GORILLA_MEMBER_N1_NAME": "first",
        "GORILLA_HISTORY_KEEP_DAYS": "7",
    }

    choices = load_with_sources(path, environ, {"GORILLA_HISTORY_KEEP_DAYS": ".env"}).overrides

    assert [(one.key, one.value, one.source) for one in choices] == [
        ("cluster.secret", Secret(SECRET), str(secret)),
        ("cluster.secret_file", str(secret), "environment: GORILLA_CLUSTER_SECRET_FILE"),
        ("member first.http", "127.0.0.1:4000", str(path)),
        ("member first.peer", "127.0.0.1:4100", str(path)),
        ("history.keep_days", 7, ".env: GORILLA_HISTORY_KEEP_DAYS"),
        ("log.level", "debug", str(path)),
    ]


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_files_with_a_byte_order_mark_and_crlf_are_parsed(tmp_path, encoding):
    path, secret = tmp_path / "cluster.toml", tmp_path / "secret"
    path.write_bytes(ONE_MEMBER.replace("\n", "\r\n").encode(encoding))
    secret.write_bytes(f"{SECRET} \r\n".encode(encoding))

    config = load_config(path, {"GORILLA_CLUSTER_SECRET_FILE": str(secret)})

    assert config.cluster.secret.reveal() == SECRET


def test_white_space_around_a_value_is_trimmed(tmp_path):
    text = ONE_MEMBER + "[node]\ndata_dir = ' /srv/locks '\n"

    config = load(tmp_path, text, GORILLA_LOG_LEVEL=" ")

    assert config.node.data_dir == "/srv/locks"


def test_the_cluster_secret_is_not_trimmed_for_compatibility_with_0_1_0(tmp_path):
    config = load(tmp_path, ONE_MEMBER, GORILLA_CLUSTER_SECRET=f"{SECRET}\n")

    assert config.cluster.secret.reveal() == f"{SECRET}\n"


def test_a_number_or_boolean_may_be_in_quotes(tmp_path):
    config = load(
        tmp_path, ONE_MEMBER + "[locks]\nmax_wait_s = '120'\n[history]\nenabled = 'false'"
    )

    assert (config.locks.max_wait_s, config.history.enabled) == (120, False)


def test_a_choice_may_be_written_in_capitals(tmp_path):
    config = load(tmp_path, ONE_MEMBER + "[log]\nformat = 'JSON'\n", GORILLA_LOG_LEVEL="INFO")

    assert (config.log.level, config.log.format) == ("info", "json")


def test_a_tilde_in_a_path_expands_to_the_home_directory(tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.chdir(tmp_path)
    (tmp_path / "secret").write_text(SECRET)
    tilde = {"GORILLA_NODE_DATA_DIR": "~/locks", "GORILLA_CLUSTER_SECRET_FILE": "~/secret"}

    config = load(tmp_path, **tilde)
    nobody = problems(tmp_path, GORILLA_NODE_DATA_DIR="~nobody-of-that-name/locks")
    (tmp_path / "~" / "locks").mkdir(parents=True)
    old = problems(tmp_path, **tilde)

    assert config.data_dir("n1") == tmp_path / "locks" / "n1"
    assert config.cluster.secret.reveal() == SECRET
    assert "there is no such home directory" in nobody[0]
    assert f"means {tmp_path}/locks, but ./~/locks exists too: move it there" in old[0]


def test_a_path_with_literal_quotes_is_rejected(tmp_path):
    told = problems(tmp_path, GORILLA_NODE_DATA_DIR='"/srv/locks"')

    assert "remove them" in told[0]


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("member = 3", "write each node as a table: [[member]]"),
        ("log = 3\n" + ONE_MEMBER, "must be a table: [log]"),
        ('[[member]]\nname = "n1"\n', "member n1.http: is missing"),
        ("[[member]\n", "is not valid TOML"),
        ("", "list every node of the cluster"),
    ],
)
def test_a_wrongly_structured_file_is_rejected_with_a_remedy(tmp_path, text, expected):
    assert any(expected in problem for problem in problems(tmp_path, text))


def test_a_missing_file_error_suggests_copying_the_example(tmp_path):
    with pytest.raises(ConfigError, match=r"no such file; copy cluster\.example\.toml"):
        load_config(tmp_path / "none.toml", {})


def test_the_secret_can_be_read_from_a_file(tmp_path):
    (tmp_path / "secret").write_text(f"{SECRET}\n")

    config = load(tmp_path, GORILLA_CLUSTER_SECRET_FILE=str(tmp_path / "secret"))

    assert config.cluster.secret.reveal() == SECRET


@pytest.mark.parametrize("content", [None, "", "  \n", "short"])
def test_a_missing_empty_or_short_secret_file_is_rejected(tmp_path, content):
    path = tmp_path / "secret"
    if content is not None:
        path.write_text(content)

    told = problems(tmp_path, GORILLA_CLUSTER_SECRET_FILE=str(path))

    assert len(told) == 1
    assert told[0].startswith("cluster.secret")


def test_secret_and_secret_file_together_are_refused(tmp_path):
    (tmp_path / "secret").write_text(SECRET)

    told = problems(
        tmp_path,
        GORILLA_CLUSTER_SECRET=SECRET,
        GORILLA_CLUSTER_SECRET_FILE=str(tmp_path / "secret"),
    )

    assert told == ["cluster.secret_file: set either this or cluster.secret, not both"]


def test_no_secret_is_ever_shown(tmp_path):
    url = "postgresql://gorilla:hunter2hunter2@db/gorilla"
    config = load(tmp_path, GORILLA_CLUSTER_SECRET=SECRET, GORILLA_DATABASE_URL=url)

    wrong = problems(
        tmp_path,
        '[cluster]\nsecret = ["hunter2"]\n' + ONE_MEMBER,
        GORILLA_DATABASE_URL="mysql://hunter2",
    )
    wrong += problems(
        tmp_path, GORILLA_CLUSTER_SECRET="hunter2", GORILLA_DATABASE_URL="mysql://u:hunter2@x/y"
    )

    assert len(wrong) == 3
    shown = f"{config!r} {config} {config.cluster.secret} {wrong}"
    assert SECRET not in shown
    assert "hunter2" not in shown
