"""The rules about jobs that rely on running on the same machine."""

import posixpath
import re
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from itertools import pairwise
from typing import Final, NamedTuple

from gorilla.cli.crontab.converting.converted_lines import HOME, ConvertedLine
from gorilla.cli.crontab.findings import DoubtKind, Finding
from gorilla.cli.crontab.reading.job_names import TASK_RUNNERS, make_stem
from gorilla.cli.crontab.reading.programs import SETUP_PROGRAMS, skip_options, unwrap_programs
from gorilla.cli.crontab.reading.shell_words import SimpleCommand, Word

_CODE_OR_SETTING_PATTERN: Final = (
    r".*\.(?:(?:ba)?sh|php|phar|py|pl|rb|[cm]?[jt]s|jar|[Rr]|exe|conf|cfg|cnf|config|ini|ya?ml|toml"
    r"|env|properties|pem|crt|key|sock|lock)|.*/\.[^/]*|.*/s?bin/[^/]*"
    r"|/(?:dev|proc|sys|etc|usr)(?:/.*)?"
)
_COMMON_DIRECTORY_PATTERN: Final = rf"/|{HOME}|/(?:tmp|var|var/tmp|var/log|home|home/[^/]*|root)"
_SETTING_OPTION_PATTERN: Final = (
    r"-[CcK]|--?(?:conf\w*|settings|env[\w-]*|path|root|prefix|cwd|chdir|[\w-]*project[\w-]*"
    r"|defaults-[\w-]*|password-file|working-dir)"
)
_OUTPUT_OPTION_PATTERN: Final = r"-[oO]|--out[\w-]*|--result-file|of"
_FILE_NAME_PATTERN: Final = r"[^/:]+\.(?:sql|dump|t?gz|bz2|xz|zst|zip|tar|[ct]sv|json|xml|txt|db)"
_INTERPRETER_PATTERN: Final = r"(?:(?:ba|da|k|z)?sh|php|python|perl|ruby|node|Rscript)[\d.]*"


class _Use(NamedTuple):
    """A job's use of a path; ``is_written`` is false if the line doesn't show that."""

    job: ConvertedLine
    path: str
    program: str
    is_written: bool


def find_shared_locks(jobs: Sequence[ConvertedLine]) -> Iterator[Finding]:
    """A lock file keeps jobs apart only on one machine."""
    holders: dict[str, dict[int, ConvertedLine]] = defaultdict(dict)
    for job in jobs:
        for path in _list_lock_files(job):
            holders[path][job.line.number] = job
    for path, by_number in holders.items():
        sharing = list(by_number.values())
        if not set.intersection(*map(_list_locks, sharing)):
            yield from _propose_lock(path, sharing)


def _propose_lock(path: str, jobs: Sequence[ConvertedLine]) -> Iterator[Finding]:
    """Yield the lines of the jobs with one more lock, which is named after their lock file."""
    first, second, *_ = jobs
    prefix = first.name[: first.name.rfind("/") + 1]
    lock = f"{prefix}{make_stem(posixpath.basename(path).removesuffix('.lock')) or 'file'}-lock"
    for job in jobs:
        other = second if job is first else first
        why = (
            f"it shares the lock file {_show(path)} with line {other.line.number}, but the two can "
            "now run at once on different machines"
        )
        if lock not in _list_locks(job):
            yield job.build_doubt(
                DoubtKind.SHARED_LOCK, why, job.write_with_option(f"--and {lock}")
            )


def find_shared_paths(jobs: Sequence[ConvertedLine]) -> Iterator[Finding]:
    """A file that one job writes is on another machine when the next job reads it."""
    uses: list[_Use] = []
    for job in jobs:
        uses += _list_uses(job)
    writers = _index_writers(uses)
    readers: dict[str, dict[str, _Use]] = defaultdict(dict)
    for use in uses:
        if use.is_written or re.fullmatch(_COMMON_DIRECTORY_PATTERN, use.path):
            continue
        if other := _find_partner(use, writers[use.path].values(), readers[use.path].values()):
            why = (
                f"it shares {_show(use.path)} with line {other.job.line.number}, which may have "
                "run on another machine. Join the two commands with && in one line, unless all "
                "machines share that storage"
            )
            yield use.job.build_doubt(DoubtKind.SHARED_PATH, why)
        readers[use.path].setdefault(use.program, use)


def _index_writers(uses: Iterable[_Use]) -> defaultdict[str, dict[int, _Use]]:
    """Return for each path the lines that write it, or write a file in it."""
    writers: defaultdict[str, dict[int, _Use]] = defaultdict(dict)
    for use in uses:
        if use.is_written:
            for path in (use.path, posixpath.dirname(use.path)):
                writers[path].setdefault(use.job.line.number, use)
    return writers


def _find_partner(use: _Use, writers: Iterable[_Use], earlier: Iterable[_Use]) -> _Use | None:
    """Return the use by another job that may have written what ``use`` reads."""
    for writer in writers:
        if writer.job is not use.job:
            return writer
    # `export /data/a` may write what `upload /data/a` reads. Two uses of one program are alike.
    for other in earlier:
        if other.job is not use.job and other.program != use.program:
            return other
    return None


def _list_locks(job: ConvertedLine) -> set[str]:
    """Return the job's name, and its locks from ``--and``."""
    words = []
    for word in job.invocation.arguments:
        words += word.text.split("=", 1)
    return {job.name, *(value for option, value in pairwise(words) if option == "--and")}


def _list_commands(job: ConvertedLine) -> Iterator[tuple[SimpleCommand, str]]:
    """Yield each command of the job, with its working directory."""
    directory = HOME
    for command in (*job.invocation.before, *_list_log_redirections(job), *job.list_all_commands()):
        if command.program == "cd" and command.arguments[1:]:
            directory = _resolve(directory, command.arguments[-1].text)
        yield command, directory


def _list_log_redirections(job: ConvertedLine) -> Iterator[SimpleCommand]:
    """Yield ``--log FILE`` as the redirection that it replaces."""
    if log := job.invocation.options.get("--log"):
        file = log._replace(text=re.sub(r"^\$(?:HOME\b|\{HOME\})", HOME, log.text))
        yield SimpleCommand((), ((">>", file),), operator="", depth=0)


def _list_lock_files(job: ConvertedLine) -> Iterator[str]:
    for command, directory in _list_commands(job):
        for words in unwrap_programs(command.arguments):
            if file := _find_lock_file(words):
                yield _resolve(directory, file)
        # `( flock 9; job ) 9> FILE` names the file in a redirection.
        for operator, target in command.redirections:
            if re.fullmatch(r"(?:[3-9]|\d\d+)>>?", operator):
                yield _resolve(directory, target.text)


def _find_lock_file(words: Sequence[Word]) -> str:
    """Return the file of a command like ``flock -w 5 FILE job``, or ""."""
    program, *arguments = words
    if not re.fullmatch(r"(?:.*/)?(?:flock|setlock|lckdo|lockf|lockrun)", program.text):
        return ""
    for argument in arguments:
        text = argument.text.removeprefix("--lockfile=")
        if not re.fullmatch(r"-.*|[\d.]+", text):
            return text
    return ""


def _list_uses(job: ConvertedLine) -> Iterator[_Use]:
    locks = set(_list_lock_files(job))
    for command, directory in _list_commands(job):
        program, arguments = _split_program(command)
        for text, is_written in (*_list_named_paths(arguments), *_list_redirected_paths(command)):
            path = _resolve(directory, text)
            if path not in locks and not re.fullmatch(_CODE_OR_SETTING_PATTERN, path):
                yield _Use(job, path, program, is_written)


def _split_program(command: SimpleCommand) -> tuple[str, list[str]]:
    """Return the program or script with its arguments; nothing for a command that uses no data."""
    if command.program in SETUP_PROGRAMS | {"echo", "mkdir", "printf"}:
        return "", []
    *_, words = unwrap_programs(command.arguments)
    program, *arguments = (word.text for word in words)
    if re.fullmatch(_INTERPRETER_PATTERN, posixpath.basename(program)):
        program, *arguments = skip_options(arguments) or [""]
    return program, arguments


def _list_named_paths(arguments: Sequence[str]) -> Iterator[tuple[str, bool]]:
    """Yield each path of data among the arguments, and whether it follows an option like ``-o``."""
    parts = []
    for argument in arguments:
        parts += re.split(r"(?<=[\w-])=", argument, maxsplit=1)
    for option, text in pairwise(["", *parts]):
        if _is_data_path(text) and not re.fullmatch(_SETTING_OPTION_PATTERN, option):
            yield text, re.fullmatch(_OUTPUT_OPTION_PATTERN, option) is not None


def _list_redirected_paths(command: SimpleCommand) -> Iterator[tuple[str, bool]]:
    """Yield the files of the standard input and output, and whether each is written."""
    for operator, target in command.redirections:
        if operator in {"<", ">", ">>", "1>", "1>>"}:
            yield target.text, operator != "<"


def _is_data_path(text: str) -> bool:
    if posixpath.basename(text) in TASK_RUNNERS:
        return False
    is_path = re.match(r"/|\.\.?/|\$\{?\w+\}?/|[\w.-]+/(?:\S*\.\w+)?$", text)
    return bool(is_path or re.fullmatch(_FILE_NAME_PATTERN, text))


def _resolve(directory: str, text: str) -> str:
    """Return an absolute path; for a pattern such as ``a/*.gz``, that of its directory."""
    path = posixpath.normpath(text if text.startswith("$") else posixpath.join(directory, text))
    return re.sub(r"/[^/]*[*?].*", "", path) or "/"


def _show(path: str) -> str:
    return path.removeprefix("/") if path.startswith(HOME) else path
