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
from gorilla.cli.crontab.installing.signals import defer_signals
from gorilla.cli.crontab.installing.user_crontab import CutCrontabError, UserCrontab
from gorilla.cli.crontab.reading.daemon import Daemon, find_daemon
from gorilla.cli.crontab.reading.lines import Cron, CronLine, parse_crontab
from gorilla.cli.crontab.reading.surroundings import find_surroundings
from gorilla.cli.failures import CommandError, ExitCode
from gorilla.cli.invocation import PROGRAM
from gorilla.cli.terminal.output import Output
from gorilla.text.quantities import format_duration
from gorilla.text.shell import shell_join, shell_quote
from gorilla.wire.cluster import ClusterBody

PROOF_S_MAX: Final = 130.0
"""Two of cron's minutes, because a daemon may read the change only after the first."""

PROOF_MARK: Final = "# gorilla: temporary proof"

_PROBE_DEADLINE_S: Final = 15
_PROBE_S_MAX: Final = 60.0
_POLL_S: Final = 0.2
_LOG_EVERY_S: Final = 30
_ERROR_BYTES_SHOWN: Final = 600
_MODULE_START_WORDS: Final = len(["python", "-m", "gorilla.cli"])
_CONNECTION_OPTIONS: Final = frozenset(
    {"--endpoint", "--context", "--token", "--ca-file", "--cert-file", "--key-file"}
)


def strip_proof_lines(content: bytes) -> bytes:
    mark = PROOF_MARK.encode()
    return b"".join(x for x in content.splitlines(keepends=True) if not x.rstrip().endswith(mark))


def remove_proof_lines(installed: UserCrontab) -> None:
    """Remove only those lines, because somebody may have edited the crontab meanwhile."""
    with defer_signals():
        installed.reload()
        content = installed.content or b""
        if (stripped := strip_proof_lines(content)) != content:
            installed.replace(stripped)


class Proof:
    """One start by cron, with the program, the variables and the cluster of a job's line."""

    def __init__(self, job: CheckedJob, cluster: ClusterBody, daemon: Daemon, state: Path) -> None:
        self._job = job
        self._cluster = cluster
        self._daemon = daemon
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
            self._wait(out)
            observation = self._read_observation()
        finally:
            with defer_signals():
                self._clean_up(installed, out)
        if differences := list(self._list_differences(observation)):
            raise CommandError(" ".join(differences), ExitCode.CONFLICT)
        return observation

    def _insert_line(self, content: bytes) -> bytes:
        """Put the line directly below the job's, where it has the same variables."""
        crontab, own = parse_crontab(content), self._job.line
        texts = {x.number: x.head + x.command for x in crontab.jobs if x.number >= own.number}
        number = min(at for at, text in texts.items() if text == own.head + own.command)
        lines = (*crontab.lines[:number], self._write_line(), *crontab.lines[number:])
        return crontab._replace(lines=lines).encode()

    def _write_line(self) -> str:
        """Only the start that removes the ticket does anything, so a leftover line is harmless."""
        text = (
            f'd={shell_quote(self._directory)}; if rm "$d/{self._ticket.name}" 2> /dev/null; then '
            f'({self._write_probe()}) > "$d/out" 2> "$d/err"; echo $? > "$d/code"; fi {PROOF_MARK}'
        )
        line = CronLine(0, "* * * * * ", "", "* * * * *", "", {})
        return line.with_shell_text(text, self._daemon.cron or Cron.DEBIAN)

    def _write_probe(self) -> str:
        """Return the probe's command, with what the job's own line sets before ``gorilla``."""
        invocation, own = self._job.invocation, self._job.surroundings
        given = find_surroundings(self._job.line, self._daemon.cron or Cron.DEBIAN)
        parts = [] if own.directory == given.directory else [f"cd {shell_quote(own.directory)} &&"]
        assigned = sorted(own.environment.items() - given.environment.items())
        parts += (f"{name}={shell_quote(value)}" for name, value in assigned)
        end = invocation.own.words.index(invocation.program) + 1
        is_module = Path(invocation.program.text).name != PROGRAM
        start = invocation.own.words[end - (_MODULE_START_WORDS if is_module else 1) : end]
        words = [*(word.text for word in start), "crontab", "probe", self._ticket.name]
        for name in sorted(invocation.options.keys() & _CONNECTION_OPTIONS):
            words += [name, invocation.options[name].text]
        return " ".join([*parts, shell_join(*words, "--deadline", _PROBE_DEADLINE_S)])

    def _wait(self, out: Output) -> None:
        out.say("Waiting until cron starts a temporary line, usually within a minute.")
        began_s, logged_s = time.monotonic(), 0.0
        while not self._read("code"):
            waited_s, is_started = time.monotonic() - began_s, not self._ticket.exists()
            if waited_s > PROOF_S_MAX + _PROBE_S_MAX * is_started:
                text = "Cron started gorilla, which did not end." if is_started else ""
                raise CommandError(text or self._explain_silence(), ExitCode.CONFLICT)
            status = f"Waiting for {PROGRAM if is_started else 'cron'}: {waited_s:.0f} s"
            out.progress(status)
            if out.is_stderr_redirected and waited_s >= logged_s + _LOG_EVERY_S:
                logged_s = waited_s
                out.say(status)
            time.sleep(_POLL_S)

    def _explain_silence(self) -> str:
        daemon = (
            "The daemon runs, but may not serve this user"
            if find_daemon().pid
            else "No running daemon was found; start cron or crond. Otherwise, cron may not serve "
            "this user"
        )
        delay = self._job.line.variables.get("RANDOM_DELAY")
        return (
            f"Cron did not start the temporary line within {format_duration(PROOF_S_MAX)}, so it "
            f"may start no job either. {daemon}: look for cron.allow, a refusal by PAM or an "
            "expired account in cron's log. Or the home directory is not mounted for cron, which "
            f"must be able to write to {self._directory.parent}."
            + (f" With RANDOM_DELAY={delay}, cronie may only be late." if delay else "")
        )

    def _read_observation(self) -> Observation:
        code = self._read("code")
        with suppress(msgspec.DecodeError):
            if code == "0":
                return msgspec.json.decode(self._read("out"), type=Observation)
        said = " ".join(self._read("err")[-_ERROR_BYTES_SHOWN:].split()).rstrip(".")
        causes = {
            str(ExitCode.NOT_COMMAND.value): " Check the path of gorilla, and the crontab's PATH.",
            str(ExitCode.NOT_EXECUTABLE.value): " Check its mode, and for a mount with noexec.",
        }
        raise CommandError(
            f"Cron started the temporary line, but gorilla exited with {code}: "
            f"{said or 'it printed no error'}.{causes.get(code, '')}",
            ExitCode.CONFLICT,
        )

    def _list_differences(self, seen: Observation) -> Iterator[str]:
        job, cluster = self._job, self._cluster
        if seen.cluster_id != cluster.cluster_id:
            yield (
                f"Under cron, gorilla reaches the cluster {seen.cluster_name} ({seen.cluster_id}), "
                f"and not {cluster.name} ({cluster.cluster_id}), where the jobs were registered. "
                "Look for GORILLA_ variables in /etc/environment and in the daemon's environment."
            )
        if seen.zone not in {job.zone, name_cron_zone(self._daemon, job.line.variables)}:
            yield (
                f"Under cron, the time zone is {seen.zone or 'unknown'}, but the jobs were "
                f"registered for {job.zone}. Restart the daemon without a TZ of its own."
            )
        if seen.machine != job.machine:
            yield (
                f"Under cron, this machine is called {seen.machine}, but it was registered as "
                f"{job.machine}. Set GORILLA_MACHINE in the crontab."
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

    def _read(self, name: str) -> str:
        try:
            return (self._directory / name).read_text(errors="replace").strip()
        except FileNotFoundError:
            return ""
