"""What ``make`` installs besides PostgreSQL: packages as pip would, and programs for tests."""

import os
import subprocess

import pytest

from tools import programs as table
from tools.install import InstallError, conda, programs
from tools.install.packages import uv_variables


def test_pip_settings_are_translated_for_uv_with_pips_precedence():
    listed = (
        ":env:.index-url='https://me:secret@first.example/simple'\n"
        "download.index-url='https://other-command.example'\n"
        "global.cert='/company.pem'\n"
        "global.find-links='\\n/a\\n/b'\n"
        "global.index-url='https://overridden.example'\n"
        "global.progress-bar='off'\n"
    )

    assert uv_variables(listed) == {
        "UV_INDEX_URL": "https://me:secret@first.example/simple",
        "SSL_CERT_FILE": "/company.pem",
        "UV_FIND_LINKS": "/a,/b",
    }


def test_uv_is_not_used_if_a_pip_setting_has_no_uv_equivalent():
    assert uv_variables("install.no-index='true'\n") is None


@pytest.mark.parametrize(
    ("lines", "expected"), [("# why\ntorch<3", {}), ("PyJWT<2", None), ("-c more.txt", None)]
)
def test_uv_is_not_used_if_pip_constraints_may_affect_a_pinned_package(tmp_path, lines, expected):
    (tmp_path / "constraints.txt").write_text(lines)

    assert uv_variables(f"global.constraint='{tmp_path}/constraints.txt'\n") == expected


@pytest.fixture
def requested(tmp_path, monkeypatch):
    """Simulate a machine without six programs; fish fails to install, and zsh does not run."""
    own = tmp_path / "programs" / "bin"
    calls = []

    def install(_self, wanted, target):
        calls.append(wanted)
        if wanted == "fish":
            raise InstallError("the download broke off")
        (target / "bin").mkdir(parents=True)
        for name, code in {"node": 0, "npm": 0, "python": 0, "zsh": 127}.items():
            (target / "bin" / name).write_text(f'#!/bin/sh\necho "$0"\nexit {code}\n')
            (target / "bin" / name).chmod(0o755)

    names = ("chromium", "fish", "kube-apiserver", "node", "npm", "zsh")
    lacking = {name: table.PROGRAMS[name] for name in names}
    monkeypatch.setattr(table, "PROGRAMS", lacking)
    monkeypatch.setattr(table, "PROGRAMS_DIRECTORY", own)
    monkeypatch.setattr(programs, "PROGRAMS_DIRECTORY", own)
    monkeypatch.setattr(programs, "FAILURES_DIRECTORY", own.with_name("failed"))
    monkeypatch.setattr(programs, "has_server", lambda _data: True)
    monkeypatch.setattr(conda.CondaForge, "install", install)
    monkeypatch.setenv("PATH", str(tmp_path))
    return calls


def test_failure_to_install_one_program_does_not_stop_the_others(requested, capsys):
    programs.main()

    assert {path.name for path in table.PROGRAMS_DIRECTORY.iterdir()} == {"node", "npm"}
    assert table.missing() == ["chromium", "fish", "zsh"]
    told = capsys.readouterr().out
    assert "the download broke off" in told
    assert "no zsh that runs here" in told
    assert "apt-get install chromium" in told


def test_wrapper_script_runs_the_program_from_its_real_path(requested):
    programs.main()

    told = subprocess.check_output([table.find("npm")], text=True)

    assert told.endswith("/packages/nodejs/bin/npm\n")


def test_failed_installation_is_not_retried_on_the_same_day(requested):
    programs.main()
    programs.main()
    (programs.FAILURES_DIRECTORY / "fish").write_text("2001-01-01: offline")
    programs.main()

    assert requested == ["fish", "nodejs", "zsh", "fish"]


def test_kubernetes_is_installed_only_for_the_long_tests(requested):
    programs.main()
    assert "kubernetes-server" not in requested

    programs.main(is_long=True)
    assert "kubernetes-server" in requested


def test_only_the_named_programs_are_installed(requested):
    programs.main("kube-apiserver")

    assert requested == ["kubernetes-server"]
    with pytest.raises(SystemExit, match="unknown program fsh; choose from"):
        programs.main("fsh")


def test_postgresql_can_be_installed_by_name(requested, monkeypatch):
    monkeypatch.setattr(programs, "has_server", lambda _data: False)
    monkeypatch.setattr(programs, "install_server", lambda *_: requested.append("postgresql"))

    programs.main("node")
    programs.main("postgresql")

    assert requested == ["nodejs", "postgresql"]


def test_search_path_includes_usr_sbin(monkeypatch):
    monkeypatch.setenv("PATH", "/mine")

    assert table.search_path().split(os.pathsep)[:2] == ["/mine", "/usr/sbin"]


def test_find_skips_a_program_that_is_too_old(tmp_path, monkeypatch):
    for version in ("18.19.0", "20.14.0"):
        (tmp_path / version).mkdir()
        (tmp_path / version / "node").write_text(f"#!/bin/sh\necho v{version}\n")
        (tmp_path / version / "node").chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}/18.19.0:{tmp_path}/20.14.0")

    assert table.find("node") == f"{tmp_path}/20.14.0/node"
