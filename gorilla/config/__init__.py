"""The configuration of a node: typed, immutable, and validated as a whole."""

from gorilla.config.dotenv import read_env_file
from gorilla.config.loader import load_config
from gorilla.config.sections import ClusterConfig, MemberConfig
from gorilla.config.values import ConfigError, ConfigProblem, Secret
from gorilla.values.addresses import Address

__all__ = [
    "Address",
    "ClusterConfig",
    "ConfigError",
    "ConfigProblem",
    "MemberConfig",
    "Secret",
    "load_config",
    "read_env_file",
]
