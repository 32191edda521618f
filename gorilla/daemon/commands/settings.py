"""The options that select a configuration and a node, and the resulting settings."""

import argparse
import os
import sys
from collections.abc import Callable
from enum import Enum, auto
from pathlib import Path

from msgspec.structs import replace

from gorilla.config import ClusterConfig, ConfigError, ConfigProblem, MemberConfig, Secret
from gorilla.config.dotenv import EnvFile, read_env_file
from gorilla.config.loader import load_with_sources
from gorilla.config.sections import NodeSection
from gorilla.daemon.commands.arguments import file_path_type, to_path
from gorilla.daemon.commands.examples import EXAMPLES, find_example_file
from gorilla.daemon.commands.installation import (
    SERVICE_DIRECTORY,
    find_env_file,
    find_installed_config,
    is_installed_config,
    read_found_env_file,
)
from gorilla.daemon.commands.rule_warnings import find_rule_warnings
from gorilla.daemon.failures import CommandError, ExitCode
from gorilla.daemon.node.tracing import find_tracing_warnings
from gorilla.text.unicode import trim_whitespace
from gorilla.values import files

DEFAULT_CONFIG = Path("cluster.toml")

DATABASE_URL_VARIABLE = "GORILLA_DATABASE_URL"

PLACEHOLDER_MEMBERS = "nobody=127.0.0.1:1/127.0.0.1:2"
"""A placeholder member list, for a command that needs no members when none are configured."""

LOCAL_NODES = ("n1", "n2", "n3")
"""The members of the local cluster, which the example configuration describes."""


def add_config_options(command: argparse.ArgumentParser) -> None:
    """Add the options that :class:`CommandSettings` reads."""
    command.add_argument(
        "--config",
        type=file_path_type,
        metavar="FILE",
        help="TOML configuration file (default $GORILLA_CONFIG, otherwise cluster.toml here or "
        "in /etc/gorilla)",
    )
    command.add_argument(
        "--env-file",
        type=file_path_type,
        metavar="FILE",
        help="file with NAME=value lines, which are read like environment variables (default: "
        "the file env beside cluster.toml)",
    )


def add_node_option(command: argparse.ArgumentParser, text: str) -> None:
    """Add ``--node``, for :meth:`CommandSettings.member`."""
    default = os.environ.get("GORILLA_NODE", "").strip() or None
    command.add_argument(
        "--node", default=default, metavar="NAME", help=f"{text} (default $GORILLA_NODE)"
    )


class LocalClusterFallback(Enum):
    """When a command that finds no configuration falls back to the built-in local cluster."""

    NEVER = auto()
    """Never fall back: commands that create or run a single node must not join the wrong
    cluster."""
    IF_CREATED = auto()
    """Fall back only if the data directories of all local nodes exist, as after ``gorillad up``."""
    ALWAYS = auto()


def _merge_with_process_environment(given: EnvFile) -> dict[str, str]:
    return {**given, **{k: v for k, v in os.environ.items() if v or k not in given}}


class CommandSettings:
    """The configuration for one invocation, loaded from the file, env file and environment.

    Attributes:
        config: The whole configuration.
        path: The configuration file; None if there is only the environment.
        environment: The variables of the process, which override those of the ``--env-file``.
        overrides: The settings that are not the default.
        notes: Warnings about unusual but valid values.
        altered: Warnings about secrets in the env file that were changed by variable or backslash
            expansion; only this process can report them.
        has_members: Whether the cluster's members are known.
        is_local: Whether the built-in local cluster is used, because no members are configured.
        is_installed: Whether the configuration is that of the node installed on this machine.

    """

    def __init__(
        self,
        arguments: argparse.Namespace,
        *,
        needs_members: bool = True,
        local: LocalClusterFallback = LocalClusterFallback.NEVER,
        only_database: bool = False,
    ) -> None:
        """Read the configuration.

        Args:
            arguments: The parsed command line.
            needs_members: Whether the configuration must name the members. If not, the environment
                variables that the command needs are enough.
            local: When to fall back to the local cluster.
            only_database: Whether to read only the database's URL. The other settings may name
                files that only the nodes have.

        Raises:
            ConfigError: The configuration is invalid.
            CommandError: The installed settings can't be used.

        """
        env_file: Path | None = arguments.env_file
        given = EnvFile({}) if env_file is None else read_env_file(env_file, os.environ)
        self.environment = _merge_with_process_environment(given)
        is_configured = self._is_configured(arguments)
        self.is_local = not is_configured and self._should_use_local_cluster(local)
        installed = None if is_configured or self.is_local else self._find_installed(needs_members)
        self.path = (
            find_example_file(EXAMPLES["cluster"])
            if self.is_local
            else installed or self._config_path(arguments)
        )
        self.has_members = needs_members or is_configured or self.is_local or bool(installed)
        if not self.has_members:
            self.path = None
            self.environment["GORILLA_MEMBERS"] = PLACEHOLDER_MEMBERS
        self.is_installed = is_installed_config(self.path)
        # A supervised node gets all of its variables from the supervisor.
        is_supervised = getattr(arguments, "stop_with_stdin", False)
        if env_file is None and not is_supervised and (env_file := find_env_file(self.path)):
            given = read_found_env_file(env_file, os.environ, may_be_loaded=installed is None)
            self.environment = _merge_with_process_environment(given)
            # As under systemd, the database's library must see PGPASSWORD and the like.
            os.environ.update({k: self.environment[k] for k in given if k.startswith("PG")})
        if only_database:
            url = self.environment.get(DATABASE_URL_VARIABLE, "")
            self.path = None if trim_whitespace(url) else self.path
            self.environment = {DATABASE_URL_VARIABLE: url, "GORILLA_MEMBERS": PLACEHOLDER_MEMBERS}
        places = {k: str(env_file) for k, v in given.items() if not os.environ.get(k)}
        altered = {f"{places[name]}: {name}" for name in given.altered & places.keys()}
        found = load_with_sources(self.path, self.environment, places, only_database=only_database)
        self.config: ClusterConfig = found.config
        if installed and not os.environ.get("GORILLA_NODE_DATA_DIR"):
            # A relative directory is relative to that of the unit, not to the caller's.
            data_dir = str(SERVICE_DIRECTORY / self.config.node.data_dir)
            self.config = replace(self.config, node=replace(self.config.node, data_dir=data_dir))
        self.overrides = found.overrides
        self.altered = [
            f"{override.key} has a $NAME or a \\ in {override.source} that is replaced; to keep "
            "it as it is, put the value in single quotes"
            for override in found.overrides
            if isinstance(override.value, Secret) and override.source in altered
        ]
        ignored = [f"{name} is not a setting of gorillad and is ignored" for name in found.ignored]
        self.notes = [
            *ignored,
            *self.altered,
            *found.notes,
            *find_rule_warnings(self.config.rules),
            *find_tracing_warnings(self.environment),
        ]

    def _is_configured(self, arguments: argparse.Namespace) -> bool:
        """Return whether a configuration file or ``GORILLA_MEMBERS`` is present."""
        names = ("GORILLA_CONFIG", "GORILLA_MEMBERS")
        is_named = any(self.environment.get(name, "").strip() for name in names)
        # A dangling symlink counts as a configuration that can't be read.
        return arguments.config is not None or is_named or os.path.lexists(DEFAULT_CONFIG)

    def _find_installed(self, needs_members: bool) -> Path | None:  # noqa: FBT001
        """Return the installed configuration, unless the caller evidently means another cluster."""
        has_url = trim_whitespace(self.environment.get(DATABASE_URL_VARIABLE, ""))
        if (has_url and not needs_members) or self._has_local_cluster():
            return None
        return find_installed_config()

    def _should_use_local_cluster(self, local: LocalClusterFallback) -> bool:
        if local is not LocalClusterFallback.IF_CREATED:
            return local is LocalClusterFallback.ALWAYS
        return self._has_local_cluster()

    def _has_local_cluster(self) -> bool:
        data = self._path_from_variable("GORILLA_NODE_DATA_DIR", files.parse_path) or Path(
            NodeSection().data_dir
        )
        return all(os.path.isdir(data / name) for name in LOCAL_NODES)  # noqa: PTH112 - never raises

    def _config_path(self, arguments: argparse.Namespace) -> Path | None:
        chosen: Path | None = arguments.config or self._path_from_variable(
            "GORILLA_CONFIG", files.parse_secret_path
        )
        if chosen is not None:
            return chosen
        if self.environment.get("GORILLA_MEMBERS") and not DEFAULT_CONFIG.exists():
            return None
        return DEFAULT_CONFIG

    def _path_from_variable(self, variable: str, reader: Callable[[str], str]) -> Path | None:
        text = trim_whitespace(self.environment.get(variable, ""))
        try:
            return to_path(reader(text)) if text else None
        except ValueError as error:
            raise ConfigError([ConfigProblem(variable, "", str(error))]) from None

    def warn_about_altered_secrets(self) -> None:
        """Print the warnings about altered secrets to stderr, for a command that has no log."""
        sys.stderr.writelines(f"gorillad: note: {note}\n" for note in self.altered)

    def child_process_arguments(self) -> list[str]:
        """Return the arguments that give a child process the same settings."""
        return [] if self.path is None else ["--config", str(self.path)]

    def member(self, name: str | None) -> MemberConfig:
        """Return the member called ``name``.

        Raises:
            CommandError: No member was named, or there is none with this name.

        """
        names = ", ".join(member.name for member in self.config.members)
        chosen = name or self.environment.get("GORILLA_NODE", "").strip()
        if not chosen:
            raise CommandError(
                f"name the node with --node or GORILLA_NODE: {names}", ExitCode.USAGE
            )
        try:
            return self.config.member(chosen)
        except KeyError:
            raise CommandError(
                f"there is no member {chosen}; the members are {names}", ExitCode.USAGE
            ) from None
