"""The files through which the waiting starts of one machine see each other."""

import os
from math import inf

import pytest

from gorilla.cli.run.start_directory import StartDirectory
from gorilla.client.core.limits import WaitingStart

START = WaitingStart("job", 1_700_000_000.25, inf)


@pytest.fixture
def path(tmp_path, monkeypatch):
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    return tmp_path / f"gorilla-starts-{os.geteuid()}"


def count(cluster: str = "cluster", job: str = "job") -> int:
    return StartDirectory(cluster, pytest.fail).count(
        job, lambda start: (start.started_wall_s, start.wait_s) == (START.started_wall_s, inf)
    )


def test_start_is_seen_by_its_job_and_cluster_until_it_leaves_and_nothing_remains(path):
    starts = StartDirectory("cluster", pytest.fail)
    starts.add(START)
    starts.add(START)
    (path / "foreign").mkdir()

    assert (count(), count(cluster="other"), count(job="other")) == (1, 0, 0)
    (path / "foreign").rmdir()
    starts.discard(START)
    assert (count(), path.exists()) == (0, False)


def test_file_of_a_killed_start_counts_for_nothing_and_any_other_start_removes_it(path):
    starts, other = StartDirectory("cluster", pytest.fail), WaitingStart("other", 1.0, 2.0)
    starts.add(START)
    [file] = path.iterdir()
    starts.discard(START)
    path.mkdir(0o700)

    file.touch()
    assert count() == 0
    file.touch()
    starts.add(other)
    starts.discard(other)

    assert not path.exists()


def test_start_whose_file_was_cleaned_away_is_added_again(path):
    starts = StartDirectory("cluster", pytest.fail)
    starts.add(START)
    next(path.iterdir()).unlink()

    starts.add(START)

    assert count() == 1
    starts.discard(START)


@pytest.mark.parametrize("kind", ["link", "file", "writable", "another user's"])
def test_directory_that_is_not_private_is_left_alone_with_one_warning(kind, path, monkeypatch):
    if kind == "another user's":
        monkeypatch.setattr(os, "geteuid", lambda: 4711)
        path = path.with_name("gorilla-starts-4711")
    target = path.with_name("target") if kind in {"link", "file"} else path
    target.mkdir()
    target.chmod(0o777 if kind == "writable" else 0o700)
    (target / "precious").touch()
    if kind == "link":
        path.symlink_to(target)
    elif kind == "file":
        path.touch()
    warnings = []
    starts = StartDirectory("cluster", warnings.append)

    starts.add(START)
    starts.add(START)

    assert starts.count("job", bool) == 0
    assert [file.name for file in target.iterdir()] == ["precious"]
    assert ["Set TMPDIR" in warning for warning in warnings] == [True]
