"""``make run`` in a clone that only its owner may enter, such as one of root in ``/root``."""

import os
import shutil

import pytest

from gorilla.storage.embedded import FALLBACK_NAME_PREFIX
from tests.support.cluster.local_cluster import running_cluster
from tests.support.storage.postgres import reachable_directory


@pytest.fixture
def closed():
    with reachable_directory() as directory:
        directory.chmod(0o700)
        yield directory
        link = directory / "data" / "postgresql"
        if link.is_symlink() and link.resolve().name.startswith(FALLBACK_NAME_PREFIX):
            shutil.rmtree(link.resolve())


@pytest.mark.long  # repeats a case of test_embedded.py under `gorillad up`
@pytest.mark.e2e
def test_embedded_database_works_when_the_data_directory_is_private(closed):
    link = closed / "data" / "postgresql"

    with running_cluster(closed) as cluster:
        taken = cluster.gorillad("snapshots", "take")
        listed = cluster.gorillad("snapshots", "list")
    listed_offline = cluster.gorillad("snapshots", "list")

    assert (taken.returncode, taken.stderr) == (0, "")
    assert listed.stdout.startswith("ID")
    assert listed_offline.stdout == listed.stdout
    place = link.resolve()
    assert (place / "data" / "PG_VERSION").exists()
    told = [line for line in cluster.lines if f"keeps its data in {place}," in line]
    if os.geteuid() == 0:
        assert place.name.startswith(FALLBACK_NAME_PREFIX)
        assert len(told) == 1
    else:
        assert place == link
        assert told == []
