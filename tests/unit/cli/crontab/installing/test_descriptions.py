"""Which comments become descriptions, and that each cron passes them on unchanged."""

import subprocess

import pytest

from gorilla.cli.crontab.installing.descriptions import add_description, read_comment
from gorilla.cli.crontab.reading.lines import Cron, parse_crontab

[LINE] = parse_crontab(b"0 3 * * * gorilla cron a -c job\n").jobs


@pytest.mark.parametrize(
    ("above", "expected"),
    [
        ("# Dumps the shop\n#   for\tthe auditors", "Dumps the shop for the auditors"),
        ("# Header\n#\n## Backup ##\n# -----", "Backup"),
        ("# 5 copies of the shop are kept here", "5 copies of the shop are kept here"),
        ("# Backup\n# gorilla: accept", "Backup"),
        ("# m h  dom mon dow   command\n# Backup", "Backup"),
        ("# Edit this file\n# m h  dom mon dow   command", ""),
        ("# | | | | |\n# * * * * * command", ""),
        ("# Old\n#0 4 * * mon job --password x", ""),
        ("# @daily job", ""),
        ("# PASSWORD=secret", ""),
        ("# Mail\nMAILTO=anna", ""),
        ("# Header\n", ""),
        ("# \x1b[2J", ""),
        (f"# {'word ' * 60}", f"{'word ' * 39}..."),
    ],
    ids=lambda text: ascii(text[:20]),
)
def test_only_the_prose_directly_above_a_job_is_proposed(above, expected):
    crontab = parse_crontab(f"{above}\n0 3 * * * job\n".encode())

    assert read_comment(crontab, crontab.jobs[0]) == expected


@pytest.mark.parametrize("cron", Cron)
def test_the_shell_gets_the_description_as_text(cron):
    text = """Anna's 100% "$HOME" `id`; a\\b für"""
    described = add_description(LINE, text, cron)

    script = f'gorilla() {{ printf "%s|" "$@"; }}; {described.shell_text(cron)}'
    ran = subprocess.run(["/bin/sh", "-c", script], capture_output=True, text=True, check=True)

    assert ran.stdout == f"cron|a|--description|{text}|-c|job|"


@pytest.mark.parametrize(
    ("text", "cron"),
    [
        ("Ticket #7", Cron.BUSYBOX),
        ("100%", None),
        ("x" * 990, Cron.DEBIAN),
        ("Tests job notify", Cron.DEBIAN),
    ],
    ids=["comment", "unknown daemon", "too long", "like a notifier"],
)
def test_a_description_that_would_break_its_line_is_left_out(text, cron):
    assert add_description(LINE, text, cron) is None
