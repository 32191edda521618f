"""``gorilla elect``: a command that runs while this process leads, and never longer."""

from typing import Final, TypedDict

import click
from typing_extensions import Unpack

from gorilla.cli.app import Cli
from gorilla.cli.command_words import CommandVerb
from gorilla.cli.failures import CommandError, explained
from gorilla.cli.options import TIMEOUT
from gorilla.cli.run.job import Job, Ran
from gorilla.cli.run.lock import LockRequest
from gorilla.cli.run.task import WaitAborted
from gorilla.client.core.clock import now_s
from gorilla.client.core.lock import ELECTION_S, lock_of_election
from gorilla.client.errors import LockLost, OutcomeUnknown, Unavailable
from gorilla.wire.lock_requests import EXCLUSIVE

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
