"""``gorillad init``: creates or updates the directory of a cluster, and prints the next steps.

Everything is prepared and checked in memory, then the database is migrated, and only then are files
written. This command connects to nothing but the database and, for ``--wheelhouse``, pip's index.
"""

import argparse
import json
import os
import re
import sys
import tempfile
from pathlib import Path
from typing import Final

from gorilla.config import ClusterConfig, MemberConfig
from gorilla.daemon.commands.arguments import directory_path_type, file_path_type
from gorilla.daemon.commands.certificate import (
    add_ca_options,
    parse_host_arguments,
    print_ca_expiry_warning,
    print_ca_warnings,
)
from gorilla.daemon.commands.init.certificates import (
    NEW_CA_FILE,
    CertificateIssuer,
    common_certificate_hosts,
    find_ca_expiry,
    unfinished_rotation_error,
)
from gorilla.daemon.commands.init.database import (
    find_database_warnings,
    migrate_as_member,
    set_database_url,
)
from gorilla.daemon.commands.init.directory import (
    CLIENT_FOLDER,
    WHEELHOUSE_FOLDER,
    ClusterDirectory,
)
from gorilla.daemon.commands.init.download import PackageDownloader
from gorilla.daemon.commands.init.instructions import InstallInstructions
from gorilla.daemon.commands.init.members import (
    edit_members,
    parse_member_argument,
    parse_name_argument,
)
from gorilla.daemon.commands.init.proxy_and_monitoring import render_proxy_and_monitoring_files
from gorilla.daemon.commands.init.release import (
    ReleaseFiles,
    collect_release_files,
    refuse_downgrade,
)
from gorilla.daemon.commands.init.wheelhouse import PYTHONS, Wheelhouse, parse_machine_types
from gorilla.daemon.commands.local_client import member_url
from gorilla.daemon.commands.settings import DATABASE_URL_VARIABLE
from gorilla.daemon.failures import CommandError, ExitCode
from gorilla.service.time import SystemClock, wall_time
from gorilla.text.unicode import decode_text, trim_whitespace
from gorilla.values.lists import split_items
from gorilla.values.secrets import read_secret_file

_PUBLIC_FILES: Final = ("ca.pem", NEW_CA_FILE, "haproxy.cfg", "prometheus.yml", "alerts.yaml")
"""Other users' programs read copies of these files, and ``cp`` keeps a file's mode."""

# A path has lost the second slash of the scheme, and may well contain a colon and an at sign.
_URL_AS_PATH_PATTERN: Final = r"(?is)postgres(ql)?(\+\w+)?:/|:/[^/]*:.*@|[\s?&](ssl)?password="
_URL_PATTERN: Final = rf"{_URL_AS_PATH_PATTERN}|:.*@"


def declare_command(command: argparse.ArgumentParser) -> None:
    command.add_argument(
        "member",
        nargs="*",
        metavar="NAME=HOST",
        help="a node of a new cluster and its machine, like n1=10.0.0.1; list three or five",
    )
    command.add_argument("--name", default="gorilla", help="name of the cluster (default gorilla)")
    command.add_argument(
        "--directory",
        type=directory_path_type,
        metavar="DIR",
        help="the directory for the files (default gorilla-NAME)",
    )
    command.add_argument(
        "--host",
        action="append",
        default=[],
        metavar="HOST",
        help="another name for the certificates, such as the load balancer's; repeatable",
    )
    database = command.add_mutually_exclusive_group()
    database.add_argument(
        "--database-url",
        metavar="URL",
        help="PostgreSQL for backups and history; it is migrated, and the files that the URL names "
        f"are copied (default ${DATABASE_URL_VARIABLE})",
    )
    database.add_argument(
        "--database-url-file",
        type=file_path_type,
        metavar="FILE",
        help="a file with that URL, which keeps its password off the command line",
    )
    command.add_argument(
        "--no-migrate",
        action="store_true",
        help="if the database can't be reached from here: run gorillad migrate elsewhere",
    )
    command.add_argument(
        "--wheel",
        type=file_path_type,
        metavar="FILE",
        help="the release for the machines (default: the one that runs this command)",
    )
    command.add_argument(
        "--wheelhouse",
        nargs="?",
        const=True,
        type=directory_path_type,
        metavar="DIR",
        help="for machines without a package index: download their packages, or copy them from DIR",
    )
    command.add_argument(
        "--wheelhouse-for",
        action="append",
        default=[],
        metavar="LIST",
        help="their versions of Python and processors, like 3.11,aarch64 (default: as before, or "
        f"those in DIR, or {PYTHONS[0]} to {PYTHONS[-1]} on x86_64)",
    )
    text = (
        "certificates of your own CA, up to the root, to use instead of a new one; without "
        "--ca-key, requests are written for it to sign"
    )
    add_ca_options(command, text, required=False)
    for option, text in {
        "--refresh": "update an existing directory with this release and its cluster.toml",
        "--renew": "update it with renewed certificates",
        "--new-ca": "update it with a new certificate authority, or that of --ca-cert",
    }.items():
        command.add_argument(option, action="store_true", help=text)
    command.add_argument(
        "--add",
        action="append",
        default=[],
        metavar="NAME=HOST",
        help="update it with a new member",
    )
    command.add_argument(
        "--remove",
        action="append",
        default=[],
        metavar="NAME",
        help="remove a member from it; with --add, the new member replaces that one",
    )
    command.set_defaults(run=init)


def init(arguments: argparse.Namespace) -> int:
    """Create or update the cluster directory; either all files are written or none."""
    _refuse_misplaced_url(arguments)
    directory = _open_directory(arguments)
    config = directory.read_config(directory.folders[0])
    hosts = list(
        dict.fromkeys(
            [
                *common_certificate_hosts(directory, config.members),
                *parse_host_arguments(arguments.host),
            ]
        )
    )
    added, removed = _change_members(directory, config, arguments)
    # Only these options switch the directory to the running release: adding a member or renewing
    # certificates must not start an upgrade.
    is_upgrade = arguments.member or arguments.refresh or arguments.wheel
    url = _database_url(arguments, may_use_variable=is_upgrade and not config.database.url)
    if url is not None:
        set_database_url(directory, url, may_lack_files=arguments.no_migrate)
    first = directory.folders[0]
    config = directory.read_config(first, is_new=bool(arguments.member or added))
    names = [member.name for member in config.members]
    if unmatched := sorted(set(names) ^ set(directory.folders)):
        raise CommandError(
            f"cluster.toml and the folders disagree about {', '.join(unmatched)}: undo that edit, "
            "and use --add or --remove"
        )
    issuer = _issue_certificates(directory, config, hosts, arguments)
    wheel = arguments.wheel or _default_wheel(directory, is_upgrade=is_upgrade)
    release = collect_release_files(wheel)
    generated = _generate_files(directory, config, release)
    directory.require_no_manual_edits(generated)
    previous_wheel = directory.retain_replaced_wheel(generated)
    database, folder = config.database.url.reveal(), directory.folder(first, generated)
    wheelhouse = Wheelhouse(directory.path)
    with tempfile.TemporaryDirectory() as scratch:
        packages = _collect_packages(wheelhouse, release, names, arguments, Path(scratch))
        instructions = InstallInstructions(directory, config, wheelhouse.machines)
        steps = instructions.steps(added, removed)
        readme = instructions.readme(steps)
        generated["README.md"] = os.fsencode(readme)
        if database and (is_upgrade or url) and not arguments.no_migrate:
            migrate_as_member(database, folder)
            sys.stdout.write("The tables of the database are up to date.\n\n")
        directory.save(generated, packages, _PUBLIC_FILES)
    wheelhouse.remove_obsolete_files()
    _print_previous_wheel(previous_wheel)
    if is_upgrade or added or removed or NEW_CA_FILE in directory.files:
        steps += instructions.client_steps()
    sys.stdout.write(readme if arguments.member else steps + instructions.expiry_note())
    _print_certificate_warnings(directory, issuer)
    is_untested = bool(url and arguments.no_migrate)
    for warning in find_database_warnings(database, folder, is_untested=is_untested):
        sys.stderr.write(f"warning: {warning}\n")
    return ExitCode.DONE


def _print_certificate_warnings(directory: ClusterDirectory, issuer: CertificateIssuer) -> None:
    print_ca_warnings(issuer.chain or directory.files["ca.pem"])
    if ca_ends_at := find_ca_expiry(directory, issuer.chain):
        print_ca_expiry_warning(ca_ends_at, wall_time(SystemClock()))
    for file, error in issuer.refusals.items():
        sys.stderr.write(f"warning: {file} fails verification: {error}\n")


def _print_previous_wheel(wheel: Path | None) -> None:
    if wheel:
        sys.stdout.write(f"For a rollback, the previous wheel is kept as {wheel.absolute()}\n\n")


def _refuse_misplaced_url(arguments: argparse.Namespace) -> None:
    """Refuse a password in any other argument than ``--database-url``: errors would quote it."""
    for option, given in vars(arguments).items():
        for value in given if isinstance(given, list) else [given]:
            pattern = _URL_AS_PATH_PATTERN if isinstance(value, Path) else _URL_PATTERN
            if option != "database_url" and re.search(pattern, str(value)):
                raise CommandError(_explain_misplaced_url(option, str(value)), ExitCode.USAGE)


def _explain_misplaced_url(option: str, url: str) -> str:
    """Return the error message for a URL in ``option``, which quotes at most its scheme."""
    place = "a member" if option == "member" else f"--{option.replace('_', '-')}"
    remedy = "write the database's URL after --database-url"
    scheme = re.search("https?://", url)
    if scheme and option in {"member", "add", "host"}:
        remedy = f"leave out {scheme[0]} and write only the host"
    return f"a URL was given as {place}, and is not shown because it may have a password: {remedy}"


def _open_directory(arguments: argparse.Namespace) -> ClusterDirectory:
    name = parse_name_argument(arguments.name, "--name")
    source = arguments.wheelhouse
    if isinstance(source, Path) and "=" in source.name and not source.exists():
        raise CommandError("write --wheelhouse after the members", ExitCode.USAGE)
    path: Path = arguments.directory or Path(f"gorilla-{name}")
    updates = (
        arguments.refresh,
        arguments.renew,
        arguments.new_ca,
        arguments.add,
        arguments.remove,
    )
    if bool(arguments.member) == any(updates):
        raise CommandError(
            "either name the members of a new cluster, like n1=10.0.0.1, or update a directory "
            "with --refresh, --renew, --add, --remove or --new-ca",
            ExitCode.USAGE,
        )
    if not arguments.member:
        return ClusterDirectory.load(path)
    members = [parse_member_argument(text) for text in split_items(*arguments.member) or ("",)]
    return ClusterDirectory.create(path, name, members)


def _change_members(
    directory: ClusterDirectory, config: ClusterConfig, arguments: argparse.Namespace
) -> tuple[MemberConfig | None, MemberConfig | None]:
    """Apply ``--add`` and ``--remove`` to the directory; return the added and removed member."""
    if not (arguments.add or arguments.remove):
        return None, None
    if len(arguments.add) > 1 or len(arguments.remove) > 1 or arguments.new_ca:
        raise CommandError(
            "make one change at a time, and first run the commands that it prints", ExitCode.USAGE
        )
    if NEW_CA_FILE in directory.files:
        raise unfinished_rotation_error(directory)
    members = {member.name: member for member in config.members}
    added = parse_member_argument(arguments.add[0]) if arguments.add else None
    removed = members.pop(trim_whitespace(arguments.remove[0]), None) if arguments.remove else None
    if arguments.remove and not (removed and (members or added)):
        names = ", ".join(member.name for member in config.members)
        raise CommandError(f"--remove: name one of {names}, and leave at least one", ExitCode.USAGE)
    if added and added.name in members:
        raise CommandError(f"{added.name} is a member already: to replace it, also give --remove")
    files, model = directory.files, directory.folder(config.members[0].name)
    text = edit_members(decode_text(files["cluster.toml"]), added, removed)
    files["cluster.toml"] = text.encode()
    if removed:
        for name in directory.folder(removed.name):
            del files[f"{removed.name}/{name}"]
    if added:
        files |= {
            f"{added.name}/{n}": data for n, data in model.items() if not n.startswith("node.")
        }
        directory.set_variable(added.name, "GORILLA_NODE", added.name)
    return added, removed


def _database_url(arguments: argparse.Namespace, *, may_use_variable: bool) -> str | None:
    """Return the new database URL for the members, if there is one.

    ``GORILLA_DATABASE_URL`` never replaces a stored URL, because it may have been exported for
    another cluster.
    """
    file = arguments.database_url_file
    url = read_secret_file(file) if file else arguments.database_url
    if url is None and may_use_variable:
        url = trim_whitespace(os.environ.get(DATABASE_URL_VARIABLE, "")) or None
    return None if url is None else trim_whitespace(url)


def _issue_certificates(
    directory: ClusterDirectory,
    config: ClusterConfig,
    hosts: list[str],
    arguments: argparse.Namespace,
) -> CertificateIssuer:
    """Issue and verify the certificates that are missing or must be replaced."""
    issuer = CertificateIssuer(
        directory, wall_time(SystemClock()), arguments.ca_cert, arguments.ca_key
    )
    if arguments.member or arguments.new_ca:
        issuer.adopt_ca(config.cluster.name)
    replaces_all = arguments.new_ca or arguments.renew or arguments.host
    for member in config.members:
        if replaces_all or f"{member.name}/node.key" not in directory.files:
            issuer.issue_for_member(member, hosts)
    if issuer.refusals and config.tls.peer_ca_file:
        file, error = min(issuer.refusals.items())
        raise CommandError(f"the nodes would refuse {file} from this CA: {error}")
    # A directory from 0.3.0 has no certificate for HAProxy, and can be refreshed without its CA.
    if replaces_all or ("haproxy.pem.key" not in directory.files and issuer.has_signing_ca):
        issuer.issue_for_load_balancer(hosts)
    return issuer


def _default_wheel(directory: ClusterDirectory, *, is_upgrade: bool) -> Path | None:
    """Return the wheel that the machines' folders contain, or None to use the running release."""
    wheel = directory.wheel
    if is_upgrade:
        if wheel:
            refuse_downgrade(wheel)
        return None
    if not wheel:
        raise CommandError(
            f"{directory.path} has no wheel yet: first use --refresh, and run the printed commands"
        )
    return wheel


def _generate_files(
    directory: ClusterDirectory, config: ClusterConfig, release: ReleaseFiles
) -> dict[str, bytes]:
    trusted = {"ca.pem": directory.files["ca.pem"]}
    node = directory.shared_files() | release.node | trusted
    if NEW_CA_FILE in directory.files:
        node |= {"ca-both.pem": node["ca.pem"], "ca.pem": directory.files[NEW_CA_FILE]}
    client = release.client | trusted | {"client.toml": _render_client_config(config)}
    folders = dict.fromkeys(directory.folders, node) | {CLIENT_FOLDER: client}
    copies = {f"{to}/{name}": data for to, files in folders.items() for name, data in files.items()}
    return copies | render_proxy_and_monitoring_files(config.members)


def _render_client_config(config: ClusterConfig) -> bytes:
    endpoints = [member_url(config, member) for member in config.members]
    return f'name = "{config.cluster.name}"\nendpoints = {json.dumps(endpoints)}\n'.encode()


def _collect_packages(
    wheelhouse: Wheelhouse,
    release: ReleaseFiles,
    members: list[str],
    arguments: argparse.Namespace,
    scratch: Path,
) -> dict[str, bytes | Path]:
    """Return the files to write into the wheelhouse, if there is one or the options ask for one."""
    source = arguments.wheelhouse or bool(arguments.wheelhouse_for)
    if not (source or wheelhouse.machines):
        return {}
    if WHEELHOUSE_FOLDER in map(str.lower, members):
        raise CommandError(
            f"the wheelhouse and a member can't both have the folder {WHEELHOUSE_FOLDER}: give the "
            "member another name",
            ExitCode.USAGE,
        )
    machines = parse_machine_types(arguments.wheelhouse_for) if arguments.wheelhouse_for else []
    return wheelhouse.collect_files(
        release.node, machines, PackageDownloader(scratch) if source is True else source or None
    )
