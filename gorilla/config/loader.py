"""Loads the configuration. Precedence: environment, ``.env`` file, TOML file, default."""

import difflib
import re
import tomllib
from collections.abc import Collection, Iterator, Mapping
from operator import itemgetter
from pathlib import Path
from typing import Any, Final, TypeGuard

import msgspec

from gorilla.config.relations import (
    find_access_rule_problems,
    find_cross_setting_problems,
    find_equivalent_addresses,
    iter_grant_tables,
)
from gorilla.config.sections import (
    RULES_MAX,
    SECTIONS,
    AccessRules,
    CertificateConfig,
    ClusterConfig,
    ClusterSection,
    IssuerConfig,
    IssuerRule,
    MemberConfig,
    TokenConfig,
)
from gorilla.config.values import (
    ENV_VAR_PREFIX,
    ConfigError,
    ConfigProblem,
    InvalidSettingError,
    Secret,
    Setting,
    has_surrounding_whitespace,
    list_settings,
    read_value,
    unknown_key_problem,
)
from gorilla.text.unicode import trim_whitespace
from gorilla.values.files import FileError, read_text_file
from gorilla.values.lists import split_items
from gorilla.values.secrets import describe_secret_file_warning, read_secret_file

MEMBERS_VARIABLE: Final = "GORILLA_MEMBERS"
ENVIRONMENT_ONLY_VARIABLES: Final = ("GORILLA_CONFIG", "GORILLA_NODE", MEMBERS_VARIABLE)
"""The environment variables that have no key in the configuration file: the file's path, the node's
name and the member list."""

_ACCESS_TABLE_TYPES: Final[dict[str, type[msgspec.Struct]]] = {
    "token": TokenConfig,
    "issuer": IssuerConfig,
    "certificate": CertificateConfig,
}
"""The keys of ``[access]`` that are lists of tables."""


class SettingOverride(msgspec.Struct, frozen=True):
    """A setting whose value is not the default."""

    key: str
    value: object
    source: str
    """Where the value came from: the TOML file, or a variable and where it was set."""


class LoadedConfig(msgspec.Struct, frozen=True):
    """A configuration with the sources of its settings."""

    config: ClusterConfig
    overrides: tuple[SettingOverride, ...]
    """The settings that differ from their default, in the order of the example file."""
    ignored: tuple[str, ...]
    """Variables that begin with ``GORILLA_`` and are not settings of a node."""
    notes: tuple[str, ...]
    """Warnings about values that may be interpreted differently than their author expects."""


def load_config(
    path: Path | None, environ: Mapping[str, str], *, is_new: bool = False
) -> ClusterConfig:
    """Load and validate the configuration; :func:`load_with_sources` also returns the sources.

    ``is_new`` means that no node uses the configuration yet, so two spellings of one address are
    rejected.
    """
    config = load_with_sources(path, environ).config
    if is_new and (problems := list(find_equivalent_addresses(config))):
        raise ConfigError(problems, str(path or ""))
    return config


def load_with_sources(
    path: Path | None,
    environ: Mapping[str, str],
    env_file_by_variable: Mapping[str, str] | None = None,
    *,
    only_database: bool = False,
) -> LoadedConfig:
    """Load and validate the configuration, and record the source of each setting.

    Args:
        path: The TOML file, or None to use the environment and the defaults alone.
        environ: The environment; only ``GORILLA_…`` is read. An empty variable counts as not set.
        env_file_by_variable: For each variable that came from a ``.env`` file, that file.
        only_database: Whether to ignore all of the file except its section ``database``.

    Raises:
        ConfigError: The configuration is invalid; the error lists all problems.

    """
    document = _read_toml(path) if path is not None else {}
    if only_database:
        document = {"database": document.get("database", {})}
    given = {
        k: v for k, v in environ.items() if k.startswith(ENV_VAR_PREFIX) and trim_whitespace(v)
    }
    loader = _ConfigLoader(document, given, str(path), env_file_by_variable or {})
    config = loader.build_config()
    problems = loader.problems or find_cross_setting_problems(config)
    if problems:
        raise ConfigError(problems, str(path or ""))
    overrides = _find_overrides(config, loader.sources)
    notes = (*loader.notes, *map(str, find_equivalent_addresses(config)))
    return LoadedConfig(config, tuple(overrides), tuple(loader.ignored), notes)


def _find_overrides(config: ClusterConfig, sources: Mapping[str, str]) -> Iterator[SettingOverride]:
    """Yield the settings that differ from their defaults, each with its entry in ``sources``."""
    for section in SECTIONS:
        yield from _find_section_overrides(section, getattr(config, section), sources)
        if section == "cluster":
            for member in config.members:
                yield from _find_section_overrides(f"member {member.name}", member, sources)
        if section == "access":
            issuers = [(f"access.issuer {one.name}", one) for one in config.rules.issuer]
            for where, table in sorted(
                [*issuers, *iter_grant_tables(config.rules)], key=itemgetter(0)
            ):
                yield from _find_section_overrides(where, table, sources)


def _find_section_overrides(
    key_prefix: str, values: msgspec.Struct, sources: Mapping[str, str]
) -> Iterator[SettingOverride]:
    for setting in list_settings(key_prefix, type(values)):
        value, key = getattr(values, setting.name), f"{key_prefix}.{setting.name}"
        # A table's name is already part of the key, and its rules are listed under their own keys.
        if (
            value != setting.default
            and setting.name != "rule"
            and not key.endswith(f" {value}.name")
        ):
            yield SettingOverride(key, value, sources[key])


def _read_toml(path: Path) -> dict[str, Any]:
    try:
        return tomllib.loads(read_text_file(path))
    except FileError as error:
        remedy = error.fault
        if error.is_missing:
            remedy = (
                "there is no such file; copy cluster.example.toml (gorillad example-config prints "
                "it), or name another file with --config"
            )
    except tomllib.TOMLDecodeError as error:
        remedy = f"is not valid TOML: {error}"
    raise ConfigError([ConfigProblem(str(path), "", remedy)])


class _ConfigLoader:
    """Builds the configuration from a TOML document and the environment, collecting problems."""

    def __init__(
        self,
        document: dict[str, Any],
        variables: dict[str, str],
        file: str,
        env_file_by_variable: Mapping[str, str],
    ) -> None:
        self.document = document
        self.variables = variables
        self.file = file
        self.env_file_by_variable = env_file_by_variable
        self.problems: list[ConfigProblem] = []
        self.known_variables: set[str] = set(ENVIRONMENT_ONLY_VARIABLES)
        self.sources: dict[str, str] = {}
        """The source of each setting that is set: the TOML file, or a variable and where it was
        defined."""
        self.ignored: list[str] = []
        self.notes: list[str] = []

    def build_config(self) -> ClusterConfig:
        # Problems are listed in this order.
        cluster = self._parse_section("cluster")
        found: dict[str, Any] = {"members": self._parse_members()}
        found["cluster"] = self._load_secret_file(
            self._load_secret_file(cluster, "secret"), "secret_previous"
        )
        for name in SECTIONS:
            if name != "cluster":
                found[name] = self._parse_section(name)
            if name == "access":
                found["rules"] = self._parse_access_rules()
        self.problems += self._find_unknown_keys()
        return ClusterConfig(**found)

    def _get_toml_table(self, name: str) -> dict[str, Any]:
        table = self.document.get(name, {})
        return table if isinstance(table, dict) else {}

    def _parse_section(self, name: str) -> Any:  # noqa: ANN401 - its class in SECTIONS
        if not isinstance(self.document.get(name, {}), dict):
            self.problems.append(ConfigProblem(name, "", f"must be a table: [{name}]"))
        struct, lists = SECTIONS[name], _ACCESS_TABLE_TYPES if name == "access" else ()
        return struct(
            **self._parse_values(
                list_settings(name, struct), self._get_toml_table(name), name, lists
            )
        )

    def _parse_access_rules(self) -> AccessRules:
        access = self._get_toml_table("access")
        found: dict[str, Any] = {
            key: self._parse_table_array(
                kind, access.get(key, []), f"access.{key}", f"access.{key}"
            )
            for key, kind in _ACCESS_TABLE_TYPES.items()
        }
        rules = AccessRules(**found)
        self.problems += find_access_rule_problems(rules)
        return rules

    def _parse_table_array(
        self, struct_type: type[msgspec.Struct], raw_tables: object, key: str, header: str
    ) -> tuple[msgspec.Struct, ...]:
        """Parse the ``[[header]]`` tables and return the valid ones; variables can't set them."""
        if not _is_table_array(raw_tables):
            self.problems.append(ConfigProblem(key, "", f"must be tables: [[{header}]]"))
            return ()
        settings = [one for one in list_settings("", struct_type) if one.name != "rule"]
        lists = ["rule"] if struct_type is IssuerConfig else []
        found = []
        for number, table in enumerate(raw_tables, start=1):
            where, before = (
                f"{key} {trim_whitespace(str(table.get('name', number)))}",
                len(self.problems),
            )
            values = self._parse_values(settings, table, where, lists)
            self.notes += [
                f"{where}.{name} has white space around a value, which is now ignored: the rule may"
                " give rights that it did not give in 0.2.0. Remove the white space, or the rule"
                for name in ("name", "issuer", "audience", "keys", "claims")
                if has_surrounding_whitespace(table.get(name))
            ]
            if lists:
                rules = table.get("rule", [])
                values["rule"] = self._parse_table_array(
                    IssuerRule, rules, f"{where}.rule", f"{header}.rule"
                )
                if rules == [] or len(values["rule"]) > RULES_MAX:
                    remedy = (
                        f"needs 1 to {RULES_MAX} tables [[{header}.rule]], which give the rights"
                    )
                    self.problems.append(ConfigProblem(where, "", remedy))
            if len(self.problems) == before:
                found.append(struct_type(**values))
        return tuple(found)

    def _parse_values(
        self,
        settings: list[Setting],
        table: dict[str, Any],
        key_prefix: str,
        table_array_keys: Collection[str] = (),
    ) -> dict[str, Any]:
        """Parse the settings that are set; ``table_array_keys`` name nested table arrays."""
        known = {*table_array_keys, *(setting.name for setting in settings)}
        self.problems += [
            unknown_key_problem(f"{key_prefix}.{k}", k, known) for k in table if k not in known
        ]
        values: dict[str, object] = {}
        for setting in settings:
            if setting.section:
                self.known_variables.add(setting.variable)
            try:
                value = self._parse_value(setting, table, key_prefix)
            except InvalidSettingError as error:
                self.problems.append(error.problem)
            else:
                if value is not msgspec.NODEFAULT:
                    values[setting.name] = value
        return values

    def _parse_value(self, setting: Setting, table: dict[str, Any], key_prefix: str) -> object:
        """Parse a setting from its variable or table; return NODEFAULT if it is not set."""
        key = f"{key_prefix}.{setting.name}"
        if setting.section and setting.variable in self.variables:
            raw = self.variables[setting.variable]
            self.sources[key] = self._describe_source(setting.variable)
            return read_value(setting, raw, setting.variable)
        if setting.name in table:
            by_variable = key_prefix.startswith("member ") and MEMBERS_VARIABLE in self.variables
            self.sources[key] = (
                self._describe_source(MEMBERS_VARIABLE) if by_variable else self.file
            )
            return read_value(setting, table[setting.name], key)
        if setting.default is msgspec.NODEFAULT:
            raise InvalidSettingError(ConfigProblem(key, "", "is missing"))
        return msgspec.NODEFAULT

    def _describe_source(self, variable: str) -> str:
        return f"{self.env_file_by_variable.get(variable, 'environment')}: {variable}"

    def _parse_members(self) -> tuple[MemberConfig, ...]:
        if MEMBERS_VARIABLE in self.variables:
            tables: Any = list(self._parse_members_variable(self.variables[MEMBERS_VARIABLE]))
        else:
            tables = self.document.get("member", [])
        if not _is_table_array(tables):
            self.problems.append(
                ConfigProblem("member", "", "write each node as a table: [[member]]")
            )
            return ()
        found = [self._parse_member(number, table) for number, table in enumerate(tables, start=1)]
        return tuple(member for member in found if member is not None)

    def _parse_members_variable(self, text: str) -> Iterator[dict[str, Any]]:
        for part in split_items(text):
            name, equals, addresses = part.partition("=")
            http, slash, peer = addresses.partition("/")
            if "://" in addresses:
                remedy = "leave out http://; write name=host:port/host:port"
                self.problems.append(ConfigProblem(MEMBERS_VARIABLE, repr(part), remedy))
                continue
            if not equals or not slash:
                remedy = (
                    "write name=http/peer, like n1=10.0.0.1:4000/10.0.0.1:4100, with commas "
                    "between members"
                )
                self.problems.append(ConfigProblem(MEMBERS_VARIABLE, repr(part), remedy))
                continue
            yield {"name": name, "http": http, "peer": peer}

    def _parse_member(self, number: int, table: dict[str, Any]) -> MemberConfig | None:
        name = table.get("name")
        label = name if isinstance(name, str) and name else str(number)
        section = f"member_{label.replace('-', '_')}"
        settings = list_settings(section, MemberConfig)
        values = self._parse_values(settings, table, f"member {label}")
        if any(s.default is msgspec.NODEFAULT and s.name not in values for s in settings):
            return None
        member = msgspec.convert(values, MemberConfig)
        # The member's name may have come from an environment variable.
        old, new = f"member {label}.", f"member {member.name}."
        self.sources = {
            new + key.removeprefix(old) if key.startswith(old) else key: source
            for key, source in self.sources.items()
        }
        return member

    def _find_unknown_keys(self) -> Iterator[ConfigProblem]:
        sections = {*SECTIONS, "member"}
        for name in self.document:
            if name not in sections:
                yield unknown_key_problem(name, name, sections)
        mistyped, self.ignored = _classify_unknown_variables(self.variables, self.known_variables)
        yield from mistyped

    def _load_secret_file(self, section: ClusterSection, name: str) -> ClusterSection:
        """Return the section with the secret ``name`` loaded from its ``_file`` setting, if set."""
        key, file = f"cluster.{name}_file", getattr(section, f"{name}_file")
        if not file:
            return section
        if getattr(section, name):
            remedy = f"set either this or cluster.{name}, not both"
            self.problems.append(ConfigProblem(key, "", remedy))
            return section
        try:
            text = read_secret_file(file)
        except FileError as error:
            # The value may be the secret itself, so show it only if it looks like a path.
            shown = repr(file) if "/" in file or "." in file else ""
            self.problems.append(ConfigProblem(key, shown, error.fault))
            return section
        if note := describe_secret_file_warning(file, text):
            self.notes.append(f"{key}: {note}; keep it the same on every node")
        self.sources[f"cluster.{name}"] = file
        return msgspec.structs.replace(section, **{name: Secret(text)})


def _is_table_array(value: object) -> TypeGuard[list[dict[str, Any]]]:
    return isinstance(value, list) and all(isinstance(one, dict) for one in value)


# Unknown variables: mistyped settings, or variables of other programs

CLIENT_VARIABLES: Final = frozenset(
    f"GORILLA_{name}"
    for name in (
        "ATTEMPT", "CA_FILE", "CERT_FILE", "CLIENT_NAME", "CONFIG_FILE", "CONTEXT", "DEADLINE",
        "DEBUG", "ENDPOINT", "ENDPOINTS", "FENCING_TOKEN", "KEY_FILE", "LOCK_OWNER",
        "LOCK_RESOURCE", "LOCK_TOKEN", "OUTER_HOLDS", "OUTPUT", "SESSION", "TOKEN", "TOKEN_FILE",
        "WAIT_SLICE", "CHECKPOINT", "CHECKPOINT_SAVED_AT", "CHECKPOINT_SAVED_BY", "FENCING_TOKENS",
        "MACHINE", "ONCE_FOR", "RUN_SOCKETS",
    )
)  # fmt: skip
"""Variables of clients, and of commands that run under a lock."""

# Kubernetes sets variables for every service in every container, here for a service named gorilla.
_KUBERNETES_VARIABLE: Final = re.compile(
    r"GORILLA_(TEST_.*|([A-Z0-9_]*_)?(SERVICE_(HOST|PORT)(_.*)?|PORT_\d+_(TCP|UDP|SCTP)(_.*)?))"
)
_KUBERNETES_PORT_VALUE: Final = re.compile(r"(tcp|udp|sctp)://.*")

_ADDRESS_WORDS: Final = frozenset({"ADDR", "ADDRESS", "BIND", "HOST", "LISTEN", "PORT"})
_ADDRESS_QUALIFIER_WORDS: Final = frozenset(
    {"API", "CLUSTER", "DASHBOARD", "HTTP", "HTTPS", "MEMBER", "NODE", "PAGE", "PEER", "RAFT"}
    | {"REST", "SERVER", "UI", "WEB"}
)
"""Words that, together with an address word such as HOST or PORT, mark an unknown variable as a
mistyped node setting. Member names count too. With any other word, the variable belongs to another
program."""
_PEER_WORDS: Final = frozenset({"PEER", "RAFT"})
_DATABASE_WORDS: Final = frozenset({"DATABASE", "DB", "PG", "POSTGRES", "POSTGRESQL"})
_CONTAINER_IMAGE_WORDS: Final = frozenset({"HOME", "REVISION", "SHA256", "VERSION"})
_SUGGESTION_SIMILARITY_MIN: Final = 0.6
_SUGGESTION_OVERRIDES: Final = {
    "TLS_ENABLED": f"{ENV_VAR_PREFIX}TLS_CERT_FILE, which turns TLS on",
    "TLS_CA_FILE": f"{ENV_VAR_PREFIX}TLS_CLIENT_CA_FILE or {ENV_VAR_PREFIX}TLS_PEER_CA_FILE",
}
"""Suggested settings for variable names that are common in other programs, and for which the most
similar setting name would be the wrong suggestion."""


def _classify_unknown_variables(
    variables: Mapping[str, str], known_variables: Collection[str]
) -> tuple[list[ConfigProblem], list[str]]:
    """Separate mistyped settings from variables of other programs.

    Args:
        variables: All variables that begin with the prefix.
        known_variables: The variables that settings read.

    Returns:
        A problem for each variable that looks like a setting, and the names of
        the others: images of containers set ``GORILLA_VERSION`` and the like.

    """
    problems, ignored = [], []
    for name in sorted(variables):
        if (
            name in known_variables
            or name in CLIENT_VARIABLES
            or _is_kubernetes_variable(name, variables[name])
        ):
            continue
        suggestion = _suggest_setting(name, known_variables)
        if suggestion:
            remedy = f"there is no such key; did you mean {suggestion}?"
            problems.append(ConfigProblem(name, "", remedy))
        else:
            ignored.append(name)
    return problems, ignored


def _is_kubernetes_variable(name: str, value: str) -> bool:
    if name.endswith("_PORT") and _KUBERNETES_PORT_VALUE.match(value):
        return True
    return _KUBERNETES_VARIABLE.fullmatch(name) is not None


def _suggest_setting(name: str, known_variables: Collection[str]) -> str:
    """Return the setting that a name resembles, or an empty string."""
    bare = name.removeprefix(ENV_VAR_PREFIX)
    words = bare.split("_")
    if (
        words[-1] in _CONTAINER_IMAGE_WORDS or bare == "PORT"
    ):  # usually the port that compose publishes
        return ""
    if _ADDRESS_WORDS.intersection(words):
        return _suggest_address_setting(set(words) - _ADDRESS_WORDS, known_variables)
    if suggestion := _SUGGESTION_OVERRIDES.get(bare):
        return suggestion
    settings = sorted(one.removeprefix(ENV_VAR_PREFIX) for one in known_variables)
    near = difflib.get_close_matches(bare, settings, n=1, cutoff=_SUGGESTION_SIMILARITY_MIN)
    # Prefer a setting in the section that the name starts with to a closer match elsewhere.
    section = [one for one in settings if one.startswith(f"{words[0]}_")]
    if section and not (near and near[0].endswith(f"_{bare}")):
        near = difflib.get_close_matches(bare, section, n=1, cutoff=0.0)
    return f"{ENV_VAR_PREFIX}{near[0]}" if near else ""


def _suggest_address_setting(words: Collection[str], known_variables: Collection[str]) -> str:
    """Return the address setting that a variable's other ``words`` suggest, or an empty string."""
    if _DATABASE_WORDS.intersection(words):
        return f"{ENV_VAR_PREFIX}DATABASE_URL"
    key = "PEER" if _PEER_WORDS.intersection(words) else "HTTP"
    begin, end = f"{ENV_VAR_PREFIX}MEMBER_", f"_{key}"
    members = sorted(
        one.removeprefix(begin).removesuffix(end)
        for one in known_variables
        if one.startswith(begin) and one.endswith(end) and "_BIND_" not in one
    )
    named = [one for one in members if set(one.split("_")) <= set(words)]
    others = set(words).difference(_ADDRESS_QUALIFIER_WORDS, *(one.split("_") for one in named))
    return "" if others or not members else f"{begin}{(named or members)[0]}{end}=host:port"
