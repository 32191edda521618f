"""Runs a supervised command under a lock, for both ``gorilla run`` and ``gorilla elect``."""

import errno
import os
import re
import signal
from typing import TYPE_CHECKING, Final, Self

import msgspec

from gorilla.cli.failures import CommandError, ExitCode, explain_error
from gorilla.cli.invocation import PROGRAM, CliState
from gorilla.cli.run.checkpoint_socket import serve_checkpoint_saves
from gorilla.cli.run.guard import start_guard
from gorilla.cli.run.lock import (
    OPTIONAL_ENVIRONMENT_VARIABLES,
    AcquiredLock,
    CommandResult,
    JobLockAcquirer,
    JobOptions,
    UnconfirmedRelease,
)
from gorilla.cli.run.plan import (
    TerminationReason,
    compute_timing,
    signal_from_exit_code,
    signal_name,
)
from gorilla.cli.run.processes import (
    CommandSpec,
    find_executable,
    format_processes,
    read_first_line,
)
from gorilla.cli.run.protocol import Ended, NotStarted
from gorilla.cli.run.watchers import (
    FIRST_TOKEN_CHECK_TIMEOUT_S,
    WATCHED_LEASE_S_MIN,
    RevocationWatcher,
    TokenWatcher,
)
from gorilla.cli.run.wrapper import (
    TERMINATION_MESSAGES,
    WaitAborted,
    WrapperLoop,
    has_controlling_terminal,
)
from gorilla.cli.terminal.signals import INTERRUPT_HANDLER
from gorilla.client.core.clock import now_s
from gorilla.client.errors import LockLost, RequestRefused
from gorilla.client.log import log
from gorilla.text.quantities import format_duration
from gorilla.wire.schedules import describe_label

if TYPE_CHECKING:
    from gorilla.cli.run.outage_messages import OutageMessages
    from gorilla.cli.run.stderr_relay import StderrRelay

ABORT_TIMEOUT_S: Final = 3.0
"""Timeout in seconds for releasing a lock that may have been granted to an abandoned wait."""

_QUOTED_PATTERN: Final = r"""'[^'\n]*'|"[^"$`\\\n]*\""""
_SIMPLE_COMMAND_PATTERN: Final = (
    rf"[ \t]*(?:[A-Za-z_]\w*=(?:[\w@%+=:,./-]|{_QUOTED_PATTERN})*[ \t]+)*([\w@+,./-]+)"
    rf"(?:[ \t](?:>&|[\w@%+=:,./<> \t-]|{_QUOTED_PATTERN})*)?"
)
"""Assignments, a program, arguments and redirections, without any operator or expansion."""

_EXIT_CODES_BY_REASON: Final[dict[TerminationReason | None, ExitCode]] = {
    TerminationReason.DEADLINE: ExitCode.LOST,
    TerminationReason.LOST: ExitCode.LOST,
    TerminationReason.OVERDUE: ExitCode.OVERDUE,
    TerminationReason.INTERRUPTED: ExitCode.INTERRUPTED,
}
"""Exit codes for the reasons why the guard process terminated the command."""

_UNREPORTED_SIGNALS: Final = (signal.SIGINT, signal.SIGPIPE)
"""Fatal signals that cause no message, as in shells: they come from Ctrl-C and from ``| head``."""

_NOT_FOUND_ERRNOS: Final = frozenset({errno.ENOENT, errno.ENOTDIR})


class RunOutcome(msgspec.Struct, frozen=True):
    """The result of running a command under the lock.

    Attributes:
        code: The exit code of this program.
        was_lost: Whether the lock was lost, or might have been.

    """

    code: int
    was_lost: bool = False


class StartError(CommandError):
    """The command can't be started.

    Attributes:
        cause: The reason for the cluster. Unlike the message, it quotes nothing of the command
            line, in which any word may be a secret.

    """

    def __init__(self, message: str, code: ExitCode, cause: str) -> None:
        super().__init__(message, code)
        self.cause = cause


class LockedJob:
    """A command that can be run repeatedly under a lock, supervised by a guard process."""

    def __init__(self, cli: CliState, words: tuple[str, ...], options: JobOptions) -> None:
        """Start the guard; this process must have no other threads yet.

        Raises:
            CommandError: The command does not exist, or the lease is too short.

        """
        try:
            compute_timing(options.timeout, options.kill_after)
        except ValueError as error:
            raise CommandError(f"--timeout: {error}.") from error
        _require_executable_command(words[0])
        if options.is_line and (program := _find_sole_program(words[0], words[-1])):
            _require_executable_command(program)
        # Mute the client's log: our own messages report what happened, even while the clients are
        # closed after the job.
        log.mute()
        cli.call_on_close(log.unmute)
        self._cli = cli
        self._words = words
        self._options = options
        self._token_watcher: TokenWatcher | None = None
        self._was_granted = False
        inherited = {
            name: os.environ.pop(name)
            for name in OPTIONAL_ENVIRONMENT_VARIABLES
            if name in os.environ
        }
        has_terminal = has_controlling_terminal()
        self._has_terminal = has_terminal
        self._relay: StderrRelay | None = None
        if options.failure_text:
            from gorilla.cli.run.stderr_relay import start_stderr_relay  # noqa: PLC0415 - most runs have none

            self._relay = start_stderr_relay(words, has_log=options.log is not None)
        command = CommandSpec(
            words,
            os.getpgrp() if has_terminal else 0,
            log=options.log,
            stderr=self._relay.sink if self._relay else None,
            log_handover=self._relay.log_handover if self._relay else None,
        )
        guard = start_guard(command)
        os.environ.update(inherited)  # only the guard passes variables on to the command
        self.wrapper = WrapperLoop(
            guard, has_terminal=has_terminal, say=self.say, is_election=options.is_election
        )

    def __enter__(self) -> Self:
        """Return this job; its guard process exits when the ``with`` block ends."""
        return self

    def __exit__(self, *_error: object) -> None:
        if self._token_watcher is not None:
            self._token_watcher.stop(FIRST_TOKEN_CHECK_TIMEOUT_S if self._was_granted else 0.0)
        self.wrapper.close()
        if self._relay is not None:
            self._relay.close()

    def say(self, sentence: str) -> None:
        full_stop = "" if sentence.endswith("?") else "."
        self._cli.out.say(f"{PROGRAM}: {sentence}{full_stop}", "bad")

    def acquire(self, outages: "OutageMessages | None" = None) -> AcquiredLock:
        """Wait for the lock; with ``outages``, only one start of the job prints about an outage.

        Raises:
            WaitAborted: A termination signal arrived before the lock was acquired.
            GorillaError: The lock can't be acquired.

        """
        client = self._cli.client()
        client.preload_soon()
        if self._options.quiet and self._options.scheduled_start is not None:
            client.omit_notice()
        self._token_watcher = self._token_watcher or TokenWatcher(
            client.settings, self._cli.out.warn
        )
        acquirer = JobLockAcquirer(
            client, self._options, self.wrapper.handle_lock_lost, self._cli.out, outages
        )
        try:
            lock = self.wrapper.acquire(acquirer.acquire)
        except WaitAborted:
            if not acquirer.abort_wait(lambda: self._cli.client(deadline_s=ABORT_TIMEOUT_S)):
                self.say(
                    f"{self._options.name} may have been granted just then; if so, it stays "
                    f"held for up to {format_duration(self._options.timeout)}"
                )
            raise
        self._was_granted = True
        return lock

    def run(self, lock: AcquiredLock) -> RunOutcome:
        """Run the command while the lock is held, then release the lock.

        Raises:
            StartError: The command can't be executed, or its log can't be opened.

        """
        watcher = self._start_revocation_watcher(lock)
        try:
            with serve_checkpoint_saves(
                (hold.resource for hold in lock.holds), lock.save_checkpoint
            ) as variable:
                ended = self.wrapper.run(
                    lock.held.remaining,
                    lock.timeout_s,
                    lock.timing,
                    lock.environment(self._options) | variable,
                    waits_for_all=self._options.wait_all,
                    max_runtime_s=self._options.max_runtime,
                    signals_command_only=self._options.signal_command_only,
                )
        except LockLost as lost:
            self.say(f"{lost}; the command was not started")
            return RunOutcome(ExitCode.LOST, was_lost=True)
        finally:
            watcher.stop()
        if watcher.message is not None:
            self.say(watcher.message)
        extension_error = lock.extension_error
        result = self._build_command_result(ended)
        if self._options.failure_text and (text := self._read_failure_text(ended)) and result:
            result["failure"] = text  # the client omits it after a success
        lost_later = self._release(lock, result)
        if self._relay is not None:
            self._relay.wait_until_flushed(self.wrapper.wait_after_command)
            if error := self._relay.log_error:
                self._cli.out.warn(f"output is missing in the log {self._options.log}: {error}.")
        if isinstance(ended, NotStarted):
            raise self._build_start_error(ended)
        return self._report_outcome(ended, lock.held.resource, lost_later, extension_error)

    def _start_revocation_watcher(self, lock: AcquiredLock) -> RevocationWatcher:
        """Watch for a forced release, unless frequent extensions would detect it as fast."""
        holds = {hold.resource: hold.fencing_token for hold in lock.holds}
        watcher = RevocationWatcher(self._cli.client().settings, self._options.owner, holds)
        if lock.timeout_s >= WATCHED_LEASE_S_MIN:
            watcher.start(self.wrapper.handle_lock_lost)
        return watcher

    def _build_command_result(self, exit_report: Ended | NotStarted) -> CommandResult:
        """Return the command's result for the release; success is reported only if certain."""
        code = int(_wrapper_exit_code(exit_report))
        if self._options.once and (isinstance(exit_report, NotStarted) or exit_report.code is None):
            return CommandResult(exit_code=code, started=False)
        if code == ExitCode.OK and self.wrapper.termination_signal is not None:
            return CommandResult()  # a command that was asked to stop may be unfinished
        if isinstance(exit_report, Ended) and exit_report.is_killed and exit_report.why is None:
            name = signal_name(code - 128)
            if name.isalnum():
                return CommandResult(signal=name)
        return CommandResult(exit_code=code)

    def _read_failure_text(self, exit_report: Ended | NotStarted) -> str:
        """Return the end of the command's standard error, followed by Gorilla's own cause."""
        output = self._relay.read_failure_text() if self._relay else ""
        if isinstance(exit_report, NotStarted):
            return f"{PROGRAM}: {self._build_start_error(exit_report).cause}"
        cause = exit_report.why and TERMINATION_MESSAGES.get(exit_report.why)
        return f"{output}\n{PROGRAM}: {cause}, so the command was ended." if cause else output

    def _build_start_error(self, exit_report: NotStarted) -> StartError:
        if not exit_report.is_log:
            return _build_exec_error(self._words[0], exit_report.number)
        reason = f"can't be opened: {os.strerror(exit_report.number)}."
        return StartError(
            f"The command was not started, because its log {self._options.log} {reason}",
            ExitCode.IO,
            f"The command was not started, because the file of --log {reason}",
        )

    def _release(self, lock: AcquiredLock, result: CommandResult) -> LockLost | None:
        """Release the lock, and return the LockLost error if the lock had already been lost."""
        label = lock.held.label
        try:
            unconfirmed = lock.release(result)
        except LockLost as lost:
            return lost
        if unconfirmed is not None:
            self._report_unconfirmed_release(unconfirmed)
        if label is not None and not result:
            self.say(
                f"the command was asked to stop, so {describe_label(label)} does not count as done"
            )
        return None

    def _report_unconfirmed_release(self, release: UnconfirmedRelease) -> None:
        """Warn like the Python client, even if the lease is over: a forced release is unknown."""
        left = format_duration(self.wrapper.deadline_s - now_s())
        again = f", and {describe_label(release.label)} may run again" if release.label else ""
        self.say(
            f"{release.name} could not be released ({release.error}); "
            f"it expires in about {left}{again}"
        )

    def _report_outcome(
        self,
        exit_report: Ended,
        name: str,
        lost: LockLost | None,
        extension_error: Exception | None,
    ) -> RunOutcome:
        if exit_report.rest:
            self.say(
                "the command has ended, but these processes still run without the lock: "
                f"{format_processes(exit_report.rest)}"
            )
        if exit_report.why in {TerminationReason.DEADLINE, TerminationReason.LOST}:
            what = f"{lost}" if lost is not None else f"{name!r} was about to expire"
            before = "was not started" if exit_report.code is None else "was ended"
            why = ""
            if exit_report.why is TerminationReason.DEADLINE and isinstance(
                extension_error, RequestRefused
            ):
                why = f". {explain_error(extension_error).sentence.rstrip('.')}"
            self.say(f"{what}; the command {before}{why}")
            return RunOutcome(ExitCode.LOST, was_lost=True)
        code = _wrapper_exit_code(exit_report)
        if lost is not None and exit_report.why is None:
            self.say(
                f"{lost}; by then, or shortly after, the command had exited by itself with code "
                f"{code}"
            )
            return RunOutcome(ExitCode.LOST, was_lost=True)
        if exit_report.why is None:
            self._report_fatal_signal(code)
        self._propagate_interrupt(code)
        return RunOutcome(code)

    def _report_fatal_signal(self, code: int) -> None:
        """Report if a signal killed the command: the calling shell sees only an exit code."""
        number = signal_from_exit_code(code)
        if number is not None and number not in _UNREPORTED_SIGNALS:
            self.say(
                f"{signal_name(number)} killed the command, or a program that it ran "
                f"(exit code {code})"
            )

    def _propagate_interrupt(self, code: int) -> None:
        """After Ctrl-C, arrange to die of SIGINT too, so that a calling script aborts."""
        asked = self.wrapper.termination_signal
        by_key = asked is not None and asked.number == signal.SIGINT and asked.from_terminal
        if self._has_terminal and by_key and code == ExitCode.INTERRUPTED:
            INTERRUPT_HANDLER.ends_by_interrupt = True


def _wrapper_exit_code(exit_report: Ended | NotStarted) -> int:
    """Return this program's exit code for the way in which the command ended."""
    if isinstance(exit_report, NotStarted) and exit_report.is_log:
        return ExitCode.IO
    if isinstance(exit_report, NotStarted):
        return (
            ExitCode.NOT_COMMAND
            if exit_report.number in _NOT_FOUND_ERRNOS
            else ExitCode.NOT_EXECUTABLE
        )
    return _EXIT_CODES_BY_REASON.get(
        exit_report.why, ExitCode.LOST if exit_report.code is None else exit_report.code
    )


def _find_sole_program(shell: str, line: str) -> str | None:
    """Return the path of the program if the shell would certainly start nothing else."""
    # Other shells have another syntax, or first read a file that may change the directory.
    if not re.fullmatch(r"(?:.*/)?(?:a|ba|da|k)?sh", shell) or "BASH_ENV" in os.environ:
        return None
    found = re.fullmatch(_SIMPLE_COMMAND_PATTERN, line)
    return found[1] if found and os.sep in found[1] else None


def _require_executable_command(program: str) -> None:
    """Fail before waiting for the lock if the command is missing or not executable."""
    if find_executable(program) is not None:
        return
    if os.sep in program and os.path.exists(program):  # noqa: PTH110 - a name as it was typed
        raise _build_exec_error(program, errno.EACCES)
    raise _build_exec_error(program, errno.ENOENT)


def _build_exec_error(program: str, error_number: int) -> StartError:
    code = ExitCode(_wrapper_exit_code(NotStarted(error_number)))
    path = find_executable(program) if error_number in _NOT_FOUND_ERRNOS else None
    if path is not None and (line := read_first_line(path)).startswith(b"#!"):
        remedy = "save it with Unix line endings" if line.endswith(b"\r\n") else "correct that line"
        named_there = os.fsdecode(line[2:].strip(b" \t\n").partition(b" ")[0])
        reason = f"first line names {named_there!r}, which does not exist; {remedy}."
        return StartError(f"{program}: its {reason}", code, f"The program's {reason}")
    reason = f"{os.strerror(error_number)}."
    if code is ExitCode.NOT_COMMAND and re.search(r"[\s=]", program):
        reason += " If this is a line for the shell, put it in quotes after -c."
    return StartError(
        f"{program}: {reason}", code, f"The command's program can't be started: {reason}"
    )
