"""Years after the installation, the manual and the printed commands still lead on."""

import re
import shutil
import sys
from hashlib import sha256
from pathlib import Path

import pytest

from tests.support.deploy.site import commands_in, download_packages, running_site
from tests.support.security.chains import Issued
from tests.support.selection import sized
from tests.support.tree import ROOT
from tests.support.waiting import until

pytestmark = [pytest.mark.e2e, pytest.mark.starts_first, pytest.mark.timeout(1800)]


@pytest.fixture
def site(tmp_path, pytestconfig):
    cache = pytestconfig.cache.mkdir("packages")
    packages = download_packages(cache, ROOT / "deploy/lock/runtime.txt")
    with running_site(tmp_path, packages, sized(["n1"], ["n1", "n2", "n3"])) as running:
        running.provide_index()
        for program in ("gorilla", "gorillad"):
            command = tmp_path / "operator-bin" / program
            command.symlink_to(Path(sys.executable).with_name(program))
        yield running


def recovery_commands(site, members):
    page = (ROOT / "docs/operations/production.md").read_text()
    section = page.partition("## Recover a lost cluster directory")[2]
    section = section.replace("root@10.0.0.1", f"root@{site.hosts['n1']}")
    section = section.replace("n1=10.0.0.1 n2=10.0.0.2 n3=10.0.0.3", members)
    return re.findall(r"(?s)```sh\n(.*?)```", section)


def let_expire(site, root):
    """Give the machines an expired copy of their root CA, as if it had been installed long ago."""
    Issued("root CA", days=(-400, -1), key=root.key).save(site.home / "expired.pem")
    expired = (site.home / "expired.pem").read_bytes()
    for name in site.hosts:
        site.run_on(name, "systemctl stop gorillad")
        site.file(name, "/etc/gorilla/ca.pem").write_bytes(expired)
        record = site.file(name, "/srv/gorilla-releases/installed/ca.pem")
        record.write_text(sha256(expired).hexdigest())
        site.run_on(name, "systemctl start gorillad")


def test_directory_is_recovered_and_an_expired_ca_replaced_without_a_restart(site):
    members = " ".join(f"{name}={host}" for name, host in site.hosts.items())
    root = Issued("root CA")
    root.save(site.home / "root.pem")
    printed = site.run(f"gorillad init {members} --name shop --ca-cert root.pem --ca-key root.key")
    for line in commands_in(printed)[:-1]:
        site.run(line)
        site.copy_environments(*site.hosts)
    let_expire(site, root)
    shutil.rmtree(site.home / "gorilla-shop")
    processes = site.process_ids()
    assert "#recover-a-lost-cluster-directory" in site.refuse("gorillad init --name shop --renew")

    copy_files, replace_token = recovery_commands(site, members)
    *lines, doctor = commands_in(site.run(copy_files))
    outputs = [site.run(line) for line in lines]
    site.run(replace_token)

    assert "has expired" in outputs[0]
    assert outputs[-3].endswith(": ready\n")
    until(lambda: site.attempt(doctor).code == 0, "the doctor passes", 120)
    assert site.process_ids() == processes
    site.run("gorillad init --name shop --renew")


@pytest.mark.long  # A unit test checks the printed lines.
def test_one_node_grows_to_three_with_the_printed_commands(site):
    for name, host in site.hosts.items():
        option = "" if name == "n1" else "--add"
        *lines, doctor = commands_in(site.run(f"gorillad init --name shop {option} {name}={host}"))
        for line in lines:
            site.run(line)
        site.copy_environments(*site.hosts)
        until(lambda line=doctor: site.attempt(line).code == 0, "the doctor passes", 120)

    assert "3 of 3 members are up" in site.transcript[-1]
