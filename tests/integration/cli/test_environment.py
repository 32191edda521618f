"""``gorilla run`` in an environment meant for its command: Python's and systemd's variables."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from gorilla.cli.failures import ExitCode
from tests.support.api.served import served_api
from tests.support.cli.invoking import DEAD
from tests.support.tree import ROOT

pytestmark = pytest.mark.integration

PROGRAM = Path(sys.executable).with_name("gorilla")
PRINT_PYTHON_VARIABLES = (
    "import os; print(os.environ.get('PYTHONPATH'), os.environ.get('PYTHONHOME'))"
)
BROKEN = "raise RuntimeError('this is of the job')"


@pytest.fixture(scope="module")
def url():
    with served_api() as served:
        yield served.url


def run_installed(url, *words, cwd=None, python=(PROGRAM,), **environment):
    """Run ``gorilla`` as it is installed, with nothing of this test's environment."""
    done = subprocess.run(
        [*python, *map(str, words)],
        env={"PATH": os.environ["PATH"], "HOME": "/nonexistent", "GORILLA_ENDPOINTS": url,
             **environment},
        cwd=cwd, capture_output=True, text=True, timeout=60, check=False,
    )  # fmt: skip
    return done.returncode, done.stdout, done.stderr


@pytest.fixture
def job(tmp_path):
    """A job's module directory, with modules that shadow those of Python and of Gorilla."""
    for name in ("secrets", "random", "signal", "typing"):
        (tmp_path / f"{name}.py").write_text(BROKEN)
    for name in ("yaml", "click", "msgspec"):
        (tmp_path / name).mkdir()
        (tmp_path / name / "__init__.py").write_text(BROKEN)
    return tmp_path


def test_jobs_pythonpath_does_not_shadow_gorillas_modules(url, job):
    command = [
        "run",
        "paths",
        "--no-wait",
        "--",
        sys.executable,
        "-S",
        "-c",
        PRINT_PYTHON_VARIABLES,
    ]

    assert run_installed(url, *command, PYTHONPATH=str(job)) == (0, f"{job} None\n", "")
    # An empty entry means the current directory.
    assert run_installed(url, *command, cwd=job, PYTHONPATH=":/nonexistent") == (
        0, ":/nonexistent None\n", "",
    )  # fmt: skip
    module = [sys.executable, "-m", "gorilla.cli"]
    assert run_installed(url, *command, cwd=job, python=module) == (0, "None None\n", "")


def test_gorilla_does_not_use_modules_preloaded_by_the_jobs_sitecustomize(url, job):
    for name in ("msgspec", "secrets"):
        (job / name / "__init__.py" if (job / name).is_dir() else job / f"{name}.py").write_text("")
    (job / "sitecustomize.py").write_text("import secrets, msgspec")

    ended = run_installed(url, "run", "site", "--no-wait", "--", "true", PYTHONPATH=str(job))

    assert ended == (0, "", "")


def test_foreign_pythonhome_is_passed_to_the_command_unchanged(url, tmp_path):
    home = tmp_path / "home"
    library = home / "lib" / f"python{sys.version_info.major}.{sys.version_info.minor}"
    library.parent.mkdir(parents=True)
    library.symlink_to(Path(os.__file__).parent)

    command = ["run", "homes", "--no-wait", "--", "sh", "-c", 'echo "$PYTHONHOME"']
    assert run_installed(url, *command, PYTHONHOME=str(home)) == (0, f"{home}\n", "")


def test_gorilla_works_if_it_is_found_only_through_pythonpath(url, tmp_path):
    """As after ``pip install --target``: the package and its dependencies are on PYTHONPATH."""
    packages = [Path(entry) for entry in sys.path if entry.endswith("site-packages")]
    environment = {"PYTHONPATH": os.pathsep.join(map(str, [ROOT, *packages]))}
    (tmp_path / "secrets.py").write_text(BROKEN)

    code, _, err = run_installed(
        url, "lock", "list", cwd=tmp_path, python=[sys.executable, "-S", "-m", "gorilla.cli"],
        **environment,
    )  # fmt: skip

    assert (code, err) == (0, "")


@pytest.mark.parametrize("how", ["import", "raise", "memory", "stderr", "reader"])
def test_internal_failure_exits_with_70_and_never_with_the_conflict_code(url, how):
    spoiled = {
        "import": "import sys; sys.modules['gorilla.cli.settings'] = None",
        "raise": "import gorilla.cli.app as app; app._report_failure = lambda *_, **__: 1 / 0",
        # One huge allocation: with no memory left at all, CPython 3.11 can spin while it unwinds.
        "memory": "import gorilla.cli.app as app; app.main = lambda: bytearray(1 << 60)",
        "stderr": "import os, sys; sys.modules['gorilla.cli.settings'] = None; os.close(2)",
        "reader": "import os, sys; sys.modules['gorilla.cli.settings'] = None; r, w = os.pipe();"
        "os.dup2(w, 2); os.close(w); os.close(r)",
    }[how]
    program = [sys.executable, "-c", f"{spoiled}\nfrom gorilla.cli.__main__ import main\nmain()"]

    code, out, err = run_installed(DEAD, "lock", "show", "x", "--deadline", "1", python=program)

    assert (code, out) == (ExitCode.SOFTWARE, ""), err
    assert how in {"stderr", "reader"} or err.startswith("gorilla: ")


def test_commands_exit_code_is_returned_if_the_caller_ignores_sigchld(url):
    ignoring = ["bash", "-c", 'trap "" CHLD; exec "$0" "$@"', str(PROGRAM)]

    assert run_installed(url, "run", "ignored", "--", "sh", "-c", "exit 5", python=ignoring) == (
        5,
        "",
        "",
    )


def test_systemd_socket_variables_are_rewritten_for_the_command(url):
    """systemd's variables name the target process, which ``exec`` has made ``gorilla`` here."""
    names = 'export LISTEN_FDS=1 LISTEN_PID=$$ WATCHDOG_PID=$$ LISTEN_PIDFDID=7; exec "$0" "$@"'
    shows = 'echo $((LISTEN_PID - $$)) $((WATCHDOG_PID - $$)) "$LISTEN_FDS" "$LISTEN_PIDFDID"'
    command = ["run", "sockets", "--no-wait", "--", "sh", "-c", shows]

    assert run_installed(url, *command, python=["sh", "-c", names, str(PROGRAM)]) == (
        0,
        "0 0 1 \n",
        "",
    )
    others = run_installed(url, *command[:-1], 'echo "$LISTEN_PID"', LISTEN_PID="1")
    assert others == (0, "1\n", "")
