"""gorillad init migrates the database before it writes a file, and passes the URL on unharmed."""

import re

import pytest

from gorilla.config import read_env_file
from gorilla.config.database_url import read_database_url
from gorilla.daemon.command_line import main
from gorilla.storage.migrating import is_schema_current
from tests.support.deploy.installing import placeholder_wheel

pytestmark = pytest.mark.integration

VARIABLE = "GORILLA_DATABASE_URL"
UNREACHABLE = "postgresql://me:hidden@%2Fnonexistent/gorilla"


@pytest.fixture
def init(tmp_path, monkeypatch):
    monkeypatch.delenv(VARIABLE, raising=False)
    options = [f"--directory={tmp_path}/made", f"--wheel={placeholder_wheel(tmp_path)}"]
    return lambda *arguments: main(["init", *arguments, *options])


def test_the_database_is_migrated_and_every_node_gets_its_url(
    init, tmp_path, empty_database, monkeypatch, capsys
):
    url = f"{empty_database}{'&' if '?' in empty_database else '?'}sslpassword=hidden '\"$HOME\\ #ü"
    (tmp_path / "url").write_text(f"{url}\n")

    assert init("n1=10.0.0.1", f"--database-url-file={tmp_path}/url") == 0
    # A variable that is meant for another cluster does not replace the URL.
    monkeypatch.setenv(VARIABLE, UNREACHABLE)
    assert init("--add=n2=10.0.0.2") == 0

    assert is_schema_current(empty_database)
    for name in ("n1", "n2"):
        written = read_env_file(tmp_path / "made" / name / "env", {"HOME": "/"})[VARIABLE]
        assert f"{VARIABLE}={written}\n" in (tmp_path / "made" / name / "env").read_text()
        assert re.fullmatch(r"[\w%/:@?&=+.-]+", written, re.ASCII)
        assert read_database_url(written) == read_database_url(url)
    out, err = capsys.readouterr()
    assert "the database URL names this machine" in err
    assert "hidden" not in out + err + (tmp_path / "made/README.md").read_text()


def test_nothing_is_written_if_the_database_is_unreachable(init, tmp_path, monkeypatch, capsys):
    monkeypatch.setenv(VARIABLE, UNREACHABLE)

    assert init("n1=10.0.0.1") == 1

    assert not (tmp_path / "made").exists()
    err = capsys.readouterr().err
    assert "/nonexistent" in err
    assert "hidden" not in err
    assert init("n1=10.0.0.1", "--no-migrate") == 0
    assert "up to date" not in capsys.readouterr().out
