"""The recipes, as they stand, with the real libraries. Only their schedules are made shorter."""

import contextlib
import os
import signal
import subprocess
import sys
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from tests.support.cluster.local_cluster import free_ports
from tests.support.docs.pages import blocks_of
from tests.support.selection import sized
from tests.support.waiting import until

pytestmark = pytest.mark.e2e

WITHIN_S = 180
PODS = sized(3, 10)
NOTE = """
def note(name, line):
    with open(name, "a") as file:
        print(line, file=file)
"""


@pytest.fixture
def project(gorilla_node, tmp_path, monkeypatch) -> Path:
    """The directory of a user's program, and a node for it."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PATH", f"{Path(sys.executable).parent}:{os.environ['PATH']}")
    return tmp_path


def save(page: str, *changes: tuple[str, str]) -> None:
    [block] = blocks_of(f"recipes/{page}", "python")
    code = block.code
    for old, new in changes:
        assert code.count(old) == 1
        code = code.replace(old, new)
    Path(block.file).write_text(code)


def lines_of(name: str) -> list[str]:
    return Path(name).read_text().splitlines() if Path(name).exists() else []


@contextlib.contextmanager
def running(*commands: list[str]):
    started = [subprocess.Popen(command, start_new_session=True) for command in commands]
    try:
        yield started
    finally:
        for process in started:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            process.wait()


def test_two_beats_make_one_report_though_the_first_attempt_fails(project, gorilla_client):
    save("celery-beat", ("crontab(minute=0, hour=3)", "0.5"))
    Path("reports.py").write_text(f"""{NOTE}
import os
def make_report(day, fencing_token):
    if not os.path.exists("failed"):
        note("failed", day)
        raise OSError("the disk is full")
    note("made", day)
""")
    Path("machine.py").write_text(f"""{NOTE}
from celery.signals import task_success
from tasks import app
options = dict(data_folder_in="broker", data_folder_out="broker", polling_interval=0.1)
app.conf.update(broker_url="filesystem://", broker_transport_options=options)
@task_success.connect
def ended(sender, **_):
    note("ended", sender.request.origin)
""")
    Path("broker").mkdir()
    machine = ["celery", "-A", "machine", "worker", "--beat", "-c", "1", "--without-mingle"]

    with running(*([*machine, "-n", name, "-s", f"{name}.schedule"] for name in "ab")):
        until(lambda: len(set(lines_of("ended"))) == 2, "tasks of both beats", WITHIN_S)

    made = lines_of("made")
    assert lines_of("failed")
    assert len(made) == len(set(made))
    assert gorilla_client.runs.show("celery/report").done[-1].label == made[0]


def test_the_celery_task_can_be_called_without_a_broker(project):
    save("celery-beat")
    Path("reports.py").write_text(f"{NOTE}\ndef make_report(day, _): note('made', day)")
    program = "from tasks import report; report.apply(throw=True)"

    subprocess.run([sys.executable, "-c", program], check=True, timeout=WITHIN_S)

    assert len(lines_of("made")) == 1


def test_the_schedulers_of_three_workers_run_a_job_once(project, gorilla_client):
    save("apscheduler", ('minute="*/15"', 'second="*", misfire_grace_time=60'))
    Path("sessions.py").write_text(f"{NOTE}\ndef delete_expired(): note('deleted', 1)")
    Path("worker.py").write_text(f"""{NOTE}
import os, threading
from apscheduler.events import EVENT_JOB_EXECUTED
from jobs import scheduler
called = threading.Event()
scheduler.add_listener(lambda _: called.set(), EVENT_JOB_EXECUTED)
called.wait()
scheduler.shutdown()
""")

    with running(*[[sys.executable, "worker.py"]] * 3) as workers:
        assert [worker.wait(WITHIN_S) for worker in workers] == [0, 0, 0]

    # Two, if a quarter of an hour began meanwhile.
    assert len(lines_of("deleted")) == len(gorilla_client.runs.show("jobs/clean-up").done) < 3


def test_of_the_pods_that_start_together_one_migrates(project):
    [block] = blocks_of("recipes/alembic", "sh")
    Path("alembic.ini").write_text("[alembic]\nscript_location = .\n")
    Path("env.py").write_text("""
from alembic import context
from sqlalchemy import create_engine
with create_engine("sqlite:///shop.db").begin() as connection:
    context.configure(connection=connection)
    context.run_migrations()
""")
    Path("versions").mkdir()
    Path("versions/first.py").write_text(f"""{NOTE}
import os, time
from alembic import op
revision, down_revision = "first", None
def upgrade():
    note("migrated", os.getpid())
    while not os.path.exists("all-wait"):
        time.sleep(0.05)
    op.execute("CREATE TABLE orders (id integer)")
""")

    def waiting() -> int:
        with urllib.request.urlopen(f"{url}/api/v1/locks/db%2Fshop%2Fmigrations") as answer:
            return answer.read().count(b'"position"')

    url = os.environ["GORILLA_ENDPOINTS"]
    with running(*[["sh", "-c", block.code]] * PODS) as started:
        until(lambda: waiting() == PODS - 1, "that the others wait", WITHIN_S)
        Path("all-wait").touch()
        assert [pod.wait(WITHIN_S) for pod in started] == [0] * PODS

    assert len(lines_of("migrated")) == 1


def test_sixty_requests_for_one_order_take_turns(project):
    save("fastapi")
    Path("payments.py").write_text("""
import asyncio
charged = 0
async def charge(order, fencing_token):
    global charged
    before = charged
    await asyncio.sleep(0.005)
    charged = before + 1
    return charged
""")
    (port,) = free_ports(1)

    def pay(order: int) -> int | None:
        with contextlib.suppress(OSError):
            url = f"http://127.0.0.1:{port}/orders/{order}/pay"
            with urllib.request.urlopen(url, b"", WITHIN_S) as answer:
                return int(answer.read())
        return None

    with running(["uvicorn", "shop:app", "--port", str(port)]), ThreadPoolExecutor(60) as pool:
        until(lambda: pay(1), "that it serves", WITHIN_S)
        assert set(pool.map(pay, [7] * 60)) == set(range(2, 62))


def test_the_fastapi_application_survives_a_second_lifespan(project):
    """Each ``with TestClient(app)`` is a lifespan in an event loop of its own."""
    save("fastapi")
    Path("payments.py").write_text("async def charge(order, fencing_token): return order")
    program = """
import asyncio
from shop import app

async def pay():
    scope = dict(type="http", method="POST", path="/orders/7/pay", headers=[], query_string=b"")
    sent = asyncio.Queue()
    async with app.router.lifespan_context(app):
        await app(scope, asyncio.Queue().get, sent.put)
    return sent.get_nowait()["status"]

assert [asyncio.run(pay()), asyncio.run(pay())] == [200, 200]
"""

    subprocess.run([sys.executable, "-c", program], check=True, timeout=WITHIN_S)


def test_the_tests_of_the_page_pass_whatever_cluster_is_configured(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    save("pytest")
    (port,) = free_ports(1)
    monkeypatch.setenv("GORILLA_ENDPOINTS", f"http://127.0.0.1:{port}")
    monkeypatch.setenv("GORILLA_TOKEN_FILE", "missing")
    Path("conftest.py").write_text("""
import sys
assert [name for name in sys.modules if "gorilla." in name] == ["gorilla.pytest_plugin"]
""")
    Path("test_other.py").write_text("""
def test_a_client_without_arguments_uses_the_node(gorilla_node):
    from gorilla.client import Client
    with Client() as client:
        assert client.settings.endpoints == (gorilla_node.url,)
        assert client.ready()
""")

    command = ["pytest", "-q", "-W", "error", "-p", "no:schemathesis", "-p", "no:asyncio"]
    ran = subprocess.run([sys.executable, "-m", *command], capture_output=True, check=False)

    assert b"3 passed" in ran.stdout, (ran.stdout + ran.stderr).decode()
