"""A crontab that a full disk cuts short is replaced by the previous one."""

import tempfile
from pathlib import Path

import pytest

from gorilla.cli.crontab.installing.user_crontab import CutCrontabError, UserCrontab
from gorilla.cli.failures import CommandError, ExitCode

OLD = b"0 3 * * * job\n"
NEW = b"0 3 * * * gorilla cron cron/job -c job\n"

# Like busybox, it installs whatever it could write.
CRONTAB_PROGRAM = """#!/bin/sh
cd "${0%/*}"
case $1 in
    -l) [ -e spool ] && exec cat spool; echo 'no crontab for anna' >&2; exit 1;;
    -r) exec rm spool;;
esac
. ./write > spool
echo 'No space left on device' >&2
"""


@pytest.fixture
def spool(tmp_path, monkeypatch):
    (tmp_path / "crontab").write_text(CRONTAB_PROGRAM)
    (tmp_path / "crontab").chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:/usr/bin:/bin")
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    return tmp_path / "spool"


def fail_to_replace(spool, old, write):
    if old is not None:
        spool.write_bytes(old)
    spool.with_name("write").write_text(write)
    with pytest.raises(CommandError) as raised:
        UserCrontab().replace(NEW)
    return raised.value


@pytest.mark.parametrize(("old", "outcome"), [(OLD, "was put back"), (None, "was removed")])
def test_a_cut_crontab_is_undone(spool, old, outcome):
    error = fail_to_replace(spool, old, "head -c 20")

    assert (spool.read_bytes() if spool.exists() else None) == old
    assert error.code is ExitCode.IO
    assert "No space left" in str(error)
    assert outcome in str(error)


def test_a_crontab_that_cannot_be_put_back_is_reported_and_saved(spool):
    error = fail_to_replace(spool, OLD, "head -c 5")

    assert isinstance(error, CutCrontabError)
    assert error.code is ExitCode.UNKNOWN
    assert "back failed too" in str(error)
    assert Path(str(error).rpartition("crontab - < ")[2]).read_bytes() == OLD


def test_an_edit_by_somebody_else_is_not_taken_for_a_cut_crontab(spool):
    error = fail_to_replace(spool, OLD, "echo '@daily other'")

    assert spool.read_text() == "@daily other\n"
    assert "neither the old nor the new" in str(error)
