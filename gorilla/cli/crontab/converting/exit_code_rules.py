"""The rules about a job whose exit code, which cron ignored, doesn't tell its outcome."""

import re
from collections.abc import Collection, Iterator, Sequence
from itertools import pairwise
from typing import Final

from gorilla.cli.crontab.converting.converted_lines import ConvertedLine, Work, parse_work
from gorilla.cli.crontab.converting.curl_rules import is_lenient_curl, list_pings
from gorilla.cli.crontab.findings import DoubtKind, Finding
from gorilla.cli.crontab.reading.line_guards import (
    PIPES,
    find_line_guard,
    has_words,
    is_test,
    join_words,
    split_pipelines,
)
from gorilla.cli.crontab.reading.programs import SETUP_PROGRAMS, unwrap_programs
from gorilla.cli.crontab.reading.shell_words import SimpleCommand, list_joint_redirections, trim_end

_INCIDENTAL_PROGRAMS: Final = SETUP_PROGRAMS | {
    *("date", "echo", "eval", "exit", "false", "for", "logger", "mkdir", "printenv", "printf"),
    *("pwd", "read", "rm", "touch", "trap", "wait", "yes"),
}
"""Commands whose failure is not the job's, if other work follows them."""

_MATCHER_PATTERN: Final = r"(?:[efzp]|bz|xz)?grep|rg|z?diff|z?cmp"
"""These exit with 1 to report a result."""

_MATCHER_FALLBACK: Final = "[ $? = 1 ]"

_EARLY_EXIT_PATTERN: Final = (
    r"(?:head|yes|ls|read|false|test|\[|ifne)(?: .*)?|tail (?:.* )?-\w*[fF].*"
    r"|g?sed .*(?<![a-zA-Z])[qQ]\b.*|[gm]?awk .*\bexit\b.*|dd .*count=.*|.*/dev/(?:u?random|zero).*"
    rf"|(?:xargs|ssh|docker|kubectl) (?:.*[ /|])?(?:{_MATCHER_PATTERN})(?: .*)?"
)
"""These end a pipe early, are ended by it, or fail when there is nothing to do."""

_DIALECT_PATTERN: Final = (
    r"""&>|\|&|<<<|[<>]\(|\[\[|\(\(|\$['"\[]|\{[^\s{}]*(?:,|\.\.)[^\s{}]*\}|\[\^|~[+-]|\w\+?=\("""
    r"|\$\{?(?:0|_\b|RANDOM|SECONDS|E?UID|HOSTNAME|OSTYPE|BASH|PIPESTATUS|SHLVL|LINENO)"
    r"|\$\{(?!\w+\})|>&\s*[^\d\s-]|\d\d[<>]|=~|\s==\s|\becho\s+-|\becho\b[^|]*[\\$`]|\bprintf\b.*\\[xeu]"
    r"|\[[^\]\s]*\w-\w[^\]\s]*\]"
)
"""Text that bash and dash may read differently, unless it is between single quotes."""

_DIALECT_PROGRAMS: Final = frozenset(
    {".", "source", "eval", "time", "set", "trap", "kill", "read", "ulimit", "let", "declare"}
    | {"shopt", "pushd", "function", "type", "local", "alias", "export"}
)
_CONTINUING_KEYWORDS: Final = frozenset({"then", "elif", "else", "do"})


def find_hiding_pipeline(job: ConvertedLine) -> Finding | None:
    """Without pipefail, a pipeline succeeds whenever its last command does."""
    work = job.work
    if work.has_pipefail or "PIPESTATUS" in work.text:
        return None
    hiding = list(filter(_pipes_work, _list_pipelines(work)))
    if not hiding or find_filter(job):
        return None
    first, last = _list_work(hiding[0])[0], hiding[0][-1]
    why = f"a failure of {_name(first)} counts as a success if {_name(last)} succeeds"
    better = job.write_with_pipefail(work.text)
    if not better:
        remedy = "use bash -o pipefail" if job.bash else "install bash for its -o pipefail"
        return job.build_doubt(
            DoubtKind.PIPELINE, f"{why}; {remedy}, or write to a file and join the commands with &&"
        )
    if caution := _find_pipefail_caution(job, hiding):
        return job.build_doubt(DoubtKind.PIPELINE, f"{why}. {caution}", better)
    return job.build_doubt(DoubtKind.PIPELINE, why, better, is_certain=True)


def _find_pipefail_caution(job: ConvertedLine, hiding: Sequence[Sequence[SimpleCommand]]) -> str:
    """Return what else bash with pipefail may change in the line, as advice; or ""."""
    work = job.work
    others = set(work.commands).difference(*hiding)
    if _has_pipe(others) or _has_substituted_pipe(work):
        return "Check that pipefail also suits the line's other pipes"
    if any(_decides_on_later_work(work, pipeline) for pipeline in hiding):
        return "Check that the rest of the line may see that failure"
    if not (job.is_rewritten_exactly and _means_the_same_to_bash(job)):
        return f"Check that bash reads the line as {work.shell} does"
    return ""


def find_filter(job: ConvertedLine) -> Finding | None:
    """Some commands fail although all is well, so neither of a pipeline's exit codes is right."""
    for pipeline in _list_pipelines(job.work):
        stages = _list_deciding_stages(job.work, pipeline)
        for stage in stages:
            if _is_matcher(stage) and not is_test([stage]):
                why = (
                    f"{_name(stage)} can exit with 1 although the work succeeded, and another "
                    "machine may then repeat the run"
                )
                return job.build_doubt(DoubtKind.FILTER, why, _tolerate_matchers(job))
        if len(stages) > 1 and (early := next(filter(_ends_early, stages), None)):
            return job.build_doubt(
                DoubtKind.FILTER,
                f"{_name(early)} can make a good run fail with pipefail, and without it the "
                "pipeline hides failures; write to a file, and join the commands with &&",
            )
    return None


def _list_deciding_stages(work: Work, pipeline: Sequence[SimpleCommand]) -> Sequence[SimpleCommand]:
    """Return the stages whose exit codes count, once the line has the pipefail that it needs."""
    if work.has_pipefail or _pipes_work(pipeline):
        return pipeline
    ends_the_line = not pipeline[-1].operator
    return pipeline[-1:] if ends_the_line else ()


def find_hiding_fallback(job: ConvertedLine) -> Finding | None:
    """After ``WORK || FALLBACK``, the exit code is the fallback's."""
    commands = _list_guarded(job.work)
    for at, fallback in _list_fallbacks(commands):
        failed = _find_failed_step(commands, at)
        if failed is None or not _hides_failure(fallback, tried=(failed, commands[at])):
            continue
        why = f"after ||, a failure of {_name(failed)} counts as a success"
        if any(command.program == "case" for command in commands):
            return job.build_doubt(DoubtKind.LAST_COMMAND, why)
        better = _pass_on_failure(job.work, commands[at], fallback)
        return job.build_doubt(DoubtKind.LAST_COMMAND, why, job.write(_tolerate_pings(job, better)))
    return None


def _hides_failure(fallback: Sequence[SimpleCommand], tried: Sequence[SimpleCommand]) -> bool:
    """``job || alert`` hides a failure, but ``job || job`` and ``job || exit 1`` don't."""
    commands = [command for command in fallback if command.words]
    if not commands or _is_failure(commands[-1]):
        return False
    is_retry = any(commands[-1].texts == command.texts for command in tried)
    return not is_retry


def _find_failed_step(commands: Sequence[SimpleCommand], at: int) -> SimpleCommand | None:
    """Return the last step whose failure reaches the operator of ``commands[at]``."""
    steps = _list_steps(commands)
    for command in filter(_is_work, reversed(commands[: at + 1])):
        if command in steps:
            return command
        if not _follows_directly(commands, command, {"&&", "||", *PIPES}):
            break  # only the ping's own failure does
    return None


def _pass_on_failure(work: Work, failed: SimpleCommand, fallback: Sequence[SimpleCommand]) -> str:
    """Return the text in which the fallback after ``failed`` no longer hides its failure."""
    cut, end = failed.operator_at, fallback[-1].operator_at
    head, tail = work.text[:cut], work.text[end:]
    does_nothing = len(fallback) == 1 and fallback[0].program in {"true", ":", "exit"}
    if not does_nothing:
        return f"{head}|| {{ {trim_end(work.text[cut + 2 : end].lstrip())}; exit 1; }}{tail}"
    # Without any fallback, the next advice would be to add this one.
    if _is_matcher(failed):
        head = _add_fallback(head, failed, _MATCHER_FALLBACK)
    return trim_end(f"{trim_end(head)} {tail}")


def find_hiding_sequence(job: ConvertedLine) -> Finding | None:
    """After ``WORK; OTHER``, and after a loop, the exit code is the last command's."""
    work = job.work
    if work.stops_at_errors or _exits_with_saved_code(work):
        return None
    hidden = _find_hidden_step(_list_guarded(work))
    if hidden is None:
        return None
    failed, last = hidden
    why = f"a failure of {_name(failed)} counts as a success if what follows it succeeds"
    reads_code = "$?" in work.text[last.operator_at :]
    if last.level or (_has_branches(work) and not reads_code):
        return job.build_doubt(DoubtKind.LAST_COMMAND, f"{why}; add `|| exit` to the command")
    later = [step for step in _list_steps(work.commands) if step.operator_at > last.operator_at]
    if reads_code or not later:
        better = _save_exit_code(work, last)
    else:
        better = _chain_commands(work, last, later[-1])
    if not better:
        return job.build_doubt(DoubtKind.LAST_COMMAND, why)
    return job.build_doubt(DoubtKind.LAST_COMMAND, why, job.write(_tolerate_pings(job, better)))


def _exits_with_saved_code(work: Work) -> bool:
    """Return whether the work is like ``job; code=$?; tidy; exit $code``."""
    return re.search(r"\$\?.*\bexit +(?!0\b)[\"$\d]", work.text) is not None


def _has_branches(work: Work) -> bool:
    """Return whether the work has a group, a conditional, a loop or a fallback."""
    return any(command.level or command.operator == "||" for command in work.commands)


def has_lenient_curl(job: ConvertedLine) -> bool:
    """Return whether a step of the job is a ``curl`` that succeeds on any HTTP status."""
    for inner in job.list_inner_jobs():
        if any(map(is_lenient_curl, _list_steps(_list_guarded(inner.work)))):
            return True
    return False


def find_background(job: ConvertedLine) -> Finding | None:
    """The shell doesn't wait for the exit code of a command before ``&``."""
    work = job.work
    detached = [command for command in work.commands if command.operator == "&"]
    waits_for_code = re.search(r"\bwait\s+\"?\$", work.text)
    if not detached or waits_for_code:
        return _find_accidental_background(job)
    why = "a failure of the work in the background (&) counts as a success"
    at = detached[0].operator_at
    if work.text[at + 1 :].strip():
        return job.build_doubt(DoubtKind.BACKGROUND, why)  # more follows, so & has a purpose
    return job.build_doubt(DoubtKind.BACKGROUND, why, job.write(trim_end(work.text[:at])))


def _find_accidental_background(job: ConvertedLine) -> Finding | None:
    """For dash, ``job &> log`` is ``job & > log``. The better line has ``job > log 2>&1``."""
    if job.work.shell in {"bash", "zsh"}:
        return None
    redirections = list_joint_redirections(job.work.commands)
    if not redirections:
        return None
    better = job.work.text
    for operator, file in reversed(redirections):
        head = trim_end(better[: file.start].rstrip().removesuffix(operator))
        better = f"{head} {operator[1:]} {better[file.start : file.end]} 2>&1{better[file.end :]}"
    why = "dash reads &> as &, so the job runs in the background, and its failure is hidden"
    return job.build_doubt(DoubtKind.BACKGROUND, why, job.write(better))


def _save_exit_code(work: Work, last: SimpleCommand) -> str:
    """Return the text that runs everything, but ends with the exit code of ``last``; or ""."""
    head = trim_end(work.text[: last.operator_at])
    tail = trim_end(work.text[last.operator_at + 1 :].lstrip())
    if re.search(r"\bexit\b|'.*\$\?|[&\\]$", tail):
        return ""
    return f"{head}; code=$?; {tail.replace('$?', '${code}')}; exit $code"


def _chain_commands(work: Work, first: SimpleCommand, final: SimpleCommand) -> str:
    """Return the text with ``&&`` for each ``;`` from ``first`` to the ``final`` step.

    If a ping follows, it is still sent, and the line ends with the exit code of the steps:
    ``a; b; PING`` becomes ``a && b; code=$?; PING; exit $code``.
    """
    commands, text = work.commands, work.text
    end = _find_semicolon(commands, commands.index(final))
    if _list_work(commands[end + 1 :]):
        text = _save_exit_code(work, commands[end])
    else:
        end = len(commands) - 1
    for command in reversed(commands[commands.index(first) : end]):
        at = command.operator_at
        if command.operator == ";" and text[at + 1 :].strip():
            text = f"{trim_end(text[:at])} && {text[at + 1 :].lstrip()}"
    return text


def _find_semicolon(commands: Sequence[SimpleCommand], start: int) -> int:
    """Return the index of the next command before ``;``, or else that of the last command."""
    for at in range(start, len(commands)):
        if commands[at].operator == ";":
            return at
    return len(commands) - 1


def _tolerate_pings(job: ConvertedLine, text: str) -> str:
    """Return the text in which a monitor that is down can't fail the steps before ``&& PING``."""
    work = parse_work(text, job.line, job.work.shell)
    if work is None:
        return text
    for ping in reversed(list_pings(_list_work(work.commands))):
        if _follows_directly(work.commands, ping, {"&&"}) and ping.operator not in PIPES:
            text = _add_fallback(text, ping, "true")
    return text


def _add_fallback(text: str, command: SimpleCommand, fallback: str) -> str:
    """Return the text with ``{ COMMAND || FALLBACK; }``, which hides no other command's failure."""
    start, end = command.words[0].start, len(trim_end(text[: command.operator_at]))
    return f"{text[:start]}{{ {text[start:end]} || {fallback}; }}{text[end:]}"


def _follows_directly(
    commands: Sequence[SimpleCommand], command: SimpleCommand, operators: Collection[str]
) -> bool:
    """Return whether the command follows one of the operators, without a group of its own."""
    at = commands.index(command)
    if at == 0 or command.keywords:
        return False
    return commands[at - 1].operator in operators


def _list_work(commands: Sequence[SimpleCommand]) -> list[SimpleCommand]:
    return [command for command in commands if _is_work(command)]


def _list_steps(commands: Sequence[SimpleCommand]) -> list[SimpleCommand]:
    """Return the commands whose failure is the job's; a ping to a monitor is none of them."""
    working = _list_work(commands)
    pings = list_pings(working)
    return [command for command in working if command not in pings]


def _list_guarded(work: Work) -> Sequence[SimpleCommand]:
    """Return the commands after the guard, whose exit codes are about the work."""
    line_guard = find_line_guard(work.commands)
    return work.commands[line_guard.work_at :] if line_guard else work.commands


def _list_pipelines(work: Work) -> Iterator[Sequence[SimpleCommand]]:
    """Yield the pipelines of the work, without those that report a failure after ``||``."""
    commands = _list_guarded(work)
    reporting: set[SimpleCommand] = set()
    for _, fallback in _list_fallbacks(commands):
        reporting.update(fallback)
    for pipeline in split_pipelines(commands):
        if pipeline[0] in reporting:
            continue
        begins_with_group = len(pipeline) > 1 and not pipeline[0].words
        if begins_with_group:
            # In `{ a; b; } | gzip`, the group's last work, b, stands for the first stage.
            earlier = commands[: commands.index(pipeline[0])]
            yield (*_list_work(earlier)[-1:], *pipeline)
        else:
            yield pipeline


def _pipes_work(pipeline: Sequence[SimpleCommand]) -> bool:
    """Return whether a stage before the last does work: ``dump | gzip``, not ``echo a | mail``."""
    return any(map(_is_work, pipeline[:-1]))


def _has_pipe(commands: Collection[SimpleCommand]) -> bool:
    return any(command.operator in PIPES for command in commands)


def _list_fallbacks(
    commands: Sequence[SimpleCommand],
) -> Iterator[tuple[int, Sequence[SimpleCommand]]]:
    """Yield the index of each command before ``||``, and the pipeline or group after it."""
    for at, command in enumerate(commands):
        if command.operator == "||":
            yield at, _take_fallback(commands[at + 1 :], command.level)


def _take_fallback(commands: Sequence[SimpleCommand], level: int) -> Sequence[SimpleCommand]:
    """Return the pipeline or group with which the commands begin, after a ``||`` at ``level``."""
    for at, command in enumerate(commands):
        if command.level > level:
            continue
        if command.level < level or command.operator not in {*PIPES, "(", ")"}:
            return commands[: at + 1]
    return commands


def _find_hidden_step(
    commands: Sequence[SimpleCommand],
) -> tuple[SimpleCommand, SimpleCommand] | None:
    """Return the first step whose failure a ``;`` discards, and the command before that ``;``.

    In ``dump && echo ok; tidy``, these are ``dump`` and ``echo ok``.
    """
    inside_fallback: set[SimpleCommand] = set()
    for _, fallback in _list_fallbacks(commands):
        inside_fallback.update(fallback[:-1])
    steps, pending = _list_steps(commands), None
    for command, following in pairwise(commands):
        if command.program == "exit" and _is_failure(command):
            pending = None  # as in `dump || exit 1; tidy`
            continue
        if command in inside_fallback:
            continue
        if command in steps:
            pending = command
        if pending and _discards_exit_code(command, following):
            return pending, command
    return None


def _discards_exit_code(command: SimpleCommand, following: SimpleCommand) -> bool:
    if command.operator != ";" or _CONTINUING_KEYWORDS.intersection(following.keywords):
        return False
    if "done" in following.keywords:
        return True  # the next iteration replaces the exit code
    if not following.words and following.operator != "(":
        return False  # only a bracket or `fi` follows
    if _is_failure(following):
        return _handles_failure(following)
    return True


def _handles_failure(test: SimpleCommand) -> bool:
    """Return whether a test of ``$?`` leads to other work, whose exit code then counts."""
    if "if" in test.keywords:
        return True
    asks_for_success = re.search(r"\$\? (?:-eq|==?) 0\b", join_words(test))
    return test.operator == "&&" and not asks_for_success


def _decides_on_later_work(work: Work, pipeline: Sequence[SimpleCommand]) -> bool:
    """Return whether another exit code of the pipeline can change what else the line does."""
    last = pipeline[-1]
    if any("!" in stage.keywords for stage in pipeline):
        return True
    if not has_words(work.commands[work.commands.index(last) + 1 :]):
        return False
    if last.operator != ";" or last.level:
        return True
    # After a plain `;`, only `set -e` and `$?` see the exit code.
    return work.stops_at_errors or "$?" in work.text[last.operator_at :]


def _is_work(command: SimpleCommand) -> bool:
    is_condition = {"while", "until"}.intersection(command.keywords) or is_test([command])
    return command.program not in _INCIDENTAL_PROGRAMS and not is_condition


def _is_failure(command: SimpleCommand) -> bool:
    """Return whether the command fails, or passes on or judges the previous exit code."""
    words = " ".join(command.texts)
    return (
        re.fullmatch(r"(?:\S*/)?false|exit(?: (?!0$).*)?|(?:\[\[?|test) \$\?.*", words) is not None
    )


def _is_matcher(command: SimpleCommand) -> bool:
    """Return whether the command exits with 1 for a result, which the line doesn't handle."""
    is_handled = command.operator == "||" and "{" in command.keywords
    program = join_words(command).partition(" ")[0]
    return re.fullmatch(_MATCHER_PATTERN, program) is not None and not is_handled


def _ends_early(command: SimpleCommand) -> bool:
    is_quiet_grep = _is_matcher(command) and is_test([command])
    return is_quiet_grep or re.fullmatch(_EARLY_EXIT_PATTERN, join_words(command)) is not None


def _tolerate_matchers(job: ConvertedLine) -> str:
    """Return the line with pipefail, in which exit code 1 of ``grep`` and ``diff`` is a success."""
    text, commands = job.work.text, _list_guarded(job.work)
    if any(map(_ends_early, commands)):
        return ""
    for command in reversed(commands):  # so that the indexes of the others stay valid
        if _is_matcher(command):
            text = _add_fallback(text, command, _MATCHER_FALLBACK)
    return job.write_with_pipefail(text) if _has_pipe(commands) else job.write(text)


def _has_substituted_pipe(work: Work) -> bool:
    """Return whether a command substitution, which inherits pipefail, may have a pipe."""
    for command in work.commands:
        for word in (*command.words, *command.targets):
            if not word.is_known and re.search(r"(?:\$\(|`).*\|", word.text):
                return True
    return False


def _means_the_same_to_bash(job: ConvertedLine) -> bool:
    work = job.work
    if work.shell == "bash":
        return True
    if work.shell not in {"sh", "dash", "ash"} or "BASH_ENV" in job.line.variables:
        return False
    programs = {command.program for command in work.commands}
    if programs & _DIALECT_PROGRAMS:
        return False
    text = work.text
    # Quotes protect a text from the shell, but not from echo and printf.
    if programs.isdisjoint({"echo", "printf"}):
        text = _empty_single_quotes(text)
    return not re.search(_DIALECT_PATTERN, text)


def _empty_single_quotes(text: str) -> str:
    quoted = r"""(\\.|"(?:\\.|[^"\\])*"|\$')|'[^']*'"""
    return re.sub(quoted, lambda found: found[1] or "''", text)


def _name(command: SimpleCommand) -> str:
    """Name the command's program for a message."""
    if not command.arguments:
        return "the last command"
    *_, words = unwrap_programs(command.arguments)
    program = next((word for word in words if "$(" not in word.text), words[0])
    return f"`{program.text.rpartition('/')[2]}`"
