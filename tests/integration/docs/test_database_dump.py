"""The manual's commands that dump and load the database, run as printed on a real PostgreSQL."""

import os
import shutil
import stat
import subprocess
import uuid

import pytest
from sqlalchemy import make_url

from gorilla.storage import migrating
from gorilla.storage.embedded_programs import find_programs, server_account
from tests.support.docs.pages import blocks_of
from tests.support.needs import lacks
from tests.support.storage.postgres import execute, with_parts

pytestmark = pytest.mark.integration

OWN_DATABASE, OWN_SCHEMA = "When the database is lost too", "A schema in a shared database"
in_both_layouts = pytest.mark.parametrize("heading", [OWN_DATABASE, OWN_SCHEMA])


@pytest.fixture
def follow(postgres_server, tmp_path, heading):
    """Runs the section's block that has a program, and returns the exit code."""
    # The pg_dump on the PATH may be missing, or too old for the server.
    programs = find_programs(postgres_server.data, server_account(postgres_server.data))
    path = f"{programs}:{os.environ['PATH']}"
    if not shutil.which("pg_dump", path=path):
        lacks("pg_dump", "install PostgreSQL's client programs")
    blocks = blocks_of("operations/backup-and-restore", "console")

    def follow(program, url):
        [code] = (b.code for b in blocks if b.heading == heading and f"$ {program} " in b.code)
        lines = [line[2:] for line in code.splitlines() if line.startswith("$ ")]
        script = "\n".join(line for line in lines if not line.startswith("systemctl "))
        url = url.replace("postgresql+psycopg:", "postgresql:")
        variables = {"PATH": path, "GORILLA_DATABASE_URL": url}
        shell = subprocess.run(["sh", "-c", script], cwd=tmp_path, env=variables, check=False)
        return shell.returncode

    return follow


@pytest.fixture
def prepare_database(postgres_server, make_database, heading):
    """Makes an empty database or schema, and returns the URL of its unprivileged owner."""
    role = f"locks_{uuid.uuid4().hex}"
    execute(postgres_server.url(), f"CREATE ROLE {role} LOGIN PASSWORD 'secret'")

    def prepare():
        url = make_database("template0")
        if heading == OWN_SCHEMA:
            execute(url, "CREATE TABLE orders (id int)")
            execute(url, f"CREATE SCHEMA gorilla AUTHORIZATION {role}")
            execute(url, f"ALTER ROLE {role} SET search_path = gorilla")
        else:
            execute(url, f"ALTER DATABASE {make_url(url).database} OWNER TO {role}")
        return with_parts(url, username=role, password="secret")

    return prepare


@in_both_layouts
def test_dump_replaces_the_previous_one_and_can_be_loaded(follow, prepare_database, tmp_path):
    lost, new = prepare_database(), prepare_database()
    migrating.upgrade(lost)
    execute(
        lost,
        "INSERT INTO restores (snapshot_id, cluster_id, node, hold_ms, fencing_floor)"
        " VALUES (1, 'c1', 'n1', 0, 5)",
    )
    dump = tmp_path / "gorilla.dump"
    dump.write_text("last night's dump")

    assert follow("pg_dump", lost) == 0
    assert follow("pg_restore", new) == 0

    assert stat.S_IMODE(dump.stat().st_mode) == 0o600
    assert migrating.is_schema_current(new)
    assert execute(new, "SELECT fencing_floor FROM restores") == [(5,)]
    assert follow("pg_restore", new) != 0
    assert execute(new, "SELECT fencing_floor FROM restores") == [(5,)]


@in_both_layouts
def test_failed_dump_leaves_the_previous_one(follow, prepare_database, tmp_path):
    missing = with_parts(prepare_database(), database="missing")
    dump = tmp_path / "gorilla.dump"
    dump.write_text("last night's dump")

    assert follow("pg_dump", missing) != 0

    assert dump.read_text() == "last night's dump"
