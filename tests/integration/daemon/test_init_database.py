"""gorillad init migrates with what the nodes will have, on a server with TLS and a password."""

import shutil
from pathlib import Path

import pytest

from gorilla.daemon.command_line import main
from tests.support.deploy.installing import placeholder_wheel
from tests.support.network.tls import make_certificate
from tests.support.storage.postgres import execute
from tests.support.storage.servers import every_version, running

pytestmark = pytest.mark.integration


@pytest.fixture(scope="module")
def certificate(tmp_path_factory):
    return make_certificate(tmp_path_factory.mktemp("database"), "server", 2)


@pytest.fixture(scope="module")
def server(certificate):
    """A server whose user ``locks`` needs a password, and a client certificate for ``mutual``."""
    with running(max(every_version().items())[1]) as started:
        execute(started.url(), "CREATE ROLE locks LOGIN PASSWORD 'hidden'")
        for name in ("mutual", "plain"):
            execute(started.url(), f"CREATE DATABASE {name} OWNER locks")
        [(data,)] = execute(started.url(), "SHOW data_directory")
        data = Path(str(data))
        started.stop()
        for suffix, name in ((".pem", "server.crt"), (".key", "server.key")):
            shutil.copy(certificate.with_suffix(suffix), data / name)
            shutil.chown(data / name, data.stat().st_uid)
        with (data / "postgresql.conf").open("a") as settings:
            settings.write("ssl = on\nssl_ca_file = 'server.crt'\n")
        (data / "pg_hba.conf").write_text(
            "host all gorilla 127.0.0.1/32 trust\n"
            "hostssl mutual locks 127.0.0.1/32 password clientcert=verify-ca\n"
            "host plain locks 127.0.0.1/32 password\n"
        )
        started.start()
        yield started


@pytest.fixture
def init(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("HOME", str(tmp_path))
    wheel = placeholder_wheel(tmp_path)
    return lambda *arguments: main(["init", *arguments, "--directory=c", f"--wheel={wheel}"])


def test_migration_uses_the_copies_in_the_folders(server, certificate, init, capsys):
    shutil.copytree(certificate.parent, "mine")
    files = "sslrootcert=mine/server.pem&sslcert=mine/server.pem&sslkey=mine/server.key"
    url = f"{server.url('mutual', 'locks:hidden')}?sslmode=verify-full&{files}"

    assert init("n1=127.0.0.1", f"--database-url={url}") == 0
    assert execute(server.url("mutual"), "SELECT count(*) FROM snapshots") == [(0,)]
    shutil.rmtree("mine")
    assert init("--refresh") == 0

    Path("c/n1/database-ca.pem").unlink()
    assert init("--refresh") == 1
    assert '"/etc/gorilla/database-ca.pem" does not exist' in capsys.readouterr().err


@pytest.mark.parametrize("source", ["PGPASSWORD", "~/.pgpass"])
def test_password_that_only_this_machine_has_is_not_used(server, init, source, monkeypatch, capsys):
    if source == "PGPASSWORD":
        monkeypatch.setenv(source, "hidden")
    else:
        Path(".pgpass").touch(0o600)
        Path(".pgpass").write_text("*:*:*:*:hidden\n")
    new = ("n1=127.0.0.1", f"--database-url={server.url('plain', 'locks')}")

    assert init(*new) == 1
    said = capsys.readouterr().err
    assert "requires a password" in said
    assert source in said
    assert not Path("c").exists()

    assert init(*new, "--no-migrate") == 0
    with Path("c/n1/env").open("a") as variables:
        variables.write("PGPASSWORD=hidden\n")
    assert init("--refresh") == 0
