"""``gorilla job notify``: tells somebody when a job gets a problem, and when it recovers."""

# ruff: noqa: PLC0415  the other commands of the group don't need HTTP for webhooks

import functools
import os
import re
import signal
import time
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Final, NoReturn

import click

from gorilla.cli.failures import CommandError, ExitCode
from gorilla.cli.invocation import CliState
from gorilla.cli.jobs.selection import complete_job_names
from gorilla.cli.options import (
    FILE_TYPE,
    SEARCH_PREFIX_TYPE,
    WAIT_TYPE,
    DurationType,
    LeafCommand,
    flag,
    option,
    selector_option,
)
from gorilla.cli.terminal.output import Output
from gorilla.cli.terminal.times import wall_clock_now
from gorilla.text.quantities import format_count
from gorilla.values.files import FileError
from gorilla.values.secrets import read_secret_file

if TYPE_CHECKING:
    from gorilla.cli.jobs.notifier.checks import Notifier
    from gorilla.cli.jobs.notifier.destinations import Destination, Heartbeat

OUTAGE_DELAY_S_DEFAULT: Final = 180
_SLEEP_S_MAX: Final = 86_400
_CLUSTER_VARIABLES: Final = (
    "GORILLA_ENDPOINTS",
    "GORILLA_ENDPOINT",
    "GORILLA_CONTEXT",
    "GORILLA_CONFIG_FILE",
)


@click.command(
    "notify",
    cls=LeafCommand,
    context_settings={"allow_extra_args": True},  # click's error would show a misplaced URL
    examples=[
        "gorilla job notify --prefix db/ --webhook-file /etc/locks/chat-url",
        "gorilla job notify --prefix db/ --remind 24h --every 30s -c ./page-someone",
        "gorilla job notify --prefix db/ --test",
    ],
)
@selector_option(
    "--prefix TEXT",
    'Report only jobs whose names begin with this text. You need the access right "lock" for this '
    "prefix.",
    SEARCH_PREFIX_TYPE,
    shell_complete=complete_job_names,
)
@selector_option("--webhook-file FILE", "Post messages as JSON to the URL in this file.", FILE_TYPE)
@selector_option(
    "--webhook URL",
    "Post messages as JSON to this URL. Others can see the URL in `ps` and in cron's logs, so "
    "prefer --webhook-file.",
)
@selector_option(
    "-c, --command LINE",
    "Run this shell line for each message. It gets the message on standard input, as text or with "
    "-o json as JSON. GORILLA_SUBJECT contains the message's first line.",
    to="line",
)
@selector_option(
    "--heartbeat-file FILE",
    "Send a GET request to the URL in this file after each check that left no message undelivered. "
    "An outside monitor can then raise an alarm when all notifiers stop.",
    FILE_TYPE,
)
@selector_option(
    "--heartbeat URL",
    "Like --heartbeat-file, but with the URL itself. Others can see the URL in `ps` and in cron's "
    "logs.",
)
@option(
    "--remind SECONDS",
    "At this interval, send a reminder of the problems and warnings that remain.",
    DurationType(least=1),
)
@option(
    "--every SECONDS",
    "Keep running and check the jobs at this interval, instead of checking once and exiting.",
    DurationType(least=1),
)
@option(
    "--outage-after SECONDS",
    "Send a message if this machine has been unable to use the cluster for this long.",
    WAIT_TYPE,
    default=OUTAGE_DELAY_S_DEFAULT,
)
@option(
    "--page-url URL",
    "Address of Gorilla's web page, for the links in messages. [default: the first endpoint]",
)
@flag(
    "--no-cluster-findings",
    "Don't report the cluster's own problems, such as a member that is down, or a certificate or "
    "token that expires soon.",
)
@flag(
    "--test",
    "Check your access rights, send a sample failure and its recovery, request the heartbeat URL "
    "if there is one, and exit.",
)
@click.pass_obj
def notify(
    cli: CliState,
    /,
    *,
    prefix: str | None,
    webhook_file: str | None,
    webhook: str | None,
    line: str | None,
    heartbeat_file: str | None,
    heartbeat: str | None,
    remind: float | None,
    every: float | None,
    outage_after: float,
    page_url: str | None,
    no_cluster_findings: bool,
    test: bool,
) -> int:
    """Send a message when a job gets a problem, and when it recovers.

    Run this command, the notifier, every minute from cron on several machines. It checks the jobs,
    and reports what has changed since the last check. By default, it prints the message to standard
    output. If nothing has changed, it prints nothing.

    About every ten minutes, the notifier also reads the nodes' findings. It reports those that
    `gorilla doctor` calls bad, and the coming expiry of a certificate or of its own token.

    The notifiers share a lock, so that only one of them sends each message. If a message can't be
    delivered, another machine sends it, or the next check does. A notifier that can't get the lock
    sends its messages anyway, so you may get them twice.

    The exit code is 0 if nothing is left to send, and 74 if a delivery or the heartbeat request
    failed. It is 69 or 75 if the cluster is unavailable; no error is printed then, so that cron
    does not mail one every minute. It is 3 or 77 if the cluster refuses the notifier's requests, or
    if the notifier can't use its lock.
    """
    from gorilla.cli.jobs.notifier.checks import Notifier, name_lock
    from gorilla.cli.jobs.notifier.cluster.reporter import LastSurvey
    from gorilla.cli.jobs.notifier.outages import OutageReporter
    from gorilla.cli.jobs.notifier.progress import UnsavedProgress
    from gorilla.cli.jobs.notifier.rounds import HeartbeatFailure, Round
    from gorilla.cli.jobs.notifier.scope import Scope
    from gorilla.cli.jobs.notifier.state_files import StateFile
    from gorilla.client import Client

    check_arguments(click.get_current_context().args, page_url)
    try:
        out = cli.out
    except CommandError:  # a check reports what is wrong with the settings
        out = Output()
    destination, prefix = choose_destination(cli, out, webhook_file, webhook, line), prefix or ""
    lock = name_lock(prefix, destination)
    # The cluster as it was named, because the settings may be unreadable during an outage.
    key = [lock, *cli.given.endpoints, cli.given.context or ""]
    key += [os.environ.get(name, "") for name in _CLUSTER_VARIABLES]

    @functools.cache
    def connect() -> Notifier:
        # The usual client says that no node responds, which cron would mail every minute.
        client = Client(settings=cli.client().settings)
        cli.call_on_close(client.close)
        if every is not None:
            cli.client().preload_soon()
        return Notifier(
            client=client,
            destination=destination,
            lock=lock,
            scope=Scope(prefix, (page_url or client.settings.endpoints[0]).rstrip("/")),
            unsaved=StateFile("progress", key, UnsavedProgress),
            every_s=every,
            remind_s=remind,
        )

    outages = OutageReporter(destination, prefix, key, outage_after)
    choose = functools.partial(choose_heartbeat, heartbeat_file, heartbeat)
    if test:
        outages.verify_file()
        _send_samples(cli, connect(), choose())
        if not no_cluster_findings:
            _warn_of_unread_members(cli, connect())
        return ExitCode.OK
    notifier_round = Round(
        connect=connect,
        outages=outages,
        choose_heartbeat=choose,
        heartbeat_failure=StateFile("heartbeat", key, HeartbeatFailure),
        last_survey=None if no_cluster_findings else StateFile("survey", key, LastSurvey),
        out=out,
        has_log=every is not None,
    )
    if every is None:
        return notifier_round.run()
    try:
        _repeat(out, notifier_round.run, every)
    except SystemExit as ended:
        if ended.code != 128 + signal.SIGTERM:
            raise
    return ExitCode.OK


def check_arguments(arguments: Sequence[str], page_url: str | None) -> None:
    """Refuse what click lets pass, without showing a URL that may be a secret."""
    if arguments:
        raise CommandError("This command takes no arguments: use --prefix, and quote -c's line.")
    if page_url is not None and not re.fullmatch(r"https?://[\w.:/%~\[\]-]+", page_url):
        raise CommandError("--page-url must be like https://locks.example.com, without # or ?.")


def choose_destination(
    cli: CliState, out: Output, file: str | None, url: str | None, line: str | None
) -> "Destination":
    """Return the destination that the options name, without sending anything."""
    from gorilla.cli.jobs.notifier.destinations import ShellLine, StandardOutput, Webhook

    if [file, url, line].count(None) < 2:  # noqa: PLR2004 - all but one
        raise CommandError("Give one of --webhook-file, --webhook and -c; run one line for each.")
    if line is not None:
        if not line.strip():
            raise CommandError("The line after -c is empty, so messages would be lost.")
        return ShellLine(line, wants_json=cli.given.output == "json")
    url = _read_url(file, "--webhook") if file is not None else url
    return StandardOutput(out) if url is None else Webhook(url)


def choose_heartbeat(file: str | None, url: str | None) -> "Heartbeat | None":
    """Return the heartbeat that the options name, without a request."""
    from gorilla.cli.jobs.notifier.destinations import Heartbeat

    if file is not None and url is not None:
        raise CommandError("Give one of --heartbeat-file and --heartbeat.")
    url = _read_url(file, "--heartbeat") if file is not None else url
    return None if url is None else Heartbeat(url)


def _read_url(file: str, url_option: str) -> str:
    if "://" in file:
        raise CommandError(
            f"{url_option}-file takes the name of a file; for a URL, use {url_option}."
        )
    try:
        return read_secret_file(file)
    except FileError as error:
        raise CommandError(f"{error}.") from None


def _repeat(out: Output, run_round: Callable[[], object], interval_s: float) -> NoReturn:
    while True:
        try:
            run_round()
        except CommandError as error:  # a closed output is final, and ends the command
            out.say(f"gorilla: {error}", "bad")
        time.sleep(min(interval_s, _SLEEP_S_MAX))


def _warn_of_unread_members(cli: CliState, notifier: "Notifier") -> None:
    from gorilla.cli.jobs.notifier.cluster.survey import survey_cluster
    from gorilla.client import Unavailable

    try:
        survey = survey_cluster(notifier.client.settings, wall_clock_now())
    except Unavailable as error:
        cli.out.warn(f"this notifier can't read the cluster's findings: {error}")
        return
    unread = {"the nodes"}
    if survey is not None:
        unread = set(survey.members) - {report.source for report in survey.reports}
    if unread:
        cli.out.warn(
            f"the findings of {', '.join(sorted(unread))} can't be read from this machine, so a "
            "full disk or an expiring certificate there may go unreported. Run gorilla doctor."
        )


def _send_samples(cli: CliState, notifier: "Notifier", heartbeat: "Heartbeat | None") -> None:
    from gorilla.cli.jobs.notifier.checks import explain_obstacle
    from gorilla.cli.jobs.notifier.wording import make_samples

    obstacle = notifier.verify_access()
    jobs = format_count(notifier.fetch_counts().scheduled, "scheduled job")
    note = f"This is only a sample. The notifier sees {jobs}."
    for message in make_samples(notifier.scope, note, wall_clock_now()):
        notifier.destination.deliver(message)
    cli.out.say(f"Sent a sample failure and its recovery. The notifier sees {jobs}.")
    if heartbeat:
        heartbeat.send(is_test=True)
        cli.out.say("Requested the heartbeat.")
    if obstacle:
        why = explain_obstacle(obstacle, notifier.scope.prefix)
        raise CommandError(f"The notifier can't use its lock. {why}", ExitCode.REFUSED)
