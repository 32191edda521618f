"""``gorilla job notify`` on the real API, with a webhook receiver on loopback."""

import asyncio
import json
import re
import shlex
import signal
import socket
import ssl
import subprocess
import sys
from datetime import timedelta
from functools import partial
from pathlib import Path
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from gorilla.cli.failures import ExitCode
from gorilla.cli.jobs import notify
from gorilla.cli.jobs.notifier import checks, destinations, outages, rounds
from gorilla.cli.jobs.notifier.checks import Notifier, name_lock
from gorilla.cli.jobs.notifier.cluster import survey
from gorilla.cli.jobs.notifier.destinations import ShellLine, Webhook
from gorilla.cli.terminal.times import wall_clock_now
from gorilla.domain.access import Right
from gorilla.wire.failure_text import encode_failure_header
from tests.support.api.access import grant, guarded_api
from tests.support.api.jobs import JobApi
from tests.support.api.server import running_api
from tests.support.cli.invoking import DEAD, PROGRAM, RUN_S_MAX, clean, gorilla, started
from tests.support.cli.shell import Shell
from tests.support.cli.webhooks import SECRET, receiving
from tests.support.docs.pages import blocks_of
from tests.support.domain.builders import raised
from tests.support.security.certificates import Certificates
from tests.support.selection import long
from tests.support.service.node import Node
from tests.support.waiting import until

NOTIFY = ("job", "notify", "--prefix", "db/")
NIGHTLY = {"schedule": "0 22 * * *", "timeZone": "Europe/Berlin", "owner": "root@web-1:71-0a1b2c"}
DESCRIBED = {"Gorilla_Description": "Dumps%20the%20shop"}
MINUTE = timedelta(minutes=1)
PAGE = "howto/notifications"


class NotifiedJobs:
    """Runs jobs and the notifier at chosen times, in UTC in March 2027; the 1st is a Monday."""

    def __init__(self, served, shell, receiver):
        self.served, self.shell, self.receiver = served, shell, receiver
        self.arguments = (*NOTIFY, "--webhook", receiver.url)
        self.table = served.past.api.node.replica.table

        async def connect():
            return JobApi(served.past.api.node)

        self._api = served.run(connect)

    def set_time(self, at):
        self._api.set_time(f"2027-03-{at}")

    def run(self, at, *names, failure=None, **fields):
        async def run_all():
            for name in names or ["db/backup"]:
                path, body = f"locks/{encode_failure_header(name)}", {"timeout": 600} | NIGHTLY
                held = await self._api.send("POST", path, body | fields, **DESCRIBED)
                path += f"/{held['token']}"
                header = {"Gorilla_Failure": encode_failure_header(failure)} if failure else {}
                await self._api.send("DELETE", f"{path}?exitCode={int(bool(failure))}", **header)

        self.set_time(at)
        self.served.run(run_all)

    def notify(self, *options, **environment):
        return self.shell(*self.arguments, *options, **environment)

    def check(self, at, *options):
        """Return the messages of a check that succeeds in silence."""
        self.set_time(at)
        ran = self.notify(*options)
        assert (ran.code, ran.out, ran.err) == (ExitCode.OK, "", "")
        return self.receiver.take()

    def titles(self, at, *options):
        return [one["title"].removeprefix("[Gorilla] ") for one in self.check(at, *options)]

    def start(self, *options):
        return started(*self.arguments, *options, **self.shell.environment)

    def finding(self):
        return self.served.run(lambda: self._api.send("GET", "jobs/db%2Fbackup"))["findings"][0]

    def checkpoint(self):
        [saved] = self.shell.json("checkpoint", "list")
        return saved

    def hold_lock(self):
        """Take the notifier's lock as somebody else, and return its release."""
        lock = name_lock("db/", Webhook(self.receiver.url))
        token = self.shell.token(lock, timeout="3600")
        return partial(self.shell.done, "lock", "release", lock, token)


@pytest.fixture(autouse=True)
def own_machine(tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(tmp_path))
    for name in ("XDG_STATE_HOME", "MAILTO", "http_proxy", "https_proxy", "no_proxy"):
        monkeypatch.delenv(name, raising=False)
        monkeypatch.delenv(name.upper(), raising=False)


@pytest.fixture(autouse=True)
def long_survey_timeouts(monkeypatch):
    """On a busy machine, ``--test`` would otherwise warn that it can't read the findings."""
    monkeypatch.setattr(survey, "ENDPOINT_TIMEOUT_S", 60)
    monkeypatch.setattr(survey, "_STEP_S_MAX", 60)


@pytest.fixture
def receiver():
    with receiving() as made:
        yield made


@pytest.fixture
def site(served, shell, receiver):
    return NotifiedJobs(served, shell, receiver)


@pytest.fixture
def failed(site):
    """A site whose job has failed since the notifier's last check."""
    site.run("01 21:00")
    assert site.check("02 20:59") == []
    site.run("02 21:00", failure="pg_dump: password authentication failed")
    site.set_time("02 21:01")
    return site


@pytest.fixture
def pauses(monkeypatch):
    """The pauses of a notifier that waits for its lock; each counts as 15 s."""
    slept = []
    clock = {"sleep": lambda _: slept.append(15), "monotonic": lambda: sum(slept)}
    monkeypatch.setattr(checks, "Notifier", partial(Notifier, **clock))
    return slept


def around_first_acquire(monkeypatch, before=lambda: None, after=lambda: None):
    """Let something happen just before and just after a notifier first requests its lock."""
    try_lock = Notifier._try_lock

    def interfere(notifier):
        monkeypatch.setattr(Notifier, "_try_lock", try_lock)
        before()
        hold_or_refusal = try_lock(notifier)
        after()
        return hold_or_refusal

    monkeypatch.setattr(Notifier, "_try_lock", interfere)


def list_state_files(name):
    return list(Path.home().glob(f".local/state/gorilla/{name}-*"))


def test_a_problem_and_its_recovery_are_reported_once_each(failed):
    [message] = failed.check("02 21:01")
    finding = failed.finding()
    assert failed.check("02 21:02") == failed.check("03 20:59") == []
    failed.run("03 21:00")
    [recovery] = failed.check("03 21:01")

    assert message["changes"] == [
        {
            "job": "db/backup",
            "description": "Dumps the shop",
            "kind": "failed",
            "cause": "exitCode",
            "schedule": "0 22 * * *",
            "dueAt": "2027-03-02T22:00:00+01:00",
            "machine": "web-1",
            **{field: finding[field] for field in ("why", "remedy", "command")},
            "failure": "pg_dump: password authentication failed",
            "lastSuccessAt": "2027-03-01T22:00:00+01:00",
            "url": f"{failed.served.url}/#/lock/db/backup",
        }
    ]
    assert recovery["title"] == "[Gorilla] db/backup has recovered"
    assert (message["ok"], recovery["ok"], message["topic"]) == (False, True, recovery["topic"])
    assert failed.check("03 21:02") == []


def test_each_destination_first_gets_the_present_problems(failed, tmp_path):
    printed = failed.shell.done(*NOTIFY, "--page-url", "https://locks.example/")
    line = f'{{ echo "$GORILLA_SUBJECT"; cat; }} > {tmp_path}/mail'
    failed.shell.done(*NOTIFY, "--page-url", "https://locks.example", "-c", line)

    finding = failed.finding()
    assert printed.splitlines() == [
        "[Gorilla] db/backup failed",
        "Job: Dumps the shop",
        "Due: Tue 2 Mar 22:00 CET",
        "Machine: web-1",
        f"Why: {finding['why']}",
        "> pg_dump: password authentication failed",
        "Last success: Mon 1 Mar 22:00 CET",
        f"Do: {finding['remedy']}",
        f"$ {finding['command']}",
        "https://locks.example/#/lock/db/backup",
    ]
    assert (tmp_path / "mail").read_text() == f"[Gorilla] db/backup failed\n{printed}"
    assert failed.shell.done(*NOTIFY) == ""
    assert json.loads(failed.shell.done(*NOTIFY, "-o", "json", MAILTO="ben"))["counts"]["failed"]
    assert failed.titles("02 21:02") == ["db/backup failed"]
    assert SECRET not in failed.shell.done("checkpoint", "list", "-o", "json")


def test_missed_runs_and_problems_between_two_checks_are_reported(failed):
    failed.run("02 21:00:30")
    assert failed.titles("02 21:01") == ["db/backup failed, and a later run succeeded"]
    failed.run("04 21:00")
    assert failed.titles("04 21:01") == ["db/backup skipped a run, and a later run succeeded"]
    [missed] = failed.check("05 22:01")
    assert missed["title"] == "[Gorilla] db/backup missed a run"
    assert "\nDue: Fri 5 Mar 22:00 CET\n" in missed["text"]
    assert "Schedule:" not in missed["text"]


def test_a_job_with_several_schedules_names_that_of_the_miss_and_that_of_the_success(site):
    site.run("01 21:00", schedule="0 22 * * 1-5")
    site.run("01 21:00:30", grace=60)
    site.run("02 21:00", schedule="0 22 * * 1-5")

    [missed] = site.check("02 21:02")

    assert "\nSchedule: 0 22 * * *\nDue: Tue 2 Mar 22:00 CET\n" in missed["text"]
    assert "\nLast success: Tue 2 Mar 22:00 CET, for the schedule 0 22 * * 1-5\n" in missed["text"]


def test_a_machine_that_stops_one_of_several_schedules_is_not_said_to_stop_the_job(site):
    async def start(machine):
        held = await site._api.start("db/backup", **NIGHTLY | {"owner": machine})
        if "token" in held:
            await site._api.finish(held)

    for day in range(1, 6):
        site.run(f"0{day} 04:00", schedule="0 5 * * *", owner="web-2")
        site.set_time(f"0{day} 21:00")
        for machine in ["web-1", "web-2"][: 2 if day < 5 else 1]:
            site.served.run(partial(start, machine))

    assert site.titles("05 23:00") == [
        "web-2 no longer starts db/backup on the schedule 0 22 * * *"
    ]


def test_a_healthy_hour_gives_no_message_and_a_hold_only_every_ten_minutes(site):
    holds = set()
    for minute in range(60):
        if minute % 5 == 0:
            site.run(f"01 10:{minute:02}", schedule="*/5 * * * *")
        assert site.check(f"01 10:{minute:02}:01") == []
        holds |= {one.fencing_token for one in site.table.results.checkpoints.items.values()}

    assert 6 <= len(holds) <= 7


def test_a_lasting_problem_takes_one_hold_a_minute_and_delays_no_other_message(failed):
    assert failed.titles("02 21:01") == ["db/backup failed"]
    holds = set()
    for minute in range(2, 6):
        for second in (0, 1, 20):
            assert failed.check(f"02 21:{minute:02}:{second:02}") == []
            holds |= {one.fencing_token for one in failed.table.results.checkpoints.items.values()}
    failed.run("02 21:05:21", "db/vacuum", failure="no space")

    assert len(holds) == 4
    assert failed.titles("02 21:05:30") == ["db/vacuum failed"]
    assert failed.titles("02 21:05:31") == failed.titles("02 21:07") == []


def test_a_notifier_takes_no_hold_if_another_has_saved_during_its_check(failed, monkeypatch):
    class Overtaken(Notifier):
        def _plan_check(self, checkpoint, outage):
            plan = super()._plan_check(checkpoint, outage)
            if not tokens:
                with failed.start() as other:
                    assert other.wait(RUN_S_MAX) == ExitCode.OK
                [saved] = failed.table.results.checkpoints.items.values()
                tokens.append(saved.fencing_token)
            return plan

    tokens = []
    failed.check("02 21:01")
    monkeypatch.setattr(checks, "Notifier", Overtaken)

    assert failed.check("02 21:02") == []
    probe = failed.shell.json("lock", "acquire", "probe", "--timeout", "5")
    assert probe["fencingToken"] == tokens[0] + 1


def test_retiring_the_last_broken_job_ends_the_problems_once(failed):
    [problem] = failed.check("02 21:01")
    failed.shell.done("job", "retire", "db/backup", "--yes", "--reason", "gone")

    [end] = failed.check("02 21:02")

    assert end["text"] == "[Gorilla] Jobs below db/: no problems any more"
    assert (end["ok"], end["topic"]) == (True, problem["topic"])
    assert failed.check("02 21:03") == []


def test_a_job_that_fails_more_often_than_the_node_retains_is_reported_once(site):
    titles = []
    for minute in range(12):
        for second in range(3):
            site.run(f"01 10:{minute:02}:0{second}", failure="no space", schedule="* * * * *")
        titles += site.titles(f"01 10:{minute:02}:10")

    assert titles == ["db/backup failed"]


def test_without_mailto_each_user_gets_the_message_once_from_all_machines(failed, monkeypatch):
    def is_mailed(user, machine):
        monkeypatch.setattr(socket, "gethostname", lambda: machine)
        return bool(failed.shell.done(*NOTIFY, LOGNAME=user))

    assert is_mailed("anna", "web-1")
    assert is_mailed("ben", "web-1")
    assert not is_mailed("anna", "web-2")


def test_a_prefix_without_jobs_is_reported_once_even_if_the_first_delivery_fails(site, receiver):
    site.run("01 21:00", "bd/backup")
    receiver.script.append((500, {}))

    assert site.notify().code == ExitCode.IO
    assert "no job with a schedule is known yet" in site.notify().err
    [message] = receiver.take()
    assert message["title"] == "[Gorilla] Jobs below db/: none with a schedule is known yet"
    assert site.check("01 21:02") == []


def test_a_missing_token_file_is_printed_and_sent_once_and_so_is_its_return(site, tmp_path):
    site.run("01 21:00")
    token = {"GORILLA_TOKEN_FILE": str(tmp_path / "token")}

    broken = [site.notify("--outage-after=0", **token) for _ in range(2)]
    mailed = site.shell(*NOTIFY, "--outage-after=0", **token)
    [message] = site.receiver.take()

    assert [(one.code, f"{tmp_path}/token" in one.err) for one in broken] == [(2, True)] * 2
    assert f"{tmp_path}/token" in message["text"]
    assert "can't use the cluster" in mailed.out
    assert [one["event"] for one in site.check("01 21:01")] == ["available"]


def test_the_end_of_an_outage_is_reported_even_if_its_beginning_could_not_be(site, receiver):
    site.run("01 21:00")
    consensus = site.served.past.api.node.consensus

    async def call(switch):
        switch()

    site.served.run(lambda: call(consensus.lose_leader))
    receiver.script.append((500, {}))
    assert site.notify("--outage-after=0", "--deadline=0.1").code == ExitCode.IO
    site.served.run(lambda: call(consensus.elect))

    assert [one["event"] for one in site.check("01 21:01")] == ["available"]
    assert site.check("01 21:02") == []


def test_remind_repeats_what_is_still_wrong(failed):
    def check(at):
        return failed.titles(at, "--remind", "6h")

    assert check("02 21:01") == ["db/backup failed"]
    assert check("03 03:00") == []
    assert check("03 03:02") == ["Reminder: db/backup failed"]
    assert check("03 03:03") == []
    failed.run("03 04:00", startedAt="2027-03-02T21:00:00Z")
    assert check("03 04:01") == ["db/backup has recovered"]
    assert check("03 20:00") == []


@pytest.mark.parametrize("count", [50, long(20_000)])
def test_many_failures_make_one_short_message(site, count):
    for first in range(0, count, 50):
        names = (f"db/shard-{number}" for number in range(first, first + 50))
        site.run("01 21:00", *names, failure="no space left\n" * 10)

    [message] = site.check("01 21:01")

    assert message["title"] == f"[Gorilla] Jobs below db/: {count:,} failed"
    assert (message["text"].count("• db/shard-"), len(message["changes"])) == (50, 50)
    assert ("and 19,950 more" in message["text"]) == (count > 50)
    assert len(message["text"].encode()) < 4_000
    assert site.check("01 21:02") == []


def test_the_longest_names_and_outputs_still_fit(site):
    names = [f"db/{number}{'🦍' * 250}" for number in range(3)]
    site.run("01 21:00", *names, failure="@" * 1_000)

    [message] = site.check("01 21:01")

    assert len(message["text"].encode()) < 4_000
    assert message["text"].startswith("[Gorilla] Jobs below db/: 3 failed\n\n• db/0🦍")
    assert [change["job"] for change in message["changes"]] == names


def test_names_and_output_stay_text(site, tmp_path):
    name = "db/<!here> @channel [a](b) $(touch ran)."
    output = "Bcc: x@example.com\n.\n~! touch ran\n```\n<!channel> &#64;all"
    site.run("01 21:00", name, failure=output, owner="@all")

    [message] = site.check("01 21:01")
    site.shell.done(*NOTIFY, "-c", f"cd {tmp_path}; echo $GORILLA_SUBJECT > subject; cat > mail")

    assert re.findall(r"[<>]|@\w|&[#\w]|]\(|`+", message["text"]) == ["```", "```"]
    assert re.fullmatch(r"[\w:/.#%]+%2E", message["text"].splitlines()[-1])
    assert (message["changes"][0]["job"], message["changes"][0]["failure"]) == (name, output)
    assert "\n> Bcc: x@example.com\n> .\n> ~! touch ran\n" in (tmp_path / "mail").read_text()
    assert not (tmp_path / "ran").exists()


@pytest.mark.parametrize(
    ("script", "cause"),
    [
        ([(500, {})], "was not delivered: the webhook responded with status 500"),
        ([(307, {"Location": "/elsewhere"})], "status 307, and redirects are not followed"),
        ([(500, {"Retry-After": "0"})], "status 500."),
        ([(503, {})], "status 503"),
        ([(429, {"Retry-After": "3600"})], "status 429"),
        ([(429, {"Retry-After": "0"})] * 3, "status 429"),
        ([(0, {})], "may not have been delivered: the webhook did not respond within 1 s"),
    ],
)
def test_a_message_that_the_webhook_does_not_take_is_sent_at_the_next_check(
    failed, receiver, monkeypatch, script, cause
):
    receiver.script.extend(script)
    with monkeypatch.context() as patch:
        if "respond within" in cause:
            patch.setattr(destinations, "WEBHOOK_TIMEOUT_S", 1)
        ran = failed.notify(GORILLA_DEBUG="1")
    until(lambda: not receiver.script, "a request that has timed out arrives too")

    assert (ran.code, len(receiver.requests)) == (ExitCode.IO, len(script))
    assert cause in ran.err
    assert SECRET not in ran.err
    assert failed.titles("02 21:02") == ["db/backup failed"]


def test_a_short_retry_after_is_honoured(failed, receiver):
    receiver.script.append((429, {"Retry-After": "1"}))

    assert failed.notify().took_s >= 1
    assert len(receiver.take()) == 1


def test_a_failing_or_hanging_command_and_a_full_output_lose_nothing(failed, tmp_path, monkeypatch):
    line = f"cd {tmp_path}; . ./script"
    codes = []
    with monkeypatch.context() as patch:
        patch.setattr(destinations, "COMMAND_TIMEOUT_S", 0.3)
        for script in ("exit 3", "sleep 600"):
            (tmp_path / "script").write_text(script)
            codes.append(failed.shell(*NOTIFY, "-c", line).code)
    with open("/dev/full", "w") as full:  # noqa: PTH123
        environment = clean(failed.shell.environment)
        ran = subprocess.run([*PROGRAM, *NOTIFY], stdout=full, env=environment, check=False)
    (tmp_path / "script").write_text("cat > mail")
    failed.shell.done(*NOTIFY, "-c", line)

    assert [*codes, ran.returncode] == [ExitCode.IO] * 3
    assert "db/backup failed" in (tmp_path / "mail").read_text()
    assert "db/backup failed" in failed.shell.done(*NOTIFY)


@pytest.mark.parametrize(("status", "sent"), [(200, 0), (500, 1)])
@pytest.mark.parametrize("rules", [["--no-rules"], ["--min-gap", "1h"]])
def test_a_second_machine_waits_for_the_holder_and_is_silent_only_if_that_has_delivered(
    failed, receiver, monkeypatch, status, sent, rules
):
    failed.shell.done("policy", "set", "db/", *rules)
    failed.set_time("02 23:00")
    receiver.script.append((0, {}))
    receiver.late_status = status
    with failed.start() as first:

        def let_first_finish(_):
            receiver.may_respond.set()
            first.wait(RUN_S_MAX)

        monkeypatch.setattr(checks, "Notifier", partial(Notifier, sleep=let_first_finish))
        assert receiver.is_hanging.wait(RUN_S_MAX)
        second = failed.notify()
        assert first.returncode == (ExitCode.IO if sent else ExitCode.OK)

    assert (len(receiver.requests), len(receiver.accepted)) == (1 + sent, 1)
    assert second.code == (ExitCode.REFUSED if sent and "1h" in rules else ExitCode.OK)


def test_a_lock_that_stays_held_delays_a_message_by_less_than_a_minute(failed, pauses):
    failed.hold_lock()

    ran = failed.notify()

    assert (ran.code, "is held by" in ran.err, sum(pauses)) == (ExitCode.REFUSED, True, 45)
    assert "another machine may repeat the message" in ran.err
    assert "policy" not in ran.err
    assert [one["title"] for one in failed.receiver.take()] == ["[Gorilla] db/backup failed"]


def test_a_check_without_news_leaves_the_saving_to_the_locks_holder(failed, pauses):
    failed.check("02 21:01")
    failed.hold_lock()
    failed.set_time("02 21:02")

    ran = failed.notify(XDG_STATE_HOME="/dev/null")

    assert (ran.code, ran.err, pauses) == (ExitCode.OK, "", [])


def test_a_refusal_without_a_holder_delays_no_message_but_may_repeat_it(failed, pauses):
    failed.shell.done("policy", "set", "db/.", "--owner", "cron")

    ran = failed.notify(XDG_STATE_HOME="/dev/null")

    assert (len(failed.receiver.take()), pauses) == (1, [])
    assert "the message will be repeated" in ran.err


def test_a_lock_that_is_released_just_after_its_refusal_is_requested_again(
    failed, monkeypatch, pauses
):
    around_first_acquire(monkeypatch, after=failed.hold_lock())

    assert failed.titles("02 21:01") == ["db/backup failed"]
    assert len(pauses) == 1


def test_a_message_that_another_notifier_sends_just_before_the_grant_is_not_repeated(
    failed, monkeypatch
):
    saved = []
    around_first_acquire(monkeypatch, lambda: (failed.notify(), saved.append(failed.checkpoint())))

    assert failed.titles("02 21:01") == ["db/backup failed"]
    assert [failed.checkpoint()] == saved


def test_a_notifier_that_another_has_overtaken_stores_nothing_locally(failed, monkeypatch):
    around_first_acquire(monkeypatch, lambda: (failed.notify(), failed.hold_lock()))

    assert failed.titles("02 21:01") == ["db/backup failed"]
    assert list_state_files("progress") == []


def test_a_check_that_only_reads_fetches_the_checkpoint_once(site, monkeypatch):
    site.run("01 21:00")
    site.check("01 21:01")
    fetch, fetched = Notifier._fetch_checkpoint, []
    monkeypatch.setattr(Notifier, "_fetch_checkpoint", lambda own: fetched.append(1) or fetch(own))

    assert (site.check("01 21:02"), len(fetched)) == ([], 1)


def test_an_outage_during_the_save_is_an_outage_and_repeats_no_message(failed, monkeypatch):
    consensus, deliver = failed.served.past.api.node.consensus, Webhook.deliver

    async def lose_leader():
        consensus.lose_leader()

    def deliver_and_lose_leader(webhook, message):
        deliver(webhook, message)
        failed.served.run(lose_leader)

    monkeypatch.setattr(Webhook, "deliver", deliver_and_lose_leader)

    ran = failed.notify("--deadline=1")

    # The deadline may pass before the node has refused the save.
    assert (ran.code in {ExitCode.UNAVAILABLE, ExitCode.UNKNOWN}, ran.err) == (True, "")
    assert len(list_state_files("progress")) == 1


def test_a_test_passes_while_another_notifier_holds_the_lock(failed):
    failed.hold_lock()

    assert failed.notify("--test").code == ExitCode.OK


def test_a_job_outside_the_prefix_is_neither_reported_nor_counted(site):
    site.run("01 21:00")
    site.run("01 21:00", "web/report", failure="no space")

    assert site.check("01 21:01") == []
    assert "sees 1 scheduled job." in site.notify("--test").err


def test_a_check_that_nobody_overtakes_fetches_the_changes_once_and_stores_no_progress(
    failed, monkeypatch
):
    fetch, fetched = Notifier._fetch_changes, []

    def count_and_fetch(notifier, since_ms):
        fetched.append(since_ms)
        return fetch(notifier, since_ms)

    monkeypatch.setattr(Notifier, "_fetch_changes", count_and_fetch)

    assert (failed.titles("02 21:01"), len(fetched)) == (["db/backup failed"], 1)
    assert list_state_files("progress") == []


@pytest.mark.parametrize(("signal_number", "code"), [(signal.SIGTERM, 0), (signal.SIGHUP, 129)])
def test_an_hourly_notifier_renews_its_checkpoint_earlier_and_logs_that_it_cannot(
    site, monkeypatch, signal_number, code
):
    site.run("01 21:00")
    site.check("01 21:01")
    site.shell.done("policy", "set", "db/.", "--owner", "cron")
    # A signal ends the first pause, as the command's own handler would.
    pause = SimpleNamespace(sleep=lambda _: sys.exit(128 + signal_number))
    monkeypatch.setattr(notify, "time", pause)
    assert site.check("01 21:09") == []

    ran = site.notify("--every", "1h", XDG_STATE_HOME="/dev/null")

    assert (ran.code, "can't use its lock, and saved no checkpoint" in ran.err) == (code, True)


def test_notifiers_of_two_contexts_report_their_failures_separately(site):
    for context in ("staging", "production", "staging"):
        site.notify("--outage-after=0", "--context", context)

    assert [message["event"] for message in site.receiver.take()] == ["unavailable"] * 2


def test_a_notifier_without_a_prefix_watches_all_jobs(site):
    site.run("01 21:00", "web/report", failure="no space")
    site.set_time("01 21:01")

    assert "web/report failed" in site.shell.done("job", "notify")
    assert "sees 1 scheduled job" in site.shell("job", "notify", "--test").err


@pytest.mark.parametrize("rule", [("--min-gap", "25d"), ("--owner", "cron")])
def test_a_policy_on_the_prefix_mutes_nothing_and_each_message_names_the_remedy(site, rule):
    def check(minute):
        site.set_time(f"02 21:{minute:02}:30")
        ran = site.notify()
        return ran.code, bool(ran.err), [one["title"][10:] for one in site.receiver.take()]

    site.run("01 21:00")
    site.shell.done("policy", "set", "db/.", *rule)
    site.notify()
    site.run("02 21:00", failure="no space")

    assert check(1) == (ExitCode.REFUSED, True, ["db/backup failed"])
    assert check(2) == check(4) == (ExitCode.REFUSED, False, [])
    site.run("02 21:05")
    site.set_time("02 21:05:30")
    site.notify()
    [recovery] = site.receiver.take()
    remedy = recovery["note"].rpartition(": gorilla ")[2]
    assert (recovery["ok"], remedy in site.notify("--test").err) == (True, True)
    site.receiver.take()
    site.shell.done(*shlex.split(remedy))
    assert check(6) == (ExitCode.OK, False, [])


def test_a_hold_that_ends_during_the_delivery_repeats_no_message(failed, tmp_path):
    # The command ends the hold, as a policy's maxLifetime would.
    force = shlex.join([*PROGRAM, "lock", "force-release", "--reason=r", "-y"])
    line = f"cd {tmp_path}; cat >> mail; {force} $(cat lock) > /dev/null 2>&1"
    (tmp_path / "lock").write_text(name_lock("db/", ShellLine(line, wants_json=False)))

    codes = [failed.shell(*NOTIFY, "-c", line).code for _ in range(2)]

    assert codes == [ExitCode.REFUSED, ExitCode.OK]
    assert (tmp_path / "mail").read_text().count("[Gorilla] db/backup failed") == 1


def test_the_heartbeat_follows_only_checks_that_leave_nothing_to_deliver(failed, tmp_path):
    with receiving() as monitor:
        (tmp_path / "url").write_text(f"{monitor.url}\n")
        option = ("--heartbeat-file", str(tmp_path / "url"))
        failed.receiver.script.append((500, {}))
        assert failed.notify(*option).code == ExitCode.IO
        away = gorilla(*failed.arguments, *option, "--deadline=0.1", GORILLA_ENDPOINTS=DEAD)
        assert (away.code, monitor.requests) == (ExitCode.UNAVAILABLE, [])

        assert failed.titles("02 21:02", *option) == ["db/backup failed"]
        assert failed.titles("02 21:03", *option) == []
        assert failed.notify(*option, "--test").code == ExitCode.OK

    assert [one.command for one in monitor.requests] == ["GET"] * 3


@pytest.mark.parametrize(
    "option",
    [
        ("--heartbeat", f"{DEAD}/{SECRET}"),
        ("--heartbeat", f"no url/{SECRET}"),
        ("--heartbeat-file", "/dev/null"),
    ],
)
def test_a_failing_heartbeat_is_printed_once_and_affects_no_message(failed, option):
    first, second, test = (failed.notify(*option, *more) for more in ([], [], ["--test"]))

    assert (first.code, second.code, bool(first.err), second.err) == (74, 74, True, "")
    assert test.code != ExitCode.OK
    assert SECRET not in first.err + test.err
    assert [one["event"] for one in failed.receiver.accepted].count("changes") == 1


def test_a_heartbeat_that_fails_again_after_half_an_hour_is_printed_again(failed, monkeypatch):
    def is_printed(minute):
        monkeypatch.setattr(rounds, "wall_clock_now", lambda: began + minute * MINUTE)
        return bool(failed.notify("--heartbeat-file", "/dev/null").err)

    began = wall_clock_now()

    assert [is_printed(minute) for minute in (0, 29, 59)] == [True, False, True]


def test_a_failing_heartbeat_that_cannot_be_remembered_is_not_mailed_every_minute(failed):
    ran = failed.notify("--heartbeat-file", "/dev/null", XDG_STATE_HOME="/dev/null")

    assert (ran.code, ran.err) == (ExitCode.IO, "")


def test_a_check_that_a_leaders_late_clock_postpones_sends_no_heartbeat(failed, monkeypatch):
    fetch_changes = Notifier._fetch_changes

    def fetch_from_late_leader(notifier, since_ms):
        return replace(fetch_changes(notifier, since_ms), until_ms=since_ms - 1_000)

    monkeypatch.setattr(Notifier, "_fetch_changes", fetch_from_late_leader)
    with receiving() as monitor:
        assert failed.check("02 21:02", "--heartbeat", monitor.url) == []

    assert monitor.requests == []


@pytest.mark.parametrize(
    ("body", "code", "test_code"),
    [("OK", 0, 0), ("OK (not found)", 74, 74), ("OK (rate limited)", 0, 74)],
)
def test_a_heartbeat_that_the_monitor_ignores_is_no_success(failed, body, code, test_code):
    failed.receiver.response_body = b"OK (not found)"  # means nothing from a webhook
    with receiving() as monitor:
        monitor.response_body = f"{body}\n".encode()
        check = failed.notify("--heartbeat", monitor.url)
        test = failed.notify("--heartbeat", monitor.url, "--test")

    assert (check.code, body in check.err) == (code, bool(code))
    assert (test.code, body in test.err) == (test_code, bool(test_code))
    assert SECRET not in check.err + test.err


def test_a_miss_names_the_outage_that_another_machine_has_seen(site, monkeypatch):
    site.run("01 21:00")
    assert site.check("02 20:55") == []
    consensus, began = site.served.past.api.node.consensus, wall_clock_now()

    async def call(switch):
        switch()

    def check_from_web_2(minute, *options):
        monkeypatch.setattr(outages, "wall_clock_now", lambda: began + minute * MINUTE)
        home = {"GORILLA_MACHINE": "web-2", "XDG_STATE_HOME": f"{Path.home()}/web-2"}
        site.notify("--outage-after=1h", *options, **home)

    site.served.run(lambda: call(consensus.lose_leader))
    for minute in (0, 4):
        check_from_web_2(minute, "--deadline=0.1")
    site.served.run(lambda: call(consensus.elect))
    site.set_time("02 21:03")
    check_from_web_2(5)

    [missed] = site.check("02 22:01")

    outage = "web-2 could not reach the cluster from Tue 2 Mar 21:58 CET to Tue 2 Mar 22:02 CET"
    assert outage in missed["text"]
    assert "If the next run is missed too, check the scheduler" in missed["text"]
    site.run("03 21:00")
    site.check("03 21:01")
    assert "outage" not in site.check("04 22:01")[0]["text"]


def test_every_goes_on_after_errors_sends_once_from_two_machines_and_ends_on_sigterm(
    failed, receiver
):
    receiver.script.append((500, {}))
    with failed.start("--every", "1s") as first, failed.start("--every", "1s") as second:
        try:
            until(lambda: receiver.accepted, "the failure is reported", RUN_S_MAX)
            failed.run("02 21:02")
            until(lambda: len(receiver.accepted) > 1, "the recovery is reported", RUN_S_MAX)
        finally:
            first.terminate()
            second.terminate()
        logs = [one.communicate(timeout=RUN_S_MAX)[1] for one in (first, second)]

    assert [one["changes"][0]["kind"] for one in receiver.accepted] == ["failed", "recovered"]
    assert 0 in {first.returncode, second.returncode} <= {0, -signal.SIGTERM, 143}  # if starting
    assert "status 500" in "".join(logs)
    assert failed.shell.json("lock", "list") == []


@pytest.mark.parametrize("value", ['{"since": 4000000000000}', '"text"'])
def test_after_an_unusable_checkpoint_the_notifier_starts_over_and_says_so(failed, value):
    lock = failed.checkpoint()["resource"]
    token = f"--lock-token={failed.shell.token(lock)}"
    failed.shell.done("checkpoint", "save", value, "--lock", lock, token, "--release")

    [message] = failed.check("02 21:01")

    assert "db/backup failed\nThe notifier's checkpoint was unreadable, or ahead" in message["text"]
    assert failed.check("02 21:02") == []


def test_an_outage_is_reported_once_by_each_machine_after_a_while_and_so_is_its_end(
    site, receiver, monkeypatch, tmp_path
):
    site.run("01 21:00")
    node, began = site.served.past.api.node, wall_clock_now()

    def check(minute, machine="web-1"):
        monkeypatch.setattr(socket, "gethostname", lambda: machine)
        now = began + timedelta(minutes=minute)
        monkeypatch.setattr(outages, "wall_clock_now", lambda: now)
        ran = site.notify("--deadline", "5" if is_up else "0.1")
        assert (ran.code, ran.out + ran.err) == (0 if is_up else ExitCode.UNAVAILABLE, "")
        return [one["title"] for one in receiver.take()]

    async def switch():
        (node.consensus.elect if is_up else node.consensus.lose_leader)()

    is_up, is_cut_off = False, "can't reach the cluster, so no job can start there"
    site.served.run(switch)
    assert check(0) == check(2) == check(0, "web-2") == []
    assert check(3) == [f"[Gorilla] web-1 {is_cut_off}"]
    assert check(4) == []
    assert check(4, "web-2") == [f"[Gorilla] web-2 {is_cut_off}"]
    is_up = True
    site.served.run(switch)
    assert check(5) == ["[Gorilla] web-1 can reach the cluster again"]
    assert check(6) == []
    is_up = False
    site.served.run(switch)
    assert check(20) == []
    assert len(list(tmp_path.glob(".local/state/gorilla/outage-*"))) == 2


def test_an_outage_that_cannot_be_remembered_is_not_silent():
    ran = gorilla(*NOTIFY, "--deadline=0.1", GORILLA_ENDPOINTS=DEAD, XDG_STATE_HOME="/dev/null")

    assert (ran.code, "Set XDG_STATE_HOME" in ran.err) == (ExitCode.UNAVAILABLE, True)


async def test_a_teams_token_is_enough_and_a_refusal_is_printed_and_sent_once(receiver):
    async with guarded_api() as api:
        team = await api.allow("team", grant(Right.LOCK, prefixes=("db/",)))
        reader = await api.allow("reader", grant(Right.LOOK))

        async def check(token, *more):
            options = ("--webhook", receiver.url, "--outage-after=0", f"--token={token}", *more)
            return await asyncio.to_thread(Shell(api.api.base_url), *NOTIFY, *options)

        refused = [
            await check(reader, "--test"),
            await check(reader),
            await check("gorilla_expired"),
        ]
        first, second = await check(team), await check(team)

    assert [(one.code, bool(one.err)) for one in refused] == [(ExitCode.DENIED, True)] * 3
    assert ["needs the right to lock" in one.err for one in refused[1:]] == [True, False]
    assert [one["event"] for one in receiver.accepted] == ["refused", "noJobs", "available"]
    assert "no job with a schedule is known yet below 'db/'" in first.err
    assert (first.code, second.code, second.err) == (0, 0, "")


async def test_a_cluster_that_is_too_old_is_not_taken_for_absent():
    async with running_api(node=Node(table=raised(2))) as api:
        ran = await asyncio.to_thread(Shell(api.base_url), *NOTIFY)

    assert (ran.code, "finalise" in ran.err) == (ExitCode.REFUSED, True)


async def test_failures_are_reported_before_an_upgrade_is_finalised():
    async with running_api(node=Node(table=raised(4))) as api:
        jobs, shell = JobApi(api.node), Shell(api.base_url)
        printed = []
        for day, code in enumerate([0, 1, 0], start=1):
            await jobs.run(f"2027-03-0{day} 21:00", "db/backup", code, **NIGHTLY)
            jobs.set_time(f"2027-03-0{day} 21:01")
            printed += (await asyncio.to_thread(shell.done, *NOTIFY)).splitlines()[:1]

    assert printed == ["[Gorilla] db/backup failed", "[Gorilla] db/backup has recovered"]


def test_a_sample_uses_up_no_message_and_goes_through_the_proxy_with_its_login(failed, receiver):
    url = DEAD.replace("//", "//anna:p%40ss@") + "/hook"
    proxy = receiver.url.partition("/hooks")[0]

    ran = failed.shell(*NOTIFY, "--test", "--webhook", url, http_proxy=proxy)
    failed.notify("--test")

    assert ran.err == "Sent a sample failure and its recovery. The notifier sees 1 scheduled job.\n"
    samples = ["Test: db/example failed", "Test: db/example has recovered"]
    request = receiver.requests[0]
    assert (request.path, request.headers["Authorization"]) == (
        f"{DEAD}/hook",
        "Basic YW5uYTpwQHNz",
    )
    assert failed.titles("02 21:02") == [*samples, *samples, "db/backup failed"]


def test_the_webhooks_certificate_is_verified(failed, tmp_path):
    certificates = Certificates(tmp_path)
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(*certificates.issue("chat"))
    with receiving(tls) as secure:
        (tmp_path / "url").write_text(f"{secure.url}\n")
        arguments = (*NOTIFY, "--webhook-file", str(tmp_path / "url"))
        untrusted = failed.shell(*arguments)
        failed.shell.done(*arguments, SSL_CERT_FILE=str(certificates.ca))

    assert (untrusted.code, "can't be verified" in untrusted.err) == (ExitCode.IO, True)
    assert len(secure.accepted) == 1


@pytest.mark.parametrize(
    ("options", "code"),
    [
        (["--webhook", f"{DEAD}/{SECRET}"], ExitCode.IO),
        (["--webhook", f"{DEAD}/{SECRET} x"], ExitCode.USAGE),
        (["--webhook", f"http://127.0.0.1:{SECRET}/"], ExitCode.USAGE),
        (["--webhook", f"127.0.0.1:1/{SECRET}"], ExitCode.USAGE),
        (["--webhook-file", f"{DEAD}/{SECRET}.json"], ExitCode.USAGE),
        (["--webhook-file", "/dev/null"], ExitCode.USAGE),
        (["--webhook", f"{DEAD}/{SECRET}", "-c", "cat"], ExitCode.USAGE),
        ([f"{DEAD}/{SECRET}"], ExitCode.USAGE),
        (["-c", " "], ExitCode.USAGE),
        (["--webhook", f"http:///{SECRET}"], ExitCode.USAGE),
        (["--webhook", f"http://127.0.0.1:0/{SECRET}"], ExitCode.USAGE),
        (["--page-url", "https://locks.example/#/jobs"], ExitCode.USAGE),
    ],
)
def test_a_wrong_destination_is_an_error_without_the_url(shell, options, code):
    ran = shell(*NOTIFY, "--test", *options)

    assert (ran.code, SECRET in ran.out + ran.err) == (code, False)


@pytest.mark.needs("curl")
def test_the_manuals_line_for_ntfy_reads_the_url_from_a_file(failed, tmp_path):
    (tmp_path / "ntfy.curl").write_text(f'url = "{failed.receiver.url}"\n')
    [line] = [one for one in blocks_of(PAGE, "crontab")[1].code.splitlines() if " -K " in one]

    # The receiver takes only JSON.
    failed.shell.done(*shlex.split(line.replace("/etc/locks", str(tmp_path)))[6:], "-o", "json")

    assert [one["title"] for one in failed.receiver.accepted] == ["[Gorilla] db/backup failed"]


def install_recipe(site, directory, name):
    """Save the manual's files for a service; return the arguments of its crontab line."""
    [script], programs = blocks_of(PAGE, "shell"), blocks_of(PAGE, "jq")
    (directory / "post-json").write_text(script.code)
    (directory / "post-json").chmod(0o700)
    for file, block in zip(("event.jq", "teams.jq"), programs, strict=True):
        (directory / file).write_text(block.code)
    (directory / "pagerduty-key").write_text("R0UTING\n")
    (directory / f"{name}.curl").write_text(f'url = "{site.receiver.url}"\n')
    [line] = [x for x in blocks_of(PAGE, "crontab")[1].code.splitlines() if f"/{name}.curl" in x]
    return shlex.split(line.replace("/etc/locks", str(directory)))[6:]


@pytest.mark.needs("curl")
@pytest.mark.needs("jq")
def test_the_manuals_recipe_for_pagerduty_pages_for_each_job_and_leaves_nothing_open(
    failed, tmp_path
):
    arguments, incidents = install_recipe(failed, tmp_path, "pagerduty"), {}

    def check(*options):
        failed.shell.done(*arguments, *options)
        for event in failed.receiver.take():
            assert event["routing_key"] == "R0UTING"
            if event["event_action"] == "trigger":
                incidents.setdefault(event["dedup_key"], event["payload"]["summary"])
            else:
                incidents.pop(event["dedup_key"], None)
        return [title.split()[1] for title in incidents.values()]

    assert check("--test") == []
    assert check() == ["db/backup"]
    failed.run("02 21:02", "db/vacuum", failure="no space")
    failed.set_time("02 21:03")
    failed.receiver.script.append((500, {}))
    assert failed.shell(*arguments).code == ExitCode.IO
    assert check() == ["db/backup", "db/vacuum"]
    failed.run("02 21:05")
    failed.set_time("02 21:06")
    assert check() == ["db/vacuum"]
    failed.shell.done("job", "retire", "db/vacuum", "--yes", "--reason", "gone")
    assert check() == []


@pytest.mark.needs("curl")
@pytest.mark.needs("jq")
def test_the_manuals_recipe_for_teams_posts_a_card_and_hides_no_error_of_jq(site, tmp_path):
    site.run("01 21:00", failure='C:\\new "*file*"')
    site.set_time("01 21:01")
    arguments = install_recipe(site, tmp_path, "teams")
    (tmp_path / "teams.jq").write_text("{")
    assert site.shell(*arguments).code == ExitCode.IO

    site.shell.done(*install_recipe(site, tmp_path, "teams"))

    [message] = site.receiver.accepted
    [attachment] = message["attachments"]
    card = attachment["content"]
    lines = [block["inlines"][0]["text"] for block in card["body"]]
    assert (message["type"], card["type"]) == ("message", "AdaptiveCard")
    assert attachment["contentType"] == "application/vnd.microsoft.card.adaptive"
    assert lines[0] == "[Gorilla] db/backup failed"
    assert 'C:\\new "*file*"' in lines
    assert card["actions"][0]["url"].endswith("/#/jobs?prefix=db%2F")
