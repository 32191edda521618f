"""The options of ``token create``, and how ``token audit`` summarizes refusals."""

import shlex

from msgspec import UNSET

from gorilla.cli.token import parse_grant_options
from gorilla.cli.token_audit import SUGGESTED_PREFIXES_MAX, group_by_caller, merge_records
from gorilla.service.audit.records import sanitise_text
from gorilla.wire.audit import AuditRecordBody


def record(target=UNSET, right="lock", identity="ci", **changed):
    fields = {
        "id": changed.pop("number", 1),
        "node": "n1",
        "kind": "warned",
        "address": "10.0.0.1",
        "operation": "acquireLock",
        "count": 1,
        "first_at": "2026-01-01T00:00:00",
        "first_at_ms": 1,
        "last_at": "2026-01-01T00:00:00",
        "last_at_ms": 1,
        **changed,
    }
    return AuditRecordBody(target=target, right=right, identity=identity, **fields)


def command(*records):
    (caller,) = group_by_caller(records)
    return None if caller.create is None else shlex.split(caller.create)[4:]


def test_suggested_command_uses_one_prefix_for_locks_in_the_same_directory():
    assert command(record("a/b/1"), record("a/b/2"), record("a/1")) == ["--may", "lock:a/"]
    assert command(record("two words")) == ["--may", "lock:two words"]


def test_suggested_command_shortens_or_omits_the_prefix_for_too_many_directories():
    deep = [record(f"a/{n}/x") for n in range(SUGGESTED_PREFIXES_MAX + 1)]
    many = [record(f"lock-{n}") for n in range(SUGGESTED_PREFIXES_MAX + 1)]

    assert command(*deep) == ["--may", "lock:a/"]
    assert command(*many) == ["--may", "lock"]


def test_suggested_command_lists_the_prefixes_separately_for_each_permission():
    operates = record("", right="operate")

    assert command(operates, record("a/1")) == ["--may", "lock:a/", "--may", "operate"]


def test_suggested_command_omits_the_read_permission_if_another_permission_implies_it():
    looks = record("a/1", right="look")

    assert command(record(right="look"), record("a/1")) == ["--may", "lock:a/"]
    assert command(looks, record("a/2")) == ["--may", "lock:a/"]
    assert command(looks, record("b/1")) == ["--may", "lock:b/", "--may", "look:a/"]
    assert command(looks) == ["--may", "look:a/"]
    assert command(record(right="look")) == ["--may", "look"]


def test_invalid_token_gets_no_suggested_command():
    assert command(record(right=UNSET)) is None


def test_unauthenticated_callers_are_grouped_by_address():
    callers = group_by_caller(
        record("a", identity=None, address=one) for one in ("1.1.1.1", "2.2.2.2")
    )

    assert [caller.addresses for caller in callers] == [("1.1.1.1",), ("2.2.2.2",)]


def test_an_audit_record_returned_by_several_members_counts_once():
    same = [record(count=3), record(count=5), record(count=4), record(number=2, count=7)]

    assert sorted(one.count for one in merge_records(same)) == [5, 7]


def test_zero_width_character_in_a_lock_name_is_escaped_in_the_suggested_command():
    (caller,) = group_by_caller([record(sanitise_text("a\u200cb/job"))])

    assert caller.create.endswith(r"""--may 'lock:a'"$(printf '\342\200\214')"'b/'""")


def test_right_uses_its_own_prefix_or_else_the_prefix_options():
    grants = parse_grant_options(("lock:deploy/", "look", "break"), ("cron/", "db"), ("ci-*",))

    assert grants == [
        {"may": ("lock",), "prefixes": ("deploy/",), "owners": ("ci-*",)},
        {"may": ("look", "break"), "prefixes": ("cron/", "db"), "owners": ("ci-*",)},
    ]
