"""The Makefile's targets, as a new user runs them, with a fake virtual environment."""

import os
import re
import shutil
import signal
import subprocess
import sys

import pytest

from tests.support.tree import ROOT

DEADLINE_S = 30

GORILLAD = """#!{python}
import signal, sys
signal.pthread_sigmask(signal.SIG_BLOCK, {{signal.SIGTERM}})
print("gorillad", *sys.argv[1:], flush=True)
if sys.argv[1] == "up":
    signal.sigwait({{signal.SIGTERM}})
    print("stopped in order", flush=True)
"""
PYTHON = '#!/bin/sh\necho "$* [${PYTHONDONTWRITEBYTECODE:-}]" >> python.log\n'


@pytest.fixture
def tree(tmp_path):
    """A checkout with an environment whose ``gorillad`` only prints its arguments."""
    shutil.copy(ROOT / "Makefile", tmp_path)
    shutil.copytree(ROOT / "deploy", tmp_path / "deploy")
    shutil.copytree(ROOT / "tools" / "install", tmp_path / "tools" / "install")
    shutil.copy(ROOT / "pyproject.toml", tmp_path)
    program = tmp_path / ".venv" / "bin" / "gorillad"
    program.parent.mkdir(parents=True)
    program.write_text(GORILLAD.format(python=sys.executable))
    program.chmod(0o755)
    program.with_name("python").write_text(PYTHON)
    program.with_name("python").chmod(0o755)
    (tmp_path / ".venv" / ".installed").touch()
    (tmp_path / ".venv" / ".installed-runtime").touch()
    return tmp_path


def make(tree, *targets, **variables):
    return subprocess.run(
        ["make", *targets],
        cwd=tree,
        env=plain_environment(**variables),
        capture_output=True,
        text=True,
        timeout=DEADLINE_S,
        check=False,
    )


def plain_environment(**changes):
    """Return the environment without the variables of an enclosing make."""
    inherited = {"MAKEFLAGS", "MAKELEVEL", "MFLAGS", "LONG"}
    kept = {k: v for k, v in os.environ.items() if k not in inherited}
    return {**kept, **changes}


def test_make_without_a_target_lists_the_main_targets(tree):
    listed = re.findall(r"(?m)^  make (\S+) +\S", make(tree).stdout)

    assert listed == ["run", "test", "ci", "check", "clean", "help"]


def test_make_help_describes_every_target(tree):
    targets = re.findall(r"(?m)^\.PHONY: (\S+)$", (ROOT / "Makefile").read_text())

    listed = make(tree, "help").stdout

    assert {"run", "ci", "deps", "migrate", "check", "clean"} <= set(targets)
    for target in targets:
        assert re.search(rf"(?m)^  make {re.escape(target)} +\S", listed), target


def test_make_help_begins_with_the_few_targets_that_people_need(tree):
    first_group = make(tree, "help").stdout.strip().partition("\n\n")[0]

    listed = re.findall(r"(?m)^  make (\S+)", first_group)

    assert (len(listed), listed[:4]) == (11, ["run", "test", "check", "ci"])


def test_make_ci_runs_make_test_and_then_all_other_tests(tree):
    parts = make(tree, "--dry-run", "ci").stdout.partition("tools.parts")[2].split()

    commands = make(tree, "--dry-run", *parts).stdout

    assert "test" in parts
    assert re.findall(r"pytest -q .* -n \d+ (.*)", commands) == [
        "tests --part basic",
        "tests --part rest",
    ]


def test_make_test_installs_no_program_but_postgresql(tree):
    commands = make(tree, "--dry-run", "test").stdout

    assert re.findall(r"tools\.install.*", commands) == ["tools.install.programs postgresql"]


def test_every_test_file_belongs_to_exactly_one_subject(tree):
    subjects = ("ci-unit", "ci-cluster", "ci-clients", "ci-operations")
    commands = make(tree, "--dry-run", *subjects).stdout.splitlines()
    files = {path.relative_to(ROOT) for path in (ROOT / "tests").rglob("test_*.py")}

    def list_files(command, prefix):
        paths = re.findall(rf"(?<= {prefix})tests\S*", command)
        assert all((ROOT / path).exists() for path in paths)
        return {file for file in files if any(map(file.is_relative_to, paths))}

    selections = [list_files(one, "") - list_files(one, "--ignore=") for one in commands]

    assert sorted(file for selection in selections for file in selection) == sorted(files)


def test_every_module_that_the_makefile_runs_exists():
    modules = re.findall(r"python -m ([\w.]+)", (ROOT / "Makefile").read_text())

    assert len(modules) >= 5
    for module in modules:
        path = ROOT.joinpath(*module.split("."))
        assert path.with_suffix(".py").is_file() or (path / "__main__.py").is_file(), module


def test_make_deps_does_nothing_when_the_environment_is_current(tree):
    again = make(tree, "deps")

    assert (again.returncode, again.stdout, again.stderr) == (0, "", "")


def test_make_deps_reinstalls_when_the_lock_file_has_changed(tree):
    stamp = tree / ".venv" / ".installed"
    os.utime(stamp, (1, 1))

    tried = make(tree, "--dry-run", "deps")

    assert "deploy/deps.sh .venv deploy/lock/dev.txt" in tried.stdout


@pytest.mark.parametrize("target", ["run", "migrate"])
def test_run_and_migrate_install_only_the_runtime_dependencies(tree, target):
    shutil.rmtree(tree / ".venv")

    told = make(tree, "--dry-run", target).stdout

    assert re.findall(r"deploy/lock/\S+", told) == ["deploy/lock/runtime.txt"]


def test_make_migrate_runs_the_postgresql_installer_with_the_config_and_env_files(tree):
    (tree / ".env").touch()

    make(tree, "migrate", "CONFIG=other.toml", PYTHONDONTWRITEBYTECODE="1")

    assert (tree / "python.log").read_text() == (
        "-m tools.install.postgresql --config other.toml --env-file .env []\n"
    )


@pytest.mark.parametrize("target", ["ci", "ci-long", "test-integration", "test-e2e", "test-chaos"])
def test_make_installs_external_programs_before_any_other_step(tree, target):
    told = make(tree, "--dry-run", target).stdout

    more = " --long" if target == "ci-long" else ""
    assert told.splitlines()[:2] == [":", f".venv/bin/python -m tools.install.programs{more}"]


def test_make_run_uses_the_example_config_and_omits_a_missing_env_file(tree):
    told = make(tree, "--dry-run", "run").stdout

    assert told.splitlines()[-1].split() == [
        ".venv/bin/gorillad",
        "up",
        "--config",
        "cluster.example.toml",
    ]


def test_migrate_reads_the_env_file_when_there_is_one(tree):
    (tree / ".env").touch()

    told = make(tree, "migrate").stdout

    assert told == "gorillad migrate --config cluster.example.toml --env-file .env\n"


def test_sigterm_to_make_run_stops_the_cluster_gracefully(tree):
    with subprocess.Popen(
        ["make", "run"],
        cwd=tree,
        env=plain_environment(),
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    ) as running:
        assert running.stdout is not None
        assert running.stdout.readline().startswith("gorillad up")

        running.send_signal(signal.SIGTERM)

        told, _ = running.communicate(timeout=DEADLINE_S)
    assert told == "stopped in order\n"


def write_python(directory, *, is_new=True, has_venv=True, is_optimised=False):
    """Write a fake ``python3`` that handles only the preliminary checks of ``deploy/deps.sh``."""
    directory.mkdir()
    (directory / "python3").write_text(
        f'#!/bin/sh\ncase "$2" in *version_info*) exit {int(not is_new)};; '
        f"*ensurepip*) exit {int(not has_venv)};; "
        f"*optimizations*) exit {int(not is_optimised)};; esac\nexit 9\n"
    )
    (directory / "python3").chmod(0o755)
    return directory


def run_deps(directory, *path, **variables):
    return subprocess.run(
        [ROOT / "deploy" / "deps.sh", directory / ".venv", ROOT / "deploy" / "lock" / "dev.txt"],
        env={"PATH": ":".join(map(str, path)), **variables},
        cwd=directory,
        capture_output=True,
        text=True,
        timeout=DEADLINE_S,
        check=False,
    )


@pytest.mark.parametrize(
    ("is_new", "has_venv", "expected"),
    [
        (False, True, "Gorilla needs Python 3.11 or later"),
        (True, False, "has no venv module (Debian: apt-get install python3-venv)"),
    ],
)
def test_unsuitable_python_is_reported_with_what_to_install(tmp_path, is_new, has_venv, expected):
    tried = run_deps(tmp_path, write_python(tmp_path / "bin", is_new=is_new, has_venv=has_venv))

    assert tried.returncode == 1
    assert expected in tried.stderr
    assert not (tmp_path / ".venv").exists()


def test_an_optimised_python_is_preferred_unless_it_is_unusable_or_another_is_given(tmp_path):
    bare = write_python(tmp_path / "bare", has_venv=False, is_optimised=True)
    old = write_python(tmp_path / "old", is_new=False, is_optimised=True)
    plain = write_python(tmp_path / "plain build")
    fast = write_python(tmp_path / "fast", is_optimised=True)

    assert f"({fast}/python3)" in run_deps(tmp_path, bare, old, plain, fast).stdout
    assert f"({plain}/python3)" in run_deps(tmp_path, bare, old, plain).stdout
    assert f"({plain}/python3)" in run_deps(tmp_path, fast, PYTHON=f"{plain}/python3").stdout


def ci_with(directory, *programs):
    """Run ``.ci/run`` without apt-get, and with a ``make`` that only prints its arguments."""
    (directory / "dirname").symlink_to(shutil.which("dirname"))
    scripts = {
        "python3": f'exec {sys.executable} -S "$@"',  # -S: without this environment's programs
        "make": 'echo make "$@" strict=$GORILLA_TEST_STRICT',
        **dict.fromkeys(programs, ""),
    }
    for name, script in scripts.items():
        (directory / name).write_text(f"#!/bin/sh\n{script}\n")
        (directory / name).chmod(0o755)
    return subprocess.run(
        ["/bin/sh", ROOT / ".ci" / "run"],
        env={"PATH": str(directory), "PYTHON": "python3"},
        capture_output=True,
        text=True,
        timeout=DEADLINE_S,
        check=False,
    )


def test_ci_lists_the_missing_packages_when_there_is_no_apt_get(tmp_path):
    tried = ci_with(tmp_path)

    assert tried.returncode == 1
    assert tried.stderr.endswith("no apt-get here to install them: chromium\n")


def test_ci_leaves_all_programs_but_the_browser_to_make_and_runs_it_in_strict_mode(tmp_path):
    tried = ci_with(tmp_path, "chromium")

    assert tried.stdout == "make ci strict=1\n"
