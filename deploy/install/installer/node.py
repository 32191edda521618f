"""Installs, upgrades and removes a node. Everything that can refuse comes before it is stopped."""

import contextlib
import pwd
from collections.abc import Callable
from pathlib import Path
from typing import Final

from installer import checks
from installer.config_files import BOTH_CAS_FILE, CERTIFICATE_FILES, ConfigFiles
from installer.console import Console, InstallError, uninterrupted
from installer.data_directory import DataDirectory
from installer.machine import (
    Machine,
    ProgramError,
    exclusive_use,
    put_file,
    read_if_present,
    run,
)
from installer.options import Options
from installer.probes import CheckError, fetch_cluster_version, retry
from installer.releases import Releases, describe_processes, find_processes
from installer.selinux import find_label_warning
from installer.settings import (
    Cluster,
    read_assignments,
    read_data_directory,
    read_members,
    read_node_name,
    read_secrets,
    read_variables,
)

_SERVICE: Final = "gorillad"
_LEVEL_WITH_REASONS: Final = 5
_PRINT_FEATURE_LEVEL: Final = "from gorilla.domain.versions import FEATURE_LEVEL as n; print(n)"


class NodeInstaller:
    def __init__(self, folder: Path, machine: Machine, options: Options, console: Console) -> None:
        node = read_node_name(folder)
        if not node:
            raise InstallError("run this script from a machine's folder of gorillad init")
        self._node = console.name = node
        self._folder, self._machine = folder, machine
        self._options, self._console = options, console
        srv = machine.root / "srv"
        self._releases = Releases(folder, srv / "gorilla-releases", srv / "gorilla", console)
        self._restart_pending = self._releases.home / "restart-pending"
        self._drop_in = Path(f"{machine.unit}.d", "data-directory.conf")
        self._has_warned_of_selinux = False

    def run(self) -> None:
        self._check_machine()
        with exclusive_use(self._releases.home):
            files = ConfigFiles(
                self._folder, self._machine, self._releases.home, self._options.ca_step
            )
            if self._options.uninstall:
                self._uninstall(files)
            else:
                self._install(files)

    # -- the machine and the folder

    @property
    def _is_configured(self) -> bool:
        return all((self._machine.config / name).is_file() for name in ("cluster.toml", "env"))

    def _check_machine(self) -> None:
        folder, machine, options = self._folder, self._machine, self._options
        if options.ca_step and not (folder / BOTH_CAS_FILE).is_file():
            raise InstallError("--ca-step is only for the lines that gorillad init --new-ca prints")
        if not (options.ca_step == 1 or options.uninstall or (folder / "node.pem").is_file()):
            raise InstallError(
                "the folder has no node.pem: have node.csr signed, and save the certificate "
                "beside it"
            )
        machine.require("systemctl", "useradd", "groupadd", "runuser")
        if not (machine.root / "run/systemd/system").is_dir():
            raise InstallError("this machine does not run systemd")
        if self._releases.link.is_mount():
            raise InstallError(
                f"{self._releases.link} must become a link, but is a mount point: mount it at "
                f"{self._releases.home} instead"
            )
        installed = read_node_name(machine.config) or self._node
        if options.uninstall and self._is_configured and self._was_removed(installed):
            # A removed member has no folder any more, so any folder of its cluster will do.
            self._node = self._console.name = installed
        if installed != self._node:
            raise InstallError(
                f"this machine is {installed}, not {self._node}. If that node was removed from its "
                "cluster, first run this line with --uninstall"
            )
        if self._is_configured and not read_secrets(folder) & read_secrets(machine.config):
            raise InstallError(
                "this machine belongs to another cluster: its cluster secret is not the folder's. "
                "Remove that node with --uninstall on a line of its own cluster. If you replaced "
                "the secret here, copy it to the directory of gorillad init, and refresh that"
            )
        if not options.uninstall:
            checks.check_address(Cluster(self._node, folder))

    def _was_removed(self, node: str) -> bool:
        """Return whether the folder lacks this machine's member, or has that name elsewhere."""
        listed = read_members(self._folder).get(node)
        return listed is None or listed["http"] != Cluster(node, self._machine.config).own["http"]

    def _data_directory(self, settings: Path) -> DataDirectory:
        path = read_data_directory(settings, self._node, self._machine.state)
        return DataDirectory(path, self._machine)

    def _require_unless_forced(
        self, check: Callable[[], object], advice: str = "To go on anyway"
    ) -> None:
        """Refuse unless the check passes within an election, or the operator forces it."""
        options = self._options
        try:
            retry(check, 0 if options.force else min(options.wait_s, checks.ELECTION_WAIT_S))
        except CheckError as error:
            if not options.force:
                raise InstallError(
                    f"{error}. The node was not changed. {advice}, add --force to this line"
                ) from error
            self._console.say(f"going on, because of --force: {error}")

    # -- installing

    def _install(self, files: ConfigFiles) -> None:
        self._report_edits(files)
        before = self._releases.current
        release = self._releases.prepare(self._options)
        self._warn_of_selinux(release)
        self._machine.create_account()
        with files.staged() as stage:
            self._check_configuration(release, stage)
            data = self._prepare_data_directory(stage)
            is_running = _is_running()
            needs_start = (
                not is_running
                or release != before
                or self._restart_pending.exists()
                or not files.changed.keys() <= CERTIFICATE_FILES
                or data.drop_in() != read_if_present(self._drop_in)
            )
            self._require_unless_forced(self._check_manual_environment_is_unused)
            if is_running:
                self._check_cluster(files, release, stage, is_stopping=needs_start)
        with uninterrupted():
            data.record_cluster(read_secrets(self._folder))
            if needs_start:
                self._restart(files, release, data)
                self._console.say("restarted" if is_running else "started")
            else:
                files.install(self._console)
        self._wait_for_node(files, has_started=needs_start)
        self._releases.remove_unused(before)

    def _report_edits(self, files: ConfigFiles) -> None:
        for path in files.kept:
            self._console.say(
                f"keeping {path}, which was edited here; make the same edit in the directory of "
                "gorillad init"
            )
        if files.conflicts and not self._options.overwrite:
            raise InstallError(
                "nothing was changed, because edits on this machine could be lost in: "
                f"{' '.join(map(str, files.conflicts))}. Carry them over to the directory of "
                "gorillad init, and refresh it (for the unit, use systemctl edit). Then add "
                "--overwrite to this line, which keeps copies"
            )

    def _warn_of_selinux(self, release: Path) -> None:
        program, home = release / "bin/gorillad", self._releases.home
        affected = f"the node, or a service or timer that runs {self._releases.link}/bin/gorilla"
        if warning := find_label_warning(self._machine, program, home, affected):
            self._console.say_warning(warning)
            self._has_warned_of_selinux = True

    def _check_configuration(self, release: Path, stage: Path) -> None:
        """Check the future configuration with the future release, as the unit will."""
        for assignment in read_assignments(stage):
            if assignment.has_comment:
                self._console.say_warning(
                    f"in env, systemd takes the # after {assignment.name}= and the rest of that "
                    "line as part of the value. Put a comment on its own line, or the whole "
                    "value in single quotes"
                )
        check = ("-m", "gorilla.daemon", "check-config", "--config=cluster.toml", "--env-file=env")
        try:
            self._machine.run_as_node(
                release / "bin/python",
                "-I",
                *check,
                directory=stage,
                variables=read_variables(stage),
            )
        except ProgramError as error:
            raise InstallError(
                f"check-config failed as the user {self._machine.user}, so the node was not "
                f"changed:\n{str(error).replace(f'{stage}/', f'{self._machine.config}/')}"
            ) from error

    def _prepare_data_directory(self, stage: Path) -> DataDirectory:
        data = self._data_directory(stage)
        if self._is_configured:
            present = self._data_directory(self._machine.config)
            if present.has_data and present.path == data.path:
                return data
            if present.has_data:
                raise InstallError(
                    f"the node's data is in {present.path}, but it would start from {data.path}; "
                    "nothing was changed. To move the data, stop the node, move the directory "
                    "with mv, and run this line again"
                )
        # Data that was moved on an installed machine may have left its record behind.
        if not self._options.adopt_data and (data.has_record or not self._is_configured):
            data.require_cluster(read_secrets(self._folder))
        data.prepare()
        return data

    def _check_manual_environment_is_unused(self) -> None:
        """An environment that was made by hand is moved away, so jobs would lose their files."""
        link, node_user = self._releases.link, pwd.getpwnam(self._machine.user).pw_uid
        is_manual = link.is_dir() and not link.is_symlink()
        if is_manual and (processes := find_processes(link, except_user=node_user)):
            raise CheckError(
                f"{link} must be moved, but {describe_processes(processes)} it. Run this line "
                "between two jobs"
            )

    def _check_cluster(
        self, files: ConfigFiles, release: Path, stage: Path, *, is_stopping: bool
    ) -> None:
        """Refuse a change that would take a running node or its cluster out of service."""
        if not self._is_configured:
            raise InstallError(
                f"{_SERVICE} runs without its files in {self._machine.config}: stop it first"
            )
        present, future = Cluster(self._node, self._machine.config), Cluster(self._node, stage)
        if release != self._releases.current:
            self._check_cluster_version(present, release)
        if files.changed.keys() & {"ca.pem", "node.pem"}:
            self._require_unless_forced(lambda: checks.check_trust(present, future))
        if is_stopping:
            self._require_unless_forced(
                lambda: checks.check_majority(present, present.others | future.others)
            )

    def _check_cluster_version(self, present: Cluster, release: Path) -> None:
        """Refuse a release that the upgrade was finalised past, even with ``--force``."""
        level, current = _read_feature_level(release), self._releases.current
        with contextlib.suppress(ProgramError, OSError):  # the current release may be damaged
            if current is not None and _read_feature_level(current) <= level:
                return

        def check() -> None:
            data = self._data_directory(self._machine.config)
            if (version := fetch_cluster_version(present, data.path)) > level:
                raise InstallError(
                    f"the upgrade was finalised: the cluster has version {version}, and "
                    f"{release.name} supports only {level}. There is no way back, so the node was "
                    "not changed"
                )

        self._require_unless_forced(check, "If the upgrade was not finalised")

    def _restart(self, files: ConfigFiles, release: Path, data: DataDirectory) -> None:
        self._restart_pending.touch()
        if self._machine.unit.exists():
            run("systemctl", "stop", _SERVICE)
        try:
            files.install(self._console)
            put_file(self._drop_in, data.drop_in(), 0o644)
            self._releases.switch(release)
            run("systemctl", "daemon-reload")
            run("systemctl", "enable", "--quiet", _SERVICE)
        except (InstallError, OSError):
            with contextlib.suppress(ProgramError):  # a full disk must not leave the node stopped
                run("systemctl", "start", _SERVICE)
            raise
        try:
            run("systemctl", "start", _SERVICE)
        except ProgramError as error:
            raise InstallError(f"the node did not start. {self._failure_advice()}") from error
        self._restart_pending.unlink()

    def _wait_for_node(self, files: ConfigFiles, *, has_started: bool) -> None:
        cluster, wait_s = Cluster(self._node, self._machine.config), self._options.wait_s
        try:
            if self._options.ca_step == 1 and checks.has_expired_certificate(cluster, wait_s):
                self._console.say(
                    "both CAs are installed. The node's certificate has expired, so clients "
                    "refuse the node until step 2"
                )
                return
            if not has_started and files.changed:
                names = " ".join(files.changed)
                self._console.say(f"replaced {names}; waiting until the node has reread the files")
                checks.wait_for_reread(cluster, wait_s)
            elif not has_started:
                self._console.say("nothing has changed")
            if not has_started:
                # Also without a change: an earlier run may have installed files that it refuses.
                checks.check_certificate(cluster, wait_s)
            gives_reason = _has_feature_level(self._releases.link, _LEVEL_WITH_REASONS)
            self._console.say(checks.wait_until_ready(cluster, wait_s, gives_reason=gives_reason))
        except CheckError as error:
            raise InstallError(f"{error}\n{self._failure_advice()}") from error

    def _failure_advice(self) -> str:
        advice = f"Don't go on with the other machines. See journalctl -u {_SERVICE}"
        if self._releases.can_roll_back:
            advice += "; after an upgrade, adding --rollback to this line goes back"
        if self._has_warned_of_selinux:
            advice += (
                ". SELinux may be the cause: run the two commands of the warning above, and then "
                "this line again"
            )
        return advice

    # -- removing

    def _uninstall(self, files: ConfigFiles) -> None:
        machine, options = self._machine, self._options
        settings = machine.config if self._is_configured else self._folder
        data, secrets = self._data_directory(settings), read_secrets(settings)
        advice = "To remove the whole cluster"
        if not (self._is_configured or checks.is_for_this_machine(Cluster(self._node, settings))):
            self._finish_removed_member(data)
            return
        if not self._is_configured and options.delete_data and not options.adopt_data:
            data.require_cluster(secrets)
        if _is_running():
            cluster = Cluster(self._node, machine.config)
            self._require_unless_forced(
                lambda: checks.check_majority(cluster, cluster.others), advice
            )
        elif options.delete_data and data.has_data:
            cluster = Cluster(self._node, settings)
            self._require_unless_forced(lambda: checks.check_cluster_serves(cluster), advice)
        had_data = data.has_data
        with uninterrupted():
            if self._is_configured:
                data.record_cluster(secrets)
            if machine.unit.exists():
                run("systemctl", "disable", "--quiet", "--now", _SERVICE)
            if options.delete_data:
                data.delete()
            files.remove(self._console)
            self._drop_in.unlink(missing_ok=True)
            with contextlib.suppress(OSError):  # the operator's own additions stay
                self._drop_in.parent.rmdir()
            run("systemctl", "daemon-reload")
            self._restart_pending.unlink(missing_ok=True)
            self._releases.remove_all()
        if data.has_data:
            outcome = f"its data stays in {data.path}, unless you add --delete-data"
        else:
            outcome = f"{'deleted the' if had_data else 'there is no'} data in {data.path}"
        self._console.say(f"uninstalled; {outcome}")
        if self._releases.current is None:
            self._console.say(f"any job that starts {self._releases.link}/bin/gorilla now fails")

    def _finish_removed_member(self, data: DataDirectory) -> None:
        """Repeat an uninstallation with another machine's folder, which doesn't name the data."""
        self._releases.remove_all()
        left = ", ".join(map(str, data.find_neighbours()))
        if left and self._options.delete_data:
            raise InstallError(
                "no node is installed here, and this folder is for another machine, so no data "
                f"was deleted. If it is a removed member's, delete it yourself: {left}"
            )
        self._console.say("no node is installed here" + (left and f"; data stays in {left}"))


def _is_running() -> bool:
    try:
        run("systemctl", "is-active", "--quiet", _SERVICE)
    except ProgramError:
        return False
    return True


def _has_feature_level(release: Path, level: int) -> bool:
    try:
        return _read_feature_level(release) >= level
    except ProgramError:  # a release from before feature levels
        return False


def _read_feature_level(release: Path) -> int:
    return int(run(release / "bin/python", "-I", "-c", _PRINT_FEATURE_LEVEL))
