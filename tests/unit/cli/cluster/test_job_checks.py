"""The doctor's findings about jobs."""

import msgspec

from gorilla.cli.cluster.checks import run_all_checks
from gorilla.diagnosis.findings import CheckCategory, Finding, FindingSeverity
from gorilla.wire.jobs import JobBody, JobCountsBody, JobFindingBody, JobListBody
from tests.support.cli.doctor_cases import evidence, three

HANGS = JobFindingBody(
    kind="overrun",
    cause="hanging",
    title="hangs",
    why="The run on web-1 has lasted 3 h.",
    remedy="End the run.",
)
UNKNOWN = JobFindingBody(kind="later", cause="later", title="is odd", why="A later node says so.")


def findings_about(*jobs: JobBody, **counts: int) -> dict[str, Finding]:
    page = JobListBody(
        jobs=jobs,
        counts=JobCountsBody(**dict.fromkeys(JobCountsBody.__struct_fields__, 0) | counts),
        as_of="2027-03-01 12:00:00",
        as_of_ms=0,
        cursor=None,
    )
    found = run_all_checks(msgspec.structs.replace(evidence(*three()), jobs=page)).findings
    return {one.about: one for one in found if one.check is CheckCategory.JOBS}


def finding_about_job(**fields: object) -> tuple[str, str]:
    job = JobBody(
        resource="db/dump", state="ok", overrun=False, schedules=(), runs=(), waiting=0, **fields
    )
    finding = findings_about(job)["db/dump"]
    return finding.text, finding.remedy


def test_job_has_all_its_problems_in_the_nodes_words_and_the_remedy_of_the_worst():
    assert finding_about_job(findings=(HANGS, UNKNOWN)) == (
        "Hangs. The run on web-1 has lasted 3 h. Is odd. A later node says so.",
        "End the run. gorilla job show db/dump",
    )


def test_remedy_with_a_command_is_left_to_job_show_so_that_no_commands_run_together():
    with_command = msgspec.structs.replace(HANGS, command="gorilla lock show db/dump")

    assert (
        finding_about_job(findings=(with_command,))[1] == "For the remedy: gorilla job show db/dump"
    )
    of_crontab = msgspec.structs.replace(with_command, command="gorilla job run db/dump")
    assert finding_about_job(findings=(of_crontab,))[1].endswith("run: gorilla job run db/dump")


def test_problem_without_a_remedy_leads_to_the_job():
    assert finding_about_job(findings=(UNKNOWN,))[1] == "gorilla job show db/dump"


def test_problem_is_described_for_a_node_that_sends_no_findings():
    text, remedy = finding_about_job(off_schedule="starts every day")

    assert "starts every day" in text
    assert remedy == "gorilla job show db/dump"


def test_jobs_that_several_users_share_get_a_note():
    assert "2 jobs" in findings_about(shared_by_users=2)["users"].text


def test_schedules_that_differ_are_a_warning_and_no_note_about_standbys():
    findings = findings_about(lost_standby=2, schedules_differ=2)

    assert list(findings) == ["schedules"]
    assert findings["schedules"].grade is FindingSeverity.WARNING
    assert "2 jobs" in findings["schedules"].text
    assert "listed with the lost standbys" in findings["schedules"].remedy


def test_missing_notifier_gets_no_line_that_depends_on_the_path_of_cron():
    remedy = findings_about(unwatched=1)["notifier"].remedy

    assert "gorilla crontab install --prefix" in remedy
    assert "* gorilla" not in remedy
