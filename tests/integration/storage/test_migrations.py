"""Migrations up and down, and that tables.py matches the migrated schema."""

import shutil
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

import pytest
from alembic.autogenerate import compare_metadata
from alembic.migration import MigrationContext
from sqlalchemy import create_engine
from sqlalchemy.pool import NullPool

from gorilla.service.errors import ArchiveError, ForeignDatabaseError, SchemaOutdatedError
from gorilla.storage import migrating
from gorilla.storage.snapshots import PostgresSnapshots
from gorilla.storage.tables import metadata
from tests.support.storage.postgres import execute, set_isolation
from tests.support.tree import ROOT

pytestmark = pytest.mark.integration


SNAPSHOTS = {"snapshots", "snapshot_pieces", "restores"}
HISTORY = {f"history_{name}" for name in ("audit", "cursors", "gaps", "holds", "horizons", "waits")}


def tables(url: str) -> set[str]:
    rows = execute(url, "SELECT tablename FROM pg_tables WHERE schemaname = 'public'")
    return {str(row[0]) for row in rows}


def test_empty_database_migrates_up_down_and_up_again(empty_database):
    url = empty_database

    assert migrating.read_current_revision(url) is None
    migrating.upgrade(url)
    assert migrating.is_schema_current(url)
    assert tables(url) == {"alembic_version", "clusters"} | SNAPSHOTS | HISTORY

    migrating.downgrade(url, "base")
    assert migrating.read_current_revision(url) is None
    assert not migrating.is_schema_current(url)
    assert tables(url) == {"alembic_version"}

    migrating.upgrade(url)
    assert migrating.read_current_revision(url) == migrating.head_revision()


def test_history_migrations_preserve_the_snapshot_tables(
    empty_database,
):
    migrating.upgrade(empty_database, "0001")
    execute(
        empty_database,
        "INSERT INTO restores (snapshot_id, cluster_id, node, hold_ms, fencing_floor)"
        " VALUES (1, 'c1', 'n1', 0, 5)",
    )

    migrating.upgrade(empty_database)
    after = tables(empty_database)
    migrating.downgrade(empty_database, "0001")

    assert after == {"alembic_version", "clusters"} | SNAPSHOTS | HISTORY
    assert tables(empty_database) == {"alembic_version"} | SNAPSHOTS
    assert execute(empty_database, "SELECT fencing_floor FROM restores") == [(5,)]


def test_migrating_twice_changes_nothing(database):
    migrating.upgrade(database)

    assert migrating.is_schema_current(database)


@pytest.mark.parametrize("isolation", ["read committed", "serializable"])
def test_concurrent_migrations_are_serialised(empty_database, isolation):
    set_isolation(empty_database, isolation)
    with ThreadPoolExecutor(4) as pool:
        results = [pool.submit(migrating.upgrade, empty_database) for _ in range(4)]
        errors = [result.exception(timeout=60) for result in results]

    assert errors == [None] * 4
    assert migrating.is_schema_current(empty_database)


def test_migrated_schema_matches_the_table_definitions(database):
    engine = create_engine(database, poolclass=NullPool)
    with engine.connect() as connection:
        options = {"compare_type": True, "compare_server_default": True}
        context = MigrationContext.configure(connection, opts=options)

        differences = compare_metadata(context, metadata)

    assert differences == []


def test_a_database_of_a_later_release_is_left_alone(database):
    execute(database, "UPDATE alembic_version SET version_num = '9999'")

    with pytest.raises(SchemaOutdatedError, match="by a later release"):
        migrating.upgrade(database)

    assert migrating.read_current_revision(database) == "9999"
    assert not migrating.is_schema_current(database)


@pytest.mark.parametrize("revision", ["ae1027a6acf", "0003"])
async def test_the_database_of_another_program_is_named_and_left_alone(empty_database, revision):
    execute(
        empty_database,
        f"CREATE TABLE alembic_version AS SELECT '{revision}' AS version_num;"
        " CREATE TABLE clusters (cluster_id text PRIMARY KEY, name text)",
    )
    archive, remedy = PostgresSnapshots(empty_database), "another program's .* for Gorilla alone"

    with pytest.raises(ForeignDatabaseError, match=remedy):
        migrating.upgrade(empty_database)
    with pytest.raises(ForeignDatabaseError, match=remedy):
        await archive.register("c1", "shop")
    await archive.close()

    assert tables(empty_database) == {"alembic_version", "clusters"}
    assert execute(empty_database, "TABLE alembic_version") == [(revision,)]
    assert execute(empty_database, "TABLE clusters") == []


def test_dedicated_schema_can_share_a_database_with_another_program(empty_database):
    execute(empty_database, "CREATE TABLE clusters (); CREATE SCHEMA locks")
    with pytest.raises(ArchiveError, match="another program's table with the name"):
        migrating.upgrade(empty_database)
    execute(empty_database, "CREATE TABLE alembic_version AS SELECT '0003' AS version_num")
    url = f"{empty_database}&options=-csearch_path%3Dlocks"

    migrating.upgrade(url)

    assert migrating.is_schema_current(url)
    assert tables(empty_database) == {"alembic_version", "clusters"}


def test_an_unknown_revision_is_refused_in_one_line(database):
    with pytest.raises(ArchiveError, match="migration failed") as refused:
        migrating.downgrade(database, "nowhere")

    assert "\n" not in str(refused.value)
    assert migrating.is_schema_current(database)


def test_an_installed_package_finds_its_own_migrations(tmp_path, empty_database):
    # As the wheel lays it out: the migrations inside gorilla/storage, no checkout around it.
    shutil.copytree(ROOT / "gorilla", tmp_path / "gorilla")
    shutil.copytree(ROOT / "migrations", tmp_path / "gorilla" / "storage" / "migrations")
    code = (
        "import sys; from gorilla.storage import migrating;"
        "print(migrating.migrations_directory()); migrating.upgrade(sys.argv[1])"
    )

    done = subprocess.run(
        [sys.executable, "-c", code, empty_database],
        cwd=tmp_path,
        check=True,
        capture_output=True,
        text=True,
        timeout=60,
    )

    assert done.stdout.strip() == str(tmp_path / "gorilla" / "storage" / "migrations")
    assert migrating.is_schema_current(empty_database)
