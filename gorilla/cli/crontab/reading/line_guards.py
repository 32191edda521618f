"""Finds the condition at the beginning of a line that decides whether the job's work is done."""

import re
from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from gorilla.cli.crontab.reading.programs import SETUP_PROGRAMS, unwrap_programs
from gorilla.cli.crontab.reading.shell_words import SimpleCommand

PIPES: Final = frozenset({"|", "|&"})

_COMPARISON_PATTERN: Final = r"\[\[?|test|expr|\(\(.*"
_TEST_PATTERN: Final = (
    rf"(?:{_COMPARISON_PATTERN}|command -v|which|type|hash|mountpoint|pgrep|pidof|ping6?|kill -0"
    r"|on_ac_power|pg_isready|nc -\w*z\w*|systemctl (?:\S+ )*is-\w+"
    r"|(?:is|has|am|if|should)[-_]\S+|(?:(?:check|only|on)[-_])?(?:primary|leader)(?:\.\w+)?"
    r")(?: .*)?"
)
_PREPARING_PROGRAMS: Final = SETUP_PROGRAMS | {"mkdir"}
_PROBES: Final = frozenset({"hostname", "ifconfig", "ip", "mount", "ps", "uname", "date"})
_CLOCK_PATTERN: Final = r"(?:\$\(|`)\s*(?:\S*/)?date\b(?![^()`]* -r)[^()`$]*[)`]"
_VARYING_PATTERN: Final = r"\$[\w{]|\$\((?!\(|expr )|`|(?<!\S)-[b-mp-yA-Z] |RANDOM"


class LineGuard(NamedTuple):
    """A line's leading condition.

    Attributes:
        start: The index of the condition's first command.
        end: The index after the condition's last command.
        work_at: The index of the first command that the condition guards.
        condition: The condition's words, for messages.
        may_differ: False if the condition depends only on the date.
        fails_when_false: Whether the condition's failure is the exit code of the line.

    """

    start: int
    end: int
    work_at: int
    condition: str
    may_differ: bool
    fails_when_false: bool


def find_line_guard(commands: Sequence[SimpleCommand]) -> LineGuard | None:
    """Recognise ``if A; then B; fi``, ``A || exit 0; B``, ``TEST && B`` and ``TEST || B``."""
    start = 0
    while following := _skip_preparation(commands, start):
        start = following
    if "if" in commands[start].keywords:
        end = work_at = _find_keyword(commands, start, "then")
    elif commands[start].program == "case":
        end = work_at = start + 1
    else:
        end = work_at = _skip_tests(commands, start) or _skip_quiet_exit_condition(commands, start)
        if commands[end].program == "exit":
            work_at += 1
    if end <= start or not has_words(commands[work_at:]):
        return None
    tests = commands[start:end]
    condition = " ".join(f"{join_words(test)} {test.operator}" for test in tests).rstrip("&|;) ")
    may_differ = not all(map(_reads_only_the_date, tests))
    fails_when_false = _fails_when_false(tests[-1], commands[end:])
    return LineGuard(start, end, work_at, condition, may_differ, fails_when_false)


def _fails_when_false(test: SimpleCommand, later: Sequence[SimpleCommand]) -> bool:
    """Return whether a false test ends the line: in ``TEST && a && b``, not ``TEST && a; b``."""
    if test.operator != "&&":
        return False
    for command in later[:-1]:
        is_in_group = command.level > test.level
        if not is_in_group and command.operator not in {"&&", "|", "(", ")"}:
            return False
    return True


def has_words(commands: Sequence[SimpleCommand]) -> bool:
    """Return whether the commands have more than keywords, brackets and redirections."""
    return any(command.words for command in commands)


def split_pipelines(commands: Sequence[SimpleCommand]) -> Iterator[Sequence[SimpleCommand]]:
    """Yield each run of commands that pipes join; most have one command."""
    start = 0
    for at, command in enumerate(commands, start=1):
        if command.operator not in PIPES:
            yield commands[start:at]
            start = at


def is_test(pipeline: Sequence[SimpleCommand]) -> bool:
    """Return whether the pipeline only finds something out."""
    last = pipeline[-1]
    if not re.fullmatch(r"[ef]?grep", last.program):
        return re.fullmatch(_TEST_PATTERN, join_words(last)) is not None
    is_quiet = any(re.fullmatch(r"-\w*q\w*|--quiet", text) for text in last.texts)
    is_discarded = any(target.text == "/dev/null" for target in last.targets)
    return is_quiet or is_discarded or pipeline[0].program in _PROBES


def join_words(command: SimpleCommand) -> str:
    """Return the command without its wrappers and its program's directory."""
    if not command.arguments:
        return ""
    *_, (program, *arguments) = unwrap_programs(command.arguments)
    name = program.text.rpartition("/")[2] if program.is_known else program.text
    return " ".join([name, *(word.text for word in arguments)])


def _skip_preparation(commands: Sequence[SimpleCommand], start: int) -> int:
    """Return the index after a step like ``cd A`` or ``[ -f env ] && . ./env;``, or 0."""
    is_conditional = "if" in commands[start].keywords
    if is_conditional:
        first, last = _find_keyword(commands, start, "then"), _find_keyword(commands, start, "fi")
    else:
        first = last = _skip_tests(commands, start) or start
    steps = commands[first : last + 1]
    if not steps or not all(map(_is_preparation, steps)):
        return 0
    if first > start and not is_conditional:
        # The test must decide on nothing but the step. In `TEST && cd A && job`, it is a guard.
        is_ended = steps[0].operator == ";" and steps[0].level == commands[start].level
    else:
        is_ended = steps[-1].operator in {"&&", ";", "("}
    return last + 1 if is_ended else 0


def _is_preparation(command: SimpleCommand) -> bool:
    return command.program in _PREPARING_PROGRAMS and not is_test([command])


def _find_keyword(commands: Sequence[SimpleCommand], start: int, keyword: str) -> int:
    """Return the index of the next command with the keyword, or else that of the last command."""
    for at in range(start, len(commands)):
        if keyword in commands[at].keywords:
            return at
    return len(commands) - 1


def _skip_tests(commands: Sequence[SimpleCommand], start: int) -> int:
    """Return the index after the tests that begin at ``start``, or 0 if there are none."""
    end = start
    for pipeline in split_pipelines(commands[start:]):
        if not (pipeline[-1].operator in {"&&", "||"} and is_test(pipeline)):
            break
        end += len(pipeline)
    return end if end > start else 0


def _skip_quiet_exit_condition(commands: Sequence[SimpleCommand], start: int) -> int:
    """Return the index after a pipeline that ``|| exit 0`` or ``&& exit`` follows, or 0."""
    end = start + len(next(split_pipelines(commands[start:]), ()))
    if end >= len(commands):
        return 0
    following = f"{commands[end - 1].operator} {join_words(commands[end])}"
    return end if following in {"|| exit 0", "&& exit 0", "&& exit"} else 0


def _reads_only_the_date(command: SimpleCommand) -> bool:
    """Return whether a test is the same on all machines, like ``[ $(date +%d) -le 7 ]``."""
    rest, clocks = re.subn(_CLOCK_PATTERN, "", join_words(command))
    if not clocks or re.search(_VARYING_PATTERN, rest):
        return False
    return re.match(rf"(?:{_COMPARISON_PATTERN}|case)(?: |$)", rest) is not None
