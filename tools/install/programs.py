"""``make programs``: installs the missing programs that tests need into the environment.

``--long`` adds those of ``make ci-long``; with names as arguments, only those programs count.
``postgresql`` is such a name too.

A program that can't be installed is no error: its tests are skipped.
"""

import contextlib
import functools
import subprocess
import sys
from collections.abc import Callable, Sequence
from datetime import date
from pathlib import Path
from typing import Final

from gorilla.storage.embedded_programs import EmbeddedPostgresError
from tools.install import InstallError, debian, say, write_wrapper_script
from tools.install.conda import CondaForge
from tools.install.postgresql import has_server, install_server
from tools.programs import PROGRAMS, PROGRAMS_DIRECTORY, find, missing, search_path

FAILURES_DIRECTORY: Final = PROGRAMS_DIRECTORY.with_name("failed")
"""A directory with a file for each package that failed to install, giving the date and the
reason."""

_POSTGRESQL: Final = "postgresql"
_CANNOT_RUN_EXIT_CODES: Final = (126, 127)
_TRIAL_TIMEOUT_S: Final = 300.0


def main(*only: str, is_long: bool = False) -> None:
    """Install what is missing for ``make ci``, or for ``make ci-long``, or of ``only``."""
    FAILURES_DIRECTORY.mkdir(parents=True, exist_ok=True)
    wanted: dict[str, list[str]] = {}
    for name in _find_missing(only) if only else missing(is_long=is_long):
        program = PROGRAMS[name]
        if program.needs_system_package:
            say(f"tests that need {name} are skipped (Debian: apt-get install {program.debian})")
        else:
            wanted.setdefault(program.conda or program.debian, []).append(name)
    with CondaForge(Path(sys.prefix)) as conda:
        no_data = PROGRAMS_DIRECTORY.with_name("no-data")
        with contextlib.suppress(EmbeddedPostgresError):  # the tests report it
            if (not only or _POSTGRESQL in only) and not has_server(no_data):
                _install_unless_failed_today(
                    _POSTGRESQL, functools.partial(install_server, no_data, conda)
                )
        for package, names in wanted.items():
            _install_unless_failed_today(
                package, functools.partial(_install, package, names, conda)
            )


def _find_missing(names: Sequence[str]) -> list[str]:
    """Return the missing programs among ``names``, apart from PostgreSQL."""
    known = [*PROGRAMS, _POSTGRESQL]
    if unknown := set(names) - set(known):
        sys.exit(f"unknown program {', '.join(sorted(unknown))}; choose from {', '.join(known)}")
    return [name for name in names if name in PROGRAMS and not find(name)]


def _install_unless_failed_today(package: str, install: Callable[[], None]) -> None:
    """Install a package, unless this has already failed today."""
    failure = FAILURES_DIRECTORY / package
    today = date.today().isoformat()  # noqa: DTZ011 - the user's day
    if not (failure.exists() and failure.read_text().startswith(today)):
        try:
            install()
        except (InstallError, OSError) as error:
            failure.write_text(f"{today}: {error}")
        else:
            failure.unlink(missing_ok=True)
            return
    say(f"{package} could not be installed on {failure.read_text()} (to try again: rm {failure})")


def _install(package: str, names: Sequence[str], conda: CondaForge) -> None:
    """Install a package in a directory of its own, and expose only the wanted programs."""
    target = PROGRAMS_DIRECTORY.with_name("packages") / package
    program = PROGRAMS[names[0]]
    if program.conda:
        say(f"installing {', '.join(names)} from conda-forge in {PROGRAMS_DIRECTORY}")
        conda.install(package, target)
    else:
        source = f"Debian {program.suite}'s" if program.suite else "this system's"
        say(f"unpacking {source} package {package} for {PROGRAMS_DIRECTORY}")
        debian.unpack(package, program.aliases or names, target, program.suite)
    absent = []
    for name in names:
        paths = (target / "bin" / one for one in (name, *PROGRAMS[name].aliases))
        (PROGRAMS_DIRECTORY / name).unlink(missing_ok=True)
        argument = PROGRAMS[name].version_argument
        if path := next((one for one in paths if _is_runnable(one, argument)), None):
            write_wrapper_script(PROGRAMS_DIRECTORY / name, path)
        else:
            absent.append(name)
    if absent:
        raise InstallError(f"it has no {' or '.join(absent)} that runs here")


def _is_runnable(path: Path, argument: str) -> bool:
    """Return whether a program can be executed, even if it rejects the argument."""
    try:
        ran = subprocess.run(  # noqa: S603 - what was just installed
            [path, argument],
            env={"PATH": f"{path.parent}:{search_path()}"},
            stdin=subprocess.DEVNULL,
            capture_output=True,
            timeout=_TRIAL_TIMEOUT_S,
            check=False,
        )
    except (OSError, subprocess.TimeoutExpired):
        return False
    return ran.returncode >= 0 and ran.returncode not in _CANNOT_RUN_EXIT_CODES


if __name__ == "__main__":
    main(*(name for name in sys.argv[1:] if name != "--long"), is_long="--long" in sys.argv)
