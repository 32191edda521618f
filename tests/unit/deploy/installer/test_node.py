"""The installer of a node: what it changes, and what it refuses before it stops the node."""

import contextlib
import mmap
import re
import shlex
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.tree import ROOT
from tests.support.waiting import until

RESTART = ["stop", "daemon-reload", "enable", "start"]


@pytest.fixture(autouse=True)
def folder(here, members):
    tables = (f'[[member]]\nname = "{n}"\nhttp = "{m.address}"\n' for n, m in members.items())
    here.write("cluster.toml", "".join(tables))
    set_data_directory(here, here.machine.state)
    for name in ("cluster.secret", "node.pem", "node.key", "gorillad.service"):
        here.write(name, name)


@pytest.fixture
def running(here, install):
    """An installed node that has created its data."""
    install()
    for name in ("identity.json", "operator.key"):
        (here.machine.state / "n1" / name).write_text(name)
    here.take_log("systemctl")


def set_data_directory(here, parent: Path, node: str = "n1") -> None:
    here.write("env", f"GORILLA_NODE={node}\nGORILLA_NODE_DATA_DIR={parent}\n")


def current_version(here) -> str:
    return (here.root / "srv/gorilla").resolve().name.partition("-")[0]


def installed_versions(here) -> list[str]:
    return sorted(one.name[:5] for one in (here.root / "srv/gorilla-releases").glob("[0-9]*"))


def append(path: Path, text: str) -> None:
    path.write_text(path.read_text() + text)


@contextlib.contextmanager
def job_started_from(release: Path):
    with subprocess.Popen(
        [f"{release}/bin/gorilla"], executable="cat", stdin=subprocess.PIPE
    ) as job:
        yield job


# -- installing


def test_first_installation_starts_the_node_and_a_repeat_changes_nothing(here, install):
    assert install().splitlines() == ["n1: installing Gorilla 0.4.0", "n1: started", "n1: ready"]
    assert here.take_log("systemctl") == ["daemon-reload", "enable", "start"]
    modes = {path.name: path.stat().st_mode & 0o777 for path in here.machine.config.iterdir()}
    names = ("ca.pem", "cluster.secret", "cluster.toml", "env", "node.key", "node.pem")
    assert modes == dict.fromkeys(names, 0o640)
    assert here.machine.unit.read_text() == "gorillad.service"

    assert install().splitlines() == ["n1: nothing has changed", "n1: ready"]
    assert here.take_log("systemctl") == []


@pytest.mark.parametrize("has_wheelhouse", [False, True])
def test_pip_gets_only_locked_packages_and_builds_with_the_locked_tools(
    here, install, has_wheelhouse
):
    if has_wheelhouse:
        (here.folder / "wheelhouse").mkdir()

    install()

    tools, packages, wheel = here.take_log("pip")
    assert f"--require-hashes --requirement {here.folder}/build.txt --only-binary :all:" in tools
    assert f"--require-hashes --requirement {here.folder}/runtime.txt" in packages
    assert "--no-build-isolation" in packages
    assert "--no-index --no-deps" in wheel
    assert {"--no-index --find-links" in line for line in (tools, packages)} == {has_wheelhouse}


def test_failed_build_leaves_the_node_alone_and_is_repeated(here, running, install, refuse):
    here.offer("0.5.0")
    here.during("pip", "echo no index; false")
    assert "no index\nThe packages could not be installed" in refuse()
    assert installed_versions(here) == ["0.4.0"]

    here.during("pip", "true")
    install()
    assert current_version(here) == "0.5.0"


def test_comment_after_a_value_is_checked_as_part_of_it_before_the_node_stops(
    here, running, refuse, install
):
    here.during("check-config", 'test "$GORILLA_LOG_LEVEL" = debug')
    good = (here.folder / "env").read_text()

    here.write("env", f"{good}GORILLA_LOG_LEVEL=debug  # until Friday\n")
    assert "systemd takes the # after GORILLA_LOG_LEVEL=" in refuse()

    here.write("env", f"{good}# until Friday\nGORILLA_LOG_LEVEL='debug'\nA=it's $(false)\n")
    assert "warning" not in install()


def test_invalid_configuration_is_reported_with_its_future_path(here, running, refuse):
    append(here.folder / "env", "INVALID=1\n")

    assert f"{here.machine.config}/env:INVALID" in refuse()
    assert "INVALID" not in (here.machine.config / "env").read_text()


def test_new_certificates_take_no_restart_but_must_be_accepted(
    here, running, members, install, refuse
):
    here.write("node.pem", "renewed")
    assert "replaced node.pem; waiting until the node has reread" in install()
    assert here.take_log("systemctl") == []

    members["n1"].metrics["tls_certificate_refused"] = 1
    assert "still uses the earlier ones" in refuse()


def test_ca_steps_install_both_cas_before_the_new_certificate(here, running, install, refuse):
    assert "only for the lines" in refuse("--ca-step", "1")
    for name in ("ca-both.pem", "ca.pem", "node.pem"):
        here.write(name, f"new {name}")
    seen = []

    for options in (["--ca-step", "1"], ["--ca-step", "2"], []):
        install(*options)
        seen.append([(here.machine.config / n).read_text() for n in ("ca.pem", "node.pem")])

    assert seen == [
        ["new ca-both.pem", "node.pem"],
        ["new ca-both.pem", "new node.pem"],
        ["new ca.pem", "new node.pem"],
    ]


def test_edit_on_the_machine_stays_until_it_conflicts_and_is_then_copied(
    here, running, install, refuse
):
    edited = here.machine.config / "cluster.toml"
    append(edited, "# by hand\n")
    assert f"keeping {edited}" in install()

    append(here.folder / "cluster.toml", "# new\n")
    assert f"could be lost in: {edited}" in refuse()
    install("--overwrite")

    assert edited.read_text().endswith("# new\n")
    [copy] = here.root.glob("srv/gorilla-releases/replaced-*/cluster.toml")
    assert copy.read_text().endswith("# by hand\n")


def test_file_that_leaves_the_folder_is_removed(here, running, install):
    here.write("cluster.secret.previous", "old")
    install()
    (here.folder / "cluster.secret.previous").unlink()

    assert "restarted" in install()
    assert not (here.machine.config / "cluster.secret.previous").exists()


@pytest.mark.parametrize(
    ("name", "text", "message"),
    [
        ("env", "GORILLA_NODE=n2\n", "this machine is n1, not n2"),
        ("env", "", "from a machine's folder"),
        ("cluster.secret", "other", "belongs to another cluster"),
        ("cluster.toml", "[[member", "cluster.toml: "),
        ("my file", "", "rename 'my file'"),
        ("second-1-py3.whl", "", "exactly one wheel"),
    ],
)
def test_wrong_folder_is_refused(here, running, refuse, name, text, message):
    here.write(name, text)

    assert message in refuse()


@pytest.mark.parametrize(
    ("options", "message"),
    [
        (["--rolback"], "--help lists the options"),
        (["--rollback", "--uninstall"], "not allowed with"),
        (["--delete-data"], "only for --uninstall"),
        (["--rollback"], "no previous release"),
    ],
)
def test_wrong_option_is_refused(running, refuse, options, message):
    assert message in refuse(*options)


# -- the cluster


@pytest.mark.parametrize(
    ("member", "changes", "message"),
    [
        (
            "n3",
            {"is_up": False},
            "leave 1 of 3 members ready, which is no majority (not ready: n3)",
        ),
        ("n2", {"failed_checks": ("caught_up",)}, "(not ready: n2)"),
        ("n1", {"metrics": {"raft_members": 4, "raft_peers_connected": 3}}, "2 of 4 members"),
        ("n1", {"metrics": {"raft_members": 3, "raft_peers_connected": 1}}, "1 of 3 members"),
        ("n1", {"metrics": {}}, "can't tell"),
        ("n1", {"is_up": False}, "metrics can't be read"),
    ],
)
@pytest.mark.parametrize("options", [[], ["--uninstall"]])
def test_node_is_not_stopped_unless_a_majority_is_known_to_remain(
    here, running, members, refuse, member, changes, message, options
):
    vars(members[member]).update(changes)
    here.offer("0.5.0")

    assert message in refuse(*options)
    assert current_version(here) == "0.4.0"


def test_force_restarts_without_a_majority_and_says_so(here, running, members, install):
    members["n3"].is_up = False
    here.offer("0.5.0")

    assert "because of --force: stopping this node would leave 1 of 3" in install("--force")
    assert here.take_log("systemctl") == RESTART


def test_first_node_says_which_members_it_waits_for(members, install):
    members["n1"].failed_checks = ("in_cluster",)
    members["n2"].is_up = members["n3"].is_up = False

    assert install().endswith("n1: running, but not ready: it waits for n2, n3\n")


@pytest.mark.parametrize("reason", ["waiting_to_be_added", ""], ids=["0.5.0", "0.4.0"])
def test_new_member_is_installed_although_it_is_not_ready(members, install, monkeypatch, reason):
    vars(members["n1"]).update(failed_checks=("in_cluster",), reason=reason)
    if reason:
        members["n2"].failed_checks = members["n3"].failed_checks = ("leader_known",)

    assert install().endswith("n1: running. Not ready.\n")


def test_node_that_cannot_reach_its_cluster_is_no_success(here, members, attempt):
    here.offer("0.5.0", level=5)
    members["n1"].failed_checks = ("in_cluster",)

    assert "Don't go on with the other machines" in attempt(code=1)


def test_after_all_machines_were_lost_the_advice_is_to_restore(members, attempt):
    for member in members.values():
        member.failed_checks = ("in_cluster",)
    members["n2"].reason = "restore_needed"

    output = attempt(code=1)

    assert "the cluster must be restored" in output
    assert "--rollback" not in output


def test_node_that_does_not_become_ready_fails_and_offers_a_rollback_only_after_an_upgrade(
    here, running, members, attempt
):
    members["n1"].failed_checks = ("caught_up",)
    assert "--rollback" not in attempt(code=1)

    here.offer("0.5.0")
    assert "adding --rollback to this line goes back" in attempt(code=1)


# -- releases


def test_rollback_returns_to_the_previous_release_once(here, running, install):
    here.offer("0.5.0", level=5)
    install()
    assert (current_version(here), here.take_log("systemctl")) == ("0.5.0", RESTART)

    assert "restarted" in install("--rollback")
    assert "nothing to roll back" in install("--rollback")
    assert current_version(here) == "0.4.0"


@pytest.mark.parametrize("options", [["--rollback"], ["--rollback", "--force"], []])
def test_earlier_release_is_refused_after_finalise(
    here, running, members, install, refuse, options
):
    here.offer("0.5.0", level=5)
    install()
    members["n1"].cluster_version = 5
    if not options:
        here.offer("0.4.0", level=4)

    assert "the upgrade was finalised" in refuse(*options)
    assert current_version(here) == "0.5.0"


def test_rollback_is_refused_while_the_cluster_version_is_unknown(
    here, running, members, install, refuse
):
    here.offer("0.5.0", level=5)
    install()
    members["n1"].cluster_version = None

    assert "If the upgrade was not finalised, add --force" in refuse("--rollback")


def test_release_stays_while_a_process_uses_it(here, running, install):
    with job_started_from((here.root / "srv/gorilla").resolve()) as job:
        for version in ("0.5.0", "0.6.0", "0.7.0"):
            here.offer(version)
            output = install()
        assert f"because process {job.pid} uses it" in output
        assert installed_versions(here) == ["0.4.0", "0.6.0", "0.7.0"]

    install()
    assert installed_versions(here) == ["0.6.0", "0.7.0"]


def test_release_stays_while_a_process_has_one_of_its_libraries_loaded(here, running, install):
    library = (here.root / "srv/gorilla/bin/python").open("rb")

    with library, mmap.mmap(library.fileno(), 0, prot=mmap.PROT_READ):
        install("--uninstall")

    assert installed_versions(here) == ["0.4.0"]


def test_program_that_was_started_through_the_link_keeps_its_release(here, running, install):
    link = here.root / "srv/gorilla"
    release = link.resolve()
    (release / "bin/python").rename(release / "script")
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", release], check=True)
    packages = release / f"lib/python3.{sys.version_info.minor}/site-packages"
    (packages / "late.py").write_text("print('own release')")
    program = [link / "bin/python", "-c", "print(flush=True); input(); import late"]

    with subprocess.Popen(program, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as job:
        job.stdout.readline()
        here.offer("0.5.0")
        install()
        assert job.communicate(b"\n")[0] == b"own release\n"


def test_environment_that_was_made_by_hand_becomes_the_previous_release(here, running, install):
    link = here.root / "srv/gorilla"
    release = link.resolve()
    link.unlink()
    release.rename(link)
    here.offer("0.5.0")

    install()
    assert current_version(here) == "0.5.0"
    install("--rollback")
    assert current_version(here) == "manual"


# -- interruptions


@pytest.mark.parametrize("how", ["closed output", "signal"])
def test_node_is_not_stopped_after_the_operator_has_gone(here, running, how):
    here.offer("0.5.0")
    here.during("pip", f"touch {here.root}/building; while kill -0 $PPID; do sleep 0.05; done")

    with subprocess.Popen(here.command(), stdout=subprocess.PIPE) as installer:
        until((here.root / "building").exists, "pip runs")
        installer.send_signal(signal.SIGINT) if how == "signal" else installer.stdout.close()
        assert installer.wait(30) == 1

    assert (current_version(here), here.take_log("systemctl")) == ("0.4.0", [])


def test_stopped_node_is_started_although_the_operator_has_gone(here, running):
    here.offer("0.5.0")
    here.during("stop", f"until [ -e {here.root}/gone ]; do sleep 0.05; done")

    with subprocess.Popen(here.command(), stdout=subprocess.PIPE) as installer:
        until((here.root / "systemctl.log").exists, "the node is being stopped")
        installer.stdout.close()
        installer.send_signal(signal.SIGINT)
        (here.root / "gone").touch()

    assert (current_version(here), here.take_log("systemctl")) == ("0.5.0", RESTART)


def test_failure_after_the_stop_starts_the_node_and_the_next_run_finishes(here, running, attempt):
    here.offer("0.5.0")
    here.during("daemon-reload", "echo No space left; false")
    assert "No space left" in attempt(code=1)
    assert here.take_log("systemctl")[-1] == "start"

    here.during("daemon-reload", "true")
    assert "restarted" in attempt(code=0)


def test_second_installer_on_a_machine_is_refused(here, refuse):
    here.during("pip", f"touch {here.root}/building; while kill -0 $PPID; do sleep 0.05; done")

    with subprocess.Popen(here.command(), stdout=subprocess.PIPE):
        until((here.root / "building").exists, "pip runs")
        assert "another install.sh is running" in refuse()


# -- the data directory


def forget_installation(here) -> None:
    shutil.rmtree(here.machine.config)
    (here.root / "running").unlink()


def test_new_cluster_does_not_adopt_the_data_of_an_earlier_one(here, running, install, refuse):
    forget_installation(here)
    here.write("cluster.secret", "new")

    assert f"{here.machine.state}/n1 has the data of another cluster" in refuse()
    assert "another cluster" in refuse("--force")
    assert "another cluster" in refuse("--uninstall", "--delete-data", "--force")
    (here.machine.state / "n1").rename(here.machine.state / "trial")
    assert "started" in install()


def test_data_without_a_record_is_adopted_only_on_request(here, running, install, refuse):
    forget_installation(here)
    (here.machine.state / ".n1.cluster").unlink()

    assert "has the data of an earlier installation" in refuse()
    assert "started" in install("--adopt-data")


def test_data_is_recognised_after_the_machine_was_set_up_again(here, running, install):
    forget_installation(here)
    shutil.rmtree(here.root / "srv")

    assert "started" in install()


def test_installed_node_does_not_switch_to_the_data_of_another_cluster(here, install, refuse):
    install()
    (here.root / "data/n1").mkdir(parents=True)
    (here.root / "data/n1/identity.json").touch()
    (here.root / "data/.n1.cluster").write_text("other")
    set_data_directory(here, here.root / "data")

    assert "has the data of another cluster" in refuse()


def test_data_directory_elsewhere_is_made_writable_for_the_unit(here, install):
    set_data_directory(here, here.root / "100% locks")

    install()

    drop_in = Path(f"{here.machine.unit}.d/data-directory.conf").read_text()
    assert f'ReadWritePaths="{here.root}/100%% locks"\n' in drop_in
    assert (here.root / "100% locks/n1").is_dir()


def test_data_directory_that_the_unit_hides_is_refused(here, refuse):
    set_data_directory(here, here.root / "home/anna/locks")

    assert f"the unit hides {here.root}/home" in refuse()


def test_data_directory_changes_only_after_the_data_was_moved(here, running, install, refuse):
    set_data_directory(here, here.root / "data")
    assert f"the node's data is in {here.machine.state}/n1" in refuse()

    (here.root / "running").unlink()
    here.machine.state.rename(here.root / "data")
    assert "started" in install()


# -- removing


def test_uninstall_keeps_the_data_and_edits_for_the_next_installation(here, running, install):
    (here.machine.config / "notes").write_text("mine")

    assert f"its data stays in {here.machine.state}/n1" in install("--uninstall")

    assert here.take_log("systemctl") == ["disable", "daemon-reload"]
    assert not any(one.exists() for one in (here.machine.config, here.machine.unit))
    assert installed_versions(here) == []
    assert [one.name for one in here.root.glob("srv/gorilla-releases/replaced-*/*")] == ["notes"]
    assert "started" in install()


def test_uninstall_keeps_a_release_that_a_job_uses(here, running, install):
    with job_started_from((here.root / "srv/gorilla").resolve()):
        install("--uninstall")
        assert installed_versions(here) == ["0.4.0"]

    install("--uninstall")
    assert installed_versions(here) == []


def test_data_of_a_stopped_node_is_deleted_only_while_the_cluster_serves(
    here, running, members, install, refuse
):
    install("--uninstall")
    members["n2"].is_up, members["n3"].failed_checks = False, ("leader_known",)
    assert "may need this node's data" in refuse("--uninstall", "--delete-data")

    members["n3"].failed_checks = ()
    assert "deleted the data" in install("--uninstall", "--delete-data")
    assert list(here.machine.state.iterdir()) == []


def test_removed_member_is_uninstalled_with_the_folder_of_another(here, running, install, refuse):
    set_data_directory(here, here.machine.state, node="n2")
    assert "this machine is n1, not n2" in refuse("--uninstall")

    text = (here.folder / "cluster.toml").read_text()
    here.write("cluster.toml", text.replace('"n1"', '"n4"'))
    (here.root / "running").unlink()
    assert "n1: uninstalled" in install("--uninstall")


def test_member_that_was_replaced_under_its_name_is_uninstalled_repeatably(
    here, running, members, install, refuse
):
    set_data_directory(here, here.machine.state, node="n2")
    text = (here.folder / "cluster.toml").read_text()
    for name, elsewhere in {"n1": "203.0.113.1:4000", "n2": "203.0.113.2:4000"}.items():
        text = text.replace(members[name].address, elsewhere)
    here.write("cluster.toml", text)
    data = here.machine.state / "n1"

    assert "n1: uninstalled; its data stays" in install("--uninstall")
    assert f"delete it yourself: {data}" in refuse("--uninstall", "--delete-data")

    shutil.rmtree(data)
    assert "no node is installed here" in install("--uninstall", "--delete-data")


def test_directory_that_is_not_a_nodes_is_never_emptied(here, install):
    install()
    (here.machine.state / "n1/photo").touch()

    assert "there is no data" in install("--uninstall", "--delete-data")
    assert (here.machine.state / "n1/photo").exists()


# -- SELinux


@pytest.mark.parametrize("label", ["var_t", None])
def test_enforcing_selinux_gets_a_warning_about_the_nodes_program(here, install, label):
    here.set_selinux(is_enforcing=True, label=label)

    _, _, warning = install().partition("n1: warning: SELinux is enforcing")

    assert "policycoreutils-python-utils" in warning
    assert f"timer that runs {here.root}/srv/gorilla/bin/gorilla" in warning
    [call] = here.take_log("stat")
    assert call.endswith(f" {(here.root / 'srv/gorilla').resolve()}/bin/gorillad")


@pytest.mark.parametrize(
    ("is_enforcing", "label"), [(None, None), (False, "var_t"), (True, "bin_t"), (True, "usr_t")]
)
def test_selinux_is_not_mentioned_if_absent_permissive_or_the_release_is_labelled(
    here, attempt, is_enforcing, label
):
    if is_enforcing is not None:
        here.set_selinux(is_enforcing=is_enforcing, label=label)
    here.during("start", "false")

    assert "SELinux" not in attempt(code=1)


def test_node_that_selinux_blocks_is_started_by_a_repeat_after_the_remedy(here, attempt, install):
    here.set_selinux(is_enforcing=True, label="var_t")
    here.during("start", "false")
    warning, _, error = attempt(code=1).partition("n1: error: the node did not start")
    assert "semanage fcontext" in warning
    assert "SELinux may be the cause" in error

    here.set_selinux(is_enforcing=True, label="bin_t")
    here.during("start", "true")
    assert install().splitlines() == ["n1: started", "n1: ready"]


@pytest.mark.parametrize("name", ["data", "anna's disk (2).d"])
def test_selinux_remedy_covers_the_real_directory_of_all_releases(here, install, name):
    (here.root / name).mkdir()
    (here.root / "srv").symlink_to(name)
    home = f"{here.root}/{name}/gorilla-releases"
    here.set_selinux(is_enforcing=True, label="var_t")

    rule, relabel = (shlex.split(one) for one in install().splitlines() if one.startswith("    "))

    assert relabel == ["restorecon", "-R", home]
    assert rule[:-1] == ["semanage", "fcontext", "-a", "-t", "bin_t"]
    assert " " not in rule[-1]
    paths = (home, f"{home}/9.0.0/bin/gorillad", f"{home}-other")
    assert [bool(re.fullmatch(rule[-1], path)) for path in paths] == [True, True, False]


def test_unrecorded_unit_of_0_3_0_is_no_manual_edit(here, running, install):
    (here.root / "srv/gorilla-releases/installed/gorillad.service").unlink()
    here.machine.unit.write_bytes((ROOT / "tests/released/gorillad-0.3.0.service").read_bytes())

    install()

    assert here.machine.unit.read_text() == "gorillad.service"
