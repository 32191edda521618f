"""``gorilla crontab install``: converts, checks, installs and registers a user's crontab."""

import os
from contextlib import ExitStack
from functools import partial
from typing import Any, Final, NamedTuple

import click

from gorilla.cli.crontab.checking.report import Place, check_crontab
from gorilla.cli.crontab.installing.departures import (
    Scope,
    connect_without_jobs,
    describe_other_schedules,
    find_departures,
    list_starters,
)
from gorilla.cli.crontab.installing.draft import Draft, Drafter, infer_prefix
from gorilla.cli.crontab.installing.files import InstallFiles
from gorilla.cli.crontab.installing.notifier import NotifierOptions, UrlFile
from gorilla.cli.crontab.installing.plan import Plan, show_plan
from gorilla.cli.crontab.installing.proof import strip_proof_lines
from gorilla.cli.crontab.installing.review import review_drafts
from gorilla.cli.crontab.installing.signals import exit_on_hangup
from gorilla.cli.crontab.installing.steps import Installation
from gorilla.cli.crontab.installing.user_crontab import UserCrontab
from gorilla.cli.crontab.options import (
    FILE_ARGUMENT,
    LOCAL_OPTION,
    PREFIX_DEFAULT,
    find_user_column,
    has_system_path,
    read_crontab,
    refuse_connection_options,
    require_local_lines,
    require_plain_prefix,
)
from gorilla.cli.crontab.reading.daemon import CRONTAB_VARIABLE, Daemon, find_daemon
from gorilla.cli.crontab.reading.lines import Cron, Crontab, parse_crontab
from gorilla.cli.crontab.reading.selection import select_lines
from gorilla.cli.failures import CommandError, ExitCode
from gorilla.cli.invocation import CliState
from gorilla.cli.options import (
    FILE_TYPE,
    SEARCH_PREFIX_TYPE,
    YES_OPTION,
    LeafCommand,
    flag,
    option,
    selector_option,
)

_BY_HAND: Final = (
    "Write a new file with gorilla crontab convert FILE, put that in its place, and run: "
    "gorilla crontab check --register FILE"
)


class _Request(NamedTuple):
    file: str | None
    prefix: str | None
    local: tuple[str, ...]
    accept: tuple[str, ...]
    restore: bool
    no_wait: bool
    yes: bool
    notifier: NotifierOptions


@click.command(
    cls=LeafCommand,
    examples=[
        "gorilla crontab install --webhook-file /etc/locks/chat-url",
        "gorilla crontab install shop.crontab --prefix cron/shop/ --local logrotate --yes",
    ],
)
@FILE_ARGUMENT
@option(
    "--prefix TEXT",
    "The beginning of each new job's name; end it with a slash. [default: the prefix of the jobs "
    f"that are already converted, or else {PREFIX_DEFAULT}]",
    SEARCH_PREFIX_TYPE,
)
@LOCAL_OPTION
@option(
    "--accept TEXT",
    "Accept the doubtful lines that contain this text as they are. Repeat the option for more "
    "texts.",
    multiple=True,
)
@selector_option(
    "--webhook-file FILE",
    "Add a notifier: a crontab line with gorilla job notify, which reports failed and missed jobs. "
    "It posts its messages to the URL in this file.",
    FILE_TYPE,
)
@selector_option(
    "--webhook URL",
    "Add a notifier that posts to this URL. The URL is stored in a private file, not in the "
    "crontab.",
)
@selector_option(
    "--notify-command LINE",
    "Add a notifier that runs this shell line for each message, with the message on standard "
    "input.",
)
@flag(
    "--notify-mail",
    "Add a notifier that prints its messages, so that cron mails them to the crontab's MAILTO.",
)
@selector_option(
    "--heartbeat-file FILE",
    "Make the added notifier request the URL in this file after each successful check, so that an "
    "outside monitor notices when all notifiers stop.",
    FILE_TYPE,
)
@flag(
    "--restore",
    "Install FILE, such as a backup, without converting it, and update the cluster's record of the "
    "jobs that this machine starts. This discards every edit since FILE was saved; to stop using "
    "Gorilla and keep your edits, run gorilla crontab uninstall.",
)
@flag("--no-wait", "Don't wait until cron has started gorilla.")
@YES_OPTION
@click.pass_obj
def install(cli: CliState, /, **given: Any) -> None:
    """Convert your crontab to gorilla cron and install it, or register your edits with the cluster.

    The command converts and checks your crontab, shows the changes, and asks you to confirm them.
    It then saves a backup, installs the new crontab, and registers its jobs with the cluster. For
    each schedule that is no longer in the crontab, and has one of the crontab's prefixes, it
    records that this machine has stopped starting the job. Finally, it waits until cron has really
    started gorilla.

    At a terminal, it offers to use the comments above new lines as their jobs' descriptions. With
    --yes, no comment leaves the machine.

    If you give FILE, its lines replace your whole crontab. Run this command on every machine, and
    again after each crontab -e. It is safe to repeat: if nothing was edited, nothing changes.

    A line is doubtful if it may behave differently after the conversion, such as a logrotate that
    must run on every machine. At a terminal, you are asked what to do with such a line. Without a
    terminal, or with --yes, nothing is installed until you rewrite the line, accept it with
    --accept, or exclude it with --local.

    The exit code is 0 if all steps succeeded. It is 1 if a line has a problem or is still doubtful,
    or if a later step failed. After a failure, the message says whether the new crontab is
    installed.
    """
    notifier = NotifierOptions(*(given.pop(name) for name in NotifierOptions._fields))
    request, daemon = _Request(**given, notifier=notifier), find_daemon()
    _validate(cli, request, daemon)
    files = InstallFiles()
    with exit_on_hangup(), files.locked(), ExitStack() as cleanup:
        installed, url_file = UserCrontab(), UrlFile(notifier.webhook)
        cleanup.enter_context(url_file.provided())
        plan = _make_plan(cli, request, daemon, installed, files, url_file, cleanup)
        show_plan(cli, plan, notifier, daemon.cron or Cron.DEBIAN)
        if request.restore and plan.changes_crontab:
            cli.out.warn(
                "--restore discards every edit since FILE was saved. To stop using Gorilla and "
                "keep your edits, run gorilla crontab uninstall instead."
            )
        if plan.needs_consent:
            question = "Install this crontab?" if plan.changes_crontab else "Go on?"
            cli.confirm(question, yes=request.yes)
        wants_proof = not (request.no_wait or request.restore)
        installation = Installation(plan, installed, files, url_file, cli.out)
        cli.out.show(installation.run(daemon, wants_proof=wants_proof))


def _validate(cli: CliState, request: _Request, daemon: Daemon) -> None:
    refuse_connection_options(cli.given)
    require_plain_prefix(request.prefix or "")
    request.notifier.validate(cli)
    if not all(text.strip() for text in request.accept):
        raise CommandError("--accept is empty, and would accept every line. Is its variable set?")
    converts = request.local or request.accept or request.notifier.destinations
    if request.restore and (request.file is None or converts):
        raise CommandError("--restore needs a FILE, and takes no options that change its lines.")
    if os.environ.get(CRONTAB_VARIABLE) or daemon.cron is Cron.SUPERCRONIC:
        raise CommandError(
            f"This command installs with the program crontab, but supercronic and the lines under "
            f"{CRONTAB_VARIABLE} read a file. {_BY_HAND}"
        )
    if request.file and has_system_path(request.file):
        raise CommandError(f"This command installs a user's crontab, not the system's. {_BY_HAND}")


def _make_plan(
    cli: CliState,
    request: _Request,
    daemon: Daemon,
    installed: UserCrontab,
    files: InstallFiles,
    url_file: UrlFile,
    cleanup: ExitStack,
) -> Plan:
    before = _parse_without_proof(installed.content or b"")
    source = before if request.file is None else _read_file(request.file)
    if CRONTAB_VARIABLE in source.variables:
        raise CommandError(
            f"The crontab sets {CRONTAB_VARIABLE}, so its lines would look for themselves in "
            "another file. Remove that variable."
        )
    if installed.content == b"" and source.lines:
        raise CommandError(
            "crontab -l printed nothing, and did not say that you have no crontab. If yours is "
            "really empty, remove it with crontab -r, and run the command again.",
            ExitCode.IO,
        )
    require_local_lines(source, request.local)
    prefix = infer_prefix(source) if request.prefix is None else request.prefix
    drafter = Drafter(source, prefix, daemon.cron, request.notifier)
    drafter.local |= select_lines(source, request.local)
    deadline_s, place = cli.given.deadline, Place.NEXT_USER_CRONTAB
    check = partial(check_crontab, daemon=daemon, prefix=prefix, place=place, deadline_s=deadline_s)
    if request.restore:
        draft, report = Draft.copy(source), cleanup.enter_context(check(source))
    else:
        draft, report = cleanup.enter_context(
            review_drafts(drafter, check, cli.out, accept=request.accept, may_ask=not request.yes)
        )
    variables = {**before.variables, **source.variables}
    starters = list_starters(report) or [
        connect_without_jobs(variables, daemon.cron, deadline_s, cleanup)
    ]
    scope = Scope([before, source, draft.crontab, *files.read_backups()], request.prefix)
    return Plan(
        before,
        draft,
        report,
        starters,
        find_departures(starters, draft.crontab, daemon.cron, scope),
        other_schedules=list(describe_other_schedules(starters, draft.crontab, daemon.cron, scope)),
        prefix=prefix,
        lost=drafter.list_lost_lines(before, draft) if request.file and not request.restore else (),
        url_file=url_file.path if url_file.is_changed_for(draft.crontab) else None,
    )


def _read_file(file: str) -> Crontab:
    crontab = _parse_without_proof(read_crontab(file, system=False).encode())
    if not any(text.strip() for text in crontab.lines):
        raise CommandError(
            "FILE is empty. To remove all jobs, run: crontab -r && gorilla crontab install"
        )
    if line := find_user_column(crontab):
        raise CommandError(
            f"Line {line.number} has {line.command.split()[0]} after its time fields, like a "
            "system crontab. If that is a program, write its full path. Otherwise, remove the "
            "user column, or use gorilla crontab convert --system."
        )
    return crontab


def _parse_without_proof(content: bytes) -> Crontab:
    try:
        return parse_crontab(strip_proof_lines(content))
    except ValueError as error:
        raise CommandError(f"The crontab {error}.") from error
