"""``gorillad check-config``: validates the configuration, and shows non-default settings."""

import argparse
import json
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path

import msgspec

from gorilla.config import ClusterConfig, ConfigError, ConfigProblem, Secret
from gorilla.config.loader import SettingOverride
from gorilla.config.values import format_setting_value, is_url
from gorilla.daemon.commands.arguments import add_output_option
from gorilla.daemon.commands.settings import CommandSettings, add_config_options
from gorilla.daemon.failures import ExitCode
from gorilla.daemon.node.tls import peer_tls
from gorilla.service.errors import StorageUnavailableError
from gorilla.service.time import SystemClock, wall_time
from gorilla.text.quantities import format_count
from gorilla.text.unicode import escape_invisible, escape_invisible_in_json
from gorilla.tls.files import (
    CertificateError,
    CertificateFiles,
    find_validity_error,
    read_certificates,
)
from gorilla.tls.strict import find_strictness_warnings_for_node
from gorilla.values.secrets import redact_url


def declare_command(command: argparse.ArgumentParser) -> None:
    add_config_options(command)
    add_output_option(command)
    command.set_defaults(run=check_config)


def check_config(arguments: argparse.Namespace) -> int:
    """Report that the configuration is valid, and list the settings that are not the default.

    Raises:
        ConfigError: The configuration is invalid and the output is text. JSON output lists the
            problems instead.

    """
    try:
        settings = CommandSettings(arguments)
        _check_node(settings)
        _check_certificate(settings.config)
    except ConfigError as error:
        if arguments.output != "json":
            raise
        _print_json_result(error.source, problems=list(map(msgspec.structs.asdict, error.problems)))
        return ExitCode.USAGE
    config = settings.config
    rows = [
        (override.key, _mask_secrets(override), override.source) for override in settings.overrides
    ]
    notes = [
        *_unusual_setting_notes(config),
        *_pasted_text_warnings(settings.overrides),
        *settings.notes,
    ]
    if arguments.output == "json":
        found = [{"key": key, "value": value, "source": source} for key, value, source in rows]
        _print_json_result(str(settings.path or ""), settings=found, notes=notes)
        return ExitCode.DONE
    names = ", ".join(member.name for member in config.members)
    lines = [
        f"{settings.path or 'the environment'}: valid",
        f"  cluster {config.cluster.name}, {format_count(len(config.members), 'member')}: {names}",
        f"  cluster secret: {'set' if config.cluster.secret else 'not set (loopback only)'}",
        f"  database: {'set' if config.database.url else 'not set'}",
        *(f"  note: {note}" for note in notes),
        "",
        *_format_table([("not the default", "value", "from"), *rows]),
    ]
    sys.stdout.write("".join(f"{escape_invisible(line)}\n" for line in lines))
    return ExitCode.DONE


def _check_node(settings: CommandSettings) -> None:
    """Raise ``ConfigError`` if ``gorillad run`` would reject the node's name or peer TLS."""
    chosen = settings.environment.get("GORILLA_NODE", "").strip()
    names = [member.name for member in settings.config.members]
    if chosen and chosen not in names:
        remedy = f"there is no such member; write one of {', '.join(names)}"
        raise ConfigError([ConfigProblem("GORILLA_NODE", repr(chosen), remedy)])
    try:
        peer_tls(settings.config, chosen)
    except CertificateError as error:
        raise ConfigError(
            [ConfigProblem("tls", "", str(error))], str(settings.path or "")
        ) from error


def _check_certificate(config: ClusterConfig) -> None:
    """Raise ``ConfigError`` if ``gorillad run`` would reject the certificate files."""
    tls = config.tls
    if not tls.cert_file:
        return
    try:
        for ca_file in (tls.client_ca_file, tls.peer_ca_file):
            CertificateFiles(tls.cert_file, tls.key_file, ca_file)
    except CertificateError as error:
        raise ConfigError([ConfigProblem("tls", "", str(error))]) from error


def _print_json_result(file: str, **found: object) -> None:
    document = {"file": file or None, "problems": [], "settings": [], "notes": [], **found}
    is_utf8 = (sys.stdout.encoding or "utf-8").lower().replace("-", "") == "utf8"
    sys.stdout.write(
        escape_invisible_in_json(json.dumps(document, indent=2, ensure_ascii=not is_utf8)) + "\n"
    )


def _format_table(rows: Sequence[tuple[str, object, str]]) -> list[str]:
    texts = [(key, _format_value(value), source) for key, value, source in rows]
    key_width, value_width = (max(len(row[column]) for row in texts) for column in (0, 1))
    return [f"  {key:{key_width}}  {value:{value_width}}  {source}" for key, value, source in texts]


def _format_value(value: object) -> str:
    """Format a setting's value; lists and tables as JSON, so that quotes delimit the items."""
    return (
        json.dumps(value, ensure_ascii=False)
        if isinstance(value, tuple | dict)
        else format_setting_value(value)
    )


def _mask_secrets(override: SettingOverride) -> object:
    """Return a setting's value with secrets masked; their length helps to spot paste errors."""
    if override.key.endswith(".sha256"):
        return f"{str(override.value)[:8]}…"
    if override.key.endswith(".keys") and is_url(str(override.value)):
        return redact_url(str(override.value))
    if not isinstance(override.value, Secret):
        return override.value
    stars = f"*** ({len(override.value.reveal())} characters)"
    return _mask_database_url(override.value, stars) if override.key == "database.url" else stars


def _mask_database_url(url: Secret, stars: str) -> str:
    from gorilla.storage import database as urls  # noqa: PLC0415 - SQLAlchemy

    try:
        shown = urls.format_url(urls.parse_url(url.reveal()))
    except StorageUnavailableError:
        return stars
    # Any part may contain a password that was not escaped.
    return stars if shown.count("@") > 1 or shown.count("/") > 1 else shown


def _pasted_text_warnings(overrides: Sequence[SettingOverride]) -> Iterator[str]:
    """Yield notes on values that seem to include a comment, quotes or a variable by mistake."""
    for override in overrides:
        text = (
            override.value.reveal() if isinstance(override.value, Secret) else str(override.value)
        )
        if text.startswith("$") and override.key.startswith("node."):
            yield f"{override.key} begins with $, but variables are not replaced there"
        if not override.source.startswith("environment"):
            continue
        if " #" in text:
            yield (
                f"{override.key} has a # after a space: systemd and docker run --env-file read a "
                "comment after a value as part of the value"
            )
        if len(text) > 1 and text[0] == text[-1] and text[0] in "\"'":
            yield (
                f"the quotes around {override.key} are part of its value (docker run "
                "--env-file keeps them)"
            )


def _certificate_notes(config: ClusterConfig) -> Iterator[str]:
    """Yield notes on certificates that are not currently valid, or that others would reject."""
    tls, now = config.tls, wall_time(SystemClock())
    if not tls.cert_file:
        return
    if fault := find_validity_error(tls.cert_file, read_certificates(tls.cert_file)[:1], now):
        yield fault
    for name in filter(None, dict.fromkeys((tls.client_ca_file, tls.peer_ca_file))):
        if fault := find_validity_error(name, read_certificates(name), now):
            yield fault
    files = CertificateFiles(tls.cert_file, tls.key_file, peer_ca_file=tls.peer_ca_file)
    if refusal := files.find_peer_refusal():
        yield refusal
    yield from find_strictness_warnings_for_node(
        tls.cert_file, tls.peer_ca_file, tls.client_ca_file
    )


def _unusual_setting_notes(config: ClusterConfig) -> list[str]:
    """Return notes on settings that are allowed but rarely intended."""
    count = len(config.members)
    hints = []
    if count == 1:
        hints.append("one member: if its disk is lost, all locks are lost")
    elif count % 2 == 0:
        hints.append(f"{count} members tolerate no more failures than {count - 1} would")
    election_s = config.consensus.election_timeout_ms_max / 1_000
    if config.locks.leader_grace_s <= election_s:
        hints.append(
            "locks.leader_grace_s is shorter than an election may take: clients get 503 during "
            "elections"
        )
    hints += _certificate_notes(config)
    hints += [
        f"access.issuer {issuer.name}: there is no file {issuer.keys} here with its keys"
        for issuer in config.rules.issuer
        if issuer.keys and not is_url(issuer.keys) and not Path(issuer.keys).is_file()
    ]
    return hints
