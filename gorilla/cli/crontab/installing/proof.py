"""Proves that this machine's cron starts ``gorilla``, with a temporary line in the crontab."""

import os
import shutil
import time
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

import msgspec

from gorilla.cli.crontab.checking.jobs import CheckedJob
from gorilla.cli.crontab.installing.probe import Observation, name_cron_zone
from gorilla.cli.crontab.installing.proof_lines import PROOF_MARK, remove_proof_lines
from gorilla.cli.crontab.installing.signals import defer_signals
from gorilla.cli.crontab.installing.user_crontab import CutCrontabError, UserCrontab
from gorilla.cli.crontab.reading.daemon import Daemon, find_daemon
from gorilla.cli.crontab.reading.invocations import Invocation
from gorilla.cli.crontab.reading.lines import Cron, CronLine, Crontab, parse_crontab
from gorilla.cli.crontab.reading.surroundings import find_surroundings
from gorilla.cli.failures import CommandError, ExitCode
from gorilla.cli.invocation import PROGRAM
from gorilla.cli.terminal.output import Output
from gorilla.text.quantities import format_duration
from gorilla.text.shell import shell_join, shell_quote
from gorilla.wire.cluster import ClusterBody

PROOF_S_MAX: Final = 130.0
"""Two of cron's minutes, because a daemon may read the change only after the first."""

_PROBE_DEADLINE_S: Final = 15
_PROBE_S_MAX: Final = 60.0
_POLL_S: Final = 0.2
_LOG_EVERY_S: Final = 30
_ERROR_BYTES_SHOWN: Final = 600
_MODULE_START_WORDS: Final = len(["python", "-m", "gorilla.cli"])
_CONNECTION_OPTIONS: Final = frozenset(
    {"--endpoint", "--context", "--token", "--ca-file", "--cert-file", "--key-file"}
)
_ADVICE_BY_EXIT_CODE: Final = {
    str(ExitCode.NOT_COMMAND.value): " Check the path of gorilla, and the crontab's PATH.",
    str(ExitCode.NOT_EXECUTABLE.value): " Check its mode, and for a mount with noexec.",
}


class Proof:
    """One start by cron, with the program, the variables and the cluster of a job's line.

    The temporary line and this process communicate through files. Cron's start removes the
    *ticket*, runs ``gorilla crontab probe`` with its output in ``out`` and ``err``, and finally
    writes the exit code to ``code``.
    """

    def __init__(self, job: CheckedJob, cluster: ClusterBody, daemon: Daemon, state: Path) -> None:
        self._job = job
        self._cluster = cluster
        self._daemon = daemon
        self._cron = daemon.cron or Cron.DEBIAN
        self._directory = state / "proof"
        self._ticket = self._directory / os.urandom(4).hex()

    def run(self, installed: UserCrontab, out: Output) -> Observation:
        """Add the line, wait for its start, and remove the line again.

        Raises:
            CommandError: The proof has failed; the message has the cause, or the likely ones.

        """
        shutil.rmtree(self._directory, ignore_errors=True)
        self._directory.mkdir(mode=0o700)
        try:
            self._ticket.touch()
            with defer_signals():
                installed.replace(self._insert_line(installed.content or b""))
            self._wait_for_probe(out)
            observation = self._read_observation()
        finally:
            with defer_signals():
                self._clean_up(installed, out)
        if differences := list(self._list_differences(observation)):
            raise CommandError(" ".join(differences), ExitCode.CONFLICT)
        return observation

    def _insert_line(self, content: bytes) -> bytes:
        """Put the line directly below the job's, where it has the same variables."""
        crontab = parse_crontab(content)
        number = self._find_job_number(crontab)
        lines = (*crontab.lines[:number], self._write_line(), *crontab.lines[number:])
        return crontab._replace(lines=lines).encode()

    def _find_job_number(self, installed: Crontab) -> int:
        """Return the job's line, which is further down if ``crontab`` has added a header."""
        drafted = self._job.line
        for line in installed.jobs:
            if line.number < drafted.number:
                continue
            if line.head + line.command == drafted.head + drafted.command:
                return line.number
        raise ValueError(f"the installed crontab lacks line {drafted.number}")

    def _write_line(self) -> str:
        """Only the start that removes the ticket does anything, so a leftover line is harmless."""
        text = (
            f'd={shell_quote(self._directory)}; if rm "$d/{self._ticket.name}" 2> /dev/null; then '
            f'({self._write_probe()}) > "$d/out" 2> "$d/err"; echo $? > "$d/code"; fi {PROOF_MARK}'
        )
        line = CronLine(0, "* * * * * ", "", "* * * * *", "", {})
        return line.with_shell_text(text, self._cron)

    def _write_probe(self) -> str:
        """Return the probe's command, which starts and connects as the job's own line does."""
        invocation = self._job.invocation
        words = [*_list_program_words(invocation), "crontab", "probe", self._ticket.name]
        for name in sorted(invocation.options.keys() & _CONNECTION_OPTIONS):
            words += [name, invocation.options[name].text]
        return self._write_setup() + shell_join(*words, "--deadline", _PROBE_DEADLINE_S)

    def _write_setup(self) -> str:
        """Return what the job's line changes before ``gorilla``, such as ``cd /srv && TZ=UTC ``."""
        of_cron = find_surroundings(self._job.line, self._cron)
        of_job = self._job.surroundings
        setup = ""
        if of_job.directory != of_cron.directory:
            setup += f"cd {shell_quote(of_job.directory)} && "
        for name, value in sorted(of_job.environment.items() - of_cron.environment.items()):
            setup += f"{name}={shell_quote(value)} "
        return setup

    def _wait_for_probe(self, out: Output) -> None:
        out.say("Waiting until cron starts a temporary line, usually within a minute.")
        began_s, logged_s = time.monotonic(), 0.0
        while not self._read_file("code"):
            waited_s = time.monotonic() - began_s
            is_started = not self._ticket.exists()
            self._require_time_left(waited_s, is_started=is_started)
            status = f"Waiting for {PROGRAM if is_started else 'cron'}: {waited_s:.0f} s"
            out.progress(status)
            if out.is_stderr_redirected and waited_s >= logged_s + _LOG_EVERY_S:
                logged_s = waited_s
                out.say(status)
            time.sleep(_POLL_S)

    def _require_time_left(self, waited_s: float, *, is_started: bool) -> None:
        if not is_started and waited_s > PROOF_S_MAX:
            raise CommandError(self._explain_missing_start(), ExitCode.CONFLICT)
        if waited_s > PROOF_S_MAX + _PROBE_S_MAX:
            raise CommandError("Cron started gorilla, which did not end.", ExitCode.CONFLICT)

    def _explain_missing_start(self) -> str:
        if find_daemon().pid:
            cause = "The daemon runs, but may not serve this user"
        else:
            cause = (
                "No running daemon was found; start cron or crond. Otherwise, cron may not serve "
                "this user"
            )
        text = (
            f"Cron did not start the temporary line within {format_duration(PROOF_S_MAX)}, so it "
            f"may start no job either. {cause}: look for cron.allow, a refusal by PAM or an "
            "expired account in cron's log. Or the home directory is not mounted for cron, which "
            f"must be able to write to {self._directory.parent}."
        )
        if delay := self._job.line.variables.get("RANDOM_DELAY"):
            text += f" With RANDOM_DELAY={delay}, cronie may only be late."
        return text

    def _read_observation(self) -> Observation:
        code = self._read_file("code")
        if code == "0":
            with suppress(msgspec.DecodeError):
                return msgspec.json.decode(self._read_file("out"), type=Observation)
        errors = " ".join(self._read_file("err")[-_ERROR_BYTES_SHOWN:].split()).rstrip(".")
        raise CommandError(
            f"Cron started the temporary line, but gorilla exited with {code}: "
            f"{errors or 'it printed no error'}.{_ADVICE_BY_EXIT_CODE.get(code, '')}",
            ExitCode.CONFLICT,
        )

    def _list_differences(self, observation: Observation) -> Iterator[str]:
        job, cluster = self._job, self._cluster
        if observation.cluster_id != cluster.cluster_id:
            yield (
                f"Under cron, gorilla reaches the cluster {observation.cluster_name} "
                f"({observation.cluster_id}), and not {cluster.name} ({cluster.cluster_id}), where "
                "the jobs were registered. Look for GORILLA_ variables in /etc/environment and in "
                "the daemon's environment."
            )
        # The probe has no --time-zone, so the zone that was expected of cron is right too.
        if observation.zone not in {job.zone, name_cron_zone(self._daemon, job.line.variables)}:
            yield (
                f"Under cron, the time zone is {observation.zone or 'unknown'}, but the jobs "
                f"were registered for {job.zone}. Restart the daemon without a TZ of its own."
            )
        if observation.machine != job.machine:
            yield (
                f"Under cron, this machine is called {observation.machine}, but it was registered "
                f"as {job.machine}. Set GORILLA_MACHINE in the crontab."
            )

    def _clean_up(self, installed: UserCrontab, out: Output) -> None:
        out.progress("")
        shutil.rmtree(self._directory, ignore_errors=True)
        try:
            remove_proof_lines(installed)
        except CutCrontabError:
            raise
        except (CommandError, OSError) as error:
            out.warn(
                "the temporary line is still in the crontab. It does nothing any more, and the "
                f"next gorilla crontab install removes it. {error}"
            )

    def _read_file(self, name: str) -> str:
        try:
            return (self._directory / name).read_text(errors="replace").strip()
        except FileNotFoundError:
            return ""


def _list_program_words(invocation: Invocation) -> list[str]:
    """Return the words that start ``gorilla``: its path, or ``python -m gorilla.cli``."""
    program = invocation.program
    if Path(program.text).name == PROGRAM:
        return [program.text]
    words = invocation.own.words
    end = words.index(program) + 1
    return [word.text for word in words[end - _MODULE_START_WORDS : end]]
