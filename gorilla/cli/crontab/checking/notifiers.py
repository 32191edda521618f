"""Checks whether the crontab line of ``gorilla job notify`` can tell anybody anything."""

import os
from collections.abc import Iterator
from typing import Final, NamedTuple

from gorilla.cli.crontab.findings import Grade
from gorilla.cli.crontab.reading.invocations import Invocation
from gorilla.cli.crontab.reading.lines import Cron, CronLine
from gorilla.cli.crontab.reading.programs import unwrap_programs
from gorilla.cli.crontab.reading.shell_words import SimpleCommand
from gorilla.cli.crontab.reading.surroundings import Surroundings
from gorilla.cli.failures import CommandError
from gorilla.cli.invocation import CliState
from gorilla.cli.jobs.notify import (
    check_arguments,
    choose_destination,
    choose_heartbeat,
    notify as notify_command,
)
from gorilla.cli.settings import Settings

_MAILER: Final = "/usr/sbin/sendmail"
_REMEDY: Final = "add --webhook-file or -c"


class Notifier(NamedTuple):
    """An invocation of ``gorilla job notify`` whose options are valid.

    Attributes:
        settings: The settings with which the line connects.
        command: The value of ``-c``, or "".
        prints_messages: Whether the messages go to the standard output.
        keeps_running: Whether it has ``--every``.

    """

    line: CronLine
    invocation: Invocation
    surroundings: Surroundings
    settings: Settings
    prefix: str
    command: str
    prints_messages: bool
    keeps_running: bool


def parse_notifier(line: CronLine, invocation: Invocation, surroundings: Surroundings) -> Notifier:
    """Parse the invocation as ``gorilla`` would, inside its surroundings; nothing is sent.

    Raises:
        click.ClickException: An option is unknown or invalid.
        CommandError: The options contradict each other, or a file or a URL is unusable.

    """
    words, cli = [word.text for word in invocation.arguments], CliState()
    if {"-h", "--help"} & set(words):
        raise CommandError("gorilla would only print its help")
    words.remove("job")
    words.remove("notify")
    context = notify_command.make_context("notify", words, obj=cli)
    given = context.params
    check_arguments(context.args, given["page_url"])
    destinations = given["webhook_file"], given["webhook"], given["line"]
    choose_destination(cli, cli.out, *destinations)
    choose_heartbeat(given["heartbeat_file"], given["heartbeat"])
    if given["test"]:
        raise CommandError("with --test, the notifier only sends a sample at each start")
    return Notifier(
        line,
        invocation,
        surroundings,
        cli.settings,
        prefix=given["prefix"] or "",
        command=given["line"] or "",
        prints_messages=not any(destinations),
        keeps_running=given["every"] is not None,
    )


def check_notifier_timing(notifier: Notifier, cron: Cron) -> Iterator[tuple[Grade, str]]:
    is_started_once = notifier.line.schedule == "@reboot"
    if is_started_once:
        if not notifier.keeps_running:
            yield "problem", "the notifier looks only once after a boot; write * * * * * instead"
    elif notifier.keeps_running and _can_pile_up(notifier, cron):
        yield "problem", "with --every, each start adds a notifier that never ends; leave it out"


def _can_pile_up(notifier: Notifier, cron: Cron) -> bool:
    if cron in {Cron.BUSYBOX, Cron.SUPERCRONIC}:
        return False  # they don't start a line that is still running
    for program, *_ in unwrap_programs(notifier.invocation.own.arguments):
        if program.text.rpartition("/")[2] in {"flock", "timeout"}:
            return False
    return True


def check_notifier_output(notifier: Notifier, cron: Cron) -> Iterator[tuple[Grade, str]]:
    """Report where printed messages end, unless that is a mail or another program."""
    own = notifier.invocation.own
    file = _find_output_file(own)
    is_piped = file is None and own.operator in {"|", "|&"}
    if not notifier.prints_messages or is_piped:
        return
    if file in {os.devnull, "-"}:
        yield "problem", f"the notifier's output is discarded, so nobody is told; {_REMEDY}"
    elif file is not None:
        yield "note", f"the notifier's messages only go to {file}; to tell somebody, {_REMEDY}"
    else:
        yield from _check_mail(notifier, cron)


def _find_output_file(command: SimpleCommand) -> str | None:
    """Return the file that gets a command's standard output, "-" if it is closed, or None."""
    files: dict[str, str | None] = {"-": "-"}
    for operator, target in command.redirections:
        stream, is_output, kind = operator.partition(">")
        if not is_output:
            continue
        # `>&2` goes wherever stream 2 goes at that point.
        file = files.get(target.text) if kind == "&" else target.text
        if stream == "&":
            files["1"] = files["2"] = file
        else:
            files[stream or "1"] = file
    return files.get("1")


def _check_mail(notifier: Notifier, cron: Cron) -> Iterator[tuple[Grade, str]]:
    line, cause = notifier.line, "the notifier's messages go to cron's mail"
    mailbox = line.variables.get("MAILTO")
    if cron is Cron.SUPERCRONIC or (cron is Cron.BUSYBOX and not mailbox):
        yield (
            "note",
            f"the notifier's messages only go to {cron}'s log; to tell somebody, {_REMEDY}",
        )
    elif mailbox == "":
        yield "problem", f"{cause}, but MAILTO is empty; set it above the line, or {_REMEDY}"
    elif line.head.split()[-1] == "-n":
        yield "problem", f"{cause}, which -n only sends after a failure; remove -n"
    elif notifier.keeps_running:
        yield "problem", f"{cause}, which is only sent when the notifier ends; {_REMEDY}"
    elif not os.access(_MAILER, os.X_OK):
        # The others can be given another mailer, or find one in their PATH.
        grade: Grade = "problem" if cron is Cron.DEBIAN else "unchecked"
        yield grade, f"{cause}, but this machine has no {_MAILER}; install a mailer, or {_REMEDY}"
