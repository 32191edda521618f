"""The configuration of a node: typed, frozen, checked as a whole."""

from gorilla.config.addresses import Address, parse_address
from gorilla.config.dotenv import EnvFile, read_env_file
from gorilla.config.loader import Choice, Understood, load_config, understood
from gorilla.config.sections import (
    ClusterConfig,
    ClusterSection,
    ConsensusSection,
    DatabaseSection,
    HttpSection,
    JournalSection,
    LocksSection,
    LogSection,
    MemberConfig,
    NodeSection,
    SnapshotsSection,
)
from gorilla.config.values import ConfigError, Problem, Secret

__all__ = [
    "Address",
    "Choice",
    "ClusterConfig",
    "ClusterSection",
    "ConfigError",
    "ConsensusSection",
    "DatabaseSection",
    "EnvFile",
    "HttpSection",
    "JournalSection",
    "LocksSection",
    "LogSection",
    "MemberConfig",
    "NodeSection",
    "Problem",
    "Secret",
    "SnapshotsSection",
    "Understood",
    "load_config",
    "parse_address",
    "read_env_file",
    "understood",
]
