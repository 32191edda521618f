"""The installer of a client, with the real command line against stand-ins for the members."""

import os
import pwd
import subprocess
import tomllib
from pathlib import Path

import pytest

from tests.support.deploy.installer_machine import USER
from tests.support.network.tls import make_certificate

pytestmark = pytest.mark.needs("openssl")


@pytest.fixture(autouse=True)
def folder(here, members, tmp_path):
    for member in members.values():
        member.tokens = {"first": "cron", "rotated": "cron", "other": "backup"}
    connect_to(here, members["n1"])
    here.write("token", "first\n")
    here.write("ca.pem", make_certificate(tmp_path, "ca", 1).read_text())


def connect_to(here, *members) -> list[str]:
    endpoints = [f"http://{member.address}" for member in members]
    here.write("client.toml", f'name = "shop"\nendpoints = {endpoints}\n')
    return endpoints


def settings(here) -> Path:
    return here.root / pwd.getpwuid(os.getuid()).pw_dir.lstrip("/") / ".config/gorilla"


def context(here) -> dict:
    return tomllib.loads((settings(here) / "config.toml").read_text())["contexts"]["shop"]


def stored_token(here) -> str:
    return Path(context(here)["token_file"]).read_text().strip()


def test_client_is_installed_upgraded_and_removed_without_harming_a_job(
    here, members, install, refuse
):
    program = here.root / "usr/local/bin/gorilla"
    assert install().endswith(f"client: {USER} is connected to shop as cron\n")
    assert (settings(here) / "shop.token").stat().st_mode & 0o777 == 0o600
    first = (here.root / "srv/gorilla-client/current").resolve()
    assert program.exists()

    with subprocess.Popen([f"{first}/bin/gorilla"], executable="cat", stdin=subprocess.PIPE) as job:
        here.offer("0.5.0")
        here.write("token", "other\n")
        endpoints = connect_to(here, members["n1"], members["n2"])
        output = install()
        assert f"{program} is Gorilla 0.5.0" in output
        assert "keeps the token cron; to use backup instead, add --overwrite" in output
        assert context(here)["endpoints"] == endpoints
        assert (stored_token(here), first.exists()) == ("first", True)
        assert f"process {job.pid} uses the client" in refuse("--uninstall")

    install("--uninstall")
    assert not any(map(os.path.lexists, (program, first, settings(here) / "shop.token")))
    assert "shop" not in (settings(here) / "config.toml").read_text()


def test_token_that_no_longer_works_is_replaced_but_never_by_one_that_does_not_work(
    here, members, install, refuse
):
    install()
    here.write("token", "mistyped\n")
    assert "nothing was changed" in refuse()
    assert stored_token(here) == "first"

    here.write("token", "other\n")
    del members["n1"].tokens["first"]
    assert "connected to shop as backup" in install()


def test_another_cluster_of_the_same_name_is_used_only_on_request(here, members, install, refuse):
    install()
    before = context(here)
    members["n2"].tokens = {"staging": "cron"}
    here.write("token", "staging\n")
    endpoints = connect_to(here, members["n2"])

    assert "the folder has none of these members" in refuse("--force")
    assert (context(here), stored_token(here)) == (before, "first")

    install("--overwrite")
    assert (context(here)["endpoints"], stored_token(here)) == (endpoints, "staging")


def test_token_file_that_the_user_chose_stays_when_the_members_change(here, members, install):
    install()
    config, own = settings(here) / "config.toml", settings(here) / "own"
    own.touch(0o600)
    own.write_text("other")
    config.write_text(config.read_text().replace("shop.token", "own"))
    connect_to(here, members["n1"], members["n2"])

    assert "connected to shop as backup" in install()


def test_context_that_was_made_by_hand_stays(here, members, install):
    text = f'[contexts.shop]\nendpoints = ["http://{members["n3"].address}"]\ntoken = "rotated"\n'
    settings(here).mkdir(parents=True)
    (settings(here) / "config.toml").touch(0o600)
    (settings(here) / "config.toml").write_text(text)

    output = install()

    assert "keeps the context shop that was made by hand" in output
    assert "its jobs need --context shop" in output
    assert (settings(here) / "config.toml").read_text() == text


def test_mistakes_are_refused_before_anything_is_on_the_path(here, refuse):
    program = here.root / "usr/local/bin/gorilla"
    assert "has no user nobody-here" in refuse("--user", "nobody-here")
    assert "--uninstall is for all users" in refuse("--uninstall", "--user", USER)

    (here.folder / "token").unlink()
    assert "the folder has no token" in refuse()
    assert not os.path.lexists(program)

    program.parent.mkdir(parents=True)
    program.write_text("from pip")
    assert "is from another installation" in refuse()


@pytest.mark.parametrize("is_enforcing", [False, True])
def test_only_enforcing_selinux_gets_a_warning_for_the_clients_directory(
    here, install, is_enforcing
):
    here.set_selinux(is_enforcing=is_enforcing, label="var_t")

    output = install()

    assert (f"restorecon -R {here.root}/srv/gorilla-client\n" in output) == is_enforcing
    assert f"{USER} is connected to shop" in output
