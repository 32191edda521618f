"""The command line of ``gorillad``: what it accepts, and how it refuses."""

import importlib.metadata
import io
import json
import re
import socket
import subprocess
import sys
from pathlib import Path

import pytest

from gorilla.config import load_config
from gorilla.consensus.disk import DirectoryDisk
from gorilla.daemon.__main__ import main
from gorilla.daemon.command_line import COMMANDS, parser
from tests.support.security.certificates import Certificates
from tests.support.tree import ROOT

EXAMPLE = str(ROOT / "cluster.example.toml")
SECRET = "a-secret-of-the-cluster"


@pytest.fixture(autouse=True)
def _plain_environment(monkeypatch, tmp_path):
    for name in ("GORILLA_CONFIG", "GORILLA_NODE", "GORILLA_DATABASE_URL", "GORILLA_MEMBERS"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.chdir(tmp_path)


def test_check_config_summarizes_the_configuration_without_the_secret(capsys, monkeypatch):
    monkeypatch.setenv("GORILLA_CLUSTER_SECRET", SECRET)

    assert main(["check-config", "--config", EXAMPLE]) == 0

    told = capsys.readouterr().out
    assert "cluster gorilla, 3 members: n1, n2, n3" in told
    assert "cluster secret: set" in told
    assert SECRET not in told


def test_check_config_shows_non_default_settings_with_their_sources(capsys, tmp_path):
    (tmp_path / ".env").write_text(
        f"GORILLA_CLUSTER_SECRET={SECRET}\nGORILLA_NODE_DATA_DIR=/srv/locks # fast\n"
        "GORILLA_DATABASE_URL=postgresql://u:hunter2@db:5432/locks\nGORILLA_HOME=/srv\n"
    )
    arguments = ["check-config", "--config", EXAMPLE, "--env-file", ".env"]

    assert (main(arguments), main([*arguments, "-o", "json"])) == (0, 0)

    text, _, document = capsys.readouterr().out.partition("\n{")
    found = json.loads("{" + document)
    rows = {row["key"]: (row["value"], row["source"]) for row in found["settings"]}
    assert rows["node.data_dir"] == ("/srv/locks", ".env: GORILLA_NODE_DATA_DIR")
    assert rows["cluster.secret"] == ("*** (23 characters)", ".env: GORILLA_CLUSTER_SECRET")
    assert rows["database.url"][0] == "u@db:5432/locks"
    assert rows["member n2.http"] == ("127.0.0.1:4001", EXAMPLE)
    assert found["notes"] == ["GORILLA_HOME is not a setting of gorillad and is ignored"]
    assert found["problems"] == []
    assert re.search(r"node\.data_dir +/srv/locks +\.env: GORILLA_NODE_DATA_DIR", text)
    assert SECRET not in text + document
    assert "hunter2" not in text + document


def test_check_config_escapes_characters_that_the_terminal_cannot_encode(monkeypatch):
    monkeypatch.setenv("GORILLA_NODE_DATA_DIR", "/srv/büro")
    written = io.BytesIO()
    monkeypatch.setattr("sys.stdout", io.TextIOWrapper(written, encoding="ascii"))

    assert main(["check-config", "--config", EXAMPLE]) == 0
    assert main(["check-config", "--config", EXAMPLE, "-o", "json"]) == 0

    sys.stdout.flush()
    text, _, document = written.getvalue().decode("ascii").partition("\n{")
    assert r"/srv/b\xfcro" in text
    assert "/srv/büro" in [row["value"] for row in json.loads("{" + document)["settings"]]


def test_check_config_rejects_a_node_name_that_is_not_in_the_member_list(capsys, monkeypatch):
    monkeypatch.setenv("GORILLA_NODE", "n4")

    assert main(["check-config", "--config", EXAMPLE]) == 2

    told = "GORILLA_NODE = 'n4': there is no such member; write one of n1, n2, n3"
    assert told in capsys.readouterr().err


def test_check_config_refuses_a_certificate_that_the_node_would_refuse(
    capsys, monkeypatch, tmp_path
):
    cert, key = Certificates(tmp_path).issue("n1")
    monkeypatch.setenv("GORILLA_TLS_CERT_FILE", str(cert))
    monkeypatch.setenv("GORILLA_TLS_KEY_FILE", str(key))
    assert main(["check-config", "--config", EXAMPLE]) == 0

    key.write_bytes(cert.read_bytes())
    assert main(["check-config", "--config", EXAMPLE]) == 2

    assert f"tls: {key} has no private key" in capsys.readouterr().err


ACCESS = f"""
[[access.token]]
name = "ci"
sha256 = "{"2C26B46B" * 8}  -"
may = "Lock"

[[access.certificate]]
name = "CN=build-7"
may = ["lock"]

[[access.certificate]]
name = "*.CI.Example"
may = ["lock"]

[[access.certificate]]
name = "build-*.ci.example"
may = ["lock"]

[[access.issuer]]
name = "login"
issuer = "https://login.example"
audience = "gorilla"
keys = "https://anna:hush@login.example/keys?key=hush"

[[access.issuer.rule]]
claims = {{ groups = "ops,dev", team = "*-ops", dn = "cn=a,dc=b" }}
may = ["lock"]
"""


def check_access(tmp_path, text):
    (tmp_path / "c.toml").write_text(
        f'[[member]]\nname = "a"\nhttp = "a:1"\npeer = "localhost:2"{text}'
    )
    return main(["check-config", "--config", str(tmp_path / "c.toml")])


def test_check_config_shows_access_rules_and_warns_of_those_that_match_nothing(capsys, tmp_path):
    assert check_access(tmp_path, ACCESS) == 0

    out = " ".join(capsys.readouterr().out.split())
    assert 'access.token ci.may ["lock"]' in out
    assert "access.token ci.sha256 2c26b46b…" in out
    assert "access.issuer login.keys https://login.example/keys " in out
    assert re.findall(r"has '(\S+)', which may match nothing", out) == [
        "ops,dev", "*-ops", "CN=build-7", "*.CI.Example", "build-*.ci.example",
    ]  # fmt: skip
    assert "hush" not in out


@pytest.mark.parametrize(
    ("old", "new", "told"),
    [
        ("2C26B46B" * 8, "gorilla_hush", "ci.sha256: write the 64 hex digits of"),
        ("access.certificate]", "access.certificates]", "did you mean certificate?"),
        ("access.issuer.rule]", "access.issuer.rules]", "did you mean rule?"),
        ('may = "Lock"', 'may = "lock"\nprefixes = ""', "ci.prefixes = '': write a list"),
    ],
)
def test_invalid_access_rule_is_reported_with_a_remedy(capsys, tmp_path, old, new, told):
    assert check_access(tmp_path, ACCESS.replace(old, new)) == 2

    said = capsys.readouterr().err
    assert told in said
    assert "hush" not in said


def test_check_config_warns_of_a_secret_altered_by_env_file_expansion(capsys, tmp_path):
    secret = r'"16 characters \\ or more"'
    file = tmp_path / ".env"
    file.write_text(f"GORILLA_MEMBERS=a=a:1/a:2\nGORILLA_CLUSTER_SECRET={secret}\n")

    assert main(["check-config", "--env-file", str(file)]) == 0

    told = f"note: cluster.secret has a $NAME or a \\ in {file}: GORILLA_CLUSTER_SECRET that is"
    assert told in capsys.readouterr().out


def test_migrate_warns_of_a_password_altered_by_env_file_expansion(capsys, tmp_path):
    (tmp_path / ".env").write_text(
        "GORILLA_MEMBERS=a=localhost:1/localhost:2\nB=x\n"
        "GORILLA_DATABASE_URL=postgresql://me:pa$B@%2Fnowhere/locks\n"
    )

    assert main(["migrate", "--env-file", ".env"]) == 1

    told = capsys.readouterr().err
    assert "note: database.url has a $NAME or a \\ in .env: GORILLA_DATABASE_URL that is" in told


def test_check_config_notes_a_comment_that_systemd_made_part_of_a_value(capsys, monkeypatch):
    monkeypatch.setenv("GORILLA_CLUSTER_SECRET", f"{SECRET} # the same everywhere")

    assert main(["check-config", "--config", EXAMPLE]) == 0

    assert "note: cluster.secret has a # after a space: systemd" in capsys.readouterr().out


def test_check_config_notes_quotes_that_docker_made_part_of_a_value(capsys, monkeypatch):
    monkeypatch.setenv("GORILLA_CLUSTER_SECRET", f'"{SECRET}"')

    assert main(["check-config", "--config", EXAMPLE]) == 0

    assert "note: the quotes around cluster.secret are part of its value" in capsys.readouterr().out


def test_restore_hold_option_accepts_a_duration_with_units():
    assert parser().parse_args(["restore", "--hold", "1h 30m"]).hold == 5400


def test_check_config_notes_an_even_number_of_members(capsys, monkeypatch):
    monkeypatch.setenv("GORILLA_MEMBERS", "n1=127.0.0.1:1/127.0.0.1:2,n2=127.0.0.1:3/127.0.0.1:4")

    assert main(["check-config"]) == 0

    assert "note: 2 members tolerate no more failures than 1 would" in capsys.readouterr().out


def test_invalid_configuration_is_reported_line_by_line_with_exit_code_2(capsys, monkeypatch):
    monkeypatch.setenv("GORILLA_LOG_LEVEL", "loud")

    assert main(["check-config", "--config", EXAMPLE]) == 2

    told = capsys.readouterr().err
    assert "GORILLA_LOG_LEVEL = 'loud': write one of debug, info, warning, error" in told
    assert all(line.startswith("gorillad: ") for line in told.splitlines())


def test_invalid_configuration_is_reported_as_json_on_request(capsys, monkeypatch, tmp_path):
    monkeypatch.setenv("GORILLA_LOG_LEVEL", "loud")
    monkeypatch.setenv("GORILLA_DATABASE_URL", "postgresql://u:hunter2@db")

    assert main(["check-config", "--config", EXAMPLE, "-o", "json"]) == 2

    told = capsys.readouterr()
    document = json.loads(told.out)
    first = document["problems"][0]
    assert told.err == ""
    assert document["file"] == EXAMPLE
    assert (first["key"], first["value"]) == ("GORILLA_LOG_LEVEL", "'loud'")
    assert first["remedy"] == "write one of debug, info, warning, error"
    assert "hunter2" not in told.out

    assert main(["check-config", "--config", str(tmp_path / "none.toml"), "-o", "json"]) == 2

    (problem,) = json.loads(capsys.readouterr().out)["problems"]
    assert "there is no such file" in problem["remedy"]


@pytest.mark.parametrize("how", ["option", "variable", "link"])
def test_up_does_not_replace_a_missing_file_with_the_local_cluster(capsys, monkeypatch, how):
    if how == "variable":
        monkeypatch.setenv("GORILLA_CONFIG", "none.toml")
    if how == "link":
        Path("cluster.toml").symlink_to("none.toml")

    assert main(["up", *(["--config", "none.toml"] if how == "option" else [])]) == 2

    assert "there is no such file" in capsys.readouterr().err


def test_commands_fall_back_to_the_local_cluster_only_if_its_data_exists(capsys):
    Path(".gorilla/n1").mkdir(parents=True)  # as of a single node of some other cluster
    assert main(["snapshots", "list"]) == 2
    assert "cluster.toml: there is no such file" in capsys.readouterr().err

    for member in load_config(Path(EXAMPLE), {}).members:
        Path(".gorilla", member.name).mkdir(exist_ok=True)

    assert main(["snapshots", "list"]) == 1
    assert "start `gorillad up` with a PostgreSQL installed" in capsys.readouterr().err
    for command in ("run", "restore"):
        assert main([command, "--node", "n1"]) == 2
        assert "cluster.toml: there is no such file" in capsys.readouterr().err


def test_restore_detects_a_running_local_cluster_whose_nodes_have_no_data(capsys):
    for name in ("n2", "n3"):
        Path(".gorilla", name).mkdir(parents=True)

    with DirectoryDisk(Path(".gorilla/n1")):
        assert main(["restore", "--node", "n1"]) == 1

    assert "start `gorillad up` with a PostgreSQL installed" in capsys.readouterr().err


def test_environment_overrides_the_env_file(capsys, monkeypatch, tmp_path):
    (tmp_path / ".env").write_text("GORILLA_CLUSTER_NAME=of-the-file\nGORILLA_LOG_LEVEL=info\n")
    arguments = ["check-config", "--config", EXAMPLE, "--env-file", ".env"]

    main(arguments)
    monkeypatch.setenv("GORILLA_CLUSTER_NAME", "of-the-environment")
    main(arguments)

    first, second = (line for line in capsys.readouterr().out.splitlines() if "members" in line)
    assert "of-the-file" in first
    assert "of-the-environment" in second


def test_without_a_configuration_the_command_says_how_to_give_one(capsys):
    assert main(["check-config"]) == 2

    assert (
        "copy cluster.example.toml (gorillad example-config prints it)" in capsys.readouterr().err
    )


@pytest.mark.parametrize("command", ["run", "restore"])
def test_unknown_node_name_is_refused_with_the_list_of_members(capsys, command):
    assert main([command, "--config", EXAMPLE, "--node", "n9"]) == 2

    assert "there is no member n9; the members are n1, n2, n3" in capsys.readouterr().err


def test_run_without_a_node_name_is_refused(capsys):
    assert main(["run", "--config", EXAMPLE]) == 2

    assert "name the node with --node or GORILLA_NODE" in capsys.readouterr().err


def test_a_node_whose_port_is_taken_is_refused_before_it_starts(capsys, monkeypatch):
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
        monkeypatch.setenv("GORILLA_MEMBER_N1_HTTP", f"127.0.0.1:{port}")

        assert main(["run", "--config", EXAMPLE, "--node", "n1"]) == 2

    assert f"127.0.0.1:{port} (http of n1) is already in use" in capsys.readouterr().err


def test_snapshots_command_without_a_database_names_the_missing_setting(capsys):
    assert main(["snapshots", "list", "--config", EXAMPLE]) == 1

    assert "set GORILLA_DATABASE_URL" in capsys.readouterr().err


@pytest.mark.parametrize("action", [["list"], ["verify", "latest"]])
def test_unreachable_database_is_reported_in_one_line_without_the_password(
    capsys, monkeypatch, action
):
    monkeypatch.setenv("GORILLA_DATABASE_URL", "postgresql://u:hunter2@127.0.0.1:1/gorilla")

    assert main(["snapshots", *action, "--config", EXAMPLE]) == 1

    told = capsys.readouterr().err
    assert len(told.splitlines()) == 1
    assert "hunter2" not in told


def test_snapshots_take_fails_without_a_running_node(capsys, monkeypatch):
    monkeypatch.setenv("GORILLA_MEMBERS", "n1=127.0.0.1:1/127.0.0.1:2")

    assert main(["snapshots", "take"]) == 1

    assert "no node responds (n1)" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("options", "code", "told"),
    [
        (["--without-database"], 2, "needs --from"),
        (["--from", ".", "--snapshot", "3"], 2, "only one"),
        (["--from", "."], 1, "is not the data directory of a member"),
        (["--from", "mistyped"], 1, "mistyped is not the data directory of a member"),
        (["--above", str(2**53)], 2, "check the number"),
    ],
)
def test_restore_from_a_surviving_node_requires_its_data_directory(capsys, options, code, told):
    assert main(["restore", "--config", EXAMPLE, "--node", "n2", "--yes", *options]) == code

    assert told in capsys.readouterr().err


def test_a_restore_does_not_write_to_the_surviving_nodes_directory(capsys, tmp_path):
    survivor = tmp_path / "survivor"
    survivor.mkdir()
    command = ["restore", "--config", EXAMPLE, "--node", "n2", "--from", str(survivor), "--yes"]
    with DirectoryDisk(survivor):
        assert main(command) == 1
    assert "a node is running on" in capsys.readouterr().err
    (survivor / "lock").write_text("as it was")

    assert main(command) == 1

    assert (survivor / "lock").read_text() == "as it was"


def test_restore_refuses_to_overwrite_a_nodes_data(capsys, tmp_path):
    journal = tmp_path / ".gorilla" / "n1" / "journal"
    journal.parent.mkdir(parents=True)
    journal.write_text("all we have")

    assert main(["restore", "--config", EXAMPLE, "--node", "n1", "--yes"]) == 1

    assert "holds the data of a node" in capsys.readouterr().err
    assert journal.read_text() == "all we have"


@pytest.mark.parametrize(
    "arguments",
    [
        [],
        ["fly"],
        ["snapshots"],
        ["snapshots", "verify", "zero"],
        ["snapshots", "verify", "0"],
        ["snapshots", "list", "--limit", "0"],
        ["restore", "--hold", "-1"],
        ["restore", "--hold", "inf"],
    ],
)
def test_a_wrong_command_line_ends_with_exit_code_2_and_the_usage(capsys, arguments):
    with pytest.raises(SystemExit) as caught:
        main(arguments)

    assert caught.value.code == 2
    assert "usage: gorillad" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("arguments", "loaded"),
    [
        (["--help"], {"version"}),
        (
            ["run", "-h"],
            {"version", "run", "ports", "settings", "examples", "arguments", "rule_warnings"}
            | {"installation"},
        ),
    ],
)
def test_only_the_module_of_the_invoked_command_is_imported(arguments, loaded):
    program = (
        "import sys; from gorilla.daemon.command_line import main\n"
        "try: main()\nfinally: print(*sys.modules, file=sys.stderr)"
    )
    ran = subprocess.run(
        [sys.executable, "-c", program, *arguments], capture_output=True, text=True, check=True
    )

    assert set(re.findall(r"gorilla\.daemon\.commands\.(\w+)", ran.stderr)) == loaded
    assert not {"aiohttp", "cryptography", "sqlalchemy"} & set(ran.stderr.split())


def test_the_version_is_that_of_the_package(capsys):
    assert main(["version"]) == 0
    told = capsys.readouterr().out
    assert told == f"gorillad {importlib.metadata.version('gorilla-lock')}\n"

    with pytest.raises(SystemExit) as ended:
        main(["--version"])

    assert ended.value.code == 0
    assert capsys.readouterr().out == told


@pytest.mark.parametrize(
    ("arguments", "usage", "commands"),
    [
        ([], "usage: gorillad [-h]", [name for name in COMMANDS if " " not in name]),
        (["snapshots"], "usage: gorillad snapshots [-h]", ["list", "take", "verify", "drill"]),
    ],
)
def test_without_a_command_all_commands_are_listed(capsys, arguments, usage, commands):
    with pytest.raises(SystemExit) as ended:
        main(arguments)

    told = capsys.readouterr().err
    assert ended.value.code == 2
    assert told.startswith(usage)
    assert set(re.findall(r"(?m)^    ([a-z-]+)  +[a-z]", told)) == set(commands)


@pytest.mark.parametrize(
    ("what", "path"),
    [
        ([], "cluster.example.toml"),
        (["cluster"], "cluster.example.toml"),
        (["env"], ".env.example"),
        (["service"], "deploy/gorillad.service"),
        (["haproxy"], "deploy/haproxy.cfg"),
        (["nginx"], "deploy/nginx.conf"),
        (["alerts"], "deploy/prometheus/alerts.yaml"),
        (["dashboard"], "deploy/grafana/gorilla.json"),
    ],
)
def test_example_config_prints_each_file_unchanged(capsysbinary, what, path):
    assert main(["example-config", *what]) == 0

    assert capsysbinary.readouterr().out == (ROOT / path).read_bytes()


def test_check_config_notes_a_missing_issuer_key_file(capsys, tmp_path):
    path = tmp_path / "cluster.toml"
    path.write_text(
        '[[access.issuer]]\nname = "k8s"\nissuer = "https://k8s.example"\naudience = "gorilla"\n'
        'keys = "keys.json"\n[[access.issuer.rule]]\nclaims = { sub = "x" }\nmay = ["lock"]\n'
        '[[member]]\nname = "n1"\nhttp = "127.0.0.1:4000"\npeer = "127.0.0.1:4100"\n'
    )

    assert main(["check-config", "--config", str(path)]) == 0
    assert "access.issuer k8s: there is no file keys.json here" in capsys.readouterr().out
