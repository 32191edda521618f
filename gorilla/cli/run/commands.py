"""``gorilla run`` and ``gorilla elect``: a command that runs only while a lock is held."""

from collections.abc import Iterator, Mapping, Sequence
from typing import Final, NamedTuple, TypedDict

import click
from click.shell_completion import CompletionItem
from typing_extensions import Unpack, override

from gorilla.cli.failures import CommandError, Exit, explained
from gorilla.cli.invocation import PROGRAM, Cli
from gorilla.cli.options import LOCK, TIMEOUT, WAIT, Verb
from gorilla.cli.run.job import Job, Ran
from gorilla.cli.run.lock import LockRequest
from gorilla.cli.run.plan import TIMEOUT_S
from gorilla.cli.run.wrapper import WaitAborted
from gorilla.client.core.clock import now_s
from gorilla.client.core.lock import ELECTION_S, lock_of_election
from gorilla.client.errors import GorillaError, LockLost, OutcomeUnknown, Unavailable
from gorilla.wire.bodies import HOLDERS_MAX
from gorilla.wire.lock_requests import EXCLUSIVE, SHARED

# Finds the end of the options of ``gorilla run``: all words from the command on belong to it.
#
# ``flock``, ``timeout``, ``nice`` and ``sudo`` do the same. Release 0.1.0 also took its own options
# from behind the command, unless ``--`` preceded it. A user who certainly relies on that gets a
# warning.

END: Final = "--"
OURS_ALONE: Final = frozenset({"--no-wait", "--pass-token", "--wait-all"})
"""Options that only ``gorilla`` has. If a command gets one of these and no option unknown to us,
the options are meant for us."""

_PASSED_ON: Final = f"{__name__}.passed_on"


class _Word(NamedTuple):
    """A word of a command line, read as if options could be anywhere.

    Attributes:
        at: Its index.
        name: The name of the option as it is written; empty if the word is no option.
        option: The option with this name; None if there is none.
        value: The value of the option; None if it has none.

    """

    at: int
    name: str = ""
    option: click.Option | None = None
    value: str | None = None


def _read(args: Sequence[str], options: Mapping[str, click.Option]) -> Iterator[_Word]:
    """Yield the words up to ``--``, each option together with its value."""
    at = 0
    while at < len(args) and args[at] != END:
        word, begins = args[at], at
        at += 1
        if not word.startswith("-") or word == "-":
            yield _Word(begins)
            continue
        name, equals, value = word.partition("=")
        if name not in options and not name.startswith("--"):
            name, equals, value = word[:2], word[2:], word[2:]
        option = options.get(name)
        if option is None or option.is_flag:
            yield _Word(begins, name, option)
        elif equals:
            yield _Word(begins, name, option, value)
        else:
            yield _Word(begins, name, option, args[at] if at < len(args) else None)
            at += 1


class CommandVerb(Verb):
    """A verb with one argument of its own, followed by a command with its own arguments."""

    def command_at(self, ctx: click.Context, args: Sequence[str]) -> int | None:
        """Return the index of the command's first word; None after ``--``, or if it is missing."""
        places = [word.at for word in _read(args, self._named(ctx)) if not word.name]
        return places[1] if len(places) > 1 else None

    def _named(self, ctx: click.Context) -> dict[str, click.Option]:
        options = [one for one in self.get_params(ctx) if isinstance(one, click.Option)]
        return {name: one for one in options for name in one.opts}

    @override
    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        at = self.command_at(ctx, args)
        if at is not None:
            ctx.meta[_PASSED_ON] = _accepted_before(args[at:], self._named(ctx), ctx)
            args = [*args[:at], END, *args[at:]]
        return super().parse_args(ctx, args)

    @override
    def invoke(self, ctx: click.Context) -> object:
        if names := ctx.meta.get(_PASSED_ON):
            program = ctx.params["command"][0]
            verb = "is" if len(names) == 1 else "are"
            ctx.ensure_object(Cli).out.warn(
                f"{', '.join(names)} {verb} passed to {program}, like everything after it. Options "
                f"of {PROGRAM} go before it. If this is intended, write: {END} {program}"
            )
        return super().invoke(ctx)

    @override
    def shell_complete(self, ctx: click.Context, incomplete: str) -> list[CompletionItem]:
        # The options of the command are unknown here.
        return [] if ctx.params.get("command") else super().shell_complete(ctx, incomplete)


def _accepted_before(
    words: Sequence[str], options: Mapping[str, click.Option], ctx: click.Context
) -> tuple[str, ...]:
    """Return options behind a command that release 0.1.0 took, if they are certainly ours.

    Return nothing if that release refused the whole line or showed its help: no script contains it.
    """
    names: list[str] = []
    for word in _read(words[1:], options):
        if not word.name:
            continue
        if word.option is None or "--help" in word.option.opts:
            return ()
        if not word.option.is_flag:
            try:
                word.option.type.convert(word.value or "", word.option, ctx)
            except click.BadParameter:
                return ()
        names.append(word.name)
    return tuple(dict.fromkeys(names)) if OURS_ALONE.intersection(names) else ()


CODE_MAX: Final = 255


class _RunRequest(TypedDict):
    """The options of ``run``."""

    wait: float | None
    no_wait: bool
    timeout: float
    shared: bool
    limit: int | None
    owner: str | None
    reason: str | None
    session: bool
    kill_after: float | None
    conflict_exit_code: int
    quiet: bool
    pass_token: bool
    wait_all: bool
    max_runtime: float | None


@click.command(
    "run",
    cls=CommandVerb,
    examples=[
        "gorilla run nightly-backup --no-wait -- ./backup.sh",
        "gorilla run deploy/shop --wait 10m --reason 'release 4.2' -- ./deploy.sh shop",
        "gorilla run gpu --limit 4 -- python train.py",
    ],
)
@click.argument("resource", shell_complete=LOCK)
@click.argument(
    "command", metavar="[--] COMMAND...", nargs=-1, required=True, type=click.UNPROCESSED
)
@click.option(
    "--wait",
    metavar="SECONDS",
    type=WAIT,
    help="Longest time to wait for the lock. [no limit]",
)
@click.option("--no-wait", is_flag=True, help="Don't wait for the lock.")
@click.option(
    "--timeout",
    metavar="SECONDS",
    type=TIMEOUT,
    default=TIMEOUT_S,
    show_default=True,
    help="How long the lock is held after its last extension; it is extended automatically.",
)
@click.option(
    "--kill-after",
    metavar="SECONDS",
    type=WAIT,
    help="Time from SIGTERM to SIGKILL when Gorilla ends the command itself. [a quarter of "
    "--timeout, up to 10]",
)
@click.option(
    "--max-runtime",
    metavar="SECONDS",
    type=TIMEOUT,
    help="End the command, and everything that it started, after this time.",
)
@click.option("--shared", is_flag=True, help="Share the lock with other shared holders.")
@click.option(
    "--limit",
    metavar="N",
    type=click.IntRange(1, HOLDERS_MAX),
    help="How many may hold the lock at once.",
)
@click.option(
    "--owner",
    metavar="NAME",
    help="Name of the holder, for people and policies. Runs of one owner exclude each other too.",
)
@click.option(
    "--no-reuse", is_flag=True, expose_value=False, help="Always on: no run gets another's hold."
)
@click.option(
    "--reason", metavar="TEXT", help="What you need the lock for; shown to those who wait."
)
@click.option(
    "--session",
    is_flag=True,
    help="Hold the lock in a session. Locks that the command acquires in the session end with it.",
)
@click.option(
    "--pass-token",
    is_flag=True,
    help="Pass the lock's secret to the command as GORILLA_LOCK_TOKEN. Implies --session.",
)
@click.option(
    "--wait-all",
    is_flag=True,
    help="Hold the lock until everything that the command started has ended too.",
)
@click.option(
    "--conflict-exit-code",
    metavar="N",
    type=click.IntRange(0, CODE_MAX),
    default=int(Exit.CONFLICT),
    show_default=True,
    help="Exit code when somebody else holds the lock.",
)
@click.option("-q", "--quiet", is_flag=True, help="Don't report who holds the lock while waiting.")
@click.pass_obj
def run(cli: Cli, /, resource: str, command: tuple[str, ...], **asked: Unpack[_RunRequest]) -> int:
    """Run a command while a lock is held.

    If the lock is lost, or might be lost, the command and everything that it started are ended
    before anybody else can get the lock. If a signal ends the command, the lock is held until
    everything that the command started has ended. The command's environment contains
    GORILLA_FENCING_TOKEN, GORILLA_LOCK_RESOURCE and GORILLA_LOCK_OWNER. The exit code is that of
    the command, or 79 if the lock was lost.
    """
    wish = _wish_of(cli, resource, asked)
    with Job(cli, command, wish) as job:
        try:
            grip = job.take()
        except WaitAborted as signalled:
            return 128 + signalled.number
        except GorillaError as error:
            failure = explained(error)
            if failure.code is not Exit.CONFLICT:
                raise
            cli.out.say(f"{PROGRAM}: {failure.sentence}", "bad")
            return asked["conflict_exit_code"]
        return job.run(
            grip,
            with_token=asked["pass_token"],
            waits_for_all=asked["wait_all"],
            max_runtime_s=asked["max_runtime"],
        ).code


def _wish_of(cli: Cli, resource: str, asked: _RunRequest) -> LockRequest:
    """Return the requested lock; refuse options that contradict each other."""
    if asked["no_wait"] and asked["wait"]:
        raise CommandError("Use either --wait or --no-wait, not both.")
    if asked["shared"] and (asked["limit"] or 1) > 1:
        raise CommandError("A shared lock has no limit: leave out --limit or --shared.")
    return LockRequest(
        resource=resource,
        timeout_s=asked["timeout"],
        wait_s=0 if asked["no_wait"] else asked["wait"],
        # Two sessions of one owner are two holders, but two requests of one owner are a retry.
        in_session=asked["session"] or asked["pass_token"] or asked["owner"] is not None,
        owner=asked["owner"] or cli.owner(),
        mode=SHARED if asked["shared"] else EXCLUSIVE,
        limit=asked["limit"],
        reason=asked["reason"],
        kill_after_s=asked["kill_after"],
        is_quiet=asked["quiet"],
    )


AGAIN_S_MIN: Final = 1.0
AGAIN_S_MAX: Final = 30.0
"""Limits of the pause before the next campaign (seconds). It doubles each time, until a term lasts
longer than the maximum."""


class _ElectRequest(TypedDict):
    """The options of ``elect``."""

    timeout: float
    kill_after: float | None
    owner: str | None
    reason: str | None
    once: bool
    restart: bool
    wait_all: bool
    max_runtime: float | None
    quiet: bool


@click.command(
    "elect",
    cls=CommandVerb,
    examples=[
        "gorilla elect scheduler -- ./scheduler",
        "gorilla elect billing --restart --timeout 30 -- ./bill --all",
    ],
)
@click.argument("name")
@click.argument(
    "command", metavar="[--] COMMAND...", nargs=-1, required=True, type=click.UNPROCESSED
)
@click.option(
    "--timeout",
    metavar="SECONDS",
    type=TIMEOUT,
    default=ELECTION_S,
    show_default=True,
    help="How long a term lasts after its leader has last extended it.",
)
@click.option(
    "--kill-after",
    metavar="SECONDS",
    type=TIMEOUT,
    help="Time from SIGTERM to SIGKILL when Gorilla ends the command itself. [a quarter of "
    "--timeout, up to 10]",
)
@click.option(
    "--max-runtime",
    metavar="SECONDS",
    type=TIMEOUT,
    help="End the command, and everything that it started, after this time.",
)
@click.option("--owner", metavar="NAME", help="Name of the candidate, for people and policies.")
@click.option(
    "--no-reuse", is_flag=True, expose_value=False, help="Always on: no run gets another's hold."
)
@click.option("--reason", metavar="TEXT", help="Why you want to lead; shown to those who wait.")
@click.option("--once", is_flag=True, help="Exit when leadership is lost; don't campaign again.")
@click.option("--restart", is_flag=True, help="Campaign again when the command exits by itself.")
@click.option(
    "--wait-all",
    is_flag=True,
    help="Lead until everything that the command started has ended too.",
)
@click.option("-q", "--quiet", is_flag=True, help="Don't report who leads while waiting.")
@click.pass_obj
def elect(cli: Cli, /, name: str, command: tuple[str, ...], **asked: Unpack[_ElectRequest]) -> int:
    """Run a command while this process is the leader of election NAME.

    Each election has one leader at a time. This process campaigns until it leads, even while no
    node can be reached. If leadership is lost, or might be lost, the command and everything that it
    started are ended before anybody else can lead, and the process campaigns again. If the command
    exits by itself, the process exits with the same code. If a signal ends the command, the process
    leads until everything that the command started has ended.
    """
    wish = LockRequest(
        resource=_lock_of(name),
        timeout_s=asked["timeout"],
        wait_s=None,
        outlives_outages=True,
        owner=asked["owner"] or cli.owner(),
        in_session=asked["owner"] is not None,
        mode=EXCLUSIVE,
        reason=asked["reason"],
        kill_after_s=asked["kill_after"],
        is_quiet=asked["quiet"],
    )
    with Job(cli, command, wish) as job:
        return _campaign(cli, job, asked)


def _lock_of(name: str) -> str:
    try:
        return lock_of_election(name)
    except ValueError as error:
        raise CommandError(f"{error}.") from error


def _campaign(cli: Cli, job: Job, asked: _ElectRequest) -> int:
    """Campaign and lead until the run is over; return the exit code."""
    pause_s = AGAIN_S_MIN
    try:
        while True:
            began_s = now_s()
            ran = _term(cli, job, asked)
            if ran is not None and _is_over(job, ran, asked):
                return ran.code
            pause_s = AGAIN_S_MIN if now_s() - began_s > AGAIN_S_MAX else pause_s
            job.wrapper.pause(pause_s)
            pause_s = min(AGAIN_S_MAX, 2 * pause_s)
    except WaitAborted as signalled:
        return 128 + signalled.number


def _term(cli: Cli, job: Job, asked: _ElectRequest) -> Ran | None:
    """Campaign and lead once; return None if this failed for a reason that may pass."""
    cli.out.remark("Campaigning.")
    try:
        grip = job.take()
    except (Unavailable, OutcomeUnknown, LockLost) as error:
        cli.out.warn(explained(error).sentence)
        return None
    cli.out.remark(f"Leading, term {grip.fencing_token}.")
    return job.run(grip, waits_for_all=asked["wait_all"], max_runtime_s=asked["max_runtime"])


def _is_over(job: Job, ran: Ran, asked: _ElectRequest) -> bool:
    if job.wrapper.asked_to_end is not None or job.wrapper.is_unguarded:
        return True
    return asked["once"] if ran.was_lost else not asked["restart"]
