"""Refusals of an audit trail by caller, with the command that would allow them. No I/O."""

from collections.abc import Collection, Iterable, Iterator, Sequence
from typing import Final

import msgspec
from msgspec import UNSET

from gorilla.cli.terminal.tables import Cell, Column, Styled
from gorilla.shell import command
from gorilla.wire.audit import AuditRecordBody

RIGHTS: Final = ("look", "lock", "break", "operate")

PREFIXES_MAX: Final = 8
"""Most prefixes in a suggested command; with more, the first parts of the names are taken."""

NAME: Final = "NAME"
"""The place of the new token's name in a suggested command."""


class Lack(msgspec.Struct, frozen=True, kw_only=True, rename="camel"):
    """A right that a caller lacks."""

    right: str | None
    """None: requests with a token that is not valid, and no more is known."""
    prefixes: tuple[str, ...]
    """Beginnings of the names of the locks; an empty one means all locks. With none, the right
    to any lock will do."""
    count: int
    refused: int
    """How many of the requests were refused; the others were served."""
    since: str
    last: str


class Refused(msgspec.Struct, frozen=True, kw_only=True, rename="camel"):
    """A caller without the rights to what it asks for."""

    identity: str | None
    """None: it proves none; then each address is a caller of its own."""
    addresses: tuple[str, ...]
    lacks: tuple[Lack, ...]
    create: str | None
    """The command that creates a token with these rights; None if they are not known."""


COLUMNS: Final = (
    Column("WHO", flexible=True),
    Column("FROM", flexible=True),
    Column("LACKS"),
    Column("FOR", flexible=True),
    Column("TIMES", right=True),
    Column("REFUSED", right=True),
    Column("SINCE"),
)

ACT_COLUMNS: Final = (
    Column("WHEN"),
    Column("WHO", flexible=True),
    Column("FROM", flexible=True),
    Column("WHAT"),
    Column("OF", flexible=True),
    Column("OUTCOME"),
    Column("REASON", flexible=True),
)


def merged(records: Iterable[AuditRecordBody]) -> list[AuditRecordBody]:
    """Return each record once, as it was last, the one that began last first."""
    found: dict[int, AuditRecordBody] = {}
    for record in records:
        known = found.get(record.id)
        if known is None or known.count < record.count:
            found[record.id] = record
    return sorted(found.values(), key=lambda one: (one.first_at_ms, one.id), reverse=True)


def refused(records: Iterable[AuditRecordBody]) -> list[Refused]:
    """Return the callers of refusals, the one with the most requests first."""
    callers: dict[tuple[str | None, str | None], list[AuditRecordBody]] = {}
    for record in records:
        address = record.address if record.identity is None else None
        callers.setdefault((record.identity, address), []).append(record)
    found = [_refused(identity, told) for (identity, _), told in callers.items()]
    return sorted(found, key=lambda one: -sum(lack.count for lack in one.lacks))


def rows(caller: Refused) -> Iterator[Sequence[Cell]]:
    """Yield the rows of a caller, one for each right."""
    for number, lack in enumerate(caller.lacks):
        yield [
            ("nobody" if caller.identity is None else caller.identity) if not number else "",
            ", ".join(caller.addresses) if not number else "",
            lack.right or "a valid token",
            ", ".join(prefix or "all locks" for prefix in lack.prefixes) or "any lock",
            str(lack.count),
            Styled(str(lack.refused), "bad" if lack.refused else "dim"),
            lack.since,
        ]


def act_row(record: AuditRecordBody) -> Sequence[Cell]:
    """Return the cells of an act."""
    who = record.identity or record.by or "nobody"
    is_done = record.outcome == "done"
    return [
        record.first_at,
        who,
        record.address or "",
        record.operation,
        record.target or "",
        Styled(record.outcome or "", "good" if is_done else "warn"),
        record.reason or "",
    ]


def _refused(identity: str | None, records: Sequence[AuditRecordBody]) -> Refused:
    rights: dict[str | None, list[AuditRecordBody]] = {}
    for record in records:
        rights.setdefault(record.right or None, []).append(record)
    known = [right for right in RIGHTS if right in rights]
    lacks = tuple(_lack(right, rights[right]) for right in (*known, None) if right in rights)
    return Refused(
        identity=identity,
        addresses=tuple(sorted({one.address for one in records if one.address})),
        lacks=lacks,
        create=_command(lacks),
    )


def _lack(right: str | None, records: Sequence[AuditRecordBody]) -> Lack:
    return Lack(
        right=right,
        prefixes=prefixes_of(records),
        count=sum(one.count for one in records),
        refused=sum(one.count for one in records if one.kind == "refused"),
        since=min(one.first_at for one in records),
        last=max(one.last_at for one in records),
    )


def prefixes_of(records: Iterable[AuditRecordBody]) -> tuple[str, ...]:
    """Return few beginnings of the names of all locks in some records.

    Names like ``deploy/shop`` become ``deploy/``. There are none if any lock would do.
    """
    names = {one.target for one in records if one.target is not UNSET}
    found = {name[: name.rindex("/") + 1] if "/" in name else name for name in names}
    if len(found) > PREFIXES_MAX:
        found = {name.partition("/")[0] + ("/" if "/" in name else "") for name in found}
    if len(found) > PREFIXES_MAX:
        return ("",)
    return _shortest(found)


def _shortest(prefixes: Collection[str]) -> tuple[str, ...]:
    """Return the prefixes that have none of the others as their beginning."""
    return tuple(
        sorted(
            one
            for one in prefixes
            if not any(one != other and one.startswith(other) for other in prefixes)
        )
    )


def _command(lacks: Sequence[Lack]) -> str | None:
    wanted = {lack.right: lack.prefixes or ("",) for lack in lacks if lack.right is not None}
    if not wanted:
        return None
    # Every other right includes look.
    others = [
        prefix for right, prefixes in wanted.items() if right != "look" for prefix in prefixes
    ]
    looks = [one for one in wanted.pop("look", ()) if one and not one.startswith(tuple(others))]
    if looks or not others:
        wanted["look"] = tuple(looks) or ("",)
    words = ["gorilla", "token", "create", NAME]
    for right, prefixes in wanted.items():
        for prefix in prefixes:
            words += ["--may", f"{right}:{prefix}" if prefix else right]
    return command(*words)
