"""How typed and saved input is parsed.

``forms.tsv`` has the right result of each form by kind, or why it is refused. Another form is
another line there. Times are those of a Friday, 10:11:12 UTC.
"""

import contextlib
import csv
import json
from collections.abc import Callable, Iterator
from datetime import UTC, datetime
from pathlib import Path

import msgspec
import pytest

from gorilla.api.routes.membership import parse_member_address
from gorilla.cli.failures import CommandError
from gorilla.cli.options import parse_json_or_keep_text
from gorilla.cli.settings import read_config
from gorilla.cli.terminal.instants import parse_moment
from gorilla.cli.terminal.times import format_api_timestamp
from gorilla.client.settings import split_endpoints, validate_endpoint
from gorilla.config import ConfigError, load_config, read_env_file
from gorilla.config.database_url import read_database_url
from gorilla.service.locks.names import find_name_error
from gorilla.values.durations import parse_duration_s
from gorilla.wire.fields import (
    FieldRuleError,
    JsonBodyParser,
    ValidationErrors,
    parse_owner_field,
    parse_timeout_ms,
)
from gorilla.wire.names import to_nfc
from gorilla.wire.problems import ProblemError

Reader = Callable[[bytes, Path], str]

NOW = datetime(2026, 12, 18, 10, 11, 12, 345_678, tzinfo=UTC)
REFUSED = "refused: "
MEMBERS = "a=10.1.0.1:4000/10.1.0.1:4100,b=10.1.0.2:4000/10.1.0.2:4100,c=c.example:1/c.example:2"
SECRET = "tango-whisky-4711-büro"


def of_configuration(written: bytes, place: Path) -> str:
    file = place / "cluster.toml"
    file.write_bytes(written)
    config = load_config(file, {"HOME": "/root"})
    members = " ".join(member.name for member in config.members)
    return f"{config.cluster.secret.reveal()} {config.node.data_dir} {members}"


def of_env_file(written: bytes, place: Path) -> str:
    file = place / ".env"
    file.write_bytes(written)
    config = load_config(None, {"GORILLA_MEMBERS": MEMBERS, **read_env_file(file, {})})
    return f"{config.cluster.secret.reveal()} {config.node.data_dir}"


def of_secret_file(written: bytes, place: Path) -> str:
    file = place / "secret"
    file.write_bytes(written)
    variables = {"GORILLA_MEMBERS": MEMBERS, "GORILLA_CLUSTER_SECRET_FILE": str(file)}
    return load_config(None, variables).cluster.secret.reveal()


def of_command_line(written: bytes, place: Path) -> str:
    file = place / "config.toml"
    file.write_bytes(written)
    config = read_config(file)
    return " ".join([str(config.current), *config.contexts[str(config.current)].endpoints])


def of_body(written: bytes, _place: Path) -> str:
    body = JsonBodyParser(written, ValidationErrors())
    owner, timeout_ms = (
        body.required("owner", parse_owner_field),
        body.required("timeout", parse_timeout_ms),
    )
    body.finish()
    return f"{owner} {timeout_ms}"


def of_address(written: bytes, _place: Path) -> str:
    """Read it as a part of the configuration, and as that of a member who is added."""
    text = written.decode()
    variables = {"GORILLA_MEMBERS": "a=127.0.0.1:1/127.0.0.1:2", "GORILLA_MEMBER_A_HTTP": text}
    with contextlib.suppress(FieldRuleError):
        added = parse_member_address(json.dumps(text).encode())
        assert added == str(load_config(None, variables).members[0].http_address)
        return added
    return str(load_config(None, variables).members[0].http_address)


def of_database_url(written: bytes, _place: Path) -> str:
    return " ".join(
        f"{name}={value}" for name, value in read_database_url(written.decode()).items()
    )


def of_env_value(written: bytes, place: Path) -> str:
    file = place / ".env"
    file.write_bytes(
        b"EMPTY=\nBASE=/srv\nSHELL_BASE=/file\nGORILLA_A=" + written + b"\nGORILLA_B=next\n"
    )
    found = read_env_file(file, {"SHELL_BASE": "/shell"})
    assert found["GORILLA_B"] == "next"
    return found["GORILLA_A"]


def of_name(written: bytes, _place: Path) -> str:
    fault = find_name_error(written.decode())
    return to_nfc(written.decode()) if fault is None else REFUSED + fault


def of_time(written: bytes, _place: Path) -> str:
    moment = parse_moment(written.decode(), NOW)
    return " to ".join(format_api_timestamp(one) for one in moment if one is not None)


def of_endpoints(written: bytes, _place: Path) -> str:
    return " ".join(map(validate_endpoint, split_endpoints(written.decode())))


READERS: dict[str, Reader] = {
    "configuration": of_configuration,
    "env file": of_env_file,
    "value in an env file": of_env_value,
    "secret file": of_secret_file,
    "command line": of_command_line,
    "request body": of_body,
    "address": of_address,
    "database URL": of_database_url,
    "name of a new lock": of_name,
    "length": lambda written, _: f"{parse_duration_s(written.decode()):.12g}",
    "time": of_time,
    "endpoint": of_endpoints,
    "metadata": lambda written, _: msgspec.json.encode(
        parse_json_or_keep_text(written.decode())
    ).decode(),
}

CONFIGURATION = f"""
# The depot's locks
[cluster]
secret = "{SECRET}"

[node]
data_dir = "/data/locks"

[[member]]
name = "a"
http = "10.1.0.1:4000"
peer = "10.1.0.1:4100"
"""
ENV_FILE = f"# the depot\nGORILLA_CLUSTER_SECRET={SECRET}\nGORILLA_NODE_DATA_DIR=/data/locks\n"
COMMAND_LINE = 'current = "depot"\n\n[contexts.depot]\nendpoints = ["http://depot:1"]\n'
IN_COMMAND_LINE = "depot http://depot:1"
BODY = '{"owner": "büro",\n "timeout": 5}\n'

SAVED = {
    "configuration": (CONFIGURATION, f"{SECRET} /data/locks a"),
    "env file": (ENV_FILE, f"{SECRET} /data/locks"),
    "secret file": (f"{SECRET}\n", SECRET),
    "command line": (COMMAND_LINE, IN_COMMAND_LINE),
    "request body": (BODY, "büro 5000"),
}
"""For each kind of file: its text, and the expected result of parsing it."""


def outcome(where: str, written: bytes, place: Path) -> str:
    try:
        return READERS[where](written, place)
    except (ConfigError, CommandError, ProblemError, FieldRuleError, ValueError) as error:
        return f"{REFUSED}{error}"


def forms() -> Iterator[object]:
    with Path(__file__).with_name("forms.tsv").open(encoding="ascii", newline="") as file:
        rows = list(csv.reader(file, delimiter="\t", quoting=csv.QUOTE_NONE))
    for where, _kind, *texts in rows[1:]:
        typed, right = (text.encode().decode("unicode_escape") for text in texts)
        yield pytest.param(where, typed, right, id=f"{where}: {texts[0]}")


@pytest.mark.parametrize(("where", "typed", "right"), list(forms()))
def test_each_input_form_is_parsed_as_intended_or_rejected_with_the_cause(
    where: str, typed: str, right: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("HOME", "/srv/me")

    found = outcome(where, typed.encode(), tmp_path)

    if right.startswith(REFUSED):
        assert found.startswith(REFUSED)
        assert right.removeprefix(REFUSED) in found
    else:
        assert found == right


@pytest.mark.parametrize("kind", SAVED)
@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-32"])
@pytest.mark.parametrize("line_end", ["\n", "\r\n", "\r"])
@pytest.mark.parametrize("around", [("", ""), ("\n \n", "\n\t\n\n")])
def test_a_file_is_parsed_the_same_in_any_encoding_and_line_ending(
    kind: str, encoding: str, line_end: str, around: tuple[str, str], tmp_path: Path
) -> None:
    text, right = SAVED[kind]
    saved = (around[0] + text + around[1]).replace("\n", line_end).encode(encoding)

    assert outcome(kind, saved, tmp_path) == right
