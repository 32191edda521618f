"""The commands that ``gorillad init`` prints, and the README of its directory."""

import shutil
import sys
from pathlib import Path
from typing import Final

from gorilla.config import ClusterConfig, MemberConfig
from gorilla.daemon.commands.init.certificates import NEW_CA_FILE
from gorilla.daemon.commands.init.directory import ClusterDirectory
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

_RETIRE_HOST_STEPS: Final = """\
If {host} still runs, disable gorillad there, and delete /etc/gorilla and /var/lib/gorilla.
"""

_CA_ROTATION_STEPS: Final = """\
Switch to the new CA in three steps; no node restarts for it. Finish each step before the next.

1. Trust both CAs. Give every client, HAProxy and Prometheus this file, which now has both:
   {here}/ca.pem
   Gorilla's clients reread it; reload the other programs. Then:

{first}
2. Use the new certificates. Give HAProxy haproxy.pem and haproxy.pem.key, and reissue any client
   certificates of the old CA. Then:

{second}
3. Trust only the new CA, and afterwards give ca.pem to every client, HAProxy and Prometheus again:

{third}    mv {here}/{new} {here}/ca.pem

"""

_README: Final = """\
# Cluster {name}

{steps}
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
    def __init__(self, directory: ClusterDirectory, config: ClusterConfig) -> None:
        self._directory, self._config = directory, config
        self._path = directory.path.resolve()
        self._here = shell_quote(self._path)
        self._endpoints = shell_quote(
            ",".join(member_url(config, member) for member in config.members)
        )

    def readme(self, steps: str) -> str:
        return _README.format(
            name=self._config.cluster.name,
            steps=steps,
            endpoints=self._endpoints,
            here=self._here,
            init=f"gorillad init --directory {self._here}",
            keeping=_CA_KEY_ADVICE if f"{CA_FOLDER}/ca.key" in self._directory.files else "",
        )

    def steps(self, added: MemberConfig | None, removed: MemberConfig | None) -> str:
        """Return the instructions that bring the machines up to date with the directory."""
        files = self._directory.files
        requests = "".join(
            f"    {shell_quote(self._path / name)}\n"
            for name in files
            if name.endswith(".csr") and name.removesuffix("csr") + "pem" not in files
        )
        text = _SIGNING_STEPS.format(requests=requests) if requests else ""
        if NEW_CA_FILE in files:
            text += _CA_ROTATION_STEPS.format(
                first=self._install_lines(" --ca-step 1"),
                second=self._install_lines(" --ca-step 2"),
                third=self._install_lines(),
                here=self._here,
                new=NEW_CA_FILE,
            )
        elif added or removed:
            text += _INSTALL_STEPS.format(lines=self._membership_lines(added, removed))
            hosts = {member.http_address.host for member in self._config.members}
            if removed and removed.http_address.host not in hosts:
                text += _RETIRE_HOST_STEPS.format(host=removed.http_address.host)
            text += "Give HAProxy and Prometheus the new haproxy.cfg and prometheus.yml.\n"
        else:
            text += _INSTALL_STEPS.format(lines=self._install_lines())
        return f"{text}Then check the cluster:\n\n{self._cli_command_line('doctor')}"

    def _membership_lines(self, added: MemberConfig | None, removed: MemberConfig | None) -> str:
        lines, change = [], ["remove", removed.name] if removed else []
        if added:
            change = ["replace", removed.name, "--with"] if removed else ["add"]
            change += [added.name, "--peer", added.peer, "--http", added.http]
            lines.append(self._install_line(added))
        lines.append(self._cli_command_line("cluster", *change, "--yes", "--watch"))
        lines += [self._install_line(member) for member in self._config.members if member != added]
        return "".join(lines)

    def _install_lines(self, options: str = "") -> str:
        return "".join(self._install_line(member, options) for member in self._config.members)

    def _install_line(self, member: MemberConfig, options: str = "") -> str:
        pack = shell_join("tar", "-cf", "-", "-C", self._path / member.name, ".")
        login = f"root@{member.http_address.host}"
        return f"    {pack} | {shell_join('ssh', login, _REMOTE_INSTALL_COMMAND)}{options}\n"

    def _cli_command_line(self, *arguments: str) -> str:
        beside = Path(sys.executable).with_name("gorilla")
        found = shutil.which("gorilla")
        is_on_path = not beside.exists() or (found is not None and beside.samefile(found))
        return (
            f"    GORILLA_TOKEN=$(cat {self._here}/operator.token) "
            f"{shell_join('gorilla' if is_on_path else beside, *arguments)} "
            f"--ca-file {self._here}/ca.pem --endpoint {self._endpoints}\n"
        )
