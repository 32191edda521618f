"""``gorilla job notify``: tells somebody when a job gets a problem, and when it recovers."""

# ruff: noqa: PLC0415  the other commands of the group don't need HTTP for webhooks

import functools
import os
import re
import signal
import time
from collections.abc import Callable
from typing import TYPE_CHECKING, Final, NoReturn

import click

from gorilla.cli.failures import CommandError, ExitCode, explain_error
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
from gorilla.client.errors import Forbidden, GorillaError, RequestRefused
from gorilla.text.quantities import format_count
from gorilla.values.files import FileError
from gorilla.values.secrets import read_secret_file

if TYPE_CHECKING:
    from gorilla.cli.jobs.notify_destinations import Destination
    from gorilla.cli.jobs.notify_looks import Notifier
    from gorilla.cli.jobs.notify_outages import OutageReporter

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
    "Only jobs whose names begin with this text. You need the right to lock there.",
    SEARCH_PREFIX_TYPE,
    shell_complete=complete_job_names,
)
@selector_option("--webhook-file FILE", "Post messages as JSON to the URL in this file.", FILE_TYPE)
@selector_option("--webhook URL", "Post them to this URL; `ps` and cron's logs show options.")
@selector_option(
    "-c, --command LINE",
    "Run this shell line with the message as its input, as JSON with -o json. GORILLA_SUBJECT has "
    "the first line.",
    to="line",
)
@option("--remind SECONDS", "Repeat what is still wrong this often.", DurationType(least=1))
@option("--every SECONDS", "Keep running, and look this often.", DurationType(least=1))
@option(
    "--outage-after SECONDS",
    "Report that the cluster can't be used once that has lasted this long.",
    WAIT_TYPE,
    default=OUTAGE_DELAY_S_DEFAULT,
)
@option("--page-url URL", "Address of the web page, for links. [the first endpoint]")
@flag("--test", "Check the access to the cluster, send a sample message, and exit.")
@click.pass_obj
def notify(
    cli: CliState,
    /,
    *,
    prefix: str | None,
    webhook_file: str | None,
    webhook: str | None,
    line: str | None,
    remind: float | None,
    every: float | None,
    outage_after: float,
    page_url: str | None,
    test: bool,
) -> int:
    """Report jobs that have got a problem or have recovered since the last look.

    Run it every minute from cron, on several machines: each message is sent once, by default to
    standard output. If nothing has changed, nothing is printed. A message that was not delivered is
    sent at the next look.

    Exit codes: 0 nothing is left to send, or another machine is sending; 74 the delivery failed; 69
    or 75, without output, the cluster is away; 3 or 77 the cluster refuses the notifier.
    """
    from gorilla.cli.jobs.notify_looks import Notifier, name_lock
    from gorilla.cli.jobs.notify_outages import OutageReporter
    from gorilla.client import Client

    if click.get_current_context().args:
        raise CommandError("This command takes no arguments: use --prefix, and quote -c's line.")
    if page_url is not None and not re.fullmatch(r"https?://[\w.:/%~\[\]-]+", page_url):
        raise CommandError("--page-url must be like https://locks.example.com, without # or ?.")
    try:
        out = cli.out
    except CommandError:  # a look reports what is wrong with the settings
        out = Output()
    destination, prefix = _choose_destination(cli, out, webhook_file, webhook, line), prefix or ""
    lock = name_lock(prefix, destination)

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
            prefix=prefix,
            page_url=(page_url or client.settings.endpoints[0]).rstrip("/"),
            every_s=every,
            remind_s=remind,
        )

    # The cluster as it was named, because the settings may be unreadable during an outage.
    cluster = [*cli.given.endpoints, cli.given.context or ""]
    cluster += [os.environ.get(name, "") for name in _CLUSTER_VARIABLES]
    outages = OutageReporter(destination, prefix, [lock, *cluster], outage_after)
    if test:
        outages.check_file()
        _send_sample(cli, connect())
        return ExitCode.OK
    if every is None:
        return _look(out, connect, outages)
    try:
        _repeat(out, lambda: _look(out, connect, outages), every)
    except SystemExit as ended:
        if ended.code != 128 + signal.SIGTERM:
            raise
    return ExitCode.OK


def _choose_destination(
    cli: CliState, out: Output, file: str | None, url: str | None, line: str | None
) -> "Destination":
    from gorilla.cli.jobs.notify_destinations import ShellLine, StandardOutput, Webhook

    if [file, url, line].count(None) < 2:  # noqa: PLR2004 - all but one
        raise CommandError("Give one of --webhook-file, --webhook and -c; run one line for each.")
    if line is not None:
        if not line.strip():
            raise CommandError("The line after -c is empty, so messages would be lost.")
        return ShellLine(line, wants_json=cli.given.output == "json")
    if file is not None:
        if "://" in file:
            raise CommandError("--webhook-file takes the name of a file; for a URL, use --webhook.")
        try:
            url = read_secret_file(file)
        except FileError as error:
            raise CommandError(f"{error}.") from None
    return StandardOutput(out) if url is None else Webhook(url)


def _look(out: Output, connect: Callable[[], "Notifier"], outages: "OutageReporter") -> int:
    try:
        notifier = connect()
    except CommandError as error:
        out.say(f"gorilla: {error}", "bad")
        outages.report_failure(str(error), is_refusal=False)
        return error.code
    try:
        if notifier.look() and not notifier.count_jobs():
            out.warn(f"no job with a schedule is known yet below {notifier.prefix!r}.")
    except GorillaError as error:
        sentence, code = explain_error(error)
        is_refusal = isinstance(error, RequestRefused)
        if isinstance(error, Forbidden):
            sentence += " A notifier needs the right to lock below its --prefix."
        # A log has room for every failure, but cron would mail each.
        say = out.say if is_refusal or notifier.every_s else out.say_on_terminal
        say(f"gorilla: {sentence}")
        outages.report_failure(sentence if is_refusal else str(error), is_refusal=is_refusal)
        return code
    outages.report_success()
    return ExitCode.OK


def _repeat(out: Output, look: Callable[[], object], interval_s: float) -> NoReturn:
    while True:
        try:
            look()
        except CommandError as error:  # a closed output is final, and ends the command
            out.say(f"gorilla: {error}", "bad")
        time.sleep(min(interval_s, _SLEEP_S_MAX))


def _send_sample(cli: CliState, notifier: "Notifier") -> None:
    from gorilla.cli.jobs.notify_wording import make_sample

    notifier.check_access()
    jobs = format_count(notifier.count_jobs(), "scheduled job")
    note = f"This is only a sample. The notifier sees {jobs}."
    notifier.destination.deliver(
        make_sample(notifier.prefix, notifier.page_url, note, wall_clock_now())
    )
    cli.out.say(f"Sent a sample. The notifier sees {jobs}.")
