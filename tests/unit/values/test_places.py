"""The input forms of each kind of value, tried on every setting and option of that kind.

Settings, options and variables are collected from the code, and get their kind from their name or
placeholder. So a new one is tried without a line here, and fails if it has a reader of its own. A
new file needs a line in ``CONTENTS``, because its name does not say what is in it. Finer forms of
a single reader are in ``../forms.tsv``.
"""

import argparse
import asyncio
import base64
import contextlib
import dataclasses
import io
import json
import logging
import os
import re
import ssl
import textwrap
from collections.abc import Callable, Iterator
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple
from urllib.parse import quote

import click
import pytest
import tomlkit
from cryptography import x509
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.serialization import Encoding, PrivateFormat, pkcs7, pkcs12

from gorilla.api.routes.membership import parse_member_address
from gorilla.cli.cluster.certificates import read_certificate_file
from gorilla.cli.failures import CommandError
from gorilla.cli.settings import Context, GlobalOptions, config_path, resolve_settings
from gorilla.cli.token import parse_grant_options
from gorilla.client.settings import ENVIRONMENT_VARIABLES, ClientSettings
from gorilla.client.transports.tls import make_tls_context
from gorilla.client.transports.tokens import FileTokenSource, TokenUnavailable
from gorilla.config import ConfigError, load_config
from gorilla.config.sections import (
    SECTIONS,
    CertificateConfig,
    IssuerConfig,
    IssuerRule,
    MemberConfig,
    TokenConfig,
)
from gorilla.config.values import list_settings
from gorilla.daemon.command_line import main, parser
from gorilla.daemon.commands.settings import CommandSettings
from gorilla.identity.keys import FileKeySource, KeysUnavailableError
from gorilla.tls.authority import CertificateAuthority
from gorilla.tls.files import CertificateFiles, read_certificates
from gorilla.values.secrets import read_secret_file
from tests.support.api.access import guarded_api
from tests.support.cli.commands import COMMANDS
from tests.support.deploy.installing import placeholder_wheel

SECRET = "MIGHAgEAMBMGByqGSM49AgEGCCqG"
TOKEN = f"gorilla_{SECRET}"
MEMBERS = "n1=127.0.0.1:1/127.0.0.1:2"


class Refused(str):
    """A part of the message with which a form is refused."""

    __slots__ = ()


class Suspicious(NamedTuple):
    """A form that is accepted with a warning; new rules reject it if ``is_fault`` is set."""

    told: str
    is_fault: bool = True


class Place(NamedTuple):
    name: str
    kind: str
    read: Callable[[Any], object]
    """Returns the value that the product parses from a form."""


# -- the forms: what is written, and what it means

AUTHORITY = CertificateAuthority.create("ca", datetime.now(UTC))
CERT, KEY = AUTHORITY.root_certificate, AUTHORITY.key
_CERT = x509.load_pem_x509_certificate(CERT)
_KEY: Any = serialization.load_pem_private_key(KEY, None)
_PLAIN = serialization.NoEncryption()
_LOCKED = serialization.BestAvailableEncryption(b"password")
_PFX = pkcs12.serialize_key_and_certificates(b"ca", _KEY, _CERT, None, _PLAIN)


def saved(text: str, meant: object) -> dict[object, object]:
    """Return the encodings in which any file may be saved, each with the expected result."""
    return {
        text.encode(): meant,
        text.rstrip().encode("utf-8-sig"): meant,
        f"\n{text} \n".replace("\n", "\r\n").encode("utf-16"): meant,
        b"a" * (2 << 20): Refused("larger than 1 MiB"),
    }


def pasted(pem: bytes) -> dict[object, object]:
    text = pem.decode()
    forms = (
        textwrap.indent(text, "    "),
        text.replace("\n", " "),
        f'"{text}"',
        json.dumps(text),
        f"Bag Attributes: büro\n{text}",
        textwrap.indent(
            CertificateAuthority.create("old", datetime.now(UTC)).root_certificate.decode(), "# "
        )
        + text,
    )
    return {
        **saved(text, True),
        **{form.encode("latin-1"): True for form in forms},
        base64.encodebytes(pem): True,
        text.encode("utf-16-le"): True,
        pem[:-40]: Refused("without its line -----END"),
        pem[:40] + b"%" + pem[41:]: Refused("damaged"),
        _PFX: Refused("openssl pkcs12"),
        b"": Refused("lacks the line -----BEGIN"),
    }


def lengths(seconds: float) -> dict[object, object]:
    forms = (f"{seconds}s", f" {seconds * 1000:.0f} ms\n", f"PT{seconds}S", f"\ufeff{seconds} sec")
    return {
        **dict.fromkeys(forms, pytest.approx(seconds)),
        "5M": Refused("minutes or months?"),
        "1:30": Refused("hours or minutes?"),
        "-5s": Refused("negative"),
    }


PATHS = {
    "~/there": "HOME/there",
    " ~/there\r\n": "HOME/there",
    "\ufeff./there": "HOME/there",
    '"~/there"': Refused("remove them"),
    "~nobody-of-that-name/there": Refused("no such home directory"),
}
_CONTENT = Refused("the name of a file, not its content")
_STAR, _COMMA = Suspicious("leave out the *"), Suspicious("only one")

FORMS: dict[str, dict[Any, object]] = {
    "directory": PATHS,
    "file": {
        **PATHS,
        f"-----BEGIN PRIVATE KEY-----\n{SECRET}\n-----END PRIVATE KEY-----": _CONTENT,
        TOKEN * 10: _CONTENT,  # too long for the name of a file, as a JWT is
    },
    "time": {
        **dict.fromkeys(
            ("2025-12-24T03:12:00.000Z", "Wed, 24 Dec 2025 03:12:00 GMT", "20251224T041200+01:00"),
            datetime(2025, 12, 24, 3, 12, tzinfo=UTC),
        ),
        "03/04/2025": Refused("use 2025-04-03 or 2025-03-04"),
    },
    "number": {"3": 3, " #3": 3, "3.0": 3, "3.000": Refused("whole number")},
    "address": {
        " a.example:7\n": "a.example:7",
        "[fd00::1]:7": "[fd00::1]:7",
        "http://a.example:7": Refused("leave out http://"),
        "10.0.0.099:7": Refused("write 10.0.0.99"),
        "a.example": Refused("host:port"),
    },
    "host": {
        " a.example.": "a.example",
        "[fd00::9]": "fd00::9",
        "büro.example": "xn--bro-hoa.example",
        "https://a.example": Refused("leave out https://"),
        f"https://anna:{SECRET}@a.example": Refused("leave out https://"),
        "a.example:4000": Refused("leave out the port"),
        "[fd00::9]:4000": Refused("leave out the port"),
        "10.0.0.099": Refused("write 10.0.0.99"),
        "10.1": Refused("four numbers"),
        "10.0.0.0/24": Refused("leave out the /"),
        "a..example": Refused("not a valid host name"),
    },
    "list": dict.fromkeys(("{},{}", " {}, {},", "{};{}", "\ufeff{} {}", "{}\r\n{}\n"), 2),
    "URL": {
        " http://a:1/api/v1/\n": "http://a:1",
        "a:1": Refused("must be a URL like"),
        "http://a:1,b:2": Refused("begin each URL"),
        f"http://anna:{SECRET}@a:1": Refused("must have no user"),
        f"http://anna:{SECRET}/x@a:1": Refused("is not a URL"),
    },
    "prefix": {
        **{text: text for text in ("deploy/", "", "night job ", "cn=a,dc=b/")},
        **dict.fromkeys(("deploy/*", "deploy/*/db"), _STAR),
        **dict.fromkeys(("deploy/,cron/", "deploy/, look:cron/", "a/b;c/d"), _COMMA),
        **dict.fromkeys((" deploy/", "deploy/ ", "deploy/\u200b"), Suspicious("leave")),
        **dict.fromkeys(('"deploy/"', "“deploy/”"), Suspicious("leave out the quotes")),
        "48.1,11.5": Suspicious("only one", is_fault=False),
    },
    "prefixes in one text": {
        **dict.fromkeys(("a/,b/", " a/, b/,", "a/;b/", "\ufeffa/ b/"), "a/,b/"),
        "a/,b/*": Refused("leave out the *"),
        '"a/"': Refused("leave out the quotes"),
    },
    "owner": {
        **{text: text for text in ("ci-*", "*", "Anna Miller", "cn=a,dc=b")},
        "anna,bert": _COMMA,
        " anna": Suspicious("white space"),
        "*-ci": Suspicious("last character"),
        "Miller, Anna": Suspicious("only one", is_fault=False),
    },
    "token": {
        **dict.fromkeys((f"\ufeff{TOKEN}\r\n", f'"{TOKEN}"', f"Bearer {TOKEN}"), TOKEN),
        f"{TOKEN}\n{TOKEN}": Refused("on one line"),
    },
    "text": {**saved("# büro\n", True), "# büro".encode("latin-1"): Refused("save it as UTF-8")},
    "secret file": {
        **saved(f"{SECRET}==\n", f"{SECRET}=="),
        f"# ours\n{SECRET}".encode(): Suspicious("a comment", is_fault=False),
        f'secret = "{SECRET}"'.encode(): Suspicious("name = value", is_fault=False),
        b" \n": Refused("is empty"),
    },
    "token file": {
        **saved(f"{TOKEN}\n", TOKEN),
        f'"{TOKEN}"\n'.encode(): TOKEN,
        f"GORILLA_TOKEN={TOKEN}".encode(): Suspicious("name = value", is_fault=False),
        f"# ours\n{TOKEN}".encode(): Refused("one word, the token, but it has a comment"),
        b" \n": Refused("is empty"),
    },
    "certificate": {
        **pasted(CERT),
        KEY.rstrip() + CERT: True,
        _CERT.public_bytes(Encoding.DER): True,
        pkcs7.serialize_certificates([_CERT], Encoding.DER): Refused("openssl pkcs7"),
        pkcs7.serialize_certificates([_CERT], Encoding.PEM): Refused("openssl pkcs7"),
        KEY: Refused("swapped"),
    },
    "key": {
        **pasted(KEY),
        CERT.rstrip() + KEY: True,
        **{
            _KEY.private_bytes(encoding, form, protection): meant
            for form in (PrivateFormat.PKCS8, PrivateFormat.TraditionalOpenSSL)
            for encoding, protection, meant in (
                (Encoding.PEM, _PLAIN, True),
                (Encoding.DER, _PLAIN, True),
                (Encoding.PEM, _LOCKED, Refused("password")),
            )
        },
        CERT: Refused("name the file of its key"),
        CertificateAuthority.create("other", datetime.now(UTC)).key: Refused("certificate"),
    },
}

KINDS = {
    r"--database-url URL": "",
    r"--log FILE": "directory",  # a path that Gorilla writes, so no secret is mistaken for it
    r".*(file|FILE|\bkeys)": "file",
    r".*(dir|DIR|directory|DIRECTORY|path|PATH)": "directory",
    r".*(SECONDS|DAYS|deadline|(?<!_per)_s|_ms|_ms_m..|_days)": "length",
    r".*TIME": "time",
    r".* (N|CODE)|--since ID": "number",
    r".*(HOST:PORT|http|peer)": "address",
    r".*(HOST|host)": "host",
    r".*(URL|endpoints?)": "URL",
    r"(--)?prefix(es)?\b.*": "prefix",
    r".*_prefixes": "prefixes in one text",
    r"owners|--owner NAME\.\.\.": "owner",
    r"token|--token TEXT": "token",
}
"""The kind of a key, or of an option with its placeholder."""


def kind_of(name: str) -> str:
    return next((kind for pattern, kind in KINDS.items() if re.fullmatch(pattern, name)), "")


# -- the places of a node

TABLES = {
    **SECTIONS,
    "member": MemberConfig,
    "access.token": TokenConfig,
    "access.certificate": CertificateConfig,
    "access.issuer": IssuerConfig,
    "access.issuer.rule": IssuerRule,
}


def in_configuration(table: str, key: str, value: object, *, by_variable: bool = False) -> Any:
    """Load a configuration with every table and this setting; return its table, print warnings."""
    rule = {"claims": {"sub": "a"}, "may": ["look"]}
    issuer = {"name": "a", "issuer": "https://a.example", "audience": "a", "rule": [rule]}
    document: Any = {
        "member": [{"name": "n1", "http": "127.0.0.1:1", "peer": "127.0.0.1:2"}],
        "cluster": {} if key == "secret_file" else {"secret": "s" * 16},
        "tls": {"cert_file": "cert.pem", "key_file": "key.pem"},
        "access": {
            "token": [{"name": "a", "sha256": "a" * 64, "may": ["look"]}],
            "certificate": [{"name": "a", "may": ["look"]}],
            "issuer": [issuer],
        },
    }
    part = document
    for name in table.split("."):
        part = part.setdefault(name, {})
        part = part[0] if isinstance(part, list) else part
    variable = f"GORILLA_{table.replace('member', 'member_n1')}_{key}".upper()
    part |= {} if by_variable else {key: value}
    Path("cluster.toml").write_text(tomlkit.dumps(document))
    settings = of_node({variable: str(value)} if by_variable else {})
    found: Any = settings.config
    for name in table.replace("member", "members").replace("access.", "rules.").split("."):
        found = getattr(found, name)
        found = found[0] if isinstance(found, tuple) else found
    return found


def of_node(variables: dict[str, str], **options: Path) -> CommandSettings:
    with pytest.MonkeyPatch.context() as patch:
        for name, value in variables.items():
            patch.setenv(name, value)
        settings = CommandSettings(
            argparse.Namespace(**{"config": None, "env_file": None, **options})
        )
    print(*settings.notes)
    return settings


def of_setting(table: str, key: str, unit_s: float, by_variable: bool, text: str) -> object:
    is_list = key in {"prefixes", "owners"}
    found = in_configuration(table, key, [text] if is_list else text, by_variable=by_variable)
    value = getattr(found, key)
    return value[0] if is_list else value * unit_s if unit_s else value


def settings() -> Iterator[Place]:
    for table, struct in TABLES.items():
        for one in list_settings(table, struct):
            kind, unit_s = kind_of(one.name), 0.0
            if kind == "length":
                unit_s = 86_400 if "days" in one.name else 0.001 if "_ms" in one.name else 1
                kind = f"length {(one.default + 1) * unit_s:.3f}"
            for by_variable in (False,) if "." in table else (False, True):
                name = one.variable if by_variable else one.key
                yield Place(name, kind, partial(of_setting, table, one.name, unit_s, by_variable))
    yield Place("GORILLA_CONFIG", "file", lambda text: of_node({"GORILLA_CONFIG": text}).path)


def arguments_of(command: argparse.ArgumentParser) -> Iterator[tuple[str, argparse.Action]]:
    for action in command._actions:
        if isinstance(action, argparse._SubParsersAction):
            for below in action.choices.values():
                yield from arguments_of(below)
        else:
            yield command.prog, action


def gorillad_options() -> Iterator[Place]:
    for command, action in arguments_of(parser()):
        name = f"{[action.dest, *action.option_strings][-1]} {action.metavar or action.dest}"
        kind, read = kind_of(name), action.type or str
        if kind == "length":
            kind = "length 120"
        if action.metavar == "DAYS":
            kind, read = "length 172800", lambda text, days=read: days(text) * 86_400
        if kind == "host":
            read = partial(host_in_certificate, command, name.split(maxsplit=1)[0])
        yield Place(f"{command} {name}", kind, read)


def gorillad(*arguments: str) -> None:
    wheel = [f"--wheel={placeholder_wheel(Path())}"] if arguments[0] == "init" else []
    if main([*arguments, *wheel]):
        raise ValueError


def new_directory() -> str:
    return f"made-{len(list(Path().iterdir()))}"


def hosts_in_certificate(command: str, option: str, text: str) -> list[str]:
    made = new_directory()
    if command.endswith("certificate"):
        authority = ("--ca-cert=cert.pem", "--ca-key=key.pem")
        gorillad("certificate", "n1", text, *authority, "--directory", made)
    elif option == "--add":
        gorillad("init", "old=old", "--directory", made)
        gorillad("init", "--add", f"n1={text.strip()}", "--remove", "old", "--directory", made)
    else:
        member = f"n1={text.strip()}" if option == "member" else "n1=n1"
        gorillad("init", member, *([option, text] * (option != "member")), "--directory", made)
    [found] = read_certificates(str(next(Path(made).glob("**/n[1o]*.pem"))))
    names = found.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    return [str(one.value) for one in names][1:]


def host_in_certificate(command: str, option: str, text: str) -> str:
    return " ".join(hosts_in_certificate(command, option, text))


def members_of_init(text: str) -> list[Path]:
    gorillad("init", text, "--directory", made := new_directory())
    return list(Path(made).glob("*/node.pem"))


# -- the places of clients


def of_option(parameter: click.Parameter, context: click.Context, kind: str, text: str) -> object:
    value = parameter.type.convert(text, parameter, context)
    match kind:
        case "time":
            return value.begins
        case "address":  # the node reads it
            return parse_member_address(json.dumps(value).encode())
        case "URL":
            return of_command_line("endpoints", GlobalOptions(endpoints=(value,)))
        case "token":
            return of_command_line("token", GlobalOptions(token=value))
    return value


def gorilla_options() -> Iterator[Place]:
    seen = set()
    for command, context in COMMANDS:
        for one in command.get_params(context):
            name = f"{one.opts[-1]} {one.metavar or ''}".strip()
            # An option that selects is `multiple` only so that its callback can warn of a repeat.
            is_list = one.multiple and one.callback is None
            kind = kind_of(f"{name}..." if is_list and "--owner" in name else name)
            if isinstance(one.type, click.types.IntParamType):
                kind = "number"
            path = f"{context.command_path} {name}"
            if id(one) not in seen and not path.endswith(AS_STORED):
                seen.add(id(one))
                read = partial(of_option, one, context, kind)
                yield Place(path, "length 120" if kind == "length" else kind, read)


AS_STORED = ("policy drop prefix", " token")
"""A policy is dropped by its prefix, however odd. The token of a lock is read when it is used."""


def of_command_line(key: str, given: GlobalOptions | None = None, **variables: str) -> object:
    found = resolve_settings(given or GlobalOptions(), variables)
    if key == "endpoints":
        return " ".join(ClientSettings(endpoints=found.endpoints).endpoints)
    return found.token_file if key == "token_file" else found.values[key].value


def of_context(key: str, value: object) -> object:
    table = {"cert_file": "there", key: value}
    Path("config.toml").write_text(tomlkit.dumps({"current": "a", "contexts": {"a": table}}))
    return of_command_line(key, GORILLA_CONFIG_FILE="config.toml")


def of_variable(key: str, variable: str, text: str) -> object:
    return of_command_line(key, **{variable: text})


def of_client(key: str, variable: str, text: str) -> object:
    given = {} if variable else {key: (text,) if key == "endpoints" else text}
    settings = ClientSettings.from_environment(
        {"GORILLA_CERT_FILE": "there", variable: text}, **given
    )
    if key == "token_file":  # it may be written later, so it is refused when it is needed
        FileTokenSource(str(settings.token_file)).replace_token(None, 1)
    return " ".join(settings.endpoints) if key == "endpoints" else getattr(settings, key)


def client_settings() -> Iterator[Place]:
    def place(name: str, key: str, read: Callable[[Any], object]) -> Place:
        return Place(name, kind_of(key).replace("length", "length 120"), read)

    for key in Context.__struct_fields__:
        variable = f"GORILLA_{key.upper()}"
        yield place(f"context {key}", key, partial(of_context, key))
        yield place(f"gorilla {variable}", key, partial(of_variable, key, variable))
    for variable, (key, _) in ENVIRONMENT_VARIABLES.items():
        yield place(f"Client {variable}", key, partial(of_client, key, variable))
    for field in dataclasses.fields(ClientSettings):
        if field.type is not float:
            yield place(f"Client {field.name}", field.name, partial(of_client, field.name, ""))
    yield Place("GORILLA_CONFIG_FILE", "file", lambda t: config_path({"GORILLA_CONFIG_FILE": t}))


def by_api(call: str, field: str, text: str) -> object:
    async def ask() -> object:
        async with guarded_api() as api:
            if call == "token":
                body: Any = {"name": "a", "grants": [{"may": ["look"], field: [text]}]}
                answer = await api.ask("root", "POST", "/api/v1/access/tokens", json=body)
            else:
                prefix, body = ("a", {field: [text]}) if field == "owners" else (quote(text), {})
                answer = await api.ask(
                    "root", "PUT", f"/api/v1/policies?prefix={prefix}", json=body
                )
        if answer.status == 400:
            raise ValueError(answer.json["errors"])
        made = answer.json.get("grants", [answer.json])[0]
        return made[field][0] if field in made else made["prefix"]

    return asyncio.run(ask())


def counted(read: Callable[[str], Any], *items: str) -> Callable[[str], int]:
    return lambda form: len(read(form.format(*items)))


def of_verb(path: str, option: str, text: str) -> Any:
    command, context = next(one for one in COMMANDS if one[1].command_path == f"gorilla {path}")
    parameter = next(one for one in command.params if option in one.opts)
    return parameter.process_value(context, [text] if parameter.multiple else text)


URLS = ("http://a:1", "http://b:2")
LISTS = {
    "GORILLA_MEMBERS": counted(
        lambda text: load_config(None, {"GORILLA_MEMBERS": text}).members,
        MEMBERS,
        "n2=127.0.0.1:3/127.0.0.1:4",
    ),
    "may": counted(lambda text: in_configuration("access.token", "may", text).may, "Lock", "look"),
    "init members": counted(members_of_init, "n1=a", "n2=b"),
    "init --host": counted(partial(hosts_in_certificate, "init", "--host"), "a", "b"),
    "certificate hosts": counted(partial(hosts_in_certificate, "certificate", ""), "a", "b"),
    "Client": counted(
        lambda text: of_client("endpoints", "GORILLA_ENDPOINTS", text).split(), *URLS
    ),
    "gorilla": counted(lambda t: of_variable("endpoints", "GORILLA_ENDPOINTS", t).split(), *URLS),
    "context": counted(lambda text: of_context("endpoints", [text]).split(), *URLS),
    "--may": counted(lambda text: parse_grant_options([text], (), ())[0]["may"], "Lock", "look"),
    "--type": counted(partial(of_verb, "lock watch", "--type"), "forced", "expired"),
    "--connections": counted(partial(of_verb, "bench", "--connections"), "1", "8"),
}

# -- what is in the files


def of_secret_file(key: str, file: str) -> str:
    return getattr(in_configuration("cluster", f"{key}_file", file), key).reveal()


def of_token_file(file: str) -> object:
    tokens = FileTokenSource(of_command_line("token_file", GORILLA_TOKEN_FILE=file))
    assert tokens.current() == of_command_line("token", GORILLA_TOKEN_FILE=file)
    return tokens.current()


def of_client_token_file(file: str) -> object:
    tokens = FileTokenSource(file)
    return tokens.current() or tokens.replace_token(None, 1)


def trusts_only_ours(context: ssl.SSLContext) -> bool:
    return context.get_ca_certs(binary_form=True) == [_CERT.public_bytes(Encoding.DER)]


def of_node_tls(key: str, file: str) -> bool:
    files = {"cert_file": "cert.pem", "key_file": "key.pem", "ca_file": "cert.pem", key: file}
    return trusts_only_ours(CertificateFiles(**files).server)


def of_client_tls(key: str, file: str) -> bool:
    files = {"cert_file": "cert.pem", "key_file": "key.pem", "ca_file": "cert.pem", key: file}
    context = make_tls_context(ClientSettings(**files))
    doctor = read_certificate_file(files["cert_file"])
    return trusts_only_ours(context) and doctor.ends == _CERT.not_valid_after_utc


def of_authority(option: str, file: str) -> bool:
    authority = ("--ca-cert=cert.pem", "--ca-key=key.pem", f"{option}={file}")
    gorillad("certificate", "n1", *authority, "--directory", made := new_directory())
    return read_certificates(f"{made}/n1.pem")[0].issuer == _CERT.subject


def of_node_file(option: str, file: str) -> bool:
    return bool(of_node({"GORILLA_MEMBERS": MEMBERS}, **{option: Path(file)}))


CONTENTS: dict[str, tuple[str, Callable[[str], object]]] = {
    "(?i).*secret_file": ("secret file", partial(of_secret_file, "secret")),
    "(?i).*secret_previous_file": ("secret file", partial(of_secret_file, "secret_previous")),
    "(?i)tls.cert_file|GORILLA_TLS_CERT_FILE": ("certificate", partial(of_node_tls, "cert_file")),
    "(?i)tls.key_file|GORILLA_TLS_KEY_FILE": ("key", partial(of_node_tls, "key_file")),
    "(?i).*tls.(client|peer)_ca_file": ("certificate", partial(of_node_tls, "ca_file")),
    "access.issuer.keys": (
        "text",
        lambda file: b"b\xc3\xbc" in asyncio.run(FileKeySource(file).read()),
    ),
    ".* --config FILE|GORILLA_CONFIG": ("text", partial(of_node_file, "config")),
    ".* --env-file FILE": ("text", partial(of_node_file, "env_file")),
    "gorillad .* --ca-cert FILE": ("certificate", partial(of_authority, "--ca-cert")),
    "gorillad .* --ca-key FILE": ("key", partial(of_authority, "--ca-key")),
    "gorillad init --database-url-file FILE": (
        "text",
        lambda file: "büro" in read_secret_file(file),
    ),
    "gorilla job notify --(webhook|heartbeat)-file FILE": (
        "text",
        lambda file: "büro" in read_secret_file(file),
    ),
    "GORILLA_CONFIG_FILE": (
        "text",
        lambda f: bool(of_variable("output", "GORILLA_CONFIG_FILE", f)),
    ),
    "(?i)(gorilla|context) .*token.file.*": ("token file", of_token_file),
    "(?i)Client .*token_file": ("token file", of_client_token_file),
    "(?i)(gorilla|context|Client) .*ca.file.*": ("certificate", partial(of_client_tls, "ca_file")),
    "(?i)(gorilla|context|Client) .*cert.file.*": (
        "certificate",
        partial(of_client_tls, "cert_file"),
    ),
    "(?i)(gorilla|context|Client) .*key.file.*": ("key", partial(of_client_tls, "key_file")),
}
"""For the places that name a file: the kind of its content, and the code that then reads it."""


def of_content(read: Callable[[str], object], content: bytes) -> object:
    Path("given.txt").write_bytes(content)
    return read("given.txt")


COLLECTED = [*settings(), *gorillad_options(), *gorilla_options(), *client_settings()]
PLACES = [
    *(place for place in COLLECTED if place.kind),
    *(Place(name, kind, partial(of_content, read)) for name, (kind, read) in CONTENTS.items()),
    *(Place(name, "list", read) for name, read in LISTS.items()),
    Place("gorillad init member", "host", partial(host_in_certificate, "init", "member")),
    Place(
        "token create --may",
        "prefix",
        lambda t: parse_grant_options([f"lock:{t}"], (), ())[0]["prefixes"][0],
    ),
    *(
        Place(f"API {call} {field}", kind_of(field), partial(by_api, call, field))
        for call in ("policy", "token")
        for field in ("prefixes", "owners")
    ),
]

REFUSALS = (
    ValueError, ConfigError, CommandError, click.UsageError, argparse.ArgumentTypeError,
    TokenUnavailable, KeysUnavailableError,
)  # fmt: skip


def outcome(place: Place, written: object) -> tuple[object, str]:
    """Return the parsed value, or the class ``Refused``, and all output and errors produced."""
    said = io.StringIO()
    log, handler = logging.getLogger("gorilla.client"), logging.StreamHandler(said)
    log.addHandler(handler)
    try:
        with contextlib.redirect_stdout(said), contextlib.redirect_stderr(said):
            value = place.read(written)
    except REFUSALS as error:
        value = Refused
        said.write(str(error))
    finally:
        log.removeHandler(handler)
    if place.kind in {"file", "directory"} and value is not Refused:
        value = str(Path(str(value)).absolute()).replace(str(Path.cwd()), "HOME")
    return value, said.getvalue()


def is_right(place: Place, written: Any, meant: object, value: object, said: str) -> bool:
    if isinstance(meant, Refused):
        return value is Refused and meant in said
    if not isinstance(meant, Suspicious):
        return value == meant and "may match nothing" not in said and "as the secret" not in said
    makes_rules = re.search("policy set|token create|API", place.name)
    is_refused_since_0_2 = place.name.startswith("access.") and str(written).endswith("/*")
    if (meant.is_fault and makes_rules) or is_refused_since_0_2:
        return value is Refused and meant.told in said
    is_noted = meant.told in said or place.name.startswith("API")  # an answer has no notes
    return is_noted and value == (written.decode() if isinstance(written, bytes) else written)


@pytest.fixture
def _home(tmp_path, monkeypatch):
    for name in [name for name in os.environ if name.startswith(("GORILLA_", "OTEL_"))]:
        monkeypatch.delenv(name)
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setattr(os, "isatty", lambda _: False)  # nobody is asked for a password
    Path("cert.pem").write_bytes(CERT)
    Path("key.pem").write_bytes(KEY)


@pytest.mark.usefixtures("_home")
@pytest.mark.parametrize("place", PLACES, ids=lambda place: f"{place.kind}: {place.name}")
def test_all_settings_and_options_of_the_same_value_type_parse_their_input_identically(place):
    kind, _, seconds = place.kind.partition("length ")
    member = '[[member]]\nname = "n1"\nhttp = "127.0.0.1:1"\npeer = "127.0.0.1:2"\n'
    Path("there").write_text(member if place.name == "GORILLA_CONFIG" else TOKEN)
    wrong = []

    for written, meant in (lengths(float(seconds)) if seconds else FORMS[kind]).items():
        value, said = outcome(place, written)
        if not is_right(place, written, meant, value, said) or SECRET in said:
            wrong.append(f"{written!r:.80} gave {value!r:.80}, not {meant!r}: {said:.300}")

    assert wrong == []


def test_every_setting_that_names_a_file_has_a_test_for_parsing_that_file():
    files = [place.name for place in COLLECTED if place.kind == "file"]
    # A crontab's bytes pass through; tests/unit/cli/crontab has its forms.
    files = [name for name in files if not name.startswith("gorilla crontab ")]
    files.remove("gorillad init --wheel FILE")  # an archive, which no editor has saved

    assert [name for name in files if not any(re.fullmatch(one, name) for one in CONTENTS)] == []
    assert [one for one in CONTENTS if not any(re.fullmatch(one, name) for name in files)] == []


def test_every_setting_named_like_a_path_address_or_duration_is_in_the_parsing_tests():
    sounds = r"(?i)file|dir|path|cert\b|host|addr|url\b|prefix|timeout|seconds|interval|delay"
    left_out = {one.name for one in COLLECTED if not one.kind and re.search(sounds, one.name)}

    # The URL of the database is read as libpq does; --may is among the places, as two kinds.
    assert left_out == {
        "database.url",
        "GORILLA_DATABASE_URL",
        "gorillad init --database-url URL",
        "gorilla token create --may RIGHT[:PREFIX]",
    }


def test_only_the_shared_parsers_expand_home_or_pass_files_to_openssl():
    own = re.compile(r"expanduser\(|load_cert_chain\(|load_verify_locations\(|click\.IntRange\(")
    package = Path(main.__code__.co_filename).parents[1]
    found = {
        path.relative_to(package).as_posix()
        for path in package.rglob("*.py")
        if own.search(path.read_text())
    }

    # The default places of the config file, of the notifier's state and of libpq's files, and
    # cron's HOME, are not written by anybody.
    defaults = {"cli/local_state.py", "cli/crontab/reading/surroundings.py"}
    defaults |= {"daemon/commands/init/database.py", "daemon/commands/init/database_url.py"}
    assert found - defaults == {"values/files.py", "values/pem.py", "cli/settings.py"}
