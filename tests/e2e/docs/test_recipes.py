"""The recipes, run with the real libraries. Only their schedules are changed."""

import contextlib
import os
import signal
import subprocess
import sys
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta
from pathlib import Path
from zoneinfo import ZoneInfo

import pytest
from sqlalchemy import make_url

from tests.support.cluster.local_cluster import free_ports
from tests.support.docs.pages import blocks_of
from tests.support.selection import sized
from tests.support.storage.postgres import execute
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
    """Return the working directory of a user's program, with a node running for it."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PATH", f"{Path(sys.executable).parent}:{os.environ['PATH']}")
    return tmp_path


def save_recipe(page: str, *changes: tuple[str, str]) -> None:
    [block] = blocks_of(f"recipes/{page}", "python")
    code = block.code
    for old, new in changes:
        assert code.count(old) == 1
        code = code.replace(old, new)
    Path(block.file).write_text(code)


def read_lines(name: str) -> list[str]:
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


def until_while_running(processes: list[subprocess.Popen], condition, what: str) -> None:
    def is_met() -> object:
        ended = [process.args for process in processes if process.poll() is not None]
        assert not ended, f"ended before {what}: {ended}"
        return condition()

    until(is_met, what, WITHIN_S)


def zone_at(hour: int) -> ZoneInfo:
    """Return a time zone in which the current hour is ``hour``."""
    offset = (hour - datetime.now(UTC).hour + 12) % 24 - 12
    return ZoneInfo(f"Etc/GMT{-offset:+d}")


def test_two_celery_beat_schedulers_that_start_late_run_the_missed_report_once(
    project, gorilla_client
):
    """Both beats missed yesterday's 03:00, and start soon after midnight. One attempt fails."""
    zone = zone_at(0)
    yesterday = datetime.now(zone).replace(hour=3, minute=0, second=0, microsecond=0) - timedelta(1)
    save_recipe("celery-beat")
    Path("reports.py").write_text(f"""{NOTE}
import os
def make_report(day, fencing_token):
    if not os.path.exists("failed"):
        note("failed", day)
        raise OSError("the disk is full")
    note("made", day)
""")
    # Not filesystem://, whose readers see files that are not written yet.
    Path("machine.py").write_text(f"""{NOTE}
from celery.signals import task_postrun
from tasks import app
app.conf.update(
    broker_url="sqla+sqlite:///broker.db?timeout={WITHIN_S}",
    worker_enable_remote_control=False,
    timezone="{zone.key}",
)
@task_postrun.connect
def ended(sender, state, **_):
    note("ended", state)
""")
    # The workers would race to create the tables and the queue.
    prepare = f"""
from datetime import datetime
from celery.beat import PersistentScheduler
from machine import app
with app.connection() as connection:
    connection.default_channel.queue_declare("celery")
for name in "ab":
    scheduler = PersistentScheduler(app, schedule_filename=name)
    scheduler.schedule["report"].last_run_at = datetime.fromisoformat("{yesterday - timedelta(1)}")
    scheduler.close()
"""
    subprocess.run([sys.executable, "-c", prepare], check=True, timeout=WITHIN_S)
    machine = ["celery", "-A", "machine", "worker", "--beat", "-c", "1"]
    machine += ["--without-mingle", "--without-gossip", "--without-heartbeat"]

    with running(*([*machine, "-n", name, "-s", name] for name in "ab")) as machines:
        until_while_running(machines, lambda: len(read_lines("ended")) == 2, "tasks of both beats")

    assert sorted(read_lines("ended")) == ["FAILURE", "SUCCESS"]
    assert read_lines("failed") == read_lines("made") == [str(yesterday.date())]
    job = gorilla_client.jobs.show("celery/report")
    assert job.state == "ok"
    assert job.schedules[0].next_due_at_ms == (yesterday + timedelta(1)).timestamp() * 1_000


def test_celery_task_derives_its_due_time_from_its_send_time_and_runs_once(project):
    zone = zone_at(12)
    save_recipe("celery-beat")
    Path("reports.py").write_text(f"{NOTE}\ndef make_report(day, _): note('made', day)")
    program = f"""
from tasks import app, report
app.conf.timezone = "{zone.key}"
report.apply(throw=True)
report.apply(throw=True)
report.push_request(sent_at="{datetime(2020, 5, 5, 2, tzinfo=zone)}")
report.run()
"""

    subprocess.run([sys.executable, "-c", program], check=True, timeout=WITHIN_S)

    assert read_lines("made") == [str(datetime.now(zone).date()), "2020-05-04"]


def test_overdue_job_runs_once_although_three_schedulers_start_it(
    project, gorilla_client, monkeypatch
):
    zone = zone_at(9)
    due = datetime.now(zone).replace(hour=22, minute=0, second=0, microsecond=0) - timedelta(1)
    monkeypatch.setenv("TZ", zone.key)
    save_recipe("apscheduler", ("*/15 * * * *", "0 22 * * *"))
    Path("sessions.py").write_text(f"{NOTE}\ndef delete_expired(): note('deleted', 1)")
    Path("worker.py").write_text(f"""
import queue
from apscheduler.events import EVENT_JOB_ERROR, EVENT_JOB_EXECUTED, EVENT_JOB_MISSED
from jobs import scheduler
events = queue.Queue()
scheduler.add_listener(events.put, EVENT_JOB_EXECUTED | EVENT_JOB_ERROR | EVENT_JOB_MISSED)
scheduler.get_jobs()[0].modify(next_run_time="{due.isoformat()}")
assert events.get().code == EVENT_JOB_EXECUTED
scheduler.shutdown()
""")

    with running(*[[sys.executable, "worker.py"]] * 3) as workers:
        assert [worker.wait(WITHIN_S) for worker in workers] == [0, 0, 0]

    assert read_lines("deleted") == ["1"]
    [run] = gorilla_client.jobs.show("jobs/clean-up").runs
    assert (run.outcome, run.due_at_ms) == ("succeeded", due.timestamp() * 1_000)


def test_only_one_of_several_concurrent_pods_migrates(project):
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
        until_while_running(started, lambda: waiting() == PODS - 1, "that the others wait")
        Path("all-wait").touch()
        assert [pod.wait(WITHIN_S) for pod in started] == [0] * PODS

    assert len(read_lines("migrated")) == 1


def test_concurrent_fastapi_requests_for_one_order_are_serialised(project):
    save_recipe("fastapi")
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

    command = ["uvicorn", "shop:app", "--port", str(port)]
    with running(command) as server, ThreadPoolExecutor(60) as pool:
        until_while_running(server, lambda: pay(1), "that it serves")
        assert set(pool.map(pay, [7] * 60)) == set(range(2, 62))


def test_the_fastapi_application_survives_a_second_lifespan(project):
    """Each ``with TestClient(app)`` is a lifespan in an event loop of its own."""
    save_recipe("fastapi")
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


DJANGO_SETTINGS = """
SECRET_KEY, ALLOWED_HOSTS, ROOT_URLCONF, INSTALLED_APPS = "test", ["*"], "urls", ["shop"]
DEFAULT_AUTO_FIELD = "django.db.models.AutoField"
DATABASES = {{"default": dict(
    ENGINE="django.db.backends.postgresql", ATOMIC_REQUESTS=True, NAME={url.database!r},
    USER={url.username!r}, PASSWORD={url.password!r}, HOST={host!r}, PORT={url.port!r},
)}}
"""
DJANGO_URLS = """
from django.urls import path
from shop.views import add_point
urlpatterns = [path("<int:account_id>", add_point)]
"""
DJANGO_MODELS = """
from django.db import models
class Account(models.Model):
    points = models.IntegerField()
"""
# Commits are slow, so that the next holder would certainly read before a commit after the release.
DJANGO_SCHEMA = """
CREATE TABLE shop_account (id integer PRIMARY KEY, points integer NOT NULL);
INSERT INTO shop_account VALUES (1, 0), (7, 0);
CREATE FUNCTION delay() RETURNS trigger LANGUAGE plpgsql
    AS 'BEGIN PERFORM pg_sleep(0.05); RETURN NULL; END';
CREATE CONSTRAINT TRIGGER slow_commit AFTER UPDATE ON shop_account
    INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION delay();
"""


def test_django_view_and_command_lose_no_update_under_atomic_requests(
    project, empty_database, monkeypatch
):
    view, command = blocks_of("recipes/django", "python")
    url = make_url(empty_database)
    Path("shop/management/commands").mkdir(parents=True)
    for name, code in {
        "settings.py": DJANGO_SETTINGS.format(url=url, host=url.host or url.query["host"]),
        "urls.py": DJANGO_URLS,
        "shop/__init__.py": "",
        "shop/models.py": DJANGO_MODELS,
        f"shop/{view.file}": view.code,
        f"shop/management/commands/{command.file}": command.code,
    }.items():
        Path(name).write_text(code)
    execute(empty_database, DJANGO_SCHEMA)
    monkeypatch.setenv("DJANGO_SETTINGS_MODULE", "settings")
    django, (port,) = [sys.executable, "-m", "django"], free_ports(1)

    def add_point(account: int) -> bool:
        with contextlib.suppress(OSError):  # a busy machine may cause a 409
            urllib.request.urlopen(f"http://127.0.0.1:{port}/{account}", b"", WITHIN_S).close()
            return True
        return False

    def add_points_during(process: subprocess.Popen) -> int:
        results = []
        while process.poll() is None or len(results) < 5:
            results.append(add_point(7))
        return sum(results)

    serve = [*django, "runserver", "--noreload", f"127.0.0.1:{port}"]
    with ThreadPoolExecutor(4) as pool, running(serve) as server:
        until_while_running(server, lambda: add_point(1), "that it serves")
        with running([*django, "add_bonus"]) as [bonus]:
            added = sum(pool.map(add_points_during, [bonus] * 4))

    assert (bonus.returncode, added > 0) == (0, True)
    rows = execute(empty_database, "SELECT points FROM shop_account ORDER BY id")
    assert rows == [(101,), (100 + added,)]


def test_the_pytest_examples_pass_and_ignore_the_configured_cluster(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    save_recipe("pytest")
    (port,) = free_ports(1)
    monkeypatch.setenv("GORILLA_ENDPOINTS", f"http://127.0.0.1:{port}")
    monkeypatch.setenv("GORILLA_TOKEN_FILE", "missing")
    Path("conftest.py").write_text("""
import sys
assert [name for name in sys.modules if "gorilla." in name] == ["gorilla.pytest_plugin"]
""")
    Path("test_other.py").write_text("""
def test_client_without_arguments_connects_to_the_test_node(gorilla_node):
    from gorilla.client import Client
    with Client() as client:
        assert client.settings.endpoints == (gorilla_node.url,)
        assert client.ready()
""")

    command = ["pytest", "-q", "-W", "error", "-p", "no:schemathesis", "-p", "no:asyncio"]
    ran = subprocess.run([sys.executable, "-m", *command], capture_output=True, check=False)

    assert b"3 passed" in ran.stdout, (ran.stdout + ran.stderr).decode()
