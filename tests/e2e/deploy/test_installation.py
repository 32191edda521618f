"""The lines that ``gorillad init`` prints install, upgrade and change a cluster, as printed."""

import contextlib
import json
import re
import shutil
import subprocess
import tomllib
import zipfile
from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path

import pytest

from gorilla.daemon.commands.certificate import load_authority
from gorilla.text.shell import shell_quote
from tests.support import needs
from tests.support.deploy.installing import built_wheel
from tests.support.deploy.site import (
    PASSWORD,
    InstallationSite,
    commands_in,
    download_packages,
    running_database,
    running_site,
    source_of_release,
)
from tests.support.releases.builds import RELEASES
from tests.support.selection import sized
from tests.support.tree import ROOT
from tests.support.waiting import until

pytestmark = [pytest.mark.e2e, pytest.mark.starts_first, pytest.mark.timeout(2400)]

FIRST = ("n1", "n2", "n3")
UPDATE = "gorillad init --name shop"


@pytest.fixture(scope="module")
def old_source(tmp_path_factory) -> Path:
    return source_of_release(RELEASES["0.3.0"].commit, tmp_path_factory.mktemp("old"))


@pytest.fixture(scope="module")
def packages(pytestconfig, old_source) -> Path:
    lock_files = (tree / "deploy/lock/runtime.txt" for tree in sized([ROOT], [ROOT, old_source]))
    return download_packages(pytestconfig.cache.mkdir("packages"), *lock_files)


@pytest.fixture
def site(tmp_path, packages) -> Iterator[InstallationSite]:
    with running_site(tmp_path, packages, [*FIRST, "n4"]) as running:
        yield running


def members(site: InstallationSite) -> str:
    return " ".join(f"{name}={site.hosts[name]}" for name in FIRST)


def install_for_operator(site: InstallationSite) -> Path:
    wheel = built_wheel(site.home)
    site.run(f"uv tool install --quiet './{wheel.name}[server,cli]'")
    return wheel


def client(site: InstallationSite, token: str = "gorilla-shop/operator.token") -> str:
    endpoints = ",".join(f"https://{site.hosts[name]}:4000" for name in FIRST)
    return (
        f"env GORILLA_ENDPOINTS={endpoints} GORILLA_CA_FILE=gorilla-shop/ca.pem "
        f"GORILLA_TOKEN_FILE={token} gorilla"
    )


def impatient(line: str) -> str:
    """Return a line that does not wait for an election before it refuses."""
    return line.replace("&& sh $d", "&& WAIT_S=0 sh $d")


def versions(site: InstallationSite) -> list[str]:
    status = json.loads(site.run(f"{client(site)} cluster status -o json 2>/dev/null"))
    return [member["version"] for member in status["cluster"]["members"]]


@contextlib.contextmanager
def running_job(site: InstallationSite) -> Iterator[None]:
    """Run a job throughout the block; it fails if its lock is lost."""
    work = "touch began; until [ -e finish ]; do sleep 1; done"
    line = f"{client(site, 'job.token')} run cron/long --timeout 30 -- sh -c '{work}'"
    with site.background(line) as job:
        until((site.home / "began").exists, "the job runs", 60)
        yield
        assert job.poll() is None
        (site.home / "finish").touch()
        assert job.wait(60) == 0


def next_wheel(wheel: Path, version: str) -> Path:
    """Return a copy of a wheel with another version."""
    old = wheel.name.split("-")[1]
    copy = wheel.with_name(wheel.name.replace(old, version))
    with zipfile.ZipFile(wheel) as source, zipfile.ZipFile(copy, "w") as target:
        for name in source.namelist():
            content = source.read(name)
            if ".dist-info/" in name:
                content = content.replace(old.encode(), version.encode())
            target.writestr(name.replace(old, version), content)
    return copy


def install_with_six_commands(site: InstallationSite, url: str) -> tuple[Path, list[str]]:
    wheel = install_for_operator(site)
    options = f"--name shop --host {site.address} --database-url {shell_quote(url)}"
    printed = site.run(f"gorillad init {members(site)} {options} --wheelhouse {site.packages}")
    *lines, doctor = commands_in(printed)
    outputs = []
    for line in lines:
        outputs.append(site.run(line))
        site.copy_environments("n1", "n2", "n3", "n4")
    assert "not ready: it waits for n2, n3" in outputs[0]
    assert outputs[2].endswith("n3: ready\n")
    site.run(doctor)
    assert len(site.transcript) == 6
    assert PASSWORD not in printed

    site.run(f"umask 077; {client(site)} token create cron --may lock:cron/ >job.token")
    job = "run cron/report -- echo the job ran"
    assert "the job ran\n" in site.run(f"{client(site, 'job.token')} {job}")
    site.run(f"{client(site)} snapshot create")
    (site.directory / "transcript.txt").write_text("\n".join(site.transcript))
    return wheel, lines


def install_client(site: InstallationSite) -> str:
    """Install the client on the fourth machine, and return the line that does it."""
    readme = (site.home / "gorilla-shop/README.md").read_text()
    [save_token] = re.findall(r"(?m)^    (.* token create cron .*)$", readme)
    [line] = re.findall(r"(?m)^    (tar .*root@HOST.*)$", readme)
    line = line.replace("HOST", site.hosts["n4"])
    site.run(save_token.replace("create cron", "create jobs"))
    site.run_on("n4", "useradd --create-home --home-dir /var/lib/anna anna")

    assert "anna is connected to shop as jobs" in site.run(f"{line} --user anna")
    return line


def run_job_on_client(site: InstallationSite) -> None:
    job = "/usr/local/bin/gorilla run cron/anna -- echo the job ran"
    assert "the job ran\n" in site.run_on("n4", f"runuser -u anna -- env -i {job}")


def use_haproxy_and_prometheus(site: InstallationSite) -> None:
    site.run(f"{needs.program('promtool')} check config gorilla-shop/prometheus.yml")
    job = f"run --endpoint https://{site.address}:4080 cron/balanced -- echo through HAProxy"
    # A HAProxy from conda-forge has no account.
    site.run(
        "sed -E '/^    (user|group) haproxy/d' gorilla-shop/haproxy.cfg >gorilla-shop/test.cfg"
    )
    with site.background(f"{needs.program('haproxy')} -db -f gorilla-shop/test.cfg"):
        assert "through HAProxy\n" in site.run(f"{client(site, 'job.token')} {job}")


def repeat_and_make_mistakes(site: InstallationSite, lines: list[str]) -> None:
    before = site.process_ids()
    assert commands_in(site.run(f"{UPDATE} --refresh"))[:3] == lines
    assert all("nothing has changed" in site.run(line) for line in lines)

    n1, n2, _, n4 = site.hosts.values()
    assert "this machine is n1, not n2" in site.refuse(lines[1].replace(n2, n1))
    assert f"this folder is for {n2}" in site.refuse(lines[1].replace(n2, n4))
    other = commands_in(site.run(f"gorillad init {members(site)} --directory other"))
    assert "belongs to another cluster" in site.refuse(other[0])

    env = site.home / "gorilla-shop/n1/env"
    good = env.read_text()
    env.write_text(f"{good}GORILLA_TLS_KEY_FILE=/etc/gorilla/missing\n")
    assert "check-config failed" in site.refuse(lines[0])
    env.write_text(good)
    assert site.file("n1", "/etc/gorilla/env").read_text() == good

    assert site.process_ids() == before


def install_with_wrong_hashes(site: InstallationSite, line: str) -> None:
    lock_file = site.home / "gorilla-shop/n1/runtime.txt"
    good = lock_file.read_text()
    lock_file.write_text(re.sub(r"sha256:\w+", f"sha256:{'0' * 64}", good))
    assert "DO NOT MATCH THE HASHES" in site.refuse(line)
    lock_file.write_text(good)


def roll_back_after_finalising(site: InstallationSite, line: str) -> None:
    """The cluster was formed at this release's level; the previous release has the first."""
    previous = site.file("n1", "/srv/gorilla-releases/previous")
    previous.unlink(missing_ok=True)
    (previous / "bin").mkdir(parents=True)
    (previous / "bin/python").write_text("#!/bin/sh\necho 1\n")
    (previous / "bin/python").chmod(0o755)
    assert "the upgrade was finalised" in site.refuse(f"{line} --rollback")
    shutil.rmtree(previous)


def uninstall_and_install_again(site: InstallationSite, lines: list[str]) -> None:
    assert "its data stays in /var/lib/gorilla/n3" in site.run(f"{lines[2]} --uninstall")
    assert "leave 1 of 3 members ready" in site.refuse(impatient(f"{lines[1]} --uninstall"))
    site.copy_environments("n1", "n3")
    other = commands_in((site.home / "other/README.md").read_text())
    assert "/var/lib/gorilla/n3 has the data of another cluster" in site.refuse(other[2])
    assert site.run(lines[2]).endswith("n3: ready\n")


def retire_first_token(site: InstallationSite, lines: list[str]) -> None:
    """Retire the first token, despite a local edit, a stopped member and a wildcard bind
    address."""
    edited = site.file("n1", "/etc/gorilla/cluster.toml")
    edited.write_text(f"{edited.read_text()}# by hand\n")
    assert "keeping /etc/gorilla/cluster.toml" in site.run(lines[0])

    rights = "--may operate --may break --may lock"
    site.run(f"umask 077; {client(site)} token create anna {rights} >anna.token")
    site.run(
        "mv gorilla-shop/operator.token first.token; mv anna.token gorilla-shop/operator.token"
    )
    site.run(r"sed -i '/^\[\[access.token/,/^may/d' gorilla-shop/cluster.toml")
    site.run("""sed -i '/^name = "n2"/a bind_http = "*:4000"' gorilla-shop/cluster.toml""")
    site.run(f"{UPDATE} --refresh")
    assert "edits on this machine could be lost" in site.refuse(lines[0])

    site.run_on("n3", "systemctl stop gorillad")
    assert "leave 1 of 3 members ready" in site.refuse(impatient(f"{lines[0]} --overwrite"))
    assert edited.read_text().endswith("# by hand\n")
    for line in (lines[2], lines[1], f"{lines[0]} --overwrite"):
        assert site.run(line).endswith(": ready\n")
    [kept] = site.file("n1", "/srv/gorilla-releases").glob("replaced-*/cluster.toml")
    assert kept.read_text().endswith("# by hand\n")
    assert site.attempt(f"{client(site, 'first.token')} lock list").code == 77


def upgrade(site: InstallationSite, wheel: Path) -> None:
    *lines, doctor = commands_in(site.run(f"{UPDATE} --refresh --wheel {next_wheel(wheel, '9.0')}"))
    before = site.process_ids()
    site.attempt(f"timeout 3 sh -c {shell_quote(lines[0])}")
    assert site.process_ids() == before
    site.run_on("n1", "flock /srv/gorilla-releases/lock true")
    for line in lines:
        assert "restarted" in site.run(line)
        site.copy_environments("n1", "n2", "n3", "n4")
    assert versions(site) == ["9.0"] * 3
    site.run(doctor)


def roll_back_before_upgrading(site: InstallationSite, wheel: Path) -> None:
    """An upgrade that stopped at the first machine is rolled back with all lines."""
    before = site.process_ids()
    lines = commands_in(site.run(f"{UPDATE} --refresh --wheel {next_wheel(wheel, '9.1')}"))
    assert "nothing to roll back" in site.run(f"{lines[1]} --rollback")
    assert site.process_ids() == before
    site.run(f"{UPDATE} --refresh --wheel gorilla_lock-9.0-py3-none-any.whl")


def add_and_remove(site: InstallationSite) -> None:
    first, *rest = commands_in(site.run(f"{UPDATE} --add n4={site.hosts['n4']}"))
    assert "waiting to be added" in site.run(first)
    for line in rest:
        site.run(line)
    assert len(versions(site)) == 4
    assert all("n4" in site.file(one, "/etc/gorilla/cluster.toml").read_text() for one in FIRST)

    printed = site.run(f"{UPDATE} --remove n4")
    for line in commands_in(printed):
        site.run(line)
    assert len(versions(site)) == 3
    assert not site.file("n4", "/etc/gorilla").exists()


def change_ca(site: InstallationSite, client_line: str) -> None:
    before, old = site.process_ids(), (site.home / "gorilla-shop/ca.pem").read_text()
    lines = commands_in(site.run(f"{UPDATE} --new-ca"))
    for too_early in (lines[3], lines[6]):
        assert "would not trust each other" in site.refuse(impatient(too_early))
    for line in (client_line, *lines):
        site.run(line)
    run_job_on_client(site)
    new = (site.home / "gorilla-shop/ca.pem").read_text()
    assert old not in new
    assert {site.file(name, "/etc/gorilla/ca.pem").read_text() for name in FIRST} == {new}
    assert site.process_ids() == before


def install_expired_certificate(site: InstallationSite, line: str) -> None:
    directory = site.home / "gorilla-shop"
    authority = load_authority(directory / "authority/ca.pem", directory / "authority/ca.key")
    files = directory / "n2/node.pem", directory / "n2/node.key"
    good = [file.read_bytes() for file in files]
    expired = authority.issue("n2", (site.hosts["n2"],), datetime(2020, 1, 1, tzinfo=UTC))
    for file, content in zip(files, expired, strict=True):
        file.write_bytes(content)
    for attempt in (f"{line} --force", line):
        assert "still uses the earlier ones" in site.refuse(attempt)
    for file, content in zip(files, good, strict=True):
        file.write_bytes(content)
    assert site.run(line).endswith("n2: ready\n")


def test_six_commands_install_a_cluster_that_is_upgraded_and_resized_while_a_job_runs(site):
    with running_database(site) as url:
        site.run_on("n2", "groupadd --system gorilla")
        site.transcript.clear()
        wheel, lines = install_with_six_commands(site, url)
        client_line = install_client(site)
        run_job_on_client(site)
        use_haproxy_and_prometheus(site)
        with running_job(site):
            repeat_and_make_mistakes(site, lines)
            retire_first_token(site, lines)
            roll_back_after_finalising(site, lines[0])
            uninstall_and_install_again(site, lines)
            add_and_remove(site)
            change_ca(site, client_line)
            if sized(False, True):  # The unit tests and the tests of upgrades have these steps.
                install_with_wrong_hashes(site, lines[0])
                upgrade(site, wheel)
                roll_back_before_upgrading(site, wheel)
                install_expired_certificate(site, lines[1])


@pytest.mark.long  # The unit tests upgrade and roll back, also from an environment made by hand.
def test_installation_of_0_3_0_can_be_upgraded_and_rolled_back(site, old_source):
    site.provide_index()
    install = (
        f"cd {old_source} && $PYTHON -m venv /srv/gorilla && "
        "/srv/gorilla/bin/pip install -q --require-hashes -r deploy/lock/runtime.txt && "
        "/srv/gorilla/bin/pip install -q --no-deps --no-build-isolation ."
    )
    site.run_on("n1", install)
    site.run_on("n1", f"cd {site.home} && /srv/gorilla/bin/{UPDATE} {members(site)}")
    for name in FIRST:
        if name != "n1":
            copy = ["cp", "-al", site.file("n1", "/srv/gorilla"), site.file(name, "/srv")]
            subprocess.run(copy, check=True)
        start = (
            "useradd --system --user-group --no-create-home gorilla && "
            f"cp -r {site.home}/gorilla-shop/{name} /etc/gorilla && "
            "chgrp -R gorilla /etc/gorilla && chmod -R g+rX /etc/gorilla && "
            "mv /etc/gorilla/gorillad.service /etc/systemd/system/ && "
            "systemctl daemon-reload && systemctl start gorillad"
        )
        site.run_on(name, start)
    new = install_for_operator(site).name.split("-")[1]
    old = tomllib.loads((old_source / "pyproject.toml").read_text())["project"]["version"]
    until(lambda: site.attempt(f"{client(site)} doctor --seconds 1").code == 0, "it is formed", 90)
    site.run(f"umask 077; {client(site)} token create cron --may lock:cron/ >job.token")

    with running_database(site) as url, running_job(site):
        *lines, doctor = commands_in(
            site.run(f"{UPDATE} --refresh --database-url {shell_quote(url)}")
        )
        for line in lines:
            assert "restarted" in site.run(line)
            site.copy_environments("n1", "n2", "n3")
        assert versions(site) == [new] * 3
        site.run(doctor)

        assert "restarted" in site.run(f"{lines[1]} --rollback")
        assert "nothing has changed" in site.run(f"{lines[1]} --rollback")
        assert versions(site) == [new, old, new]
        site.run(lines[1])
        assert versions(site) == [new] * 3
