"""The package in ``clients/javascript``, as ``npm pack`` makes it, in Node.js against real nodes.

The cases are beside this file. Those of ``gorilla.test.mjs`` run one by one; the last kills a node.
"""

import json
import os
import re
import shutil
import subprocess
import tomllib
from importlib.resources import files
from pathlib import Path

import pytest

from tests.support import needs
from tests.support.cluster.local_cluster import free_ports
from tests.support.cluster.real_cluster import running_nodes
from tests.support.failure_texts import FAILURE_TEXTS
from tests.support.security.certificates import Certificates
from tests.support.selection import sized
from tests.support.tree import ROOT
from tools.javascript.__main__ import TOOLS, install

pytestmark = [pytest.mark.e2e, pytest.mark.needs("node", "npm"), pytest.mark.starts_first]

HERE = Path(__file__).parent
NAMES = re.findall(r'(?m)^test\("([^"]+)"', (HERE / "gorilla.test.mjs").read_text(encoding="utf-8"))
DEADLINE_S = 120


def run(*command: str | Path, timeout: float = DEADLINE_S, **options) -> str:
    ran = subprocess.run(
        command, capture_output=True, text=True, timeout=timeout, check=False, **options
    )
    assert ran.returncode == 0, ran.stdout + ran.stderr
    return ran.stdout


@pytest.fixture(scope="module")
def project(tmp_path_factory) -> Path:
    """A project with the cases, in which the package is installed."""
    directory = tmp_path_factory.mktemp("project")
    npm = (needs.program("npm"), "--offline", "--no-audit", f"--cache={directory / 'cache'}")
    (directory / "package.json").write_text("{}")
    packed = run(*npm, "pack", ROOT / "clients" / "javascript", cwd=directory).strip()
    run(*npm, "install", f"./{packed}", cwd=directory)
    for cases in HERE.glob("*.m[jt]s"):
        shutil.copy(cases, directory)
    return directory


@pytest.fixture(scope="module")
def environment(tmp_path_factory):
    with running_nodes(tmp_path_factory.mktemp("cluster")) as nodes:
        yield {
            "PATH": os.environ["PATH"],
            "NODES": ",".join(map(nodes.url, nodes.names)),
            "PIDS": ",".join(str(nodes.processes[name].pid) for name in nodes.names),
            "ROUNDS": str(sized(10, 125)),
            "DEAD": f"http://127.0.0.1:{free_ports(1)[0]}",
        }


def test_all_javascript_test_cases_are_discovered():
    assert len(NAMES) == len(set(NAMES)) == 18


def test_the_package_has_the_version_of_the_project():
    version = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["version"]
    package = (ROOT / "clients" / "javascript" / "package.json").read_text()

    assert f'"version": "{version.replace(".dev", "-dev.")}"' in package


def test_typescript_job_tests_compile_and_pass(project, environment):
    if not install():
        needs.lacks("TypeScript", "let npm reach its registry")
    modules = TOOLS / "node_modules"
    options = ("--strict", "--skipLibCheck", "--module", "node16", "--target", "es2022")
    types = ("--typeRoots", modules / "@types", "--types", "node")
    run(modules / ".bin" / "tsc", *options, *types, "jobs.test.mts", cwd=project)

    printed = run(needs.program("node"), project / "jobs.test.mjs", env=environment)

    assert re.search(r"^\S* ?pass 8$", printed, re.MULTILINE), printed


def test_javascript_client_tests_of_arguments_values_and_environment_pass(
    project, environment, tmp_path
):
    cert, key = Certificates(tmp_path).issue("node")
    variables = {**environment, "CERT": str(cert), "KEY": str(key), "LONG": sized("0", "1")}
    cases = project / "client.test.mjs"
    command = (needs.program("node"), "--expose-gc", "--test-force-exit", cases)

    printed = run(*command, env=variables, cwd=tmp_path)

    calls = sized("test|  it", "test|  it|longTest")
    count = len(re.findall(rf"(?m)^(?:{calls})\(", cases.read_text(encoding="utf-8")))
    assert re.search(rf"^\S* ?pass {count}$", printed, re.MULTILINE), printed


def test_javascript_tests_of_scheduled_jobs_pass(project, environment, tmp_path):
    guide, zones = ROOT / "docs" / "guides" / "javascript.md", files("tzdata") / "zoneinfo"
    texts = [
        [output if isinstance(output, str) else output.decode(errors="replace"), expected]
        for output, expected in FAILURE_TEXTS
    ]
    variables = {
        **environment,
        "GUIDE": str(guide),
        "ZONES": str(zones),
        "TEXTS": json.dumps(texts),
    }
    cases = project / "schedules.test.mjs"

    printed = run(needs.program("node"), "--test-force-exit", cases, env=variables, cwd=tmp_path)

    count = len(re.findall(r"(?m)^test\(", cases.read_text(encoding="utf-8")))
    assert re.search(rf"^\S* ?pass {count}$", printed, re.MULTILINE), printed


def test_javascript_tests_of_repeated_grants_copies_and_connections_pass(project, environment):
    cases = project / "holders.test.mjs"

    printed = run(needs.program("node"), "--test-force-exit", cases, env=environment)

    count = len(re.findall(r"(?m)^test\(", cases.read_text(encoding="utf-8")))
    assert re.search(rf"^\S* ?pass {count}$", printed, re.MULTILINE), printed


def test_javascript_tests_of_batches_pass(project, environment):
    cases = project / "batches.test.mjs"

    printed = run(needs.program("node"), "--test-force-exit", cases, env=environment)

    count = len(re.findall(r"(?m)^test\(", cases.read_text(encoding="utf-8")))
    assert re.search(rf"^\S* ?pass {count}$", printed, re.MULTILINE), printed


def test_javascript_tests_of_kept_and_unused_locks_pass(project, environment, tmp_path):
    certificates = Certificates(tmp_path)
    cert, key = certificates.issue("node", "localhost")
    other_cert, other_key = certificates.issue("other", "127.0.0.1", "other.invalid")
    paths = {"CERT": cert, "KEY": key, "OTHER_CERT": other_cert, "OTHER_KEY": other_key}
    variables = {**environment, **paths, "NODE_EXTRA_CA_CERTS": certificates.ca}
    cases = project / "liveness.test.mjs"

    command = (needs.program("node"), "--test-force-exit", cases)
    printed = run(*command, env=variables, timeout=3 * DEADLINE_S)  # the cases wait for 100 s

    count = len(re.findall(r"(?m)^test\(", cases.read_text(encoding="utf-8")))
    assert re.search(rf"^\S* ?pass {count}$", printed, re.MULTILINE), printed


def test_the_package_has_a_readme(project):
    assert (project / "node_modules" / "gorilla-lock" / "README.md").is_file()


@pytest.mark.parametrize("name", NAMES)
def test_each_javascript_test_case_passes_against_real_nodes(name: str, project, environment):
    only = ("--test-force-exit", "--test-name-pattern", f"^{re.escape(name)}$")

    printed = run(needs.program("node"), *only, project / "gorilla.test.mjs", env=environment)

    assert re.search(r"^\S* ?pass 1$", printed, re.MULTILINE), printed
