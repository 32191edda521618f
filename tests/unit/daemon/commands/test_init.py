"""gorillad init writes the files that each machine needs, either all of them or none."""

import os
import re
import shutil
import stat
import subprocess
import tomllib
from hashlib import sha256
from ipaddress import ip_address
from pathlib import Path

import pytest
from cryptography.x509 import DNSName, NameConstraints, SubjectAlternativeName

from gorilla.config import load_config, read_env_file
from gorilla.config.database_url import read_database_url
from gorilla.daemon import command_line
from gorilla.tls.files import CertificateFiles, read_certificates
from tests.support import needs
from tests.support.deploy.installing import placeholder_wheel
from tests.support.deploy.site import commands_in
from tests.support.security.chains import SERVER_ONLY, Issued
from tests.support.tree import ROOT

MEMBERS = ("n1=10.0.0.1", "n2=host-2.example", "n3=fd00::3")


@pytest.fixture(autouse=True)
def _operator(tmp_path, tmp_path_factory, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv("GORILLA_DATABASE_URL", raising=False)
    monkeypatch.setenv("WHEEL", str(placeholder_wheel(tmp_path_factory.mktemp("wheel"))))


def main(arguments):
    """Run gorillad; init gets a wheel, so that none is built."""
    keeps_wheel = re.search("^certificate|--(add|remove|renew|new-ca)", " ".join(arguments))
    wheel = [] if keeps_wheel else [f"--wheel={os.environ['WHEEL']}"]
    return command_line.main([arguments[0], *wheel, *arguments[1:]])


def update(*arguments):
    return main(["init", "--name", "shop", *arguments])


def contents(directory):
    return {path: path.read_bytes() for path in directory.rglob("*") if path.is_file()}


def names_in(certificate):
    [first, *_] = read_certificates(str(certificate))
    names = first.extensions.get_extension_for_class(SubjectAlternativeName).value
    return {str(one.value) for one in names}


@pytest.fixture
def made(tmp_path, capsys):
    assert main(["init", *MEMBERS, "--name", "shop", "--host", "locks.example"]) == 0
    return tmp_path / "gorilla-shop"


def configuration(folder):
    """Read the configuration of a machine as if it were installed where it is."""
    path = folder / "cluster.toml"
    path.write_text(path.read_text().replace("/etc/gorilla", str(folder)))
    return load_config(path, {})


def client_settings(made):
    return tomllib.loads((made / "_client/client.toml").read_text())


def test_each_machine_gets_a_configuration_that_its_node_can_use(made):
    secrets = set()
    for name, host in (member.split("=") for member in MEMBERS):
        config = configuration(made / name)
        files = CertificateFiles(config.tls.cert_file, config.tls.key_file, config.tls.peer_ca_file)

        assert config.member(name).http_address.host == host
        assert config.access.mode == "enforce"
        assert names_in(config.tls.cert_file) == {name, host, "locks.example"}
        assert files.fault is None
        assert f"GORILLA_NODE={name}\n" in (made / name / "env").read_text()
        secrets.add(config.cluster.secret.reveal())
    assert len(secrets) == 1


def test_client_folder_has_the_release_and_the_addresses_but_no_secret(made):
    client, node = (
        {p.name: p.read_bytes() for p in made.glob(f"{n}/*")} for n in ("_client", "n1")
    )

    only_for_nodes = {"env", "cluster.toml", "cluster.secret", "node.key", "node.pem"}
    assert node.keys() - client.keys() == only_for_nodes | {"gorillad.service"}
    assert {name for name in client if client[name] != node.get(name)} == {"client.toml"}
    assert client["build.txt"] == (ROOT / "deploy/lock/build.txt").read_bytes()
    assert client_settings(made) == {
        "name": "shop",
        "endpoints": [
            f"https://{host}:4000" for host in ("10.0.0.1", "host-2.example", "[fd00::3]")
        ],
    }


def test_upgrade_gives_the_client_its_own_lock_file_and_keeps_its_token(made, tmp_path, capsys):
    (made / "_client/token").write_text("saved\n")
    wheel = placeholder_wheel(tmp_path, "0.5.0", client="# only the client\n")
    capsys.readouterr()

    assert update("--refresh", f"--wheel={wheel}") == 0

    assert (made / "_client/runtime.txt").read_text() == "# only the client\n"
    assert (made / "_client/token").read_text() == "saved\n"
    out = capsys.readouterr().out
    assert f"tar -cf - -C {made}/_client . | ssh root@HOST '" in out
    assert "token create" not in out


def test_operator_token_matches_the_digest_in_the_configuration(made):
    token = (made / "operator.token").read_text().strip()
    [known] = configuration(made / "n1").rules.token

    assert known.sha256 == sha256(token.encode()).hexdigest()
    assert token not in (made / "n1" / "cluster.toml").read_text()


def files_with_mode(directory, mode):
    found = (path for path in contents(directory) if stat.S_IMODE(path.stat().st_mode) == mode)
    return {str(path.relative_to(directory)) for path in found}


def test_only_the_files_for_other_programs_are_readable_by_others(made):
    public = {"ca.pem", "haproxy.cfg", "prometheus.yml", "alerts.yaml"}
    folders = [made, *(path for path in made.rglob("*") if path.is_dir())]

    assert {stat.S_IMODE(path.stat().st_mode) for path in folders} == {0o700}
    assert files_with_mode(made, 0o644) == public
    assert len(files_with_mode(made, 0o600)) == len(contents(made)) - len(public)

    for name in public:
        (made / name).chmod(0o600)  # as 0.4.0 left them
    assert update("--refresh") == 0
    assert files_with_mode(made, 0o644) == public


@pytest.mark.parametrize(
    ("arguments", "expected"),
    [
        (["n1"], "write each member as name=host"),
        (["n1=0.0.0.0"], "write the address that the others reach"),
        (["n1=10.0.0.1:4000"], "which you can change in cluster.toml"),
        (["n_=10.0.0.1"], "write a name of 1 to 63 letters"),
        (["n1=10.0.0.1", "n1=10.0.0.2"], "choose another one"),
        (["n1=fd00::1", "n2=fd00:0::1"], "is the same address as [fd00::1]:4000"),
        (["n1=10.0.0.1", "--name", 'x"\n'], "write a name of 1 to 63 letters"),
        (["n1=10.0.0.1", "--ca-key", "ca.key"], "--ca-key needs --ca-cert"),
        (["n1=10.0.0.1", "--ca-cert", "ca.pem", "--ca-key", "ca.key"], "can't be read"),
        ([], "either name the members"),
        (["n1=10.0.0.1", "--refresh"], "either name the members"),
        (["authority=10.0.0.1"], "choose another"),
        (["n1=10.0.0.1", "--database-url", "mysql://me:hidden@db/x"], "not a PostgreSQL URL"),
        (["n1=10.0.0.1", "--database-url", ""], "not a PostgreSQL URL"),
        (["n1=10.0.0.1", "--database-url=postgres://127.0.0.1:1/x?sslkey=a.key"], "sslkey in the"),
        (["n1=10.0.0.1", "--database-url=postgres://127.0.0.1:1/x?passfile=/dev/null"], "no passw"),
    ],
)
def test_invalid_arguments_are_reported_and_no_file_is_written(
    tmp_path, capsys, arguments, expected
):
    assert main(["init", *arguments]) == 2 - ("can't be read" in expected)
    assert expected in capsys.readouterr().err
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize(
    "arguments",
    [
        "postgresql://me:hidden@db/x",
        "n1=10.0.0.1 postgresql://me:hidden,too@db/x?sslmode=require",
        "n1=10.0.0.1 postgres://db/x?password=hidden",
        "n1=10.0.0.1 me:hidden@db/x",
        "n1=10.0.0.1 --name postgresql://me:hidden@db/x",
        "n1=10.0.0.1 --host postgresql://me:hidden;too@db/x",
        "n1=10.0.0.1 --database-url-file postgresql://me:hidden@db/x.y",
        "n1=10.0.0.1 --wheelhouse https://me:hidden@index/simple",
        "--refresh --directory postgresql://me:hidden@db/x",
    ],
)
def test_a_misplaced_url_is_refused_without_its_password(tmp_path, capsys, arguments):
    assert main(["init", *arguments.split()]) == 2

    said = "".join(capsys.readouterr())
    assert "after --database-url" in said
    assert "hidden" not in said
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize(
    "arguments",
    ["--name x postgresql://me:hidden@db/x", "--database=postgresql://db/x?password=hidden"],
)
def test_a_usage_error_does_not_quote_a_password(capsys, arguments):
    with pytest.raises(SystemExit):
        main(["init", "n1=10.0.0.1", *arguments.split()])

    said = capsys.readouterr().err
    assert "db/x" in said
    assert "hidden" not in said


def test_only_a_member_with_a_port_gets_the_advice_on_ports(made, capsys):
    assert update("--add", "n4=the port") == 2
    assert "nodes get 4000" not in capsys.readouterr().err


@pytest.mark.parametrize("line_end", [b"\r", b"\r\n"])
def test_a_member_is_replaced_in_files_with_other_line_ends(made, line_end):
    for file in (made / "cluster.toml", made / "n1/env"):
        file.write_bytes(file.read_bytes().replace(b"\n", line_end))

    assert update("--add", "n4=10.0.0.4", "--remove", "n2") == 0

    assert [member.name for member in configuration(made / "n4").members] == ["n1", "n3", "n4"]
    assert dict(read_env_file(made / "n4/env")) == {
        "GORILLA_NODE": "n4",
        "GORILLA_NODE_DATA_DIR": "/var/lib/gorilla",
    }


def test_init_refuses_to_overwrite_an_existing_directory(made, capsys):
    before = (made / "operator.token").read_text()

    assert main(["init", *MEMBERS, "--name", "shop"]) == 1
    assert "exists already" in capsys.readouterr().err
    assert (made / "operator.token").read_text() == before


def test_certificate_command_signs_with_the_ca_that_init_created_and_never_overwrites(made, capsys):
    authority = [f"--ca-cert={made}/authority/ca.pem", f"--ca-key={made}/authority/ca.key"]
    asked = ["certificate", "n4", "10.0.0.4", "--directory", str(made), *authority]

    assert main(asked) == 0
    assert CertificateFiles(str(made / "n4.pem"), str(made / "n4.key"), str(made / "ca.pem"))
    assert files_with_mode(made, 0o644) & {"n4.pem", "n4.key"} == {"n4.pem"}
    assert main(asked) == 1
    assert "exists already" in capsys.readouterr().err


def test_commands_in_the_generated_readme_are_shell_quoted(tmp_path, capsys):
    assert main(["init", "n1=fd00::1", "--directory", "a:b $(c)"]) == 0

    readme = capsys.readouterr().out
    assert f"tar -cf - -C '{tmp_path}/a:b $(c)/n1' . | ssh root@fd00::1 '" in readme
    assert "export GORILLA_ENDPOINTS='https://[fd00::1]:4000'\n" in readme


def issued(made, *arguments):
    authority = [f"--ca-cert={made}/authority/ca.pem", f"--ca-key={made}/authority/ca.key"]
    return main(["certificate", *arguments, *authority])


@pytest.mark.parametrize(
    ("name", "expected"),
    [
        ("n1=10.0.0.1", "like n1 10.0.0.1"),
        ("https://locks.example", "without a / or a port"),
        ("locks.example:4000", "without a / or a port"),
        ("ü" * 33, "1 to 64 printable characters"),
    ],
)
def test_certificate_command_rejects_an_invalid_name(made, capsys, name, expected):
    assert issued(made, name) == 2
    assert expected in capsys.readouterr().err


def test_a_certificate_may_be_named_after_a_person_or_an_address(made):
    assert issued(made, "Anna Müller") == issued(made, "10.0.0.4", "10.0.0.4") == 0

    [anna], [node] = read_certificates("Anna Müller.pem"), read_certificates("10.0.0.4.pem")
    [address] = node.extensions.get_extension_for_class(SubjectAlternativeName).value
    assert anna.subject.rfc4514_string() == "CN=Anna Müller"
    assert address.value == ip_address("10.0.0.4")


def test_init_without_a_database_warns_that_there_are_no_backups(capsys):
    assert main(["init", *MEMBERS]) == 0
    assert "there are no backups" in capsys.readouterr().err


def database_of(folder):
    return read_database_url(read_env_file(folder / "env")["GORILLA_DATABASE_URL"])


def test_files_of_the_database_url_are_in_every_folder_while_the_url_names_them(made, capsys):
    options = ("sslrootcert", "sslcert", "sslkey", "sslcrl")
    for option in options:
        Path(f"my {option}.pem").write_text(option)
    url = "postgresql://me:a%40$b@db:5/x?" + "&".join(f"{one}=my {one}.pem" for one in options)

    assert update("--refresh", "--no-migrate", "--database-url", url) == 0
    assert update("--add", "n4=10.0.0.4") == 0

    assert "members' folders" not in capsys.readouterr().err
    for folder in (made / "n1", made / "n3", made / "n4"):
        parts = database_of(folder)
        for option in options:
            assert (folder / parts.pop(option).removeprefix("/etc/gorilla/")).read_text() == option
        assert parts == read_database_url(url.partition("?")[0])
    url = "postgresql://db/x?sslrootcert=/etc/gorilla/database-ca.pem"
    assert update("--refresh", "--no-migrate", "--database-url", url) == 0
    assert {path.name for path in made.glob("*/database-*")} == {"database-ca.pem"}


@pytest.mark.parametrize("hosts", ["db", "[fd00::1]:5432,db"])
def test_entries_of_service_and_password_files_are_written_into_the_url(made, monkeypatch, hosts):
    Path("services").write_text(
        "[other]\nuser=admin\n[locks]\nuser=me\n passfile=passwords\ndbname=y\noptions=-c a=+%\n"
    )
    Path("passwords").write_text("#\n*:*:*:admin:no\ndb:1:*:me:no\n*:5432:x:me:a\\:b\n*:*:*:*:no")
    monkeypatch.setenv("PGSERVICEFILE", "services")
    url = f"postgresql://{hosts}/x"

    assert update("--refresh", "--no-migrate", f"--database-url={url}?service=locks") == 0

    entries = {"user": "me", "password": "a:b", "options": "-c a=+%"}
    assert database_of(made / "n2") == read_database_url(url) | entries


def test_init_without_a_migration_warns_of_what_the_nodes_lack(made, capsys, monkeypatch):
    monkeypatch.setenv("PGPASSWORD", "hidden")
    url = "postgresql://me@db/x?sslrootcert=/only/on/the/nodes.pem"

    assert update("--refresh", "--no-migrate", f"--database-url={url}") == 0

    assert re.search("sslrootcert .* not in the members.*\n.*PGPASSWORD", capsys.readouterr().err)
    assert database_of(made / "n1") == read_database_url(url)


@pytest.mark.parametrize(
    "names", ["n1", "n2 n3 n4", "n1-unchecked n1 n2-unchecked", f"if 1 backup A_b {'x' * 63}"]
)
@pytest.mark.needs("haproxy")
def test_haproxy_accepts_servers_with_the_names_of_the_members(names):
    hosts = {name: f"127.0.0.{number}" for number, name in enumerate(names.split(), start=1)}
    assert main(["init", ",".join(map("=".join, hosts.items())), "--directory=c"]) == 0
    text = Path("c/haproxy.cfg").read_text()

    servers = re.findall(r"(?m)^    server (\S+) (\S+):4000", text)
    assert servers[: len(hosts)] == list(hosts.items())
    assert [(name[: -len("-unchecked")], host) for name, host in servers[len(hosts) :]] == list(
        hosts.items()
    )
    assert len(dict(servers)) == len(servers)
    assert re.findall(r"use-server (\S+) if .*Denials\) -m str (\d)", text) == [
        (name, host[-1]) for name, host in hosts.items()
    ]
    # Only HAProxy's system package creates its account.
    account = "    user haproxy\n    group haproxy\n"
    assert account in text
    Path("c/haproxy.cfg").write_text(text.replace(account, f"    uid {os.getuid() or 1}\n"))
    subprocess.run([needs.program("haproxy"), "-c", "-f", "c/haproxy.cfg"], check=True)


def test_refresh_of_an_unchanged_directory_changes_nothing(made):
    before = contents(made)

    assert update("--refresh") == 0
    assert contents(made) == before


def test_refresh_copies_edited_files_to_every_node_directory_and_replaces_the_wheel(made, tmp_path):
    (made / "cluster.toml").write_text((made / "cluster.toml").read_text() + "# edited\n")
    (made / "cluster.secret.previous").write_text("old")
    wheel = placeholder_wheel(tmp_path, "0.5.0")

    assert update("--refresh", f"--wheel={wheel}") == 0

    for name in ("n1", "n2", "n3"):
        assert (made / name / "cluster.toml").read_text().endswith("# edited\n")
        assert (made / name / "cluster.secret.previous").read_text() == "old"
        assert (made / name / "runtime.txt").read_text() == "# 0.5.0\n"
        assert [one.name for one in (made / name).glob("*.whl")] == [wheel.name]
    (made / "cluster.secret.previous").unlink()
    assert update("--refresh") == 0
    assert list(made.glob("*/cluster.secret.previous")) == []


@pytest.mark.parametrize(
    ("edited", "arguments", "expected"),
    [
        ("n2/cluster.toml", ["--refresh"], "n2/cluster.toml was edited"),
        ("haproxy.cfg", ["--add", "n4=10.0.0.4"], "haproxy.cfg was edited"),
        ("cluster.toml", ["--refresh"], "TOML"),
        (None, ["--add", "n1=10.0.0.4"], "n1 is a member already"),
        (None, ["--add", "n4=10.0.0.1"], "10.0.0.1:4000"),
        (None, ["--add", "n4=10.0.0.4", "--add", "n5=10.0.0.5"], "one change at a time"),
        (None, ["--remove", "n9"], "name one of n1, n2, n3"),
        (None, ["--refresh", "--directory", "."], "is not from gorillad init"),
        (None, ["--refresh", "--wheel", "gorilla-shop/ca.pem"], "name a file like"),
    ],
)
def test_a_refused_update_of_the_generated_directory_changes_no_file(
    made, capsys, edited, arguments, expected
):
    if edited:
        (made / edited).write_text((made / edited).read_text() + "by hand\n")
    before = contents(made)

    assert update(*arguments) != 0
    assert expected in capsys.readouterr().err
    assert contents(made) == before


@pytest.mark.parametrize(
    ("arguments", "members", "change"),
    [
        ("--add n4=10.0.0.4", "n1 n2 n3 n4", "add n4 --peer 10.0.0.4:4100 --http 10.0.0.4:4000"),
        ("--remove n3", "n1 n2", "remove n3"),
        ("--remove n1 --add n4=10.0.0.4", "n2 n3 n4", "replace n1 --with n4 --peer 10.0.0.4:4100"),
        ("--remove n1 --add n1=10.0.0.4", "n2 n3 n1", "replace n1 --with n1 --peer 10.0.0.4:4100"),
    ],
)
def test_membership_change_updates_the_member_list_in_every_file(
    made, capsys, arguments, members, change
):
    assert update(*arguments.split()) == 0

    assert re.search(f"(?s) cluster {change} .*client's line.*root@HOST", capsys.readouterr().out)
    assert {path.name for path in made.iterdir() if path.is_dir()} == {
        "authority",
        "_client",
        *members.split(),
    }
    assert len(client_settings(made)["endpoints"]) == len(members.split())
    assert "# The first operator token." in (made / "cluster.toml").read_text()
    for name in members.split():
        config = configuration(made / name)
        assert [member.name for member in config.members] == members.split()
        assert (made / name / "runtime.txt").read_text() == "# 0.4.0\n"
        assert read_env_file(made / name / "env")["GORILLA_NODE"] == name
        host = config.member(name).http_address.host
        assert names_in(made / name / "node.pem") == {name, host, "locks.example"}
        for file in ("haproxy.cfg", "prometheus.yml"):
            found = re.findall(r"[^\s\"]+:4000", (made / file).read_text())
            assert set(found) == {member.http for member in config.members}


def test_refresh_retains_the_replaced_wheel_for_a_rollback(made, tmp_path, capsys):
    [old] = made.glob("n1/*.whl")
    content, kept = old.read_bytes(), made / "_previous" / old.name
    upgrade = ("--refresh", f"--wheel={placeholder_wheel(tmp_path, '0.5.0')}")

    assert update(*upgrade) == 0
    assert f"the previous wheel is kept as {kept}\n" in capsys.readouterr().out
    assert update(*upgrade) == update("--remove", "n1") == 0
    assert list(kept.parent.iterdir()) == [kept]

    assert update("--refresh", f"--wheel={kept}") == 0
    assert [wheel.read_bytes() for wheel in made.glob("n2/*.whl")] == [content]


def test_refresh_retains_another_build_of_the_same_version(made, tmp_path):
    [old] = made.glob("n1/*.whl")
    content = old.read_bytes()

    assert update("--refresh", f"--wheel={placeholder_wheel(tmp_path, client='# rebuilt')}") == 0

    assert (made / "_previous" / old.name).read_bytes() == content != old.read_bytes()


def test_refresh_with_an_older_release_refuses_to_downgrade(made, tmp_path, capsys):
    assert update("--refresh", f"--wheel={placeholder_wheel(tmp_path, '0.100.0')}") == 0
    before = contents(made)

    assert command_line.main(["init", "--name=shop", "--refresh"]) == 1
    assert "the folders have Gorilla 0.100.0" in capsys.readouterr().err
    assert contents(made) == before
    assert update("--refresh") == 0


def test_both_cas_are_trusted_until_the_last_step_of_a_rotation(made, capsys):
    old, old_key = (made / "ca.pem").read_text(), (made / "authority/ca.key").read_text()

    assert update("--new-ca") == 0

    new = (made / "authority/ca.pem").read_text()
    assert (made / "ca.pem").read_text() == (made / "n1/ca-both.pem").read_text() == old + new
    assert (made / "n1/ca.pem").read_text() == new
    assert (made / "_client/ca.pem").read_text() == old + new
    assert [key.read_text() for key in made.glob("authority/until-*.key")] == [old_key]
    for certificate in ("n1/node.pem", "haproxy.pem"):
        [issued_now] = read_certificates(str(made / certificate))
        issued_now.verify_directly_issued_by(read_certificates(str(made / "n1/ca.pem"))[0])
    assert update("--new-ca") == update("--add", "n4=10.0.0.4") == 1
    assert capsys.readouterr().err.count("is not finished") == 2
    assert update("--refresh") == 0
    out = capsys.readouterr().out
    assert "--ca-step 1" in out

    subprocess.run(["sh", "-ec", "\n".join(re.findall(r"(?m)^    (?:cp|mv) .*", out))], check=True)
    assert (made / "_client/ca.pem").read_text() == new
    assert "ca.pem" in files_with_mode(made, 0o644)
    shutil.copytree(made, "rotated-again")
    assert update("--new-ca", "--directory=rotated-again") == 0
    capsys.readouterr()
    assert update("--refresh") == 0
    assert "--ca-step" not in capsys.readouterr().out
    assert not (made / "n1/ca-both.pem").exists()


def test_adding_a_member_requires_the_same_external_ca(made, capsys):
    company, other = (f"--ca-cert={one}/authority/ca.pem" for one in (made, "gorilla-gorilla"))
    assert main(["init", "n1=10.0.0.1"]) == 0
    assert main(["init", *MEMBERS, "--host=locks.example", "--directory=own", company]) == 0
    add = ["init", "--directory=own", "--add=n4=10.0.0.4"]
    capsys.readouterr()

    assert main(add) == main([*add, other]) == 1
    assert re.search("give --ca-cert.*\n.*does not trust this CA", capsys.readouterr().err)
    assert main([*add, company]) == 0
    assert "own/n4/node.csr\n" in capsys.readouterr().out
    assert (
        main(["init", "--directory=own", "--renew", company, f"--ca-key={made}/authority/ca.key"])
        == 0
    )
    assert names_in("own/n4/node.pem") == {"n4", "10.0.0.4", "locks.example"}


def test_refresh_upgrades_a_0_3_0_directory_unless_the_node_configurations_differ(made, capsys):
    old = r"README.md|ca\.(pem|key)|operator.token|env|node\..*|gorillad.service|cluster\..*"
    for path in contents(made):
        if not re.fullmatch(old, path.name) or (path.parent == made and path.stem == "cluster"):
            path.unlink()
    (made / "n1/gorillad.service").write_bytes(
        (ROOT / "tests/released/gorillad-0.3.0.service").read_bytes()
    )
    text, key = (made / "n2/cluster.toml").read_text(), (made / "n2/node.key").read_text()
    (made / "n2/cluster.toml").write_text(f"{text}# only here\n")

    assert update("--refresh") == 1
    assert "n2/cluster.toml differs" in capsys.readouterr().err
    (made / "n2/cluster.toml").write_text(text)
    assert update("--new-ca") == 1
    assert "first use --refresh" in capsys.readouterr().err
    assert update("--refresh") == 0
    assert (made / "cluster.toml").read_text() == text
    assert (made / "n2/node.key").read_text() == key
    assert (made / "n2/install.sh").exists()
    assert names_in(made / "haproxy.pem") == {"load-balancer", "locks.example"}


def test_init_prints_the_web_page_and_the_end_of_the_certificates(tmp_path, capsys):
    for arguments in (MEMBERS, ["--renew"]):
        assert update(*arguments) == 0
        end = read_certificates("gorilla-shop/n1/node.pem")[0].not_valid_after_utc
        said = capsys.readouterr()
        assert f"valid until {end:%Y-%m-%d} (UTC).\n" in said.out
        assert "--new-ca" not in said.err

    readme = (tmp_path / "gorilla-shop/README.md").read_text()
    assert "The web page is at https://10.0.0.1:4000/" in readme


OWN_CA = ("--ca-cert=own.pem", "--ca-key=own.key")


@pytest.fixture
def root(capsys):
    """The company's root CA, from which the cluster ``shop`` has its certificates."""
    ca = Issued("root CA")
    ca.save(Path("own.pem"))
    assert update("n1=10.0.0.1", *OWN_CA) == 0
    capsys.readouterr()
    return ca


@pytest.mark.parametrize(
    ("extensions", "end", "cause"),
    [
        ([], -2, "the CA expired on"),
        ([SERVER_ONLY], 900, "clientAuth"),
        ([NameConstraints([DNSName("corp.example")], None)], 900, "all of its names"),
    ],
)
def test_ca_whose_certificates_would_be_refused_changes_nothing(
    root, tmp_path, capsys, extensions, end, cause
):
    Issued("issuing CA", root, *extensions, days=(-400, end)).save(Path("own.pem"), root)
    before = contents(tmp_path)

    assert update("--renew", *OWN_CA) == 1
    assert cause in capsys.readouterr().err
    assert contents(tmp_path) == before


def test_unusable_certificate_for_the_optional_balancer_is_only_a_warning(root, capsys):
    Issued("issuing CA", root, NameConstraints([DNSName("n1")], None)).save(Path("own.pem"), root)

    assert update("--renew", *OWN_CA) == 0
    assert "warning: haproxy.pem fails verification" in capsys.readouterr().err


def test_ending_ca_issues_until_its_last_second_with_a_warning(root, capsys):
    issuing = Issued("issuing CA", root, days=(-400, 0.4))
    issuing.save(Path("own.pem"), Issued("root CA"), root)

    assert update("--renew", OWN_CA[0]) == 0
    assert update("--renew", *OWN_CA) == 0
    assert main(["certificate", "client", *OWN_CA]) == 0

    said = capsys.readouterr()
    assert said.err.count(f"valid only until {issuing.ends_at:%Y-%m-%d %H:%M} UTC") == 3
    assert "when their CA ends" in said.out
    assert read_certificates("gorilla-shop/n1/node.pem")[0].not_valid_after_utc == issuing.ends_at


@pytest.mark.usefixtures("root")
def test_restart_that_pauses_a_small_cluster_is_forced_and_optional(capsys):
    changes = {"--add=n2=10.0.0.2": True, "--add=n3=10.0.0.3": False, "--remove=n3": True}
    for change, is_small in changes.items():
        assert update(change, *OWN_CA) == 0

        printed = capsys.readouterr().out
        [line] = re.findall(r"tar .* root@10\.0\.0\.1 .*", printed)
        assert line.endswith(" --force") == is_small
        assert (line in commands_in(printed)) != is_small


@pytest.mark.usefixtures("root")
def test_directory_from_a_nodes_files_is_renewed_with_the_companys_ca():
    lost = Path("gorilla-shop").rename("lost")
    kept = ("env", "cluster.toml", "cluster.secret", "ca.pem")
    folder = Path("gorilla-shop/n1")
    folder.mkdir(parents=True)
    for name in (*kept, "node.pem", "node.key"):
        shutil.copy(lost / "n1" / name, folder)
    shutil.copy(folder / "ca.pem", folder.parent)

    assert update("--refresh", "--renew", f"--wheel={os.environ['WHEEL']}", *OWN_CA) == 0

    before = contents(lost / "n1")
    changed = {path.name for path in before if (folder / path.name).read_bytes() != before[path]}
    assert changed == {"node.pem", "node.key"}
