"""The commands that ``gorillad init`` prints, and the README of its directory."""

import shutil
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from gorilla.config import ClusterConfig, MemberConfig
from gorilla.daemon.commands.init.certificates import NEW_CA_FILE, read_member_chains
from gorilla.daemon.commands.init.directory import (
    CLIENT_FOLDER,
    WHEELHOUSE_FOLDER,
    ClusterDirectory,
)
from gorilla.daemon.commands.init.locked_packages import MachineType, describe_machine_types
from gorilla.daemon.commands.init.members import CA_FOLDER
from gorilla.daemon.commands.local_client import member_url
from gorilla.text.shell import shell_join, shell_quote

# ssh appends further arguments to this command, so options of install.sh can follow the line.
_REMOTE_INSTALL_COMMAND: Final = (
    'd=$(mktemp -d) && trap "rm -rf $d" EXIT && tar -xof - -C $d && sh $d/install.sh'
)

_SIGNING_STEPS: Final = """\
Have your CA sign these requests for server and client use. Save each certificate beside its
request, with .pem instead of .csr, followed by the certificates between it and the root:

{requests}
"""

_INSTALL_STEPS: Final = """\
Run these commands in order, and stop if one fails. The install.sh commands are safe to repeat.

{lines}
"""

_CLIENT_STEPS: Final = """
{token}This line installs or updates the client on a machine that runs jobs; replace HOST.
It connects root, or each user that you append with --user NAME.

{line}"""

_CLIENT_ACCESS_STEP: Final = """\
Save a token for the machines that run jobs, once:

{line}
"""

_RETIRE_HOST_STEPS: Final = """\
If {host} still runs, remove the node and its data from it. Jobs there that start
/srv/gorilla/bin/gorilla need the client's line first. This line only borrows the installer from
another member's folder; that member is not touched.

{line}
"""

_NEW_MEMBERS_STEPS: Final = """\
Give HAProxy and Prometheus the members' new addresses, from haproxy.cfg and prometheus.yml (see
docs/operations/membership.md). Rerun the client's line (below) for each machine that it installed.
"""

_MEMBERS_FOR_ROLLING_RESTART_MIN: Final = 3

_SMALL_CLUSTER_STEPS: Final = """
With fewer than three members, the cluster pauses while a node restarts. So if you are growing to
three, skip the following, and add the next member. Otherwise, give each earlier member the new
cluster.toml, which restarts its node:

{lines}"""

_EXPIRY_NOTE: Final = """
The nodes' certificates in this directory are valid until {end:%Y-%m-%d} (UTC){cause}.
After that, every client fails. To be warned in time, see
docs/operations/production.md#get-a-message-before-the-cluster-stops
"""

_WHEELHOUSE_NOTE: Final = """\
The machines need no package index: the wheelhouse serves {machines}.
"""

_CA_ROTATION_STEPS: Final = """\
Switch to the new CA in three steps; no node restarts for it. Finish each step before the next.
If the old certificates have expired, the client's line fails in step 1: run it after step 2.

1. Trust both CAs. Rerun the client's line (below) for each machine that it installed. Give every
   other client, HAProxy and Prometheus this file, which now has both:
   {here}/ca.pem
   Gorilla's clients reread it; reload the other programs. Then:

{first}
2. Use the new certificates. Give HAProxy haproxy.pem and haproxy.pem.key, and reissue any client
   certificates of the old CA. Then:

{second}
3. Trust only the new CA. Afterwards, rerun the client's line and hand out ca.pem, as in step 1:

{third}    cp {here}/{new} {here}/{client}/ca.pem
    mv {here}/{new} {here}/ca.pem

"""

_README: Final = """\
# Cluster {name}

{steps}
The web page is at {page}/. A browser warns unless it trusts the cluster's CA;
docs/operations/production.md#open-the-web-page shows a safe way to open the page.

To use the cluster from this machine:

    export GORILLA_ENDPOINTS={endpoints}
    export GORILLA_CA_FILE={here}/ca.pem
    export GORILLA_TOKEN=$(cat {here}/operator.token)

`operator.token` has all permissions. Create tokens for people and programs with it:

    gorilla token create anna --may operate --may break --may lock
    gorilla token create ci-shop --may lock --prefix deploy/

To retire the first token, save one with all these rights, like anna's, as `operator.token`. Then
remove the table `[[access.token]]` from `cluster.toml`, refresh, and rerun the commands.

`haproxy.cfg` (port 4080) and `prometheus.yml` are ready to use; each names the files that it needs.

These commands update this directory, and print the commands to run next:

    {init} --refresh    # after an upgrade or an edit
    {init} --renew      # new certificates; gorilla doctor says when
    {init} --add NAME=HOST
    {init} --remove NAME
    {init} --new-ca
{keeping}"""

_CA_KEY_ADVICE: Final = """
`authority/ca.key` signs all certificates. Keep it safe, and off the machines of the cluster.
"""


class InstallInstructions:
    def __init__(
        self, directory: ClusterDirectory, config: ClusterConfig, wheelhouse: Sequence[MachineType]
    ) -> None:
        """``wheelhouse`` has the machines that the wheelhouse serves, if there is one."""
        self._directory, self._config, self._wheelhouse = directory, config, wheelhouse
        self._path = directory.path.resolve()
        self._here = shell_quote(self._path)
        self._endpoints = shell_quote(
            ",".join(member_url(config, member) for member in config.members)
        )

    def readme(self, steps: str) -> str:
        return _README.format(
            name=self._config.cluster.name,
            steps=steps + self.client_steps() + self.expiry_note(),
            page=member_url(self._config, self._config.members[0]),
            endpoints=self._endpoints,
            here=self._here,
            init=f"gorillad init --directory {self._here}",
            keeping=_CA_KEY_ADVICE if f"{CA_FOLDER}/ca.key" in self._directory.files else "",
        )

    def expiry_note(self) -> str:
        links = read_member_chains(self._directory)
        if not links:
            return ""
        end = min(link.ends_at for link in links)
        ends_with_ca = any(link.is_ca and link.ends_at == end for link in links)
        return _EXPIRY_NOTE.format(end=end, cause=", when their CA ends" if ends_with_ca else "")

    def steps(self, added: MemberConfig | None, removed: MemberConfig | None) -> str:
        """Return the instructions that bring the machines up to date with the directory."""
        files = self._directory.files
        requests = "".join(
            f"    {shell_quote(self._path / name)}\n"
            for name in files
            if name.endswith(".csr") and name.removesuffix("csr") + "pem" not in files
        )
        text = _SIGNING_STEPS.format(requests=requests) if requests else ""
        if self._wheelhouse:
            text += _WHEELHOUSE_NOTE.format(machines=describe_machine_types(self._wheelhouse))
        if NEW_CA_FILE in files:
            text += _CA_ROTATION_STEPS.format(
                first=self._install_lines(" --ca-step 1"),
                second=self._install_lines(" --ca-step 2"),
                third=self._install_lines(),
                here=self._here,
                new=NEW_CA_FILE,
                client=CLIENT_FOLDER,
            )
        elif added or removed:
            text += _INSTALL_STEPS.format(lines=self._membership_lines(added, removed))
            hosts = {member.http_address.host for member in self._config.members}
            if removed and (host := removed.http_address.host) not in hosts:
                # The removed member has no folder any more; the installer accepts any other.
                folder, options = self._config.members[0].name, " --uninstall --delete-data"
                line = self._folder_line(folder, host, options)
                text += _RETIRE_HOST_STEPS.format(host=host, line=line)
            text += _NEW_MEMBERS_STEPS
        else:
            text += _INSTALL_STEPS.format(lines=self._install_lines())
        text += f"Then check the cluster:\n\n{self._cli_command_line('doctor')}"
        return text + self._small_cluster_steps(added, removed)

    @property
    def _survives_restart(self) -> bool:
        return len(self._config.members) >= _MEMBERS_FOR_ROLLING_RESTART_MIN

    def _small_cluster_steps(self, added: MemberConfig | None, removed: MemberConfig | None) -> str:
        """Return the restarts after a change of members that the installer refuses unforced."""
        if self._survives_restart or not (added or removed):
            return ""
        lines = self._install_lines(" --force", without=added)
        return _SMALL_CLUSTER_STEPS.format(lines=lines) if lines else ""

    def client_steps(self) -> str:
        """Return the instructions for the machines that only run jobs."""
        token = ""
        if not self._directory.files.get(f"{CLIENT_FOLDER}/token"):
            # A redirection into the token's own file would empty it when the command is repeated.
            saved, new = f"{self._here}/{CLIENT_FOLDER}/token", f"{self._here}/.token"
            create = self._cli_command_line("token", "create", "cron", "--may", "lock:cron/")
            line = f"{create.rstrip()} > {new} && chmod 600 {new} && mv {new} {saved}\n"
            token = _CLIENT_ACCESS_STEP.format(line=line)
        return _CLIENT_STEPS.format(token=token, line=self._folder_line(CLIENT_FOLDER, "HOST"))

    def _membership_lines(self, added: MemberConfig | None, removed: MemberConfig | None) -> str:
        lines, change = [], ["remove", removed.name] if removed else []
        if added:
            change = ["replace", removed.name, "--with"] if removed else ["add"]
            change += [added.name, "--peer", added.peer, "--http", added.http]
            lines.append(self._install_line(added))
        lines.append(self._cli_command_line("cluster", *change, "--yes", "--watch"))
        if self._survives_restart:
            lines.append(self._install_lines(without=added))
        return "".join(lines)

    def _install_lines(self, options: str = "", without: MemberConfig | None = None) -> str:
        members = (member for member in self._config.members if member != without)
        return "".join(self._install_line(member, options) for member in members)

    def _install_line(self, member: MemberConfig, options: str = "") -> str:
        return self._folder_line(member.name, member.http_address.host, options)

    def _folder_line(self, folder: str, host: str, options: str = "") -> str:
        packages = ("-C", self._path, WHEELHOUSE_FOLDER) if self._wheelhouse else ()
        pack = shell_join("tar", "-cf", "-", "-C", self._path / folder, ".", *packages)
        install = shell_join("ssh", f"root@{host}", _REMOTE_INSTALL_COMMAND)
        return f"    {pack} | {install}{options}\n"

    def _cli_command_line(self, *arguments: str) -> str:
        beside = Path(sys.executable).with_name("gorilla")
        found = shutil.which("gorilla")
        is_on_path = not beside.exists() or (found is not None and beside.samefile(found))
        return (
            f"    GORILLA_TOKEN=$(cat {self._here}/operator.token) "
            f"{shell_join('gorilla' if is_on_path else beside, *arguments)} "
            f"--ca-file {self._here}/ca.pem --endpoint {self._endpoints}\n"
        )
