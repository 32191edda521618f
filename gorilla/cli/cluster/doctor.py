"""``gorilla doctor``: examines the whole cluster and says what to do."""

import stat
import time
from collections.abc import Iterable, Iterator, Sequence
from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING, Final

import click
import msgspec

from gorilla.cli.app import Cli
from gorilla.cli.failures import Exit
from gorilla.cli.options import WAIT, Seconds, Verb
from gorilla.cli.terminal.tables import Cell, Column, Styled, Table, View, counted

if TYPE_CHECKING:
    from gorilla.cli.cluster.evidence import Address, Evidence, Settings, Trips
    from gorilla.client import Client
    from gorilla.diagnosis.findings import Diagnosis, Finding

WATCHED_S: Final = 3
"""Default time for comparing the nodes' clocks (seconds)."""

_BY_OTHERS: Final = stat.S_IRGRP | stat.S_IROTH
_QUIET: Final = ("ok", "note")
"""Grades of findings that are no problems."""

_STYLES: Final = {"ok": "good", "note": "warn", "warning": "warn", "bad": "bad"}


@click.command(
    "doctor",
    cls=Verb,
    examples=[
        "gorilla doctor",
        "gorilla doctor --endpoint https://locks.example --wait 20",
        "gorilla doctor --strict -o json",
    ],
)
@click.option(
    "--seconds",
    type=Seconds(least=0.5),
    default=WATCHED_S,
    show_default=True,
    metavar="SECONDS",
    help="How long to compare the nodes' clocks; longer is more accurate.",
)
@click.option(
    "--wait",
    "wait_s",
    type=WAIT,
    default=0,
    metavar="SECONDS",
    help="Wait this long for a lock through each endpoint: does a load balancer cut it off?",
)
@click.option("--no-lock", is_flag=True, help="Acquire no test lock (under gorilla-doctor/).")
@click.option("--strict", is_flag=True, help="Exit with code 3 for warnings too.")
@click.option("--bad-only", is_flag=True, help="Show only problems and warnings.")
@click.pass_obj
def doctor(
    cli: Cli, seconds: float, wait_s: float, *, no_lock: bool, strict: bool, bad_only: bool
) -> int:
    """Check the whole cluster from here, and say what to do.

    The doctor asks every endpoint, and every member that the endpoints report. It checks whether
    they are up, agree, run the same version, are ready and keep up with the leader; their clocks,
    disks and database; the load balancer, TLS, tokens that end soon, and how long a lock takes. It
    changes nothing except a temporary lock.

    Exit codes: 0 healthy, maybe with warnings; 3 something is bad (with --strict, also for a
    warning); 69 no node answered; 77 every node that answered refused your token.
    """
    from gorilla.diagnosis.findings import diagnosis  # noqa: PLC0415 - loads the client

    evidence = _gathered(cli, seconds, wait_s, no_lock=no_lock)
    is_reached = any(one.looks or one.is_denied or one.starting for one in evidence.addresses)
    found = diagnosis(list(_findings(evidence)), reached=is_reached)
    shown = [one for one in found.findings if not bad_only or one.grade.value not in _QUIET]
    found = msgspec.structs.replace(found, findings=tuple(shown))
    cli.out.show(found, *_views(found))
    if evidence.denied and not evidence.reached:
        cli.out.say("The nodes refuse this client, so the cluster was not checked.")
        return Exit.DENIED
    cli.out.say(_summary(found))
    return _code(found, strict=strict)


def _findings(evidence: "Evidence") -> Iterator["Finding"]:
    from gorilla.cli.cluster.checks_access import check_entrance  # noqa: PLC0415
    from gorilla.cli.cluster.checks_cluster import check_cluster  # noqa: PLC0415
    from gorilla.cli.cluster.checks_machines import check_machines  # noqa: PLC0415
    from gorilla.cli.cluster.checks_tokens import check_tokens  # noqa: PLC0415
    from gorilla.cli.cluster.exposure import check_access  # noqa: PLC0415

    yield from check_entrance(evidence)
    yield from check_cluster(evidence)
    yield from check_machines(evidence)
    yield from check_access(evidence)
    yield from check_tokens(evidence)


def _gathered(cli: Cli, seconds: float, wait_s: float, *, no_lock: bool) -> "Evidence":
    from gorilla.cli.cluster.evidence import Evidence as Made  # noqa: PLC0415
    from gorilla.cli.cluster.examination import Examination  # noqa: PLC0415
    from gorilla.cli.cluster.probe import looker_of, wall_s  # noqa: PLC0415

    client = cli.client()
    examination = Examination(looker_of(cli))
    cli.out.remark(f"Asking {counted(len(client.settings.endpoints), 'endpoint')}…")
    addresses = examination.first()
    answered = [one for one in addresses if one.looks]
    trips = None if no_lock or not answered else _trips(cli, answered)
    if answered:
        cli.out.say(f"Comparing the clocks for {seconds:g} s…", "dim")
        time.sleep(seconds)
        addresses = examination.again(addresses)
    if wait_s:
        addresses = [_waited(cli, one, wait_s) for one in addresses]
    caller, tokens = examination.tokens(addresses)
    return Made(
        settings=_settings(cli, client),
        addresses=tuple(addresses),
        trips=trips,
        now=datetime.fromtimestamp(wall_s(), UTC),
        caller=caller,
        tokens=tokens,
    )


def _trips(cli: Cli, answered: Sequence["Address"]) -> "Trips":
    """Take locks through the endpoints that answered; the others have findings of their own."""
    from gorilla.cli.cluster.latency import single_trip, trips_of  # noqa: PLC0415

    # The addresses of members don't say whether they have TLS.
    through = tuple(one.url for one in answered if one.given) or cli.client().settings.endpoints
    if all(one.view is None or one.view.leader is None for one in answered):
        return single_trip(cli.client().settings, through[0])
    return trips_of(cli.client(endpoints=through))


def _waited(cli: Cli, address: "Address", wait_s: float) -> "Address":
    from gorilla.cli.cluster.latency import passed_of  # noqa: PLC0415

    if not (address.given and address.looks):
        return address
    cli.out.say(f"Waiting {wait_s:g} s through {address.url}…", "dim")
    passed = passed_of(cli.client().settings, address.url, wait_s)
    return msgspec.structs.replace(address, passed=passed)


def _settings(cli: Cli, client: "Client") -> "Settings":
    from gorilla.cli.cluster.certificates import certificate_of_file  # noqa: PLC0415
    from gorilla.cli.cluster.evidence import Settings as Made  # noqa: PLC0415

    told, cert_file = cli.settings, client.settings.cert_file
    context = f" (context {told.context})" if told.context else ""
    return Made(
        source=f"{told.values['endpoints'].source}{context}",
        endpoints=client.settings.endpoints,
        has_token=bool(client.settings.token or client.settings.token_file),
        open_files=tuple(_open(client.settings.key_file)),
        client_certificate=None if cert_file is None else certificate_of_file(cert_file),
    )


def _open(*names: str | None) -> Iterator[str]:
    """Yield the key files that others may read. Every command already warns about token files."""
    for name in names:
        if name is not None and Path(name).stat().st_mode & _BY_OTHERS:
            yield name


def _views(found: "Diagnosis") -> list[View]:
    columns = [Column(""), Column("CHECK"), Column("OF", flexible=True)]
    columns.append(Column("FINDING", flexible=True))
    rows: list[list[Cell]] = []
    for one, about in _merged(found.findings):
        grade = Styled(one.grade.value, _STYLES[one.grade.value])
        rows.append([grade, one.check.value, about, one.text])
        if one.remedy:
            rows.append(["", "", "", Styled(f"> {one.remedy}", "remedy")])
    return [Table(columns, rows)] if rows else []


def _merged(findings: Iterable["Finding"]) -> Iterator[tuple["Finding", str]]:
    """Merge findings with the same words, and yield each with the names of all that it is about."""
    alike: dict[tuple[str, str, str], list[Finding]] = {}
    for one in findings:
        alike.setdefault((one.check.value, one.text, one.remedy), []).append(one)
    for same in alike.values():
        yield same[0], ", ".join(dict.fromkeys(one.about for one in same))


def _summary(found: "Diagnosis") -> str:
    bad = sum(one.grade.value == "bad" for one in found.findings)
    warnings = sum(one.grade.value == "warning" for one in found.findings)
    if found.verdict.value == "unreachable":
        return "No node answers."
    notes = sum(one.grade.value == "note" for one in found.findings)
    if not bad and not warnings:
        return f"All is well, with {counted(notes, 'note')}." if notes else "All is well."
    parts = [f"{bad} bad"] if bad else []
    parts += [f"{warnings} warning{'s' if warnings > 1 else ''}"] if warnings else []
    return f"{', '.join(parts)}."


def _code(found: "Diagnosis", *, strict: bool) -> Exit:
    match found.verdict.value:
        case "unreachable":
            return Exit.UNAVAILABLE
        case "bad":
            return Exit.REFUSED
        case "warnings" if strict:
            return Exit.REFUSED
        case _:
            return Exit.OK
