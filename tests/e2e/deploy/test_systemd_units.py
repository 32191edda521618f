"""The manual's units run under the real systemd, beside a node that the installer has set up."""

import functools
import re
from collections.abc import Iterator

import pytest

from gorilla.text.shell import shell_quote
from tests.support.deploy import environment_files, pythons
from tests.support.deploy.installing import built_wheel
from tests.support.deploy.site import (
    InstallationSite,
    commands_in,
    download_packages,
    machine_python,
    running_site,
)
from tests.support.deploy.systemd import LOG, UNITS, machine_with_systemd
from tests.support.docs.pages import blocks_of, text_of
from tests.support.tree import ROOT
from tests.support.waiting import until

# An installation takes a minute. tests/unit/deploy/test_systemd_units.py reads the same units.
pytestmark = [
    pytest.mark.e2e,
    pytest.mark.long,
    pytest.mark.starts_first,
    pytest.mark.timeout(2400),
]

WITHIN_S = 300
DATA = "/var/lib/gorilla/n1"
ENTRIES_PER_SNAPSHOT = 100

NOTIFIER_OF_0_5_0 = """\
[Service]
ExecStart=/srv/gorilla/bin/gorilla job notify --webhook-file /etc/locks/chat-url --every 30s
Environment=GORILLA_ENDPOINTS=https://10.0.0.1:4000
Environment=GORILLA_CA_FILE=/etc/locks/ca.pem GORILLA_TOKEN_FILE=/etc/locks/token
Environment=XDG_STATE_HOME=%S
StateDirectory=gorilla
Restart=always

[Install]
WantedBy=multi-user.target
"""
CHAT_SERVER = """\
from http.server import BaseHTTPRequestHandler, HTTPServer

class Chat(BaseHTTPRequestHandler):
    def do_POST(self):
        with open("/srv/chat", "ab") as chat:
            chat.write(self.rfile.read(int(self.headers["Content-Length"])))
        self.send_response(204)
        self.end_headers()

HTTPServer(("127.0.0.1", 8065), Chat).serve_forever()
"""
LOCKER = f"""\
from gorilla.client import Client

with Client() as client:
    for _ in range({ENTRIES_PER_SNAPSHOT}):
        client.release("db/load", client.acquire("db/load", owner="load", timeout=60).token)
"""


@pytest.fixture
def site(tmp_path, pytestconfig) -> Iterator[InstallationSite]:
    lock_file = ROOT / "deploy/lock/runtime.txt"
    packages = download_packages(pytestconfig.cache.mkdir("packages"), lock_file)
    with running_site(tmp_path, packages, ["n1"], machine_with_systemd) as running:
        yield running


def endpoint(site: InstallationSite) -> str:
    return f"https://{site.hosts['n1']}:4000"


def as_operator(site: InstallationSite, arguments: str) -> str:
    return (
        f"GORILLA_ENDPOINTS={endpoint(site)} GORILLA_CA_FILE=gorilla-shop/ca.pem "
        f"GORILLA_TOKEN_FILE=gorilla-shop/operator.token gorilla {arguments}"
    )


def as_job(site: InstallationSite, line: str) -> str:
    return (
        f"GORILLA_ENDPOINTS={endpoint(site)} GORILLA_CA_FILE=/etc/locks/ca.pem "
        f"GORILLA_TOKEN_FILE=/etc/locks/token /srv/gorilla/bin/{line}"
    )


def write(site: InstallationSite, path: str, text: str, mode: int = 0o644) -> None:
    file = site.file("n1", path)
    file.parent.mkdir(exist_ok=True)
    file.write_text(text)
    file.chmod(mode)


def read(site: InstallationSite, path: str) -> str:
    file = site.file("n1", path)
    return file.read_text() if file.exists() else ""


def install_unit(site: InstallationSite, name: str, printed: str) -> None:
    """Install a unit of the manual, with nothing changed but the cluster's addresses."""
    text = re.sub(r"(?<=GORILLA_ENDPOINTS=)\S+", endpoint(site), printed)
    write(site, f"{UNITS}/{name}", text)
    site.run_on("n1", "systemctl daemon-reload")


def property_of(site: InstallationSite, unit: str, name: str) -> str:
    return site.run_on("n1", f"systemctl show --value --property={name} {unit}").strip()


def install_node(site: InstallationSite) -> str:
    site.run(f"uv tool install --quiet './{built_wheel(site.home).name}[server,cli]'")
    init = f"gorillad init n1={site.hosts['n1']} --name shop --wheelhouse {site.packages}"
    install, *_ = commands_in(site.run(init))
    settings = site.home / "gorilla-shop/n1/env"
    often = f"GORILLA_JOURNAL_COMPACT_ENTRIES={ENTRIES_PER_SNAPSHOT}\n"
    settings.write_text(f"{settings.read_text()}{often}GORILLA_JOURNAL_RETAIN_ENTRIES=0\n")
    assert site.run(install).endswith("n1: ready\n")
    return install


def provide_what_the_pages_assume(site: InstallationSite) -> None:
    site.run(f"umask 077; {as_operator(site, 'token create jobs --may lock')} >job.token")
    write(site, "/etc/locks/token", (site.home / "job.token").read_text(), 0o600)
    write(site, "/etc/locks/ca.pem", (site.home / "gorilla-shop/ca.pem").read_text())
    write(site, "/etc/locks/chat-url", "http://127.0.0.1:8065/hook\n", 0o600)
    write(site, "/srv/backup.sh", '#!/bin/sh\necho "$GORILLA_DUE_AT" >>/srv/backups\n', 0o755)
    write(site, "/srv/chat.py", CHAT_SERVER)
    install_unit(site, "chat.service", f"[Service]\nExecStart={machine_python()} /srv/chat.py\n")
    site.run_on("n1", "systemctl start chat")


def fail_a_job_and_be_told(site: InstallationSite, name: str) -> None:
    job = as_job(site, f"gorilla run {name} --schedule @yearly --started-at now -- false")
    site.run_on("n1", f"! {job}")
    until(lambda: f"{name} failed" in read(site, "/srv/chat"), "the notifier delivers", WITHIN_S)


def let_the_timer_start_the_backup(site: InstallationSite) -> None:
    service, timer = (block.code for block in blocks_of("howto/systemd-timers", "ini"))
    install_unit(site, "nightly-backup.service", service)
    install_unit(site, "nightly-backup.timer", timer)
    # A test can't set the clock to 03:00, so the machine was off at that time.
    stamp = "/var/lib/systemd/timers/stamp-nightly-backup.timer"
    site.run_on("n1", f"mkdir -p $(dirname {stamp}) && touch -d '2 days ago' {stamp}")

    site.run_on("n1", "systemctl enable --now nightly-backup.timer")

    until(lambda: read(site, "/srv/backups"), "the timer starts the job", WITHIN_S)
    state = functools.partial(property_of, site, "nightly-backup.service", "ActiveState")
    until(lambda: state() == "inactive", "the service succeeds", WITHIN_S, every_s=1)
    assert '"succeeded"' in site.run(as_operator(site, "job show cron/backup -o json"))
    assert property_of(site, "nightly-backup.timer", "AccuracyUSec") == "1s"
    assert " 03:00:00 " in property_of(site, "nightly-backup.timer", "NextElapseUSecRealtime")


def snapshots(site: InstallationSite) -> set[str]:
    return {file.name for file in site.file("n1", DATA).glob("snapshot-*.snap")}


def owners_of_data(site: InstallationSite) -> set[str]:
    return set(site.run_on("n1", f"stat -c %U {DATA}/.. {DATA} {DATA}/identity.json").split())


def fill_the_log(site: InstallationSite) -> None:
    """Write enough entries for a snapshot; the node may exit meanwhile."""
    line = as_job(site, f"python -c {shell_quote(LOCKER)}")
    site.attempt(f"ssh root@{site.hosts['n1']} {shell_quote(line)}")


def take_a_snapshot_without_a_restart(site: InstallationSite) -> None:
    before = snapshots(site)
    fill_the_log(site)
    until(lambda: snapshots(site) - before, "the node takes a snapshot", WITHIN_S)
    assert owners_of_data(site) == {"gorilla"}
    assert property_of(site, "gorillad", "NRestarts") == "0"
    site.run(as_operator(site, "doctor --seconds 1"))
    site.run_on("n1", "/srv/gorilla/bin/gorillad doctor")


def start_notifier(site: InstallationSite, unit: str) -> None:
    install_unit(site, "gorilla-notify.service", unit)
    site.run_on("n1", "systemctl enable gorilla-notify && systemctl restart gorilla-notify")


def let_the_old_notifier_take_the_data(site: InstallationSite) -> None:
    start_notifier(site, NOTIFIER_OF_0_5_0)
    until(lambda: "gorilla" not in owners_of_data(site), "the data is taken", WITHIN_S, every_s=1)


def ask_both_doctors_for_the_cause(site: InstallationSite) -> None:
    doctor = site.attempt(as_operator(site, "doctor --seconds 1 --no-lock -o json"))
    assert doctor.code == 3
    assert "may not write its data directory" in doctor.out
    told = site.refuse(f"ssh root@{site.hosts['n1']} /srv/gorilla/bin/gorillad doctor")
    assert "but the node's user is gorilla" in told


def repair_as_the_manual_says(site: InstallationSite, notifier: str) -> None:
    find, chown = re.findall(r"`((?:grep|chown) -.*?)`", text_of("operations/disk-trouble"))
    assert "gorilla-notify.service" in site.run_on("n1", find)
    start_notifier(site, notifier)
    site.run_on("n1", chown)


def test_units_of_the_manual_work_beside_a_node_and_that_of_0_5_0_takes_its_data(site):
    [notifier] = (block.code for block in blocks_of("howto/notifications", "ini"))
    install_node(site)
    provide_what_the_pages_assume(site)

    start_notifier(site, notifier)
    fail_a_job_and_be_told(site, "db/dump")
    let_the_timer_start_the_backup(site)
    take_a_snapshot_without_a_restart(site)

    let_the_old_notifier_take_the_data(site)
    ask_both_doctors_for_the_cause(site)
    repair_as_the_manual_says(site, notifier)
    take_a_snapshot_without_a_restart(site)

    let_the_old_notifier_take_the_data(site)
    fill_the_log(site)
    restarts = functools.partial(property_of, site, "gorillad", "NRestarts")
    until(lambda: restarts() != "0", "the node exits", WITHIN_S, every_s=1)
    assert re.search("the snapshot .* Permission denied", read(site, LOG))


def test_node_outlasts_a_reload_a_comment_in_env_and_a_new_python(site):
    pythons.install_first_python(site)
    install = f"{install_node(site)} --force"
    process = property_of(site, "gorillad", "MainPID")
    site.run_on("n1", f"systemctl reload gorillad && kill -HUP {process}")

    write(site, "/srv/sample", environment_files.TEXT)
    unit = "Type=oneshot\nEnvironmentFile=/srv/sample\nExecStart=cp /proc/self/environ /srv/seen"
    install_unit(site, "sample.service", f"[Service]\n{unit}\n")
    site.run_on("n1", "systemctl start sample")
    seen = re.findall(r"(?<![^\0])([a-z]+)=([^\0]*)", read(site, "/srv/seen"))
    assert dict(seen) == environment_files.VARIABLES
    settings = site.home / "gorilla-shop/n1/env"
    good = settings.read_text()
    settings.write_text(f"{good}GORILLA_LOG_LEVEL=debug  # until Friday\n")
    assert "check-config failed" in site.refuse(install)
    settings.write_text(good)
    assert property_of(site, "gorillad", "MainPID") == process

    pythons.upgrade_python(site, "n1")
    site.run_on("n1", "/srv/gorilla/bin/gorilla --version")
    pythons.remove_first_python(site, "n1")
    for command in ("gorilla", "gorillad"):
        assert "install command" in site.run_on("n1", f"! /srv/gorilla/bin/{command} --version")
    assert site.run(install).endswith("n1: restarted\nn1: ready\n")
    site.run(as_operator(site, "doctor --seconds 1"))
