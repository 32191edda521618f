"""The Go client in ``clients/go``: its format, its own tests, and the programs of its pages."""

import asyncio
import contextlib
import hashlib
import http.server
import json
import os
import secrets
import shutil
import socket
import ssl
import subprocess
import sys
import threading
from collections.abc import Iterator
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from http import HTTPStatus
from pathlib import Path
from zoneinfo import ZoneInfo

import pytest

from gorilla.domain.holders import machine_of
from tests.support import go
from tests.support.cluster.nodes import Nodes
from tests.support.cluster.real_cluster import call, running_nodes
from tests.support.docs.page_runs import follow
from tests.support.docs.pages import Block, blocks_of
from tests.support.failure_texts import FAILURE_TEXTS
from tests.support.releases.builds import released_build
from tests.support.security.certificates import Certificates
from tests.support.tree import ROOT

pytestmark = [pytest.mark.e2e, pytest.mark.needs("go")]

DRIVER_SOURCES = sorted(ROOT.glob("tests/support/conformance/drivers/*.go"))
BENCHMARK = ROOT / "benchmarks/languages"
SHIPPED = "shipping with fencing token"


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    go.compile_standard_library()
    with running_nodes(tmp_path_factory.mktemp("cluster"), count=1) as nodes:
        yield nodes.url("n1")


@pytest.fixture(scope="module")
def program(tmp_path_factory) -> Path:
    """The first program of the guide."""
    directory = tmp_path_factory.mktemp("program")
    (directory / "main.go").write_text(blocks_of("guides/go", "go")[0].code)
    return go.build(directory / "main.go", directory / "program")


def run(*command: str | Path, **variables: str | Path) -> str:
    environment = {"PATH": os.environ["PATH"], **go.RACE_SETTINGS, **variables}
    ran = subprocess.run(
        command, env=environment, capture_output=True, text=True, timeout=120, check=False
    )
    return ran.stdout + ran.stderr


@contextlib.contextmanager
def started(nodes: Nodes) -> Iterator[None]:
    with contextlib.closing(nodes):
        nodes.start()
        asyncio.run(nodes.until_ready())
        yield


def test_go_sources_are_formatted():
    gofmt = Path(go.run("env", "GOROOT").strip(), "bin", "gofmt")

    assert run(gofmt, "-d", go.CLIENT, *DRIVER_SOURCES, BENCHMARK) == ""


def test_go_vet_accepts_the_client_and_the_programs():
    go.compile_standard_library()

    go.run("vet", ".")
    go.run("vet", *DRIVER_SOURCES)
    go.run("vet", BENCHMARK / "load.go", BENCHMARK / "on_gorilla.go")


def test_go_client_depends_only_on_the_standard_library():
    assert go.run("list", "-m", "all").split() == [go.MODULE]


@pytest.mark.needs("cc")  # for the race detector
def test_go_tests_and_examples_pass_under_the_race_detector(node):
    texts = [
        [output.encode(errors="surrogateescape") if isinstance(output, str) else output, expected]
        for output, expected in FAILURE_TEXTS
    ]
    cases = [[output.decode(errors="replace"), expected] for output, expected in texts]
    variables = {"GORILLA_TEST_NODE": node, "GORILLA_TEST_FAILURE_TEXTS": json.dumps(cases)}
    # Go's own timeout must come first, because only it names the test that hangs.
    flags = ["-race", "-vet=off", "-count=1", "-parallel=32", f"-timeout={go.DEADLINE_S // 2}s"]

    printed = go.run("test", *flags, "-v", env=variables)

    assert "--- PASS: Example_scheduledJob" in printed
    assert "--- SKIP" not in printed


def first_steps() -> list[Block]:
    """Return the guide's two ways to add the module, its first program, and its command."""
    return [one for one in blocks_of("guides/go", "sh", "go") if one.file or one.language == "sh"]


def test_a_module_with_a_copy_of_the_client_takes_a_lock_as_the_guide_says(node, tmp_path):
    go.run("mod", "init", "shop", cwd=tmp_path)
    _, *blocks = first_steps()

    follow(blocks, {**go.settings(), "CHECKOUT": str(ROOT), "GORILLA_ENDPOINTS": node}, tmp_path)


@pytest.mark.needs("git")
def test_a_module_gets_the_client_from_a_git_server_as_the_guide_says(node, tmp_path):
    """Git takes a directory for the server, and may use no other protocol."""
    repository, shop = tmp_path / "gorilla", tmp_path / "shop"
    shutil.copytree(go.CLIENT, repository / "clients" / "go")
    shop.mkdir()
    (shop / ".gitconfig").write_text(
        f'[url "file://{tmp_path}/"]\ninsteadOf = https://git.invalid/team/\n'
        '[protocol]\nallow = never\n[protocol "file"]\nallow = always\n'
        "[user]\nname = Anna\nemail = anna@git.invalid\n"
    )
    for arguments in (["init"], ["add", "."], ["commit", "-m", "Add the client"]):
        run("git", "-C", repository, *arguments, HOME=shop)
    commit = run("git", "-C", repository, "rev-parse", "HEAD").strip()
    go.run("mod", "init", "shop", cwd=shop)
    fetch, _, *blocks = first_steps()
    commands = fetch.code.replace("HOST", "git.invalid/team").replace("COMMIT", commit)
    fetch = replace(fetch, code=commands, output="go: downloading git.invalid/team/gorilla.git/…")
    settings = go.settings() | {"GOPATH": str(tmp_path / "path"), "GORILLA_ENDPOINTS": node}
    settings["GOFLAGS"] += " -modcacherw"  # so that pytest can delete it

    follow([fetch, *blocks], settings, shop)


def test_the_guide_shows_the_leader_election_that_the_examples_run():
    first, _, *rest = blocks_of("guides/go", "go")[1].code.splitlines()
    examples = (go.CLIENT / "example_test.go").read_text()

    assert f"\t{first}\n" in examples
    assert "".join(f"\t{line}\n" for line in rest) in examples


def test_the_recipe_runs_a_task_once_in_the_zone_of_the_process(node, tmp_path):
    """The schedulers themselves are not dependencies, so three plain calls stand for them."""
    hour = (datetime.now(UTC) - timedelta(hours=6)).astimezone(ZoneInfo("Asia/Kolkata")).hour
    main = f"""
        func main() {{
            client, _ := gorilla.New(gorilla.Config{{}})
            work := func(context.Context, *gorilla.Lock) error {{ println("WORK"); return nil }}
            for range 3 {{ once(context.Background(), client, "once", "0 {hour} * * *", work)() }}
        }}"""
    (tmp_path / "once.go").write_text(blocks_of("recipes/gocron", "go")[0].code + main)
    recipe = go.build(tmp_path / "once.go", tmp_path / "recipe")

    printed = run(recipe, GORILLA_ENDPOINTS=node, TZ="Asia/Kolkata")

    assert (printed.count("WORK"), printed.count("ERROR")) == (1, 0), printed
    [schedule] = call(node, "GET", "/api/v1/jobs/once").body["schedules"]
    assert schedule["timeZone"] == "Asia/Kolkata"


def test_the_recipe_does_not_repeat_a_job_that_finished_during_a_shutdown(node, tmp_path):
    hour = (datetime.now(UTC) - timedelta(hours=6)).hour
    main = f"""
        func main() {{
            client, _ := gorilla.New(gorilla.Config{{}})
            for range 2 {{
                ctx, stop := context.WithCancel(context.Background())
                work := func(ctx context.Context, _ *gorilla.Lock) error {{
                    stop()
                    println("WORK")
                    return ctx.Err()
                }}
                once(ctx, client, "drained", "0 {hour} * * *", work)()
            }}
        }}"""
    (tmp_path / "once.go").write_text(blocks_of("recipes/gocron", "go")[0].code + main)
    recipe = go.build(tmp_path / "once.go", tmp_path / "recipe")

    printed = run(recipe, GORILLA_ENDPOINTS=node, TZ="UTC")

    assert (printed.count("WORK"), printed.count("ERROR")) == (1, 0), printed


def test_the_client_follows_a_proxy_variable_and_names_the_proxy(program):
    class Refusing(http.server.BaseHTTPRequestHandler):
        def do_GET(self):
            self.send_error(HTTPStatus.PROXY_AUTHENTICATION_REQUIRED)

    with http.server.HTTPServer(("127.0.0.1", 0), Refusing) as proxy:
        threading.Thread(target=proxy.serve_forever, daemon=True).start()
        address = f"127.0.0.1:{proxy.server_port}"
        variables = {"HTTP_PROXY": f"http://anna:hunter2@{address}"}
        printed = run(program, GORILLA_ENDPOINTS="http://gorilla.invalid", **variables)
        proxy.shutdown()

    assert f"through the proxy http://{address}: " in printed
    assert "hunter2" not in printed


def test_nodes_find_the_machine_in_a_generated_owner(node, tmp_path):
    """Otherwise each start of a job is from a new machine, and no lost standby is noticed."""
    source = blocks_of("guides/go", "go")[0].code.replace("lock.FencingToken()", "lock.Owner()")
    (tmp_path / "main.go").write_text(source)
    program = go.build(tmp_path / "main.go", tmp_path / "program")

    for name, machine in {"": socket.gethostname(), "web-1": "web-1"}.items():
        owner = run(program, GORILLA_ENDPOINTS=node, GORILLA_CLIENT_NAME=name).split()[-1]

        assert machine_of(owner) == machine


def test_a_wait_for_the_lock_of_an_enclosing_run_is_a_deadlock(program, node):
    gorilla = Path(sys.executable).with_name("gorilla")

    printed = run(gorilla, "run", "orders/42", "--", program, GORILLA_ENDPOINTS=node)

    assert "gorilla: deadlock" in printed


def test_ca_token_and_client_certificate_come_from_the_environment(program, tmp_path):
    certificates, token = Certificates(tmp_path / "tls"), f"gorilla_{secrets.token_urlsafe(32)}"
    cert, key = certificates.issue("node")
    own_cert, own_key = certificates.issue("shop", "shop.example")
    digest = hashlib.sha256(token.encode()).hexdigest()
    rights = 'may = ["lock"]\nprefixes = ["orders/"]\n'
    (tmp_path / "token").write_text(token)
    (tmp_path / "cluster.toml").write_text(
        f'[tls]\ncert_file = "{cert}"\nkey_file = "{key}"\nclient_ca_file = "{certificates.ca}"\n'
        f'[access]\nmode = "enforce"\n[[access.certificate]]\nname = "shop.example"\n{rights}'
        f'[[access.token]]\nname = "shop"\nsha256 = "{digest}"\n{rights}'
    )
    nodes = Nodes(tmp_path, 1, GORILLA_CONFIG=str(tmp_path / "cluster.toml"))
    nodes.tls["n1"] = ssl.create_default_context(cafile=certificates.ca)

    with started(nodes):
        url = {"GORILLA_ENDPOINTS": f"https://127.0.0.1:{nodes.http['n1']}"}
        trusting = {**url, "GORILLA_CA_FILE": certificates.ca}
        own = {"GORILLA_CERT_FILE": own_cert, "GORILLA_KEY_FILE": own_key}

        assert "set GORILLA_CA_FILE" in run(program, **url)
        assert "gorilla: unauthenticated" in run(program, **trusting)
        assert SHIPPED in run(program, **trusting, GORILLA_TOKEN_FILE=tmp_path / "token")
        assert SHIPPED in run(program, **trusting, **own)


def test_an_older_cluster_is_refused_with_the_remedy(program, tmp_path, tmp_path_factory):
    nodes = Nodes(tmp_path, 1)
    nodes.builds["n1"] = released_build("0.4.0", tmp_path_factory)

    with started(nodes):
        printed = run(program, GORILLA_ENDPOINTS=nodes.url("n1"))

    assert "needs cluster version 5, but the cluster has 4" in printed
    assert "gorilla cluster finalise" in printed
