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
        end = _skip_tests(commands, start) or _skip_quiet_exit_condition(commands, start)
        work_at = end + (commands[end].program == "exit")
    if end <= start or not any(one.words for one in commands[work_at:]):
        return None
    tests = commands[start:end]
    condition = " ".join(f"{join_words(one)} {one.operator}" for one in tests).rstrip("&|;) ")
    fails_when_false = tests[-1].operator == "&&" and all(
        one.level > tests[-1].level or one.operator in {"&&", "|", "(", ")"}
        for one in commands[end:-1]
    )
    may_differ = not all(map(_reads_only_the_date, tests))
    return LineGuard(start, end, work_at, condition, may_differ, fails_when_false)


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
    is_quiet = any(re.fullmatch(r"-\w*q\w*|--quiet", word.text) for word in last.words)
    is_discarded = any(word.text == "/dev/null" for _, word in last.redirections)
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
    if not steps or any(one.program not in _PREPARING_PROGRAMS or is_test([one]) for one in steps):
        return 0
    # A test must guard nothing but the step.
    if first > start and not is_conditional:
        is_ended = steps[0].operator == ";" and steps[0].level == commands[start].level
    else:
        is_ended = steps[-1].operator in {"&&", ";", "("}
    return last + 1 if is_ended else 0


def _find_keyword(commands: Sequence[SimpleCommand], start: int, keyword: str) -> int:
    """Return the index of the next command with the keyword, or else that of the last command."""
    found = (at for at in range(start, len(commands)) if keyword in commands[at].keywords)
    return next(found, len(commands) - 1)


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
    following = (
        f"{commands[end - 1].operator} {join_words(commands[end])}" if commands[end:] else ""
    )
    return end if following in {"|| exit 0", "&& exit 0", "&& exit"} else 0


def _reads_only_the_date(command: SimpleCommand) -> bool:
    rest, clocks = re.subn(_CLOCK_PATTERN, "", join_words(command))
    is_comparison = re.match(rf"(?:{_COMPARISON_PATTERN}|case)(?: |$)", rest)
    return bool(clocks and is_comparison) and not re.search(_VARYING_PATTERN, rest)
