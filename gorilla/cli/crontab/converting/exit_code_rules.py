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
    is_test,
    join_words,
    split_pipelines,
)
from gorilla.cli.crontab.reading.programs import SETUP_PROGRAMS, unwrap_programs
from gorilla.cli.crontab.reading.shell_words import SimpleCommand, trim_end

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
    hiding = [one for one in _list_pipelines(work) if any(map(_is_work, one[:-1]))]
    if not hiding or work.has_pipefail or "PIPESTATUS" in work.text or find_filter(job):
        return None
    first, last = next(filter(_is_work, hiding[0])), hiding[0][-1]
    why = f"a failure of {_name(first)} counts as a success if {_name(last)} succeeds"
    better = job.write_with_pipefail(work.text)
    if not better:
        remedy = "use bash -o pipefail" if job.bash else "install bash for its -o pipefail"
        return job.build_doubt(
            DoubtKind.PIPELINE, f"{why}; {remedy}, or write to a file and join the commands with &&"
        )
    others = set(work.commands).difference(*hiding)
    if any(one.operator in PIPES for one in others) or _has_substituted_pipe(work):
        return job.build_doubt(
            DoubtKind.PIPELINE,
            f"{why}. Check that pipefail also suits the line's other pipes",
            better,
        )
    if any(_decides_on_later_work(work, pipeline) for pipeline in hiding):
        return job.build_doubt(
            DoubtKind.PIPELINE,
            f"{why}. Check that the rest of the line may see that failure",
            better,
        )
    if not (job.is_rewritten_exactly and _means_the_same_to_bash(job)):
        return job.build_doubt(
            DoubtKind.PIPELINE,
            f"{why}. Check that bash reads the line as {work.shell} does",
            better,
        )
    return job.build_doubt(DoubtKind.PIPELINE, why, better, is_certain=True)


def find_filter(job: ConvertedLine) -> Finding | None:
    """Some commands fail although all is well, so neither of a pipeline's exit codes is right."""
    for pipeline in _list_pipelines(job.work):
        needs_pipefail = job.work.has_pipefail or any(map(_is_work, pipeline[:-1]))
        is_last = not pipeline[-1].operator
        stages = pipeline if needs_pipefail else pipeline[-1:] if is_last else ()
        matchers = (one for one in stages if _is_matcher(one) and not is_test([one]))
        if matcher := next(matchers, None):
            why = (
                f"{_name(matcher)} can exit with 1 although the work succeeded, and another "
                "machine may then repeat the run"
            )
            return job.build_doubt(DoubtKind.FILTER, why, _tolerate_matchers(job))
        if stages[1:] and (early := next(filter(_ends_early, stages), None)):
            return job.build_doubt(
                DoubtKind.FILTER,
                f"{_name(early)} can make a good run fail with pipefail, and without it the "
                "pipeline hides failures; write to a file, and join the commands with &&",
            )
    return None


def find_hiding_fallback(job: ConvertedLine) -> Finding | None:
    """After ``WORK || FALLBACK``, the exit code is the fallback's."""
    work, commands = job.work, _list_guarded(job.work)
    for at, fallback in _list_fallbacks(commands):
        failed = _find_failed_step(commands, at)
        last = [one for one in fallback if one.words][-1:]
        if not (failed and last) or _is_failure(last[0]):
            continue
        if _is_retry(last[0], failed) or _is_retry(last[0], commands[at]):
            continue
        why = f"after ||, a failure of {_name(failed)} counts as a success"
        has_case = any(one.program == "case" for one in commands)
        better = _pass_on_failure(work, commands[at], fallback)
        return job.build_doubt(
            DoubtKind.LAST_COMMAND, why, "" if has_case else job.write(_tolerate_pings(job, better))
        )
    return None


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
    if fallback[1:] or fallback[0].program not in {"true", ":", "exit"}:
        return f"{head}|| {{ {trim_end(work.text[cut + 2 : end].lstrip())}; exit 1; }}{tail}"
    # Without any fallback, the next advice would be to add this one.
    if _is_matcher(failed):
        head = _add_fallback(head, failed, _MATCHER_FALLBACK)
    return trim_end(f"{trim_end(head)} {tail}")


def find_hiding_sequence(job: ConvertedLine) -> Finding | None:
    """After ``WORK; OTHER``, and after a loop, the exit code is the last command's."""
    work = job.work
    if work.stops_at_errors or re.search(r"\$\?.*\bexit +(?!0\b)[\"$\d]", work.text):
        return None
    hidden = list(_list_hidden_commands(_list_guarded(work)))
    if not hidden:
        return None
    failed, last = hidden[0]
    why = f"a failure of {_name(failed)} counts as a success if what follows it succeeds"
    reads_code = "$?" in work.text[last.operator_at :]
    is_nested = any(one.level or one.operator == "||" for one in work.commands)
    if last.level or (is_nested and not reads_code):
        return job.build_doubt(DoubtKind.LAST_COMMAND, f"{why}; add `|| exit` to the command")
    steps = _list_steps(work.commands)
    later = [one for one in steps if one.operator_at > last.operator_at]
    if reads_code or not later:
        better = _save_exit_code(work, last)
    else:
        better = _chain_commands(work, last, later[-1])
    return job.build_doubt(
        DoubtKind.LAST_COMMAND, why, better and job.write(_tolerate_pings(job, better))
    )


def has_lenient_curl(job: ConvertedLine) -> bool:
    """Return whether a step of the job is a ``curl`` that succeeds on any HTTP status."""
    for inner in job.list_inner_jobs():
        if any(map(is_lenient_curl, _list_steps(_list_guarded(inner.work)))):
            return True
    return False


def find_background(job: ConvertedLine) -> Finding | None:
    """The shell doesn't wait for the exit code of a command before ``&``."""
    work = job.work
    detached = [one for one in work.commands if one.operator == "&"]
    if detached and not re.search(r"\bwait\s+\"?\$", work.text):
        is_last = not detached[1:] and not work.text[detached[0].operator_at + 1 :].strip()
        better = job.write(trim_end(work.text[: detached[0].operator_at])) if is_last else ""
        return job.build_doubt(
            DoubtKind.BACKGROUND,
            "a failure of the work in the background (&) counts as a success",
            better,
        )
    both = [one for command in work.commands for one in command.redirections if one[0][0] == "&"]
    if not both or work.shell in {"bash", "zsh"}:
        return None
    better = work.text
    for operator, file in reversed(both):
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

    If a ping follows, it is still sent, and the line ends with the exit code of the steps.
    """
    commands, text, end = work.commands, work.text, -1
    after = commands[commands.index(final) :]
    closing = next((one for one in after if one.operator == ";"), None)
    if closing and any(map(_is_work, commands[commands.index(closing) + 1 :])):
        text, end = _save_exit_code(work, closing), commands.index(closing)
    for command in reversed(commands[commands.index(first) : end]):
        at = command.operator_at
        if command.operator == ";" and text[at + 1 :].strip():
            text = f"{trim_end(text[:at])} && {text[at + 1 :].lstrip()}"
    return text


def _tolerate_pings(job: ConvertedLine, text: str) -> str:
    """Return the text in which a monitor that is down can't fail the steps before ``&& PING``."""
    work = parse_work(text, job.line, job.work.shell)
    commands = work.commands if work else ()
    for ping in reversed(list_pings([one for one in commands if _is_work(one)])):
        if _follows_directly(commands, ping, {"&&"}) and ping.operator not in PIPES:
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
    return at > 0 and commands[at - 1].operator in operators and not command.keywords


def _list_steps(commands: Sequence[SimpleCommand]) -> list[SimpleCommand]:
    """Return the commands whose failure is the job's; a ping to a monitor is none of them."""
    working = [command for command in commands if _is_work(command)]
    pings = list_pings(working)
    return [command for command in working if command not in pings]


def _list_guarded(work: Work) -> Sequence[SimpleCommand]:
    """Return the commands after the guard, whose exit codes are about the work."""
    guard = find_line_guard(work.commands)
    return work.commands[guard.work_at :] if guard else work.commands


def _list_pipelines(work: Work) -> Iterator[Sequence[SimpleCommand]]:
    """Yield the pipelines of the work, without those that report a failure after ``||``."""
    commands = _list_guarded(work)
    reporting = {one for _, fallback in _list_fallbacks(commands) for one in fallback}
    for pipeline in split_pipelines(commands):
        if pipeline[0] in reporting:
            continue
        # The commands of a group before a pipe are its first stage.
        is_group = pipeline[1:] and not pipeline[0].words
        group = [one for one in commands[: commands.index(pipeline[0])] if is_group and one.words]
        yield (*[one for one in group if _is_work(one)][-1:], *pipeline)


def _list_fallbacks(
    commands: Sequence[SimpleCommand],
) -> Iterator[tuple[int, Sequence[SimpleCommand]]]:
    """Yield the index of each command before ``||``, and the pipeline or group after it."""
    for at, command in enumerate(commands):
        if command.operator == "||":
            ends = (
                end
                for end, one in enumerate(commands[at + 1 :], start=at + 2)
                if one.level < command.level
                or (one.level == command.level and one.operator not in {*PIPES, "(", ")"})
            )
            yield at, commands[at + 1 : next(ends, None)]


def _list_hidden_commands(
    commands: Sequence[SimpleCommand],
) -> Iterator[tuple[SimpleCommand, SimpleCommand]]:
    """Yield each command whose failure a ``;`` discards, and the command before that ``;``."""
    fallbacks = {one for _, fallback in _list_fallbacks(commands) for one in fallback[:-1]}
    steps, pending = _list_steps(commands), None
    for command, following in pairwise(commands):
        if command.program == "exit" and _is_failure(command):
            pending = None
        elif command in steps and command not in fallbacks:
            pending = command
        if pending and command not in fallbacks and _discards_exit_code(command, following):
            yield pending, command
            pending = None


def _discards_exit_code(command: SimpleCommand, following: SimpleCommand) -> bool:
    if command.operator != ";" or _CONTINUING_KEYWORDS.intersection(following.keywords):
        return False
    is_loop_end = "done" in following.keywords
    has_more = bool(following.words) or following.operator == "("
    return is_loop_end or (has_more and (not _is_failure(following) or _handles_failure(following)))


def _handles_failure(test: SimpleCommand) -> bool:
    """Return whether a test of ``$?`` leads to other work, whose exit code then counts."""
    asks_for_success = re.search(r"\$\? (?:-eq|==?) 0\b", join_words(test))
    return "if" in test.keywords or (test.operator == "&&" and not asks_for_success)


def _decides_on_later_work(work: Work, pipeline: Sequence[SimpleCommand]) -> bool:
    """Return whether another exit code of the pipeline can change what else the line does."""
    last = pipeline[-1]
    if any("!" in one.keywords for one in pipeline):
        return True
    if not any(one.words for one in work.commands[work.commands.index(last) + 1 :]):
        return False
    is_ignored = last.operator == ";" and not (last.level or work.stops_at_errors)
    return not is_ignored or "$?" in work.text[last.operator_at :]


def _is_work(command: SimpleCommand) -> bool:
    is_condition = {"while", "until"}.intersection(command.keywords) or is_test([command])
    return command.program not in _INCIDENTAL_PROGRAMS and not is_condition


def _is_failure(command: SimpleCommand) -> bool:
    """Return whether the command fails, or passes on or judges the previous exit code."""
    words = " ".join(word.text for word in command.words)
    return (
        re.fullmatch(r"(?:\S*/)?false|exit(?: (?!0$).*)?|(?:\[\[?|test) \$\?.*", words) is not None
    )


def _is_retry(command: SimpleCommand, failed: SimpleCommand) -> bool:
    return [word.text for word in command.words] == [word.text for word in failed.words]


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
    if any(_ends_early(one) for one in commands):
        return ""
    for command in reversed([one for one in commands if _is_matcher(one)]):
        text = _add_fallback(text, command, _MATCHER_FALLBACK)
    has_pipe = any(one.operator in PIPES for one in commands)
    return job.write_with_pipefail(text) if has_pipe else job.write(text)


def _has_substituted_pipe(work: Work) -> bool:
    """Return whether a command substitution, which inherits pipefail, may have a pipe."""
    words = (
        word for one in work.commands for word in (*one.words, *(w for _, w in one.redirections))
    )
    return any(not word.is_known and re.search(r"(?:\$\(|`).*\|", word.text) for word in words)


def _means_the_same_to_bash(job: ConvertedLine) -> bool:
    work = job.work
    if work.shell == "bash":
        return True
    if work.shell not in {"sh", "dash", "ash"} or "BASH_ENV" in job.line.variables:
        return False
    # Quotes protect a text from the shell, but not from echo and printf.
    is_printed = any(one.program in {"echo", "printf"} for one in work.commands)
    quoted = r"""(\\.|"(?:\\.|[^"\\])*"|\$')|'[^']*'"""
    text = work.text if is_printed else re.sub(quoted, lambda found: found[1] or "''", work.text)
    has_builtin = any(one.program in _DIALECT_PROGRAMS for one in work.commands)
    return not (has_builtin or re.search(_DIALECT_PATTERN, text))


def _name(command: SimpleCommand) -> str:
    """Name the command's program for a message."""
    if not command.arguments:
        return "the last command"
    *_, words = unwrap_programs(command.arguments)
    program = next((word for word in words if "$(" not in word.text), words[0])
    return f"`{program.text.rpartition('/')[2]}`"
