"""A drill of each disaster, with the commands of docs/operations/backup-and-restore.md.

The nodes require TLS and tokens. Only this is substituted: each machine's /etc/gorilla and
/var/lib/gorilla are directories of the test, systemctl starts and stops a process, and the user is
the test's own, so runuser and the owner of a directory are left out.
"""

import contextlib
import json
import os
import pty
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from gorilla.storage.embedded_programs import find_programs, server_account
from tests.support.cluster.nodes import QUICK_ELECTIONS, Nodes
from tests.support.docs.pages import text_of
from tests.support.needs import lacks
from tests.support.security.certificates import Certificates
from tests.support.selection import long
from tests.support.storage.postgres import execute
from tests.support.tree import ROOT
from tests.support.waiting import until

pytestmark = pytest.mark.e2e

BIN = str(Path(sys.executable).parent)
PAYROLL = "gorilla run cron/payroll --once-for 2026-12 -- sh -c 'echo paid >> paid'"
YEARLY = "gorilla run cron/yearly --schedule '0 0 1 1 *' --time-zone UTC -- sh -c 'echo ran >> ran'"


def commands_under(heading: str) -> list[list[tuple[str, str]]]:
    """Return the blocks of a section, each as pairs of a place and a command."""
    section = text_of("operations/backup-and-restore").split(f"\n## {heading}\n")[1]
    blocks = re.findall(r"```console\n(.*?)```", section.split("\n## ")[0], re.DOTALL)
    found, place = [], ""
    for block in blocks:
        found.append([])
        for line in map(str.strip, block.strip().splitlines()):
            if line.startswith("# "):
                place = line[2:]
            else:
                found[-1].append((place, line.removeprefix("$ ")))
    return found


class OperatedNodes(Nodes):
    """Nodes with their own /etc and /var, and an operator's shell."""

    def __init__(self, directory: Path, database: str | None, count: int = 3) -> None:
        super().__init__(directory, count, **QUICK_ELECTIONS)
        members = self.environment.pop("GORILLA_MEMBERS")
        del self.environment["GORILLA_NODE_DATA_DIR"]
        authority = Certificates(directory / "tls")
        for name in self.names:
            certificate, key = authority.issue(name, name, "127.0.0.1")
            etc = directory / name / "etc"
            etc.mkdir(parents=True)
            (etc / "cluster.toml").write_text(
                '[cluster]\nname = "shop"\n[access]\nmode = "enforce"\n'
                "[snapshots]\ninterval_s = 3600\n"
                f'[tls]\ncert_file = "{certificate}"\nkey_file = "{key}"\n'
                f'peer_ca_file = "{authority.ca}"\nrequired = true\n'
            )
            (etc / "env").write_text(
                f"GORILLA_NODE={name}\nGORILLA_MEMBERS={members}\n"
                f"GORILLA_NODE_DATA_DIR={self.data(name).parent}\n"
                f"GORILLA_CLUSTER_SECRET={'5e' * 32}\n"
                + (f"GORILLA_DATABASE_URL='{database}'\n" if database else "")
            )
        self.database = database
        self.program = f"{BIN}/gorillad"
        self.operator = self.environment | {
            "PATH": f"{BIN}:{os.environ['PATH']}",
            "XDG_CONFIG_HOME": str(directory),
            "COLUMNS": "500",
            "GORILLA_CA_FILE": str(authority.ca),
            "GORILLA_ENDPOINTS": ",".join(map(self.url, self.names)),
        }

    def url(self, name: str) -> str:
        return f"https://127.0.0.1:{self.http[name]}"

    def data(self, name: str) -> Path:
        return self.directory / name / "var" / name

    def options(self, name: str) -> str:
        etc = self.directory / name / "etc"
        return f"--config {etc}/cluster.toml --env-file {etc}/env"

    def command(self, name: str) -> list[str]:
        return [sys.executable, "-m", self.module, "run", *self.options(name).split()]

    def shell(self, line: str, **variables: str) -> subprocess.CompletedProcess[str]:
        """Run a line at a terminal. A restore gets a typo and then Enter as the hold-off."""
        ours, theirs = pty.openpty()
        try:
            os.write(ours, b"soon\n\nyes\n" if " restore " in line else b"yes\n")
            return subprocess.run(
                ["/bin/sh", "-c", line],
                cwd=self.directory,
                env=self.operator | variables,
                stdin=theirs,
                stdout=subprocess.PIPE,
                stderr=subprocess.STDOUT,
                text=True,
                timeout=120,
                check=False,
            )
        finally:
            os.close(ours)
            os.close(theirs)

    def do(self, line: str, **variables: str) -> str:
        done = self.shell(line, **variables)
        assert done.returncode == 0, f"{line}\n{done.stdout}"
        return done.stdout

    def follow(self, *blocks: list[tuple[str, str]]) -> str:
        """Run the commands of the manual, and return their output without line breaks."""
        said, cd = [], {}
        for place, line in (step for block in blocks for step in block):
            if place == "as an operator":
                said.append(self.do(line))
            elif place == "on the database's machine":
                url = self.database.replace("postgresql+psycopg:", "postgresql:")
                said.append(self.do(line, GORILLA_DATABASE_URL=url))
            else:
                for name in place.removeprefix("on ").split(", "):
                    if line.startswith("cd "):
                        cd[name] = f"{line} && "
                    else:
                        said.append(self._on(name, line, cd.get(name, "")))
        return " ".join(" ".join(said).split())

    def _on(self, name: str, line: str, cd: str) -> str:
        if verb := re.fullmatch(r"systemctl (stop|restart) gorillad", line):
            self.stop(name)
            if verb[1] == "restart":
                self.start(name)
            return ""
        line = cd + line
        for theirs, ours in {
            "runuser -u gorilla -- ": "",
            " -o gorilla -g gorilla": "",
            "/srv/gorilla/bin/gorillad": self.program,
            "/srv/gorilla/bin": BIN,
            "/etc/gorilla": str(self.directory / name / "etc"),
            "/var/lib/gorilla": str(self.data(name).parent),
        }.items():
            line = line.replace(theirs, ours)
        return self.do(line)

    def found(self) -> None:
        self.start()
        bootstrap = f"gorillad token bootstrap {self.options('n1')} > token"
        until(lambda: self.shell(bootstrap).returncode == 0, "the first token", 120, every_s=1)
        self.operator["GORILLA_TOKEN"] = secret_in((self.directory / "token").read_text())
        self.wait_until_up()

    def wait_until_up(self) -> None:
        def is_up() -> bool:
            status = json.loads(self.shell("gorilla cluster status -o json 2> /dev/null").stdout)
            return status.get("up") == len(self.names) and status["cluster"]["caughtUp"]

        until(is_up, "all members are up", 60, every_s=1)

    def lose(self, *names: str) -> None:
        """Crash these machines, and give them empty disks."""
        self.kill(*names)
        for name in names:
            shutil.rmtree(self.data(name).parent)

    def end_hold_off(self) -> None:
        self.wait_until_up()
        assert self.shell("gorilla run new --no-wait --deadline 1 -- true").returncode != 0
        self.follow([("as an operator", line) for _, line in commands_under("Restore")[0]])

    def fencing_token(self) -> int:
        return int(self.do("gorilla run x -- sh -c 'echo $GORILLA_FENCING_TOKEN'"))

    def until_stored(self, query: str) -> None:
        until(lambda: execute(self.database, query), query)

    def lines_of(self, name: str) -> int:
        return len((self.directory / name).read_text().splitlines())


def secret_in(text: str) -> str:
    return re.search(r"gorilla_[\w-]{20,}", text)[0]


@pytest.fixture
def site(request, tmp_path):
    has_database = getattr(request, "param", True)
    made = OperatedNodes(tmp_path, request.getfixturevalue("database") if has_database else None)
    try:
        made.found()
        yield made
    finally:
        made.close()


@pytest.mark.parametrize("site", [False], indirect=True)
def test_documented_recovery_from_one_lost_disk_works(site):
    site.do(PAYROLL)
    site.lose("n3")

    start, replace = commands_under("When one disk is lost")
    site.follow(start)
    status = "gorilla cluster status"
    until(
        lambda: "waiting to be added" in site.shell(status).stdout, "n3 has started", 120, every_s=1
    )
    site.follow(replace)

    site.wait_until_up()
    site.do(PAYROLL)
    assert site.lines_of("paid") == 1


@pytest.mark.parametrize(
    ("site", "is_restarted"),
    [(True, False), long(False, True)],  # the same commands again
    indirect=["site"],
    ids=["db", "no db"],
)
def test_documented_recovery_from_two_lost_disks_works(site, is_restarted):
    if site.database:
        site.do("gorilla snapshot create")
    leaver = secret_in(site.do("gorilla token create leaver --may lock"))
    stayer = secret_in(site.do("gorilla token create stayer --may lock"))
    site.do("gorilla token revoke leaver")
    before = site.fencing_token()
    site.do(PAYROLL)
    site.do("gorilla run job -- gorilla checkpoint save 99")
    site.do("gorilla checkpoint show job", GORILLA_ENDPOINTS=site.url("n3"))
    site.lose("n1", "n2")
    if is_restarted:
        site.kill("n3")
    site.start()

    # A load balancer may pick any node.
    for name in ("n1", "n3"):
        for command in ("gorilla cluster status", "gorilla doctor --no-lock"):

            def advises_rescue(command: str = command, name: str = name) -> bool:
                said = " ".join(
                    site.shell(command, GORILLA_ENDPOINTS=site.url(name)).stdout.split()
                )
                assert "cluster replace" not in said
                return "gorillad restore --from" in said

            until(advises_rescue, f"the advice of {command} at {name}", 60, every_s=1)
    if site.database:
        site.do(f"gorillad snapshots take {site.options('n3')}")

    said = site.follow(*commands_under("When two disks are lost"))

    assert "data of n3 in cluster" in said
    assert "NEWER" not in said
    assert "are missing" not in said
    assert "gorilla cluster end-hold-off" in said
    site.end_hold_off()
    site.do(PAYROLL)
    assert site.lines_of("paid") == 1
    assert "99" in site.do("gorilla checkpoint show job")
    assert site.fencing_token() > before
    site.do("gorilla token whoami", GORILLA_TOKEN=stayer)
    assert site.shell("gorilla token whoami", GORILLA_TOKEN=leaver).returncode != 0
    if site.database:
        site.until_stored("SELECT 1 FROM history_cursors WHERE predecessor IS NOT NULL")


def test_documented_recovery_from_losing_all_disks_works(site):
    mistake = "gorilla run cron/report --once-for v1 -- sh -c 'echo ran >> reports'"
    site.do(mistake)
    site.do("gorilla snapshot create")
    site.do("gorilla label forget cron/report v1 --reason wrong --yes")
    site.do(YEARLY)
    before = site.fencing_token()
    site.do(PAYROLL)
    site.until_stored("SELECT 1 FROM history_holds WHERE once_for = '2026-12' AND outcome > ''")
    site.until_stored("SELECT 1 FROM history_audit WHERE operation = 'forgetRuns'")
    site.lose(*site.names)
    site.start()

    said = site.follow(*commands_under("When all disks are lost"))

    assert "Carried over 2 successful runs" in said
    assert "Proposed hold-off: " in said
    site.end_hold_off()
    assert json.loads(site.do("gorilla job show cron/yearly -o json"))["state"] == "ok"
    for job in (PAYROLL, YEARLY, mistake):
        site.do(job)
    assert [site.lines_of(name) for name in ("paid", "ran", "reports")] == [1, 1, 2]
    assert site.fencing_token() > before
    site.do("gorilla snapshot create")
    site.do("gorilla snapshot drill --nodes 1", GORILLA_DATABASE_URL=site.database)


def test_restoring_an_old_database_dump_twice_never_repeats_a_fencing_token(site, postgres_server):
    # The pg_dump on the PATH may be missing, or too old for the server.
    programs = find_programs(postgres_server.data, server_account(postgres_server.data))
    site.operator["PATH"] = f"{BIN}:{programs}:{os.environ['PATH']}"
    if not shutil.which("pg_dump", path=site.operator["PATH"]):
        lacks("pg_dump", "install PostgreSQL's client programs")
    dump, load, *_ = commands_under("When the database is lost too")
    leaver = secret_in(site.do("gorilla token create leaver --may lock"))
    site.do(PAYROLL)
    site.do("gorilla snapshot create")
    site.until_stored("SELECT 1 FROM history_holds WHERE outcome = 'succeeded'")
    site.follow(dump)
    site.do("gorilla token revoke leaver")
    tokens = [site.fencing_token()]

    for _ in range(2):
        site.lose(*site.names)
        execute(site.database, "DROP SCHEMA public CASCADE; CREATE SCHEMA public")
        said = site.follow(load, *commands_under("When all disks are lost"))
        site.end_hold_off()
        tokens.append(site.fencing_token())

    assert tokens[0] < tokens[1] < tokens[2]
    site.do("gorilla token whoami", GORILLA_TOKEN=leaver)
    assert re.search(r"known up to \S+ UTC, .*? ago\. .*? revoked or rotated are valid again", said)
    site.do(PAYROLL)
    assert site.lines_of("paid") == 1


@pytest.mark.parametrize("is_dismissed", [False, long(True)])  # another test restores --from
def test_documented_recovery_of_a_reverted_single_node_works(tmp_path, database, is_dismissed):
    with contextlib.closing(OperatedNodes(tmp_path, database, count=1)) as site:
        site.found()
        site.stop()
        shutil.copytree(site.data("n1"), tmp_path / "image")
        site.start()
        site.wait_until_up()
        before = site.fencing_token()
        site.do("gorilla token create forgotten --may lock")
        site.do("gorilla snapshot create")
        [(newest,)] = execute(database, "SELECT max(id) FROM snapshots")
        site.lose("n1")
        shutil.copytree(tmp_path / "image", site.data("n1"))

        site.start()
        site.wait_until_up()
        assert site.fencing_token() == before
        site.do("gorilla token create present --may lock")
        site.kill("n1")
        site.start()
        site.wait_until_up()

        assert "has lost changes" in site.shell("gorilla snapshot create").stdout
        assert execute(database, "SELECT max(id) FROM snapshots") == [(newest,)]
        doctor = site.shell("gorilla doctor --seconds 1 -o json")
        assert doctor.returncode == 3
        assert f"gorillad restore --snapshot {newest} " in doctor.stdout
        assert "It is being written" not in doctor.stdout  # the history misses holds
        assert "n1 has lost changes" in site.shell("gorilla cluster status").stdout

        stop, restore, dismiss = commands_under("When a single node is reverted")
        restore = [(place, line.replace("42", str(newest))) for place, line in restore]
        site.follow(stop, dismiss if is_dismissed else restore)

        site.end_hold_off()
        after, tokens = site.fencing_token(), site.do("gorilla token list")
        assert after > before
        assert ("present" in tokens, "forgotten" in tokens) == (is_dismissed, not is_dismissed)
        site.until_stored(f"SELECT 1 FROM history_holds WHERE fencing_token = {after}")
        site.do("gorilla snapshot create")


def test_documented_recovery_from_an_entry_that_raises_works(tmp_path):
    with contextlib.closing(OperatedNodes(tmp_path, None)) as site:
        site.module = "tests.support.cluster.failing_entry"
        site.program = f"PYTHONPATH={ROOT} {sys.executable} -m {site.module}"
        site.found()
        site.do(PAYROLL)

        def has_stopped_n1() -> bool:
            site.start("n2", "n3")  # as systemd would; n1 needs a majority to learn of the commit
            site.shell("gorilla run poison --deadline 2 -- true")
            return not site.is_running("n1")

        until(has_stopped_n1, "the entry stops n1", 120)
        assert site.processes["n1"].wait() == 70
        assert "KeyError: 17" in site.log("n1")
        last_line = site.log("n1").splitlines()[-1]
        entry = re.search(r"entry (\d+) can't be applied.* --stop-at-failing-entry", last_line)[1]

        said = site.follow(*commands_under("When an entry stops every node"))

        assert f"Entry {entry} can't be applied, so the restore LOSES" in said
        assert "The same request would stop the new cluster" in said
        assert "Restored 0 locks" in said
        site.end_hold_off()
        site.do(PAYROLL)
        assert site.lines_of("paid") == 1
