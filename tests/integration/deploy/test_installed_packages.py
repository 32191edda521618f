"""The installed wheel: what each extra provides, and the error message if one is missing."""

import asyncio
import shlex
import subprocess
from dataclasses import dataclass
from pathlib import Path
from zipfile import ZipFile

import pytest

from tests.support.api.server import NODE_NAME, running_api
from tests.support.cluster.local_cluster import LocalCluster
from tests.support.deploy.installing import (
    built_wheel,
    declared,
    environment_with,
    requirement_name,
)
from tests.support.storage.postgres import reachable_directory
from tests.support.tree import ROOT

pytestmark = pytest.mark.integration

RUN_S_MAX = 120.0

LOCK = """
from gorilla.client import Client, LockHeld

with Client() as client, client.lock("installed", timeout=10) as held:
    assert held.remaining() > 5
    try:
        client.lock("installed", owner="another", timeout=10).acquire()
    except LockHeld as refused:
        assert refused.holder.owner == held.owner
        print(held.resource, held.fencing_token)
"""

LOCK_ASYNC = """
import asyncio

from gorilla.client import AsyncClient


async def main():
    async with AsyncClient() as client, client.lock("installed", timeout=10) as held:
        print(held.resource, held.fencing_token)


asyncio.run(main())
"""


@dataclass(frozen=True)
class VirtualEnvironment:
    """A virtual environment that has nothing but what was installed into it."""

    programs: Path

    def run(self, program: str, *arguments: str, **environment: str) -> tuple[int, str, str]:
        ran = subprocess.run(
            [self.programs / program, *arguments],
            env={"PATH": "/usr/bin:/bin", "HOME": "/nonexistent", **environment},
            cwd=self.programs.parent,
            capture_output=True,
            text=True,
            timeout=RUN_S_MAX,
            check=False,
        )
        return ran.returncode, ran.stdout, ran.stderr

    async def ask(self, program: str, *arguments: str) -> tuple[int, str, str]:
        """Run a program with a node as its endpoint."""
        async with running_api() as api:
            endpoint = {"GORILLA_ENDPOINTS": api.base_url}
            return await asyncio.to_thread(self.run, program, *arguments, **endpoint)


def suggested_packages(message: str, installed: VirtualEnvironment) -> set[str]:
    """Return the packages that the command at the end of a message installs into ``installed``."""
    installer, _, requirements = message.rpartition(" install ")
    assert str(installed.programs / "python") in installer
    return {requirement_name(one) for one in shlex.split(requirements)}


@pytest.fixture(scope="module")
def wheel(tmp_path_factory) -> Path:
    return built_wheel(tmp_path_factory.mktemp("wheel"))


@pytest.fixture(scope="module")
def client_alone(wheel: Path, tmp_path_factory) -> VirtualEnvironment:
    return VirtualEnvironment(environment_with(wheel, tmp_path_factory.mktemp("alone") / "venv"))


@pytest.fixture(scope="module")
def command_line(wheel: Path, tmp_path_factory) -> VirtualEnvironment:
    return VirtualEnvironment(
        environment_with(wheel, tmp_path_factory.mktemp("cli") / "venv", "cli")
    )


async def test_client_without_extras_acquires_locks_with_only_three_packages(
    client_alone: VirtualEnvironment,
):
    packages = client_alone.run(
        "python", "-c",
        "from importlib.metadata import distributions\n"
        "print(*sorted(one.name for one in distributions()))",
    )  # fmt: skip

    assert packages[1].split() == ["gorilla-lock", "msgspec", "typing_extensions"]
    assert await client_alone.ask("python", "-c", LOCK) == (0, "installed 1\n", "")


def test_importing_async_client_without_its_extra_names_the_missing_packages(
    client_alone: VirtualEnvironment,
):
    code, _, err = client_alone.run("python", "-c", "from gorilla.client import AsyncClient")

    assert code == 1
    said = err.splitlines()[-1]
    assert said.startswith("ModuleNotFoundError: AsyncClient needs aiohttp: ")
    assert suggested_packages(said, client_alone) == declared("async")


@pytest.mark.parametrize(
    ("program", "arguments", "extra", "package"),
    [
        ("gorilla", ("lock", "list"), "cli", "click"),
        ("gorilla", ("--version",), "cli", "click"),
        ("gorillad", ("version",), "server", "aiohttp"),
    ],
)
def test_a_program_without_its_extra_says_in_one_sentence_what_to_install(
    client_alone: VirtualEnvironment,
    program: str,
    arguments: tuple[str, ...],
    extra: str,
    package: str,
):
    code, out, err = client_alone.run(program, *arguments)

    assert (code, out, err.count("\n")) == (2, "", 1)
    assert err.startswith(f"{program}: {package} is not installed: ")
    assert suggested_packages(err, client_alone) == declared(extra)


async def test_async_client_works_with_the_async_extra(wheel: Path, tmp_path: Path):
    installed = VirtualEnvironment(environment_with(wheel, tmp_path / "venv", "async"))

    assert await installed.ask("python", "-c", LOCK_ASYNC) == (0, "installed 1\n", "")


async def test_the_command_line_runs_with_the_cli_extra_alone(command_line: VirtualEnvironment):
    code, out, err = await command_line.ask(
        "gorilla", "run", "installed", "--no-wait", "--", "sh", "-c", "echo $GORILLA_FENCING_TOKEN"
    )

    assert (code, out, err) == (0, "1\n", "")


@pytest.mark.parametrize("form", ["table", "json", "yaml"])
async def test_every_output_format_works_with_only_the_cli_extra(
    command_line: VirtualEnvironment, form: str
):
    code, out, err = await command_line.ask("gorilla", "cluster", "status", "-o", form)

    assert (code, err) == (0, "")
    assert NODE_NAME in out


@pytest.fixture(scope="module")
def server(wheel: Path, tmp_path_factory) -> VirtualEnvironment:
    place = tmp_path_factory.mktemp("server") / "venv"
    return VirtualEnvironment(environment_with(wheel, place, "async", "server", "cli"))


@pytest.mark.parametrize(
    ("what", "path"),
    [
        ("cluster", "cluster.example.toml"),
        ("env", ".env.example"),
        ("service", "deploy/gorillad.service"),
        ("haproxy", "deploy/haproxy.cfg"),
        ("nginx", "deploy/nginx.conf"),
        ("alerts", "deploy/prometheus/alerts.yaml"),
        ("dashboard", "deploy/grafana/gorilla.json"),
    ],
)
def test_installed_gorillad_prints_every_example_file(
    server: VirtualEnvironment, what: str, path: str
):
    text = (ROOT / path).read_text(encoding="utf-8")

    assert server.run("gorillad", "example-config", what) == (0, text, "")


def test_an_installed_node_is_configured_without_the_source_tree(
    server: VirtualEnvironment, tmp_path: Path
):
    config = tmp_path / "cluster.toml"
    config.write_text(server.run("gorillad", "example-config")[1], encoding="utf-8")

    code, out, err = server.run("gorillad", "check-config", "--config", str(config))

    assert (code, err) == (0, "")
    assert "3 members: n1, n2, n3" in out


def test_installed_nodes_run_a_job_without_a_config_file_or_the_source_tree(
    server: VirtualEnvironment,
):
    with reachable_directory() as directory:
        cluster = LocalCluster(directory, is_configured=False)
        cluster.program = [server.programs / "gorillad"]
        del cluster.environment["PYTHONPATH"]
        try:
            cluster.start()
            endpoints = cluster.wait_for("export GORILLA_ENDPOINTS=").partition("=")[2]
            job = server.run(
                "gorilla", "run", "a", "--", "echo", "ran", GORILLA_ENDPOINTS=endpoints
            )
        finally:
            code = cluster.stop()

    assert (job, code) == ((0, "ran\n", ""), 0), cluster.told()
    assert "configuration: built in" in cluster.told()


def test_check_config_names_the_missing_tracing_extra(server: VirtualEnvironment):
    example = str(ROOT / "cluster.example.toml")
    collector = {"OTEL_EXPORTER_OTLP_ENDPOINT": "http://127.0.0.1:4318"}

    code, out, err = server.run("gorillad", "check-config", "--config", example, **collector)

    assert (code, err) == (0, "")
    [note] = [line for line in out.splitlines() if "none are sent: " in line]
    assert suggested_packages(note, server) == declared("tracing")


@pytest.mark.parametrize("page", ["man1/gorilla.1", "man8/gorillad.8"])
def test_man_pages_are_installed_under_share_man(server: VirtualEnvironment, page: str):
    installed = server.programs.parent / "share" / "man" / page

    assert installed.read_bytes() == (ROOT / "docs" / "man" / Path(page).name).read_bytes()


def test_init_rebuilds_the_installed_wheel_and_fails_if_an_installed_file_was_modified(
    wheel, tmp_path
):
    server = VirtualEnvironment(environment_with(wheel, tmp_path / "venv", "server"))

    code, _, err = server.run("gorillad", "init", "n1=10.0.0.1", f"--directory={tmp_path}/first")

    assert code == 0, err
    with ZipFile(wheel) as built, ZipFile(tmp_path / "first/n1" / wheel.name) as repacked:
        assert sorted(repacked.namelist()) == sorted(built.namelist())
        different = [name for name in built.namelist() if built.read(name) != repacked.read(name)]
    assert [Path(name).name for name in different] == ["RECORD"]

    [changed] = tmp_path.glob("venv/**/gorilla/text/shell.py")
    changed.write_text(f"{changed.read_text()}# changed\n")
    code, _, err = server.run("gorillad", "init", "n1=10.0.0.1", f"--directory={tmp_path}/second")
    assert (code, (tmp_path / "second").exists()) == (1, False)
    assert "shell.py is not as it was installed" in err
