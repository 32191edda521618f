"""Validation across settings, and its messages."""

import re
from contextlib import nullcontext
from pathlib import Path

import pytest

from gorilla.config import ConfigError, load_config
from gorilla.config.loader import load_with_sources

LOCAL = "n1=127.0.0.1:4000/127.0.0.1:4100"
SECRET = "0123456789abcdef"


def problems(members: str = LOCAL, **environ: str) -> list[str]:
    with pytest.raises(ConfigError) as caught:
        load_config(None, {"GORILLA_MEMBERS": members, **environ})
    return [str(problem) for problem in caught.value.problems]


@pytest.mark.parametrize(
    ("variable", "value", "expected"),
    [
        (
            "CONSENSUS_ELECTION_TIMEOUT_MS_MIN",
            "300",
            "must exceed 3 x consensus.heartbeat_interval_ms",
        ),
        (
            "CONSENSUS_ELECTION_TIMEOUT_MS_MAX",
            "899",
            "must exceed consensus.election_timeout_ms_min",
        ),
        ("CONSENSUS_LEADER_FALLBACK_MS", "699", "must be between"),
        ("CONSENSUS_LEADER_FALLBACK_MS", "2401", "must be between"),
        ("LOCKS_REQUEST_DEADLINE_S", "2", "must exceed locks.leader_grace_s"),
        ("JOURNAL_RETAIN_ENTRIES", "50000", "must be less than journal.compact_entries"),
        ("CLUSTER_SECRET", "fifteen-letters", "use at least 16 characters"),
        ("DATABASE_URL", "mysql://x", "write postgresql://"),
        ("DATABASE_URL", "postgresql://[x", "write postgresql://"),
    ],
)
def test_inconsistent_settings_are_rejected(variable, value, expected):
    told = problems(**{f"GORILLA_{variable}": value})

    assert len(told) == 1
    assert expected in told[0]


@pytest.mark.parametrize(
    ("variable", "value"),
    [
        ("CONSENSUS_ELECTION_TIMEOUT_MS_MIN", "301"),
        ("CONSENSUS_ELECTION_TIMEOUT_MS_MAX", "900"),
        ("CONSENSUS_LEADER_FALLBACK_MS", "700"),
        ("CONSENSUS_LEADER_FALLBACK_MS", "2400"),
        ("LOCKS_REQUEST_DEADLINE_S", "2.1"),
        ("JOURNAL_RETAIN_ENTRIES", "49999"),
        ("CLUSTER_SECRET", SECRET),
        ("DATABASE_URL", "postgres://u:p@h:5432/d"),
        ("DATABASE_URL", "postgresql+psycopg:///d?host=/run/x"),
    ],
)
def test_interdependent_settings_are_accepted_at_their_boundary_values(variable, value):
    config = load_config(None, {"GORILLA_MEMBERS": LOCAL, f"GORILLA_{variable}": value})

    assert config.members


def test_the_timing_guide_recommends_valid_values_and_states_the_real_defaults():
    guide = Path("docs/operations/timing.md").read_text()
    recommended = dict(re.findall(r"`(\w+) = (\d+)`", guide))
    default = dict(re.findall(r"^\| `(\w+)` \| (\d+) \|", guide, re.MULTILINE))
    chosen = {f"GORILLA_CONSENSUS_{key.upper()}": value for key, value in recommended.items()}

    config = load_config(None, {"GORILLA_MEMBERS": LOCAL, **chosen})
    assert {key: str(getattr(config.consensus, key)) for key in recommended} == recommended
    config = load_config(None, {"GORILLA_MEMBERS": LOCAL})
    assert {key: str(getattr(config.consensus, key)) for key in default} == default
    assert len(recommended) == 3
    assert len(default) == 4


@pytest.mark.parametrize(
    ("members", "expected"),
    [
        ("n1=a:1/b:2,n1=c:3/d:4", "member n1: name = 'n1': is already the name of member n1"),
        ("n1=a:1/a:1", "member n1: peer = 'a:1': is already the http of member n1"),
        ("n1=a:1/b:2,n2=c:3/b:2", "member n2: peer = 'b:2': is already the peer of member n1"),
        ("n1=a/b:2", "expected host:port"),
        ("n1=a:0/b:2", "the port must be a number from 1 to 65535"),
        ("n1=a:65536/b:2", "the port must be a number from 1 to 65535"),
        ("n1=::1:80/b:2", "write an IPv6 address in brackets"),
        ("n1=0.0.0.0:1/b:2", "write an address that others can reach"),
        ("n1=*:1/b:2", "write an address that others can reach"),
        ("n1=http://a:1/b:2", "leave out http://"),
        ("n1=10.0.0.011:1/b:2", "read as octal; write 10.0.0.11"),
        ("n1=010.0.0.1:1/b:2", "read as octal; write 10.0.0.1"),
        ("n1=10.0.0.256:1/b:2", "an IPv4 address consists of four numbers from 0 to 255"),
        ("n1=[fd00::x]:1/b:2", "the brackets must contain an IPv6 address"),
        ("n1=a..b:1/b:2", "this is not a valid host name"),
        ("n1=u@a:1/b:2", "this is not a valid host name"),
        ("n/1=a:1/b:2", "write a name of 1 to 63 letters"),
        (",".join(f"n{i}=h{i}:1/h{i}:2" for i in range(10)), "at most 9 members"),
    ],
)
def test_unreachable_or_duplicate_members_are_rejected(members, expected):
    told = problems(members, GORILLA_CLUSTER_SECRET=SECRET)

    assert any(expected in problem for problem in told), told


@pytest.mark.parametrize(
    ("written", "expected"),
    [
        ("https://a:1", "leave out https://; write host:port"),
        ("a:1/", "leave out the /"),
        ("a :1", "must not contain a space"),
    ],
)
def test_an_address_with_a_scheme_path_or_space_is_rejected(written, expected):
    told = problems(GORILLA_CLUSTER_SECRET=SECRET, GORILLA_MEMBER_N1_HTTP=written)

    assert [expected in problem for problem in told] == [True]


@pytest.mark.parametrize(
    "host",
    ["127.1", "10.0.0.1", "a_b.example.", "büro.example", "[::ffff:10.0.0.1]", "[fe80::1%eth0]"],
)
def test_unusual_but_valid_hosts_are_accepted(host):
    members = f"n1={host}:4000/127.0.0.1:4100"

    assert load_config(None, {"GORILLA_MEMBERS": members}).members[0].http_address.port == 4000


@pytest.mark.parametrize("host", ["10.0.0.1", "node-1.example", "[fd00::1]", "[2001:db8::1]"])
def test_a_peer_port_reachable_from_other_machines_needs_a_secret(host):
    members = f"n1=127.0.0.1:4000/{host}:4100"

    told = problems(members)

    assert len(told) == 1
    assert told[0].startswith("cluster.secret: must be set")
    assert load_config(None, {"GORILLA_MEMBERS": members, "GORILLA_CLUSTER_SECRET": SECRET})


def test_a_peer_port_bound_to_every_address_needs_a_secret():
    told = problems(LOCAL, GORILLA_MEMBER_N1_BIND_PEER="0.0.0.0:4100")

    assert told[0].startswith("cluster.secret: must be set")


@pytest.mark.parametrize("host", ["127.0.0.1", "127.1.2.3", "localhost", "[::1]"])
def test_a_peer_port_bound_to_loopback_needs_no_secret(host):
    config = load_config(None, {"GORILLA_MEMBERS": f"n1=127.0.0.1:4000/{host}:4100"})

    assert config.members[0].peer_bind.is_loopback


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ('[tls]\ncert_file = "a.pem"', "tls.key_file: is missing"),
        ("[tls]\nrequired = true", "tls.required: needs tls.cert_file"),
        ('[access]\nmode = "closed"', "write one of open, warn, enforce"),
        ("[access]\nissuer = 1", r"must be tables: \[\[access.issuer\]\]"),
        (
            '[[access.issuer]]\nname="cert"\nissuer="i"\naudience="a"\n'
            '[[access.issuer.rule]]\nclaims={a="b"}\nmay=["look"]',
            "identities of client certificates begin with it",
        ),
        ('[[access.certificate]]\nname = "ci"\nmay = ["dig"]', "of look, lock, break, operate"),
        ('[[access.certificate]]\nname = "ci"', "access.certificate ci.may: is missing"),
        (
            '[[access.certificate]]\nname = "ci"\nmay = ["lock"]\nprefixes = ["deploy/*"]',
            r"access.certificate ci.prefixes = 'deploy/\*': leave out the \*",
        ),
    ],
)
def test_invalid_access_and_tls_settings_are_reported_by_key(tmp_path, text, expected):
    path = tmp_path / "cluster.toml"
    path.write_text(f'{text}\n\n[[member]]\nname="n1"\nhttp="127.0.0.1:1"\npeer="127.0.0.1:2"\n')

    with pytest.raises(ConfigError, match=expected):
        load_config(path, {})


@pytest.mark.parametrize(
    ("first", "second", "is_same"),
    [
        ("[::1]:1", "[0:0:0:0:0:0:0:1]:1", True),
        ("[fd00::a]:1", "[FD00:0::000A]:1", True),
        ("db.example:1", "DB.Example.:1", True),
        ("büro.example:1", "xn--bro-hoa.example:1", True),
        ("10.0.0.1:1", "[::ffff:10.0.0.1]:1", True),
        ("10.0.0.1:1", "10.1:1", True),
        ("a:1", "a:01", True),
        ("localhost:1", "127.0.0.1:1", True),
        ("[::1]:1", "Localhost.:1", True),
        ("[::1]:1", "127.0.0.1:1", False),
        ("localhost:1", "127.0.0.2:1", False),
        ("localhost:1", "127.0.0.1:2", False),
        ("[fe80::1%a]:1", "[fe80::1%b]:1", False),
    ],
)
def test_two_spellings_of_one_address_are_an_error_in_a_new_cluster_and_otherwise_a_note(
    first, second, is_same
):
    members = f"n1={first}/x:8,n2=y:9/{second}"
    environ = {"GORILLA_MEMBERS": members, "GORILLA_CLUSTER_SECRET": SECRET}
    problem = f"peer = {second!r}: is the same address as {first}, the http of member n1"

    notes = load_with_sources(None, environ).notes

    assert [problem in note for note in notes] == [True] * is_same
    with pytest.raises(ConfigError, match=re.escape(problem)) if is_same else nullcontext():
        load_config(None, environ, is_new=True)
