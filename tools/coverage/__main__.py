"""Runs a command with every Python process measured, and reports even if the command fails.

    python -m tools.coverage make test-ci

Without a command, it repeats the report of the last run.
"""

import json
import os
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Final

import coverage

ROOT: Final = Path(__file__).parents[2]
DIRECTORY: Final = ROOT / "coverage-report"
_PER_PROCESS: Final = DIRECTORY / "processes"
_SETTINGS: Final = ROOT / "pyproject.toml"
_HOLES: Final = 20


def measure(command: list[str]) -> int:
    """Run the command, and return its exit status."""
    shutil.rmtree(DIRECTORY, ignore_errors=True)
    _PER_PROCESS.mkdir(parents=True)
    _PER_PROCESS.chmod(0o1777)  # some tests run programs as another user
    variables = {
        "COVERAGE_PROCESS_START": str(_SETTINGS),
        "COVERAGE_FILE": str(_PER_PROCESS / "data"),
        "PYTEST_TIMEOUT": "900",  # measured code is up to three times as slow
    }
    return subprocess.run(command, env=os.environ | variables, check=False).returncode  # noqa: S603


def report() -> str:
    """Combine the data, write the HTML report, and return the figures and the largest holes."""
    measurement = coverage.Coverage(data_file=DIRECTORY / "data", config_file=_SETTINGS)
    measurement.set_option("run:parallel", value=False)
    measurement.load()
    measurement.combine([str(_PER_PROCESS)])
    measurement.save()
    # Listing the files makes those count that no test imports.
    sources = [
        str(path)
        for pattern in measurement.config.run_include
        for path in Path(pattern).parent.rglob("*.py")
    ]
    measurement.json_report(sources, outfile=str(DIRECTORY / "report.json"))
    measurement.html_report(sources, directory=str(DIRECTORY))
    figures = json.loads((DIRECTORY / "report.json").read_text())
    files = {name: file["summary"] for name, file in figures["files"].items()}
    functions = {
        f"{name}: {function}": region["summary"]
        for name, file in figures["files"].items()
        for function, region in file["functions"].items()
        if function
    }
    totals = figures["totals"]
    return (
        f"{_list_holes('file', files)}\n{_list_holes('function', functions)}\n"
        f"Covered: {totals['percent_covered']:.1f} % of lines and branches "
        f"({totals['covered_lines']:,} of {totals['num_statements']:,} lines, "
        f"{totals['covered_branches']:,} of {totals['num_branches']:,} branches).\n"
        f"Every line: {DIRECTORY.name}/index.html\n"
    )


def _list_holes(subject: str, summaries: dict[str, dict[str, float]]) -> str:
    missed = {
        name: summary["missing_lines"] + summary["missing_branches"]
        for name, summary in summaries.items()
    }
    largest = sorted(missed, key=lambda name: -missed[name])[:_HOLES]
    return f"missed  covered  {subject}\n" + "".join(
        f"{missed[name]:6}  {summaries[name]['percent_covered']:5.0f} %  {name}\n"
        for name in largest
        if missed[name]
    )


if __name__ == "__main__":
    os.environ["COVERAGE_ROOT"] = str(ROOT)
    _status = measure(sys.argv[1:]) if sys.argv[1:] else 0
    sys.stdout.write(f"\n{report()}")
    if _status:
        sys.stderr.write("Tests have failed, so the figures may be too low.\n")
    sys.exit(_status)
