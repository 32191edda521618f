"""Tokens and other secrets appear in no log, message, metric, process list or core dump."""

import asyncio
import hashlib
import json
import os
import re
import resource
import secrets
import signal
import subprocess
import sys
import time
import urllib.error
import urllib.request
from pathlib import Path

import pytest

from tests.support import needs
from tests.support.cli.invoking import PROGRAM
from tests.support.cluster.nodes import Nodes
from tests.support.cluster.real_cluster import running_nodes
from tests.support.security.certificates import Certificates
from tests.support.selection import long
from tests.support.storage.postgres import with_parts
from tests.support.tree import ROOT

SKIPPED_OPERATIONS = {"listTokens", "getDashboard", "getDocsPage", "getApiDocument", "watchEvents"}
"""Operations that are skipped, because their responses are long or endless."""

FAILING_CLIENT_PROGRAM = """
import asyncio, logging, traceback
logging.basicConfig(level=logging.DEBUG)
from gorilla.client import AsyncClient, Client
with Client() as client:
    with client.lock("program", timeout=5):
        pass
    for fail in (
        lambda: client.release("program", {lock!r}),
        lambda: client.extend("db", {gone!r}, 5),
        lambda: client.sessions.keep({gone!r}),
        lambda: client.acquire("", owner="x", timeout=1),
    ):
        try:
            fail()
        except Exception:
            traceback.print_exc()


async def main():
    async with AsyncClient() as client:
        for failing in (
            client.release("program", {lock!r}),
            client.extend("db", {gone!r}, 5),
            client.sessions.keep({gone!r}),
        ):
            try:
                await failing
            except Exception:
                traceback.print_exc()

asyncio.run(main(), debug=True)
"""


class ObservedNode:
    """A node with secrets, and all output collected from it and its clients."""

    def __init__(self, directory: Path, database: str, style: str) -> None:
        self.token = "gorilla_" + secrets.token_urlsafe(18)
        self.secrets = {
            "cluster secret": secrets.token_hex(32),
            "access token": self.token,
            "database password": secrets.token_hex(12),
        }
        self.read: dict[str, str] = {}
        _, key = Certificates(directory / "tls").issue("client")
        self.secrets["client key"] = key.read_text().splitlines()[1]
        self.certificates = {
            "GORILLA_CERT_FILE": str(key.with_suffix(".pem")),
            "GORILLA_KEY_FILE": str(key),
        }
        self.nodes = Nodes(
            directory,
            1,
            GORILLA_CLUSTER_SECRET=self.secrets["cluster secret"],
            GORILLA_DATABASE_URL=with_parts(database, password=self.secrets["database password"]),
            GORILLA_ACCESS_MODE="enforce",
            GORILLA_LOG_LEVEL="debug",
            GORILLA_LOG_FORMAT=style,
            SEEDED_TOKEN_DIGEST=hashlib.sha256(self.token.encode()).hexdigest(),
        )
        self.nodes.module = "tests.support.cluster.seeded_node"

    @property
    def pid(self) -> int:
        return self.nodes.processes["n1"].pid

    def ask(self, method: str, path: str, body: object = None, token: str | None = None) -> dict:
        """Send a request, and record the response body if it is an error."""
        request = urllib.request.Request(
            self.nodes.url("n1") + path,
            data=None if body is None else json.dumps(body).encode(),
            headers={
                "Authorization": f"Bearer {token or self.token}",
                "Content-Type": "application/json",
            },
            method=method,
        )
        try:
            with urllib.request.urlopen(request, timeout=20) as answer:
                text = answer.read().decode()
                return json.loads(text) if text.startswith("{") else {"text": text}
        except urllib.error.HTTPError as error:
            with error:
                text = error.read().decode()
            self.read[f"{method} {path.partition('?')[0][:30]} {len(self.read)}"] = text
            return json.loads(text or "{}")

    def program(self, *arguments: str) -> None:
        """Run a client program, and record its output."""
        ran = subprocess.run(
            [sys.executable, *arguments],
            cwd=ROOT,
            env={
                **os.environ,
                **self.certificates,
                "GORILLA_ENDPOINTS": self.nodes.url("n1"),
                "GORILLA_TOKEN": self.token,
                "GORILLA_DEBUG": "1",
                "GORILLA_DEADLINE": "3",
            },
            capture_output=True,
            text=True,
            timeout=60,
            check=False,
        )
        self.read[f"{' '.join(arguments)[:60]} {len(self.read)}"] = ran.stdout + ran.stderr

    def find_leaks(self) -> set[tuple[str, str]]:
        """Return each leaked secret's name with the place where it appears."""
        return {
            (name, place)
            for name, secret in self.secrets.items()
            for place, text in self.read.items()
            if secret in text
        }


@pytest.fixture(params=[long("text"), "json"])
def setting(request, tmp_path, database):
    made = ObservedNode(tmp_path, database, request.param)
    made.nodes.start()
    try:
        asyncio.run(made.nodes.until_ready())
        deadline_s = time.monotonic() + 20
        while "identity" not in made.ask("GET", "/api/v1/access"):
            assert time.monotonic() < deadline_s
            time.sleep(0.05)
        yield made
    finally:
        made.nodes.close()


def collect_secrets(setting: ObservedNode) -> None:
    """Obtain secrets from the node: lock tokens, a session id and an access token."""
    asked = {"owner": "w", "timeout": 600}
    setting.secrets["lock token"] = setting.ask("POST", "/api/v1/locks/db", asked)["token"]
    gone = setting.ask("POST", "/api/v1/locks/gone", asked)["token"]
    setting.ask("DELETE", f"/api/v1/locks/gone/{gone}")
    setting.secrets["token of a lock that is over"] = gone
    session = setting.ask("POST", "/api/v1/sessions", {"owner": "w", "ttl": 600})["id"]
    setting.secrets["session"] = session
    made = {"name": "ci", "grants": [{"may": ["lock"], "prefixes": ["ci/"]}]}
    other = setting.ask("POST", "/api/v1/access/tokens", made)["token"]
    setting.secrets["other access token"] = other


def call_every_operation(setting: ObservedNode) -> None:
    """Call every API operation, validly or not, with secrets in every parameter."""
    values = list(setting.secrets.values())
    other = setting.secrets["other access token"]
    document = setting.ask("GET", "/openapi.json")
    for template, item in document["paths"].items():
        for method, operation in item.items():
            if operation.get("operationId") in {None, "drainMember"} | SKIPPED_OPERATIONS:
                continue
            for number, secret in enumerate(values):
                path = template.replace("{resource}", "db").replace("{machine}", "web-1")
                if "members" in path:
                    path = path.replace("{id}", "nowhere")
                # A user may pass a token where its name is expected.
                path = path.replace("{name}", other)
                path = re.sub(r"\{\w+\}", secret, path)
                body = {"owner": "w", "reason": other, "token": secret, "timeout": secret}
                has_body = "requestBody" in operation
                setting.ask(
                    method.upper(), path, body if has_body else None, (None, other)[number % 2]
                )
    setting.ask("GET", "/api/v1/locks", token="gorilla_wrong" + values[0])


def test_secrets_appear_only_in_the_responses_that_issue_them(setting):
    collect_secrets(setting)
    call_every_operation(setting)
    lock, gone = setting.secrets["lock token"], setting.secrets["token of a lock that is over"]
    setting.program("-c", FAILING_CLIENT_PROGRAM.format(lock=lock, gone=gone))
    for command in (
        ["lock", "list"],
        ["lock", "release", "db", gone],
        ["lock", "acquire", "db", "--timeout", "5"],
        ["context", "show"],
        ["cluster", "status"],
        ["doctor"],
        ["run", "job", "--", "true"],
    ):
        setting.program(*PROGRAM[1:], *command)
    for path in ("/api/v1/cluster", "/metrics", "/api/v1/locks", "/api/v1/history"):
        setting.read[path] = json.dumps(setting.ask("GET", path))
    setting.read["audit"] = json.dumps(setting.ask("GET", "/api/v1/access/audit?limit=1000"))
    listed = [needs.program("ps"), "-ww", "-o", "args", "-p", str(setting.pid)]
    setting.read["ps"] = subprocess.check_output(listed, text=True)
    setting.nodes.stop()
    setting.read["log"] = setting.nodes.log("n1")

    assert "forceRelease" in setting.read["log"]
    assert "acquireLock" in setting.read["audit"]
    assert len(setting.read) > 50
    assert sorted(setting.find_leaks()) == []


@pytest.fixture
def core_dumps(tmp_path):
    """Enable core dumps for the test's subprocesses; skip if the kernel writes none."""
    before = resource.getrlimit(resource.RLIMIT_CORE)
    resource.setrlimit(resource.RLIMIT_CORE, (before[1], before[1]))
    try:
        code = "import time; print(flush=True); time.sleep(60)"
        with subprocess.Popen(
            [sys.executable, "-c", code], cwd=tmp_path, stdout=subprocess.PIPE
        ) as ordinary:
            assert ordinary.stdout is not None
            ordinary.stdout.readline()
            if not leaves_a_core_dump(ordinary):
                pytest.skip("this machine writes no core dumps at all")
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_CORE, before)


def leaves_a_core_dump(process: subprocess.Popen) -> bool:
    process.send_signal(signal.SIGQUIT)
    _, status = os.waitpid(process.pid, 0)
    process.returncode = os.waitstatus_to_exitcode(status)
    assert process.returncode == -signal.SIGQUIT
    return os.WCOREDUMP(status)


def test_a_node_leaves_no_core_dump(core_dumps, tmp_path):
    # With this variable it is not forked, so it is our child and has our limits.
    with running_nodes(tmp_path, count=1, PYTHONUNBUFFERED="yes") as nodes:
        assert not leaves_a_core_dump(nodes.processes["n1"])


def test_disabling_core_dumps_clears_the_dumpable_flag():
    code = (
        "import ctypes; from gorilla.daemon import core_dumps; core_dumps.disable();"
        "print(ctypes.CDLL(None).prctl(3, 0, 0, 0, 0))"
    )
    if sys.platform != "linux":
        pytest.skip("this machine has no such switch")
    assert subprocess.check_output([sys.executable, "-c", code], cwd=ROOT, text=True) == "0\n"
