"""An installation ages, and its team does only what the messages and the manual say.

``pytest --long -s`` shows every command, and at the end every message that the team has got.
"""

import contextlib
import re
import shutil
from collections.abc import Iterator

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization

from tests.support.deploy import pythons
from tests.support.deploy.installing import built_wheel
from tests.support.deploy.site import InstallationSite, commands_in, download_packages, running_site
from tests.support.security.chains import SERVER_ONLY
from tests.support.tree import ROOT
from tests.support.waiting import until

pytestmark = [pytest.mark.e2e, pytest.mark.starts_first, pytest.mark.timeout(2400)]

NODES, CLIENTS = ("n1", "n2", "n3"), ("n1", "n3")
DAY_S = 86_400
PATIENCE_S = 180
HOME = "/var/lib/anna"
CLOCK = ROOT / "tests/support/deploy/shifted_clock"
MANUAL = ROOT / "docs/operations/production.md"


class Team:
    """Runs the printed commands, and reads what cron would mail for the manual's notifiers."""

    def __init__(self, site: InstallationSite) -> None:
        self.site, self.directory = site, site.home / "gorilla-shop"
        self.members = " ".join(f"{name}={host}" for name, host in site.hosts.items())
        self.mails: list[str] = []
        self.shift_s = 0

    def saved_line(self, containing: str) -> str:
        lines = re.findall(r"(?m)^    (\S.*)$", (self.directory / "README.md").read_text())
        return next(line for line in lines if containing in line)

    def install_node(self, name: str) -> None:
        self.site.run(self.saved_line(f"root@{self.site.hosts[name]} "))

    def install_clients(self, *names: str) -> None:
        for name in names:
            line = self.saved_line("root@HOST").replace("HOST", self.site.hosts[name])
            self.site.run(f"{line} --user anna")

    def pass_doctor(self) -> None:
        doctor = self.saved_line(" doctor --ca-file")
        until(lambda: self.site.attempt(doctor).code == 0, "the doctor passes", PATIENCE_S)

    def as_anna(self, machine: str, line: str) -> str:
        return f'ssh root@{self.site.hosts[machine]} "cd {HOME}; runuser -u anna -- env -i {line}"'

    def wait_ten_minutes(self, machines: tuple[str, ...] = CLIENTS) -> str:
        self.shift_s += 600
        [notifier] = re.findall(r"(?m)^(?:\* ){5}(.*) --webhook-file", MANUAL.read_text())
        clock = f"PYTHONPATH={HOME}/clock CLOCK_SHIFT_S={self.shift_s}"
        line = f"MAILTO=ops@example.com {clock} {notifier}"
        mails = [self.site.attempt(self.as_anna(name, line)).out for name in machines]
        self.mails += filter(None, mails)
        return "".join(mails)

    def expect(self, news: str, check: str, *nodes: str, machines=CLIENTS) -> str:
        """Wait until each node is named once; one that responds late gets a message of its own."""
        first = len(self.mails)

        def list_named() -> list[str]:
            titles = (mail.partition("\n")[0] for mail in self.mails[first:])
            found = [re.search(rf"shop: {news}: (.*) \({check}\)$", title) for title in titles]
            assert all(found), self.mails[first:]
            return sorted(name for match in found for name in match[1].split(", "))

        until(
            lambda: self.wait_ten_minutes(machines) and len(list_named()) >= len(nodes),
            f"{news}: {check}",
            PATIENCE_S,
        )
        assert list_named() == list(nodes)
        return "".join(self.mails[first:])


def install_805_days_ago(team: Team) -> None:
    site = team.site
    site.provide_index()
    pythons.install_first_python(site)
    site.run(f"uv tool install --quiet './{built_wheel(site.home).name}[server,cli]'")
    long_ago = f"PYTHONPATH={CLOCK} CLOCK_SHIFT_S={-805 * DAY_S}"
    assert "valid until" in site.run(f"{long_ago} gorillad init {team.members} --name shop")
    for name in NODES:
        team.install_node(name)
        site.copy_environments(*NODES)
    team.pass_doctor()
    site.run(team.saved_line("token create cron"))
    for name in CLIENTS:
        site.run_on(name, f"useradd --create-home --home-dir {HOME} anna")
        site.run_on(name, f"cp -r {CLOCK} {HOME}/clock && chown -R anna {HOME}")
    team.install_clients("n1")
    site.copy_environments(*CLIENTS, home="/srv/gorilla-client")
    team.install_clients("n3")
    assert team.wait_ten_minutes().count("[Gorilla]") == 1  # it knows no jobs


@contextlib.contextmanager
def holding_a_lock(team: Team) -> Iterator[None]:
    """Run a job on n1 throughout the block; it fails if its lock is lost."""
    home = team.site.file("n1", HOME)
    work = "touch began; until [ -e finish ]; do sleep 1; done"
    line = f"/usr/local/bin/gorilla run cron/long --timeout 30 -- sh -c '{work}'"
    with team.site.background(team.as_anna("n1", line)) as job:
        until((home / "began").exists, "the job runs", PATIENCE_S)
        yield
        assert job.poll() is None
        (home / "finish").touch()
        assert job.wait(PATIENCE_S) == 0


def renew_after_the_reminder(team: Team) -> None:
    assert "ends in 20 days" in team.expect("needs attention", "tls", *NODES)
    assert "needs a new certificate" in team.site.file("n1", "/var/log/gorillad.log").read_text()
    assert not team.wait_ten_minutes()
    team.shift_s += 7 * DAY_S
    assert "gorillad init --renew" in team.expect("still needs attention", "tls", *NODES)

    for line in commands_in(team.site.run("gorillad init --renew --directory gorilla-shop"))[:-1]:
        team.site.run(line)
    team.expect("no longer reported", "tls", *NODES)


def renew_without_client_auth(team: Team, name: str) -> None:
    """Replace a certificate on its machine, as a renewal hook with the wrong profile does."""
    file = team.site.file(name, "/etc/gorilla/node.pem")
    old = x509.load_pem_x509_certificate(file.read_bytes())
    validity = old.not_valid_before_utc, old.not_valid_after_utc
    kept = [one for one in old.extensions if one.oid != SERVER_ONLY.oid]
    new = x509.CertificateBuilder(old.issuer, old.subject, old.public_key(), 1, *validity, kept)
    ca_key = (team.directory / "authority/ca.key").read_bytes()
    signed = new.add_extension(SERVER_ONLY, critical=False).sign(
        serialization.load_pem_private_key(ca_key, None), hashes.SHA256()
    )
    file.write_bytes(signed.public_bytes(serialization.Encoding.PEM))


def correct_a_bad_renewal(team: Team) -> None:
    site = team.site
    renew_without_client_auth(team, "n2")
    mail = team.expect("needs attention", "tls", "n2")
    assert "clientAuth" in mail
    assert "tls.md#renew-a-certificate" in mail

    n1, n2, n3, _ = commands_in(site.run("gorillad init --renew --directory gorilla-shop"))
    site.run(n1)
    assert "add --overwrite" in site.refuse(n2)
    site.run(f"{n2} --overwrite")
    site.run(n3)
    team.expect("no longer reported", "tls", "n2")


def upgrade_the_systems(team: Team) -> None:
    """All machines get a new Python; n3 also loses the old one, and reboots."""
    site = team.site
    for name in NODES:
        pythons.upgrade_python(site, name)
    assert not team.wait_ten_minutes()
    site.run_on("n3", "systemctl stop gorillad")
    pythons.remove_first_python(site, "n3")
    site.refuse(f"ssh root@{site.hosts['n3']} systemctl start gorillad")

    repair = "run this machine's install command"
    assert repair in team.wait_ten_minutes(("n3",))
    assert "check its log" in team.expect("needs attention", "reachable", "n3", machines=("n1",))
    assert repair in site.file("n3", "/var/log/gorillad.log").read_text()
    team.install_node("n3")
    team.install_clients("n3")
    team.expect("no longer reported", "reachable", "n3")


def recover_the_directory_with_a_new_ca(team: Team) -> None:
    site = team.site
    old_ca, processes = (team.directory / "ca.pem").read_text(), site.process_ids()
    shutil.rmtree(team.directory)
    refusal = site.refuse("gorillad init --renew --directory gorilla-shop")
    assert "#recover-a-lost-cluster-directory" in refusal

    section = MANUAL.read_text().partition("## Recover a lost cluster directory")[2]
    section = section.replace("n1=10.0.0.1 n2=10.0.0.2 n3=10.0.0.3", team.members)
    section = section.replace("root@10.0.0.1", f"root@{site.hosts['n1']}")
    copy_files, replace_token = re.findall(r"(?s)```sh\n(.*?)```", section)
    lines = commands_in(site.run(copy_files))[:-1]
    team.install_clients(*CLIENTS)
    for line in lines:
        site.run(line)
    team.install_clients(*CLIENTS)
    site.run(replace_token)

    assert all(old_ca not in site.file(name, "/etc/gorilla/ca.pem").read_text() for name in NODES)
    assert site.process_ids() == processes


def reboot_one_by_one(team: Team) -> None:
    """Open connections would hide a certificate that a node or the holder doesn't trust."""
    for name in NODES:
        team.site.run_on(name, "systemctl stop gorillad && systemctl start gorillad")
        team.pass_doctor()
    assert team.wait_ten_minutes() == team.wait_ten_minutes() == ""
    assert "[Gorilla]" in team.site.run(
        team.as_anna("n3", "/usr/local/bin/gorilla job notify --prefix cron/ --test")
    )


@pytest.mark.long  # Each step has a shorter test of its own.
def test_a_holder_keeps_its_lock_through_the_life_of_an_installation(tmp_path, pytestconfig):
    cache = pytestconfig.cache.mkdir("packages")
    packages = download_packages(cache, ROOT / "deploy/lock/runtime.txt")
    with running_site(tmp_path, packages, list(NODES)) as site:
        team = Team(site)
        install_805_days_ago(team)
        with holding_a_lock(team):
            renew_after_the_reminder(team)
            correct_a_bad_renewal(team)
            upgrade_the_systems(team)
            recover_the_directory_with_a_new_ca(team)
            reboot_one_by_one(team)
    print("The team's messages:", *team.mails, sep="\n")
