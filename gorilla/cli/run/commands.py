"""``gorilla run``: a command that runs while a lock is held, and never longer."""

from typing import Final, TypedDict

import click
from typing_extensions import Unpack

from gorilla.cli.app import PROGRAM, Cli
from gorilla.cli.command_words import CommandVerb
from gorilla.cli.completion.values import LOCK
from gorilla.cli.failures import CommandError, Exit, explained
from gorilla.cli.options import TIMEOUT, WAIT
from gorilla.cli.run.job import Job
from gorilla.cli.run.lock import LockRequest
from gorilla.cli.run.task import WaitAborted
from gorilla.cli.run.timing import TIMEOUT_S
from gorilla.client.errors import GorillaError
from gorilla.wire.bodies import HOLDERS_MAX
from gorilla.wire.lock_requests import EXCLUSIVE, SHARED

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
