"""The rules about jobs that rely on running on the same machine."""

import posixpath
import re
from collections import defaultdict
from collections.abc import Iterator, Sequence
from itertools import pairwise
from typing import Final, NamedTuple

from gorilla.cli.crontab.converting.converted_lines import HOME, ConvertedLine
from gorilla.cli.crontab.findings import DoubtKind, Finding
from gorilla.cli.crontab.reading.job_names import TASK_RUNNERS, make_stem
from gorilla.cli.crontab.reading.programs import SETUP_PROGRAMS, unwrap_programs
from gorilla.cli.crontab.reading.shell_words import SimpleCommand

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
    uses = [use for job in jobs for use in _list_uses(job)]
    writers: dict[str, dict[int, _Use]] = defaultdict(dict)
    readers: dict[str, dict[str, _Use]] = defaultdict(dict)
    for use in uses:
        for path in (use.path, posixpath.dirname(use.path)) if use.is_written else ():
            writers[path].setdefault(use.job.line.number, use)
    for use in uses:
        if use.is_written or re.fullmatch(_COMMON_DIRECTORY_PATTERN, use.path):
            continue
        earlier = (one for one in readers[use.path].values() if one.program != use.program)
        partners = (one for group in (writers[use.path].values(), earlier) for one in group)
        if other := next((one for one in partners if one.job is not use.job), None):
            why = (
                f"it shares {_show(use.path)} with line {other.job.line.number}, which may have "
                "run on another machine. Join the two commands with && in one line, unless all "
                "machines share that storage"
            )
            yield use.job.build_doubt(DoubtKind.SHARED_PATH, why)
        readers[use.path].setdefault(use.program, use)


def _list_locks(job: ConvertedLine) -> set[str]:
    """Return the job's name, and its locks from ``--and``."""
    words = [part for word in job.invocation.arguments for part in word.text.split("=", 1)]
    return {job.name, *(value for option, value in pairwise(words) if option == "--and")}


def _list_commands(job: ConvertedLine) -> Iterator[tuple[SimpleCommand, str]]:
    """Yield each command of the job, with its working directory."""
    directory = HOME
    inner = (command for one in job.list_inner_jobs() for command in one.work.commands)
    for command in (*job.invocation.before, *_list_log_redirections(job), *inner):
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
        for program, *words in unwrap_programs(command.arguments):
            if re.fullmatch(r"(?:.*/)?(?:flock|setlock|lckdo|lockf|lockrun)", program.text):
                texts = (word.text.removeprefix("--lockfile=") for word in words)
                file = next((one for one in texts if not re.fullmatch(r"-.*|[\d.]+", one)), "")
                # `( flock 9; job ) 9> FILE` names the file in a redirection.
                yield from [_resolve(directory, file)] if file else ()
        for operator, target in command.redirections:
            if re.fullmatch(r"(?:[3-9]|\d\d+)>>?", operator):
                yield _resolve(directory, target.text)


def _list_uses(job: ConvertedLine) -> Iterator[_Use]:
    locks = set(_list_lock_files(job))
    for command, directory in _list_commands(job):
        program, named = _list_named_paths(command)
        redirected = [
            (target.text, operator != "<")
            for operator, target in command.redirections
            if operator in {"<", ">", ">>", "1>", "1>>"}
        ]
        for text, is_written in (*named, *redirected):
            path = _resolve(directory, text)
            if path not in locks and not re.fullmatch(_CODE_OR_SETTING_PATTERN, path):
                yield _Use(job, path, program, is_written)


def _list_named_paths(command: SimpleCommand) -> tuple[str, list[tuple[str, bool]]]:
    """Return the command's program or script, and each path that it names, and may write."""
    if command.program in SETUP_PROGRAMS | {"echo", "mkdir", "printf"}:
        return "", []
    *_, words = unwrap_programs(command.arguments)
    program, *texts = (word.text for word in words)
    if re.fullmatch(_INTERPRETER_PATTERN, posixpath.basename(program)):
        at = next((at for at, text in enumerate(texts) if not text.startswith("-")), len(texts))
        program, texts = "".join(texts[at : at + 1]), texts[at + 1 :]
    parts = [part for text in texts for part in re.split(r"(?<=[\w-])=", text, maxsplit=1)]
    return program, [
        (text, re.fullmatch(_OUTPUT_OPTION_PATTERN, option) is not None)
        for option, text in pairwise(["", *parts])
        if _is_data_path(text) and not re.fullmatch(_SETTING_OPTION_PATTERN, option)
    ]


def _is_data_path(text: str) -> bool:
    is_path = re.match(r"/|\.\.?/|\$\{?\w+\}?/|[\w.-]+/(?:\S*\.\w+)?$", text)
    is_runner = posixpath.basename(text) in TASK_RUNNERS
    return bool(is_path or re.fullmatch(_FILE_NAME_PATTERN, text)) and not is_runner


def _resolve(directory: str, text: str) -> str:
    """Return an absolute path; for a pattern such as ``a/*.gz``, that of its directory."""
    path = posixpath.normpath(text if text.startswith("$") else posixpath.join(directory, text))
    return re.sub(r"/[^/]*[*?].*", "", path) or "/"


def _show(path: str) -> str:
    return path.removeprefix("/") if path.startswith(HOME) else path
