"""Tests with the lowest versions that pyproject.toml allows: ``make test-lowest``.

Each part gets a new environment, because the server raises some of the client's bounds.
"""

import os
import subprocess
import sys
import tempfile
from pathlib import Path

from tests.support.client.pythons import pinned
from tests.support.cluster.real_cluster import running_nodes
from tests.support.tree import ROOT
from tools.install.packages import UV, uv_environment

EXTRAS = {"client": ("async", "cli"), "server": ("server", "cli", "tracing", "embedded")}
TEST_PACKAGES = ("hypothesis", "pytest", "pytest-asyncio", "pytest-timeout")
SERVER_TESTS = (
    "tests/integration/api/http/test_plain_requests.py",  # aiohttp
    "tests/integration/api/http/test_broken_requests.py",
    "tests/integration/identity/test_issuers.py",  # PyJWT, with a weak RSA key
    "tests/integration/api/test_metrics.py",  # prometheus-client
    "tests/integration/storage/test_migrations.py",  # Alembic, SQLAlchemy, psycopg
    "tests/integration/storage/test_history.py",
    "tests/integration/storage/test_embedded.py",  # the wheel of PostgreSQL
    "tests/e2e/deploy/test_make_run.py",  # three nodes: uvloop, msgspec
    "tests/integration/consensus/test_peer_tls.py",  # cryptography
    "tests/e2e/daemon/test_tracing.py",  # OpenTelemetry
)
COMMANDS = (
    ("--help",),
    ("run", "lowest", "--", "true"),
    ("cluster", "status"),
    ("cluster", "status", "-o", "yaml"),
)
OLDEST_PYTEST = "pytest==6.2.5"
"""The plugin is loaded into every pytest beside the client."""
PLUGIN_TEST = "def test_plugin(request): assert request.config.pluginmanager.has_plugin('gorilla')"
STEP_S_MAX = 1800.0


def main(*parts: str) -> int:
    if unknown := set(parts) - EXTRAS.keys():
        sys.exit(f"there is no part {', '.join(unknown)}; the parts are {' and '.join(EXTRAS)}")
    failed = []
    for part in parts or EXTRAS:
        print(f"== the lowest versions of the {part}", flush=True)
        with tempfile.TemporaryDirectory(prefix="gorilla-lowest-") as name:
            directory = Path(name)
            directory.chmod(0o755)  # for PostgreSQL's account
            try:
                python = environment_with(EXTRAS[part], directory)
                (try_client if part == "client" else try_server)(python, directory)
            except subprocess.CalledProcessError as error:
                failed.append(part)
                print(f"the {part} failed: {error}", file=sys.stderr)
    return 1 if failed else 0


def environment_with(extras: tuple[str, ...], directory: Path) -> Path:
    python = directory / "venv" / "bin" / "python"
    run(sys.executable, "-m", "venv", "--without-pip", directory / "venv")
    # An old version without a wheel for this Python would need a compiler.
    lowest = ("--resolution=lowest-direct", "--only-binary=:all:", "--no-binary=pysyncobj")
    install(python, *lowest, "-r", "pyproject.toml", *(f"--extra={one}" for one in extras))
    install(python, "--quiet", "--no-deps", "--editable", ROOT)
    return python


def try_client(python: Path, directory: Path) -> None:
    """Both clients and the command line, with none of the server's packages, on three nodes."""
    install(python, "--quiet", OLDEST_PYTEST)
    (directory / "test_plugin.py").write_text(PLUGIN_TEST)
    run(python, "-m", "pytest", "-q", "-c", os.devnull, "--rootdir", directory, directory)
    with running_nodes(directory) as nodes:
        urls = [nodes.url(name) for name in nodes.names]
        run(python, "-I", ROOT / "tests" / "support" / "client" / "smoke.py", *urls)
        for command in COMMANDS:
            run(python.with_name("gorilla"), *command, GORILLA_ENDPOINTS=",".join(urls))


def try_server(python: Path, directory: Path) -> None:
    install(python, "--quiet", *(pin for pin in pinned() if pin.split("=")[0] in TEST_PACKAGES))
    run(python, "-m", "pytest", "-q", "--progress", "-p", "no:cacheprovider", *SERVER_TESTS)


def install(python: Path, *arguments: str | Path) -> None:
    run(UV, "pip", "install", "--python", python, *arguments, **(uv_environment() or {}))


def run(*command: str | Path, **variables: str) -> None:
    subprocess.run(command, cwd=ROOT, env=os.environ | variables, timeout=STEP_S_MAX, check=True)


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
