"""``--local`` and ``--accept`` select by what the user wrote, before and after a conversion."""

import re

import pytest

from gorilla.cli.crontab.installing.draft import Drafter
from gorilla.cli.crontab.installing.notifier import NotifierOptions
from gorilla.cli.crontab.reading.lines import Cron, parse_crontab
from gorilla.cli.crontab.reading.selection import find_selector, select_lines

NO_NOTIFIER = NotifierOptions(None, None, None, notify_mail=False, heartbeat_file=None)


def parse(*commands):
    return parse_crontab("".join(f"* * * * * {command}\n" for command in commands).encode())


@pytest.mark.parametrize(
    ("command", "written"),
    [
        ("send-mails", "send-mails"),
        ("dump | pack", "dump | pack"),
        ("dump | grep -v noise", "grep -v noise"),
        ("dump || mail", "mail"),
        ("dump; report $?", "report"),
        ("[ $(date +\\%d) -le 7 ] && dump", "date +\\%d"),
        ("cd /srv && dump >> out/dump.txt 2>&1", "out/dump.txt"),
        ("dump >> $HOME/dump.txt 2>&1", "$HOME/dump.txt"),
        ("dump 'a b' # by night", "'a b' # by night"),
        ("mail anna%it's done", "anna%it's"),
    ],
)
def test_nothing_that_install_writes_selects_a_line(command, written):
    drafter = Drafter(parse(command), "cron/shop/", Cron.DEBIAN, NO_NOTIFIER)
    drafter.descriptions = {1: "Described"}
    for doubt in drafter.write().doubts:
        drafter.take_better_line(doubt)
    converted = drafter.write().crontab
    [line] = converted.jobs
    added = [word for word in re.findall(r"[\w/-]{2,}", line.command) if word not in command]

    assert {"--timeout", "Described"} <= set(added)
    assert [word for word in added if select_lines(converted, [word])] == []
    assert select_lines(converted, [written]) == {line.number}


@pytest.mark.parametrize(
    ("command", "text", "is_selected"),
    [
        ("gorilla cron cron/backup -c job", "cron/backup", True),
        ("gorilla cron cron/backup -c job", "cron", False),
        ("is-primary && gorilla cron a -c job", "is-primary", True),
        ("gorilla cron a --timeout 1m -- $HOME/job --all", "$HOME/job --all", True),
        ("su anna -c 'gorilla cron a -c job'", "job", True),
        ("job # gorilla: accept", "accept", False),
        ("gorilla job notify", "job", False),
    ],
)
def test_a_handwritten_line_is_selected_by_its_work_or_its_whole_name(command, text, is_selected):
    assert bool(select_lines(parse(command), [text])) == is_selected


def test_the_advised_text_selects_only_its_line():
    crontab = parse("gorilla cron a --timeout 1m -c 'sync mails'", "sync timeout", "sync")

    assert [find_selector(crontab, line) for line in crontab.jobs] == ["mails", "timeout", ""]
