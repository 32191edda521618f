"""``gorillad migrate`` needs only the URL of the database."""

import pytest

from gorilla.daemon.__main__ import main
from gorilla.storage import migrating

pytestmark = pytest.mark.integration

OF_A_NODE = '[cluster]\nsecret_file = "missing/cluster.secret"\n'


@pytest.fixture(autouse=True)
def _in_an_empty_directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv("GORILLA_DATABASE_URL", raising=False)


def test_migrate_needs_only_the_database_url_from_any_source(empty_database, tmp_path, monkeypatch):
    (tmp_path / "env").write_text(
        f"GORILLA_DATABASE_URL='{empty_database}'\nGORILLA_CONFIG=missing/cluster.toml\n"
        "GORILLA_CLUSTER_SECRET_FILE=missing/cluster.secret\n"
    )
    (tmp_path / "node.toml").write_text(f'{OF_A_NODE}[database]\nurl = "{empty_database}"\n')

    assert main(["migrate", "--env-file", "env"]) == 0
    assert migrating.is_schema_current(empty_database)
    assert main(["migrate", "--config", "node.toml"]) == 0
    monkeypatch.setenv("GORILLA_DATABASE_URL", empty_database)
    assert main(["migrate"]) == 0
    (tmp_path / "cluster.toml").write_text(OF_A_NODE)
    assert main(["migrate"]) == 0


def test_without_a_url_or_a_configuration_no_database_is_created(tmp_path, capsys):
    assert main(["migrate"]) != 0

    assert "set GORILLA_DATABASE_URL" in capsys.readouterr().err
    assert list(tmp_path.iterdir()) == []
