"""Profiles of simulation runs: their duration, nodes, clients and fault rates."""

from dataclasses import dataclass, field, replace

from gorilla.consensus.peers.network import PeerOptions
from gorilla.domain.limits import (
    EVENTS_REMEMBERED_MAX,
    IDEMPOTENCY_KEY_RETENTION_MS,
    IDEMPOTENCY_KEYS_MAX,
)
from gorilla.domain.versions import NUMBERED_REQUESTS_LEVEL

Weights = dict[str, float]


@dataclass(frozen=True, slots=True, kw_only=True)
class Profile:
    """The parameters of one kind of run. Times are true simulated seconds."""

    name: str
    nodes: int = 3
    sizes: tuple[int, ...] = (5, 3, 1, 3)
    """The cluster sizes that the fault ``member_resize`` cycles through."""
    duration_s: float = 10.0
    """How long there are clients and faults."""
    settle_s_max: float = 20.0
    """How long the cluster may take to recover after the faults."""
    clients: int = 5
    resources: int = 3
    reads: float = 0.15
    """Share of reads among the clients' requests."""
    think_s: float = 0.06
    """Average pause of a client between an answer and its next request."""
    timeouts_s: tuple[float, float] = (0.3, 2.0)
    """Lease timeouts that clients ask for, shortest and longest."""
    faults: Weights = field(default_factory=dict)
    fault_gap_s: float = 0.9
    """Average time between two faults."""
    peer_way_s: tuple[float, float] = (0.001, 0.02)
    """How long a message between nodes takes, shortest and longest."""
    client_way_s: tuple[float, float] = (0.0005, 0.004)
    """The same between a client and a node."""
    slow: float = 0.02
    """Share of peer messages that are much slower than the rest."""
    slow_s: float = 0.6
    append_bytes: int = 2_500
    """Size of one append between peers; an entry is at most half as large."""
    unsent_bytes_max: int = PeerOptions.unsent_bytes_max
    """The backlog of a slow link at which the sender aborts its connection."""
    resends: bool = False
    """Whether leaders resend entries in flight, as those of release 0.2.0 do (H51)."""
    patience_s: tuple[float, float] = (0.6, 2.5)
    """Range of a client's timeout for a response."""
    calm_s: float = 0.0
    """How long clients continue after the faults. Above 0, the run uses the queueing clients (see
    ``queueing``)."""
    early_hang_ups: float = 0.0
    """Share of the queueing clients' requests whose caller hangs up at once."""
    is_numbered: bool = False
    """Whether the queueing clients number their requests (see ``numbering``)."""
    keys_max: int = IDEMPOTENCY_KEYS_MAX
    """How many keys and slots the table has room for."""
    key_kept_ms: int = IDEMPOTENCY_KEY_RETENTION_MS
    """How long the table retains a key or slot."""
    rulers: int = 0
    """Number of operators who set and drop policies until the faults are over."""
    limits: tuple[int, ...] = ()
    """The limits that different clients request, while the operators' policies set others."""
    machines: int = 0
    """Number of machines that run a nightly job with checkpoints (see ``nightly``)."""
    mailers: int = 0
    """Number of machines that run a scheduled job with limited attempts (see ``mailing``)."""
    inspectors: int = 0
    """Number of operators who inspect locks and send release requests until the clients stop."""
    waits_s: tuple[float, float] | None = None
    """How long clients queue for a lock, shortest and longest; None: they ask only once."""
    is_searched: bool = True
    """Whether linearizability is checked; off where most requests time out."""
    restart_s: float = 0.8
    """Average time until a process that died is started again."""
    compact_after: int = 100_000
    """Entries applied since the last snapshot before a new one is made."""
    retain: int = 100
    """Entries that stay in the log after they are covered by a snapshot."""
    rotate_bytes: int = 4_000
    """Size at which the journal begins a new file."""
    is_recorded: bool = False
    """Whether the history is written to a database, which has faults of its own."""
    events_kept: tuple[int, ...] = (4_096,)
    """Capacities of a node's event log; each machine draws one of them."""
    events_remembered: int = EVENTS_REMEMBERED_MAX
    """How many events are part of the state, and of a snapshot."""
    watchers: int = 0
    """Number of clients that watch the event stream."""
    is_latest: bool = False
    """Whether every seed has the latest cluster version; otherwise odd ones may have the first."""
    first_version: int | None = None
    """The version that a cluster of the latest release starts with, until ``raise_version``."""
    is_upgraded: bool = False
    """Whether nodes change between two releases, one of which has commands unknown to the other."""
    forgets: bool = False
    """Whether disks lose what they had confirmed, one at a time."""
    is_slewed: bool = False
    """Whether NTP corrects the clocks of all machines, those of clients too, all the time."""
    chunk_bytes: int = 256 * 1024
    """Size of the pieces in which a snapshot is shipped."""


_PARTITIONS: Weights = {"partition": 3, "one_way": 2, "isolate_leader": 2, "reset": 2}
_CRASHES: Weights = {"crash": 2, "crash_leader": 2, "crash_all": 0.3, "kill_at_disk": 3, "pause": 1}
_POWER: Weights = {"power": 2, "power_all": 1, "power_at_disk": 3, "crash_leader": 1}
_LINKS: Weights = {"bridge": 2, "ring": 1, "flapping": 2, "storm": 1}
_MEMBERS: Weights = {
    "member_resize": 6,
    "member_add": 1,
    "member_remove": 1,
    "member_replace": 3,
    "member_lose": 2,
    "member_move": 1,
    "member_return": 1,
    "transfer_to": 2,
}
_OTHERS: Weights = {
    "pause_leader": 1,
    "slow_disk": 1,
    "full_disk": 1,
    "disk_error": 1,
    "step_wall": 1,
    "slew": 1,
    "transfer": 1,
    "offers_twice": 1,
}

_CHURN: Weights = {"member_resize": 3, "member_replace": 1, "member_move": 0.5, "compact": 1}

_SMALL = Profile(name="", compact_after=12, retain=4, rotate_bytes=1_200, chunk_bytes=512)

_QUEUEING = Profile(
    name="queueing",  # shared, counted and several locks, sessions, keys, hang-ups
    faults=_PARTITIONS | _CRASHES | _POWER | {"pause_leader": 1, "transfer": 1, "compact": 1},
    waits_s=(0.2, 6.0),
    calm_s=3.0,
    clients=9,
    rulers=1,
    inspectors=2,
    resources=4,
    compact_after=12,
    retain=3,
    chunk_bytes=512,
    is_searched=False,
)

_NUMBERED = replace(
    _QUEUEING,
    name="numbered",  # slots, late duplicates, and jobs that must not share a hold
    is_numbered=True,
    early_hang_ups=0.1,
    waits_s=(0.1, 2.0),
    inspectors=0,
    calm_s=2.0,
)

_DATABASE: Weights = {
    "database_away": 3,
    "database_hung": 2,
    "database_slow": 2,
    "database_cut": 3,
}

_RECORDING = replace(
    _QUEUEING,
    name="recording",  # a history in a failing database, and small event logs
    faults=_PARTITIONS | _CRASHES | _POWER | _DATABASE | {"pause_leader": 2, "transfer": 2},
    fault_gap_s=0.6,
    events_kept=(20, 25, 60, 4_096),
    is_recorded=True,
)

_VERSIONS = Profile(
    name="versions",  # nodes that are upgraded one by one, and rolled back
    faults={"upgrade": 6, "roll_back": 2, "finalise": 1, "crash_leader": 1, "partition": 1},
    fault_gap_s=0.5,
    restart_s=0.3,
    compact_after=40,
    retain=10,
    is_upgraded=True,
)

_SHORT_HOLDS = Profile(
    name="short_holds",  # handovers in one entry, and followers that commit before their leader
    faults=_PARTITIONS | _CRASHES | _POWER | {"transfer": 2, "offers_twice": 1, "pause_leader": 1},
    duration_s=4.0,
    fault_gap_s=1.0,
    restart_s=0.2,
    peer_way_s=(0.0001, 0.0008),
    client_way_s=(0.0001, 0.0004),
    slow=0.03,
    slow_s=0.04,
    think_s=0.001,
    waits_s=(0.02, 0.4),
    timeouts_s=(0.1, 0.4),
    patience_s=(0.3, 0.8),
    clients=6,
    resources=1,
    reads=0.3,
    is_latest=True,
)

_CUTS: Weights = {
    "one_way": 4,
    "reset": 2,
    "isolate_leader": 1,
    "power": 2,
    "power_at_disk": 2,
    "crash_leader": 1,
    "compact": 1,
}

_VOUCHING = replace(
    _SHORT_HOLDS,
    name="vouching",  # followers that commit early, while the number of voters crosses three
    sizes=(4, 3, 2, 3, 4, 2, 1, 3),
    faults=_CUTS | {"member_resize": 12, "member_replace": 2, "transfer_to": 3, "transfer": 2},
    fault_gap_s=0.2,
    duration_s=3.0,
    compact_after=12,
    retain=3,
    chunk_bytes=512,
    rotate_bytes=1_200,
)

_LIMPING = Profile(
    name="limping",  # slow disks and links, beside other faults and each other
    faults={"limp_disk": 8, "limp_link": 8, "transfer": 1, "compact": 1, "member_replace": 0.5}
    | {"crash": 1, "crash_leader": 1, "power": 1, "partition": 1, "reset": 1, "pause": 1},
    fault_gap_s=4.0,
    duration_s=30.0,
    think_s=0.15,
    waits_s=(0.2, 6.0),
    calm_s=3.0,
    compact_after=60,
    retain=20,
    chunk_bytes=512,
    unsent_bytes_max=30_000,
    is_searched=False,
)

_BASE = (
    Profile(name="calm", slow=0.0, duration_s=6.0),
    Profile(name="crash", faults=_CRASHES),
    Profile(name="partition", faults=_PARTITIONS | {"pause": 1}, slow=0.05, slow_s=1.0),
    Profile(name="power", faults=_POWER, compact_after=40, retain=10, rotate_bytes=1_500),
    replace(
        _SMALL,
        name="snapshots",
        faults={"crash": 2, "crash_leader": 1, "isolate_leader": 2, "partition": 1, "reset": 1},
    ),
    replace(
        _SMALL,
        name="everything",
        faults=_PARTITIONS | _LINKS | _CRASHES | _POWER | _OTHERS | _CHURN,
        fault_gap_s=0.7,
        slow=0.05,
        slow_s=1.2,
    ),
    Profile(
        name="waiting",  # waiters are served in order or refused, whatever fails
        faults=_PARTITIONS | _CRASHES | _POWER | {"pause_leader": 1, "reset": 1},
        waits_s=(0.2, 6.0),
        clients=8,
        resources=2,
        compact_after=12,
        retain=3,
    ),
    _SHORT_HOLDS,
    replace(
        _SHORT_HOLDS,
        name="short_queueing",  # the same with sessions, keys, hang-ups and policies
        clients=9,
        resources=2,
        rulers=1,
        calm_s=1.0,
        is_searched=False,
    ),
    _VOUCHING,
    replace(
        _VOUCHING,
        name="vouching_far",  # the same between distant nodes, where reads overtake commits
        faults=_VOUCHING.faults | {"pause_leader": 1},
        fault_gap_s=0.5,
        duration_s=8.0,
        peer_way_s=(0.001, 0.02),
        slow_s=0.3,
        think_s=0.03,
        reads=0.5,
        timeouts_s=(0.1, 0.8),
        patience_s=(0.6, 2.0),
    ),
    replace(
        _VOUCHING,
        name="vouching_pair",  # two voters, and frequent snapshots
        nodes=2,
        faults=_CUTS | {"crash": 3, "compact": 4, "transfer": 3},
        fault_gap_s=0.35,
        compact_after=6,
        retain=1,
    ),
    replace(
        _VOUCHING,
        name="vouching_forgetting",  # disks that lose an entry which a follower has committed
        faults=_CUTS | {"forget": 6},
        fault_gap_s=0.35,
        compact_after=40,
        retain=10,
        rotate_bytes=4_000,
        forgets=True,
    ),
    _QUEUEING,
    replace(
        _QUEUEING,
        name="queueing_churn",  # the same, while members come and go and hand over
        faults=_MEMBERS
        | {"crash": 2, "crash_leader": 1, "partition": 1, "isolate_leader": 1}
        | {"transfer": 2, "compact": 1},
        fault_gap_s=0.5,
        restart_s=0.5,
    ),
    replace(
        _QUEUEING,
        name="limits",  # clients that disagree about a limit, and policies that change it
        limits=(2, 3),
        clients=10,
        is_latest=True,
    ),
    replace(
        _QUEUEING,
        name="hang_ups",  # retries at another node that overtake the undoing of a grant
        faults={"one_way": 1, "pause": 1},
        fault_gap_s=2.0,
        duration_s=4.0,
        early_hang_ups=0.6,
        slow=0.1,
        slow_s=0.15,
        think_s=0.01,
        waits_s=(0.1, 0.3),
        clients=6,
        resources=16,
        rulers=0,
        inspectors=0,
        calm_s=0.5,
        is_latest=True,
    ),
    _NUMBERED,
    replace(_NUMBERED, name="numbered_full", keys_max=50),
    replace(_NUMBERED, name="numbered_expiry", key_kept_ms=1_000),
    replace(
        _NUMBERED,
        name="numbered_upgrade",  # calls whose attempts come before and after the finalisation
        first_version=NUMBERED_REQUESTS_LEVEL - 1,
        faults=_NUMBERED.faults | {"raise_version": 8},
    ),
    replace(
        _SMALL,
        name="nightly",  # a job that is done once a night, while holders and leaders are killed
        faults={"crash_leader": 4, "crash": 1, "power": 1, "isolate_leader": 1, "compact": 1},
        fault_gap_s=3.0,
        duration_s=30.0,
        clients=0,
        resources=1,
        machines=5,
        events_remembered=10,  # or 200 nights spend most of their time on digests of the state
    ),
    replace(
        _SMALL,
        name="mailing",  # a scheduled job with two attempts, whose starts pile up in any order
        faults={"crash_leader": 4, "crash": 1, "power": 1, "isolate_leader": 1, "compact": 2},
        fault_gap_s=3.0,
        duration_s=24.0,
        clients=0,
        resources=1,
        mailers=4,
        is_latest=True,
        events_remembered=10,
    ),
    _RECORDING,
    replace(
        _RECORDING,
        name="late_writes",  # leaders that are paused during a write, and resume after an election
        faults={"database_old_writer": 4, "compact": 1},
        fault_gap_s=5.0,
        duration_s=16.0,
        events_kept=(20, 25),
    ),
    replace(
        _QUEUEING,
        name="watching",  # event streams, with small event logs and installed snapshots
        faults=_PARTITIONS
        | _CRASHES
        | _POWER
        | {"member_resize": 2, "member_replace": 1, "transfer": 1, "pause_leader": 1, "compact": 2}
        | {"drain": 1, "stop": 3},
        fault_gap_s=0.6,
        restart_s=0.5,
        clients=7,
        inspectors=1,
        watchers=6,
        events_kept=(15, 40, 4_096),
        events_remembered=10,
    ),
    Profile(
        name="backlog",  # long tails of the log that nobody has committed, in many appends
        faults={"isolate_leader": 3, "one_way": 2, "partition": 2, "crash_leader": 2, "reset": 2},
        fault_gap_s=1.2,
        clients=16,
        resources=6,
        think_s=0.03,
        patience_s=(0.05, 0.3),
        is_searched=False,
        slow=0.04,
        slow_s=1.5,
        resends=True,
        append_bytes=800,
    ),
    Profile(
        name="elections",  # voters that die and come back while the votes are counted
        faults={"crash_leader": 3, "kill_at_disk": 4, "crash": 2, "isolate_leader": 1, "reset": 2},
        fault_gap_s=0.35,
        restart_s=0.08,
        compact_after=6,
        retain=1,
        rotate_bytes=150,
    ),
    Profile(
        name="reads",  # deposed leaders that still believe they lead
        faults={"isolate_leader": 3, "pause_leader": 2, "reset": 1},
        fault_gap_s=2.0,
        clients=8,
        reads=0.6,
    ),
    Profile(
        name="drift",  # long leases on clocks that run apart; little else happens
        duration_s=60.0,
        timeouts_s=(5.0, 30.0),
        clients=4,
        resources=2,
        think_s=0.8,
        faults={"step_wall": 2, "slew": 1, "pause_leader": 1, "crash_leader": 1, "transfer": 1},
        fault_gap_s=7.0,
    ),
    Profile(
        name="slewed",  # the same while NTP corrects every clock but the steady ones
        duration_s=40.0,
        timeouts_s=(2.0, 12.0),
        waits_s=(0.2, 8.0),
        clients=5,
        resources=2,
        think_s=0.6,
        faults={"pause_leader": 1, "crash_leader": 1, "transfer": 1, "isolate_leader": 1},
        fault_gap_s=6.0,
        is_slewed=True,
    ),
    Profile(
        name="handover",  # leadership transfers, and duplicated offers
        faults={"transfer": 4, "offers_twice": 3, "crash_leader": 1, "reset": 1, "pause_leader": 1},
        fault_gap_s=0.6,
        clients=8,
    ),
    Profile(
        name="disks",  # full, slow and failing ones; little room between two compactions
        faults={"full_disk": 3, "disk_error": 2, "slow_disk": 3, "power": 1, "crash_leader": 1},
        compact_after=20,
        retain=4,
        rotate_bytes=1_200,
    ),
    replace(
        _SMALL,
        name="members",  # constant membership changes, and lagging nodes
        duration_s=14.0,
        faults=_MEMBERS | {"crash": 2, "crash_leader": 2, "partition": 2, "isolate_leader": 2},
        fault_gap_s=0.5,
        restart_s=0.5,
    ),
    replace(
        _SMALL,
        name="member_storm",  # the same, with everything else
        duration_s=14.0,
        faults={kind: 5 * weight for kind, weight in _MEMBERS.items()}
        | _PARTITIONS
        | _LINKS
        | _CRASHES
        | _POWER
        | {"compact": 4, "pause_leader": 1},
        fault_gap_s=0.3,
        restart_s=0.4,
    ),
    Profile(
        name="links",  # partial and unusual partitions
        faults=_LINKS | {"one_way": 1, "isolate_leader": 1, "compact": 1},
        compact_after=40,
        retain=10,
    ),
    _LIMPING,
    replace(
        _LIMPING,
        name="lying",  # the same, while the nodes' signals about their speed are forged
        faults=_LIMPING.faults | {"lie": 40},
        fault_gap_s=2.0,
    ),
    _VERSIONS,
    replace(
        _VERSIONS,
        name="versions_recorded",  # only leaders write the history until the upgrade is finalised
        faults={"upgrade": 6, "finalise": 3, "crash_leader": 2, "partition": 1} | _DATABASE,
        events_kept=(25, 60, 4_096),
        is_recorded=True,
    ),
    Profile(
        name="forgetting",  # disks that lose the synced end of a journal
        faults={"forget": 4, "crash_leader": 2, "crash": 1, "partition": 2, "isolate_leader": 2}
        | {"power": 1, "kill_at_disk": 2, "compact": 1},
        fault_gap_s=0.5,
        restart_s=0.3,
        compact_after=40,
        retain=10,
        forgets=True,
    ),
    Profile(
        name="late_acks",  # acknowledgements that reach a leader in a later term
        nodes=5,
        duration_s=14.0,
        faults={"late_acks": 1},
        fault_gap_s=2.5,
        clients=10,
        resources=6,
        think_s=0.03,
        patience_s=(0.05, 0.3),
        is_searched=False,
        append_bytes=800,
    ),
)

PROFILES: dict[str, Profile] = {profile.name: profile for profile in _BASE} | {
    f"{profile.name}5": replace(profile, name=f"{profile.name}5", nodes=5)
    for profile in _BASE
    if profile.name not in {"drift", "slewed", "late_acks", "late_writes"}
    and not profile.name.startswith(("vouching", "numbered_"))
}
