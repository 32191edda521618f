"""Which lines would skip their work today, judged by a real shell."""

import subprocess

import pytest

from gorilla.cli.crontab.starting._date_tests import build_skip_error, find_skipped_work
from gorilla.cli.terminal.tables import render_view

NEVER, ALWAYS = '[ "$(date +%d)" = 32 ]', "[ `date +%d` -le 31 ]"
WORK = "touch worked"


@pytest.fixture(autouse=True)
def _in_empty_directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


@pytest.mark.parametrize(
    "line",
    [
        f"if {NEVER}; then {WORK}; fi",
        f"if {NEVER}; then {WORK}; else echo not today; fi; ls",
        f"if {NEVER}; then if ls; then {WORK}; else ls; fi; fi",
        f"if ! {ALWAYS}; then {WORK}; fi",
        f"if {ALWAYS}; then exit 0; fi; {WORK}",
        f"if {ALWAYS}; then :; else {WORK}; fi",
        f"if {NEVER} || {NEVER}; then {WORK}; fi",
        f"if ls && {NEVER}; then {WORK}; fi",
        f"cd . && {ALWAYS} && {NEVER} && {WORK} || true",
        f"{NEVER} && echo done > worked",
        f"({NEVER} && {WORK})",
        f"{ALWAYS} || {WORK}",
        f"{NEVER} || exit 0; {WORK}",
        f"{NEVER} || {{ echo not today; exit 0; }}; {WORK}",
        f"{ALWAYS} && exit; {WORK}",
        f"DAY=$(date +%d); [ $DAY = 32 ] && {WORK}",
        f"[ $(TZ=UTC-24 /bin/date +%d) = 32 ] && {WORK}",
        f"[ $(expr $(date +%s) % 2) = 2 ] && {WORK}",
        f"[ $(($(date +%s) % 2)) = 2 ] && {WORK}",
        f"[ $(( ($(date +%s) / (60 * 60)) % 2 )) = 2 ] && {WORK}",
        f"DAY=$(TZ=UTC date +%d); [ $DAY = 32 ] && {WORK}",
        f"NOW=$(date +%s); export ODD=$((NOW % 2)); [ $ODD = 2 ] && {WORK}",
        f"date +%d | grep -qE '(32|33)' && {WORK}",
        f"date +%d | grep -q 32 && {WORK}",
        f"case $(date +%d) in 32|33) {WORK};; *) exit 0;; esac",
        f"case $(date +%d) in ??) ;; *) {WORK};; esac",
    ],
)
def test_skipped_work_is_found_without_doing_it_and_the_proposed_command_does_it(line, tmp_path):
    work = find_skipped_work(["/bin/sh", "-c", line])

    assert not (tmp_path / "worked").exists()
    subprocess.run(work, check=True)
    assert (tmp_path / "worked").exists()


@pytest.mark.parametrize(
    "line",
    [
        f"if {ALWAYS}; then {WORK}; fi",
        f"{NEVER} || {WORK}",
        f"{ALWAYS} || exit 0; {WORK}",
        f"export TZ=ABC-3; [ $(date +%Z) = ABC ] && {WORK}",
        f"case $(date +%d) in ??) {WORK};; esac",
        f"if {NEVER}; then ls; else {WORK}; fi",
        f"{NEVER} && ls || {WORK}",
        f"if {NEVER} || ls; then {WORK}; fi",
        f'[ "$(date -d "$GORILLA_DUE_AT" +%d)" = 32 ] && {WORK}',
        f"[ -e input ] && {WORK} $(date +%F)",
        f"if {WORK} $(date +%F); then ls; fi",
        f'[ "$({WORK} $(date +%F))" ] && ls',
        f'[ "$(date; {WORK})" = 1 ] && ls',
        f'[ "$(echo $(date); {WORK})" = 1 ] && ls',
        f'[ "$(date; ($(echo {WORK})))" = 1 ] && ls',
        f"{WORK} $(date +%F) | grep -q error && ls",
        f"RESULT=`{WORK}`; {ALWAYS} && ls",
        "echo 'unclosed",
    ],
)
def test_other_lines_are_not_refused_and_none_of_their_work_runs_without_the_lock(line, tmp_path):
    assert find_skipped_work(["/bin/sh", "-c", line]) is None
    assert list(tmp_path.iterdir()) == []


def test_a_terminal_keeps_the_proposed_command_on_one_line_with_its_directory():
    command = "cd /srv/shop && gorilla run invoices -- ./invoices"
    error = build_skip_error("invoices", f"type: {command}")

    assert render_view(str(error), 80)[-1] == command
