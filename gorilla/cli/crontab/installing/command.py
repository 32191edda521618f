"""``gorilla crontab install``: converts, checks, installs and registers a user's crontab."""

from contextlib import ExitStack
from typing import Any

import click

from gorilla.cli.crontab.installing.files import InstallFiles
from gorilla.cli.crontab.installing.notifier import NotifierOptions, UrlFile
from gorilla.cli.crontab.installing.plan import Planner
from gorilla.cli.crontab.installing.preview import show_plan
from gorilla.cli.crontab.installing.request import InstallRequest
from gorilla.cli.crontab.installing.signals import exit_on_hangup
from gorilla.cli.crontab.installing.steps import Installation
from gorilla.cli.crontab.installing.user_crontab import UserCrontab
from gorilla.cli.crontab.installing.warnings import list_warnings
from gorilla.cli.crontab.options import FILE_ARGUMENT, LOCAL_OPTION, PREFIX_DEFAULT
from gorilla.cli.crontab.reading.daemon import find_daemon
from gorilla.cli.crontab.reading.lines import Cron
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
    request = InstallRequest(**given, notifier=notifier)
    daemon = find_daemon()
    request.validate(cli, daemon)
    files = InstallFiles()
    with exit_on_hangup(), files.locked(), ExitStack() as cleanup:
        installed = UserCrontab()
        url_file = UrlFile(notifier.webhook)
        cleanup.enter_context(url_file.provided())
        plan = Planner(cli, request, daemon, cleanup).make_plan(installed, files, url_file)

        show_plan(plan, cli.out)
        for warning in list_warnings(cli, plan, request, daemon.cron or Cron.DEBIAN):
            cli.out.warn(warning)
        if plan.needs_consent:
            question = "Install this crontab?" if plan.changes_crontab else "Go on?"
            cli.confirm(question, yes=request.yes)

        installation = Installation(plan, installed, files, url_file, cli.out)
        cli.out.show(installation.run(daemon, wants_proof=request.wants_proof))
