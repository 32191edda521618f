"""The single definition of every setting: its name, type, bounds, default and description.

``cluster.example.toml``, ``.env.example`` and ``docs/reference/configuration.md`` are generated
from these classes (``make docs``), and a test compares them. The string below a setting is its
description there. A setting's name determines how its value is parsed: it includes the unit, and a
name that ends in ``_file`` or ``_dir`` is a path.
"""

from pathlib import Path
from typing import Annotated, Final, Literal

import msgspec
from msgspec import Meta

from gorilla.config.values import Secret
from gorilla.values.addresses import Address, parse_address

RightName = Literal["look", "lock", "break", "operate"]

NAME_PATTERN: Final = r"^[A-Za-z0-9]([A-Za-z0-9_-]{0,61}[A-Za-z0-9])?$"

RULES_MAX: Final = 256
"""Maximum number of rules per issuer."""

CERTIFICATE_IDENTITY_PREFIX: Final = "cert"
"""The prefix of identities from client certificates; no issuer may have this name."""


class ClusterSection(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """Settings of the whole cluster; the same on every node."""

    name: Annotated[str, Meta(pattern=NAME_PATTERN)] = "gorilla"
    """Name of the cluster, shown on its web page and in its API. Clusters that share a database
    need different names. This is because nodes with empty data directories, and a restore, use this
    name to look up their previous cluster in the database."""
    disposable: bool = False
    """For throwaway clusters, as in tests: if all data directories are empty, form a new cluster at
    once, even if the database has records of a previous cluster with this name. Locks that clients
    still hold from the previous cluster may then be granted a second time. Fencing tokens still
    continue to rise."""
    secret: Secret = Secret()
    """Secret with which the nodes authenticate each other: at least 16 characters, the same on
    every node. It may be empty only if every peer address is on this machine. You can create one
    with: openssl rand -hex 32"""
    secret_file: str = ""
    """File that contains the secret, as an alternative to the setting secret."""
    secret_previous: Secret = Secret()
    """The previous cluster secret, which the node accepts in addition to the current one. Set it
    only while you rotate the secret node by node (docs/operations/tls.md)."""
    secret_previous_file: str = ""
    """File that contains the previous secret, as an alternative to secret_previous."""
    finalise_level: Annotated[int, Meta(ge=1, le=1_000_000)] = 1
    """Finalises an upgrade automatically, without `gorilla cluster finalise`. As soon as every
    member runs a release that supports this feature level, the leader raises the cluster version to
    this level (docs/operations/upgrading.md). That can't be undone. Until an upgrade is finalised,
    you can roll it back, and the features of the newer level stay off."""


class MemberConfig(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """One node of the cluster. List all nodes, in the same order in the file of every node.

    The first node in the list initiates the formation of a new cluster. It is also the node on
    which you restore a snapshot.
    """

    name: Annotated[str, Meta(pattern=NAME_PATTERN)]
    """Unique name of the node."""
    http: str
    """host:port at which clients and the load balancer reach the node's API."""
    peer: str
    """host:port at which the other nodes reach this node. Keep this address on a private
    network."""
    bind_http: str = ""
    """host:port on which the API listens, if that differs from the http address, as it does behind
    NAT or in a container. *:4000 listens on every address, 0.0.0.0:4000 on every IPv4 address, and
    [::]:4000 on every IPv6 address. If empty, the node listens on the http address."""
    bind_peer: str = ""
    """host:port to listen on for other nodes. If empty, the node listens on the peer address."""

    @property
    def http_address(self) -> Address:
        """The advertised address of the member's API."""
        return parse_address(self.http)

    @property
    def peer_address(self) -> Address:
        """The address at which the other nodes reach the member."""
        return parse_address(self.peer)

    @property
    def http_bind(self) -> Address:
        """The address on which the member listens for API requests."""
        return parse_address(self.bind_http or self.http).bind_address

    @property
    def peer_bind(self) -> Address:
        """The address on which the member listens for the other nodes."""
        return parse_address(self.bind_peer or self.peer).bind_address


class NodeSection(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """Settings of a single node."""

    data_dir: Annotated[str, Meta(min_length=1)] = ".gorilla"
    """Each node stores its journal in <data_dir>/<name of the node>, which must be on a local disk.
    A relative path is resolved against the working directory of gorillad."""
    stop_deadline_s: Annotated[float, Meta(ge=0.1, le=600)] = 10.0
    """How long a node that is shutting down waits for the requests that it has already accepted to
    finish."""


class ConsensusSection(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """Timing of the replication (Raft). The same on every node."""

    heartbeat_interval_ms: Annotated[int, Meta(ge=10, le=10_000)] = 100
    """The leader sends a message to each follower at least this often."""
    election_timeout_ms_min: Annotated[int, Meta(ge=50, le=60_000)] = 700
    """A node starts an election when it has not heard from the leader for a random time between
    this value and election_timeout_ms_max. The value must exceed 3 x heartbeat_interval_ms; in
    practice, use at least 10 x the round-trip time between nodes."""
    election_timeout_ms_max: Annotated[int, Meta(ge=60, le=120_000)] = 1_200
    """The longest time that a node waits to hear from the leader before it starts an election. The
    value must exceed election_timeout_ms_min by at least 2 x heartbeat_interval_ms."""
    leader_fallback_ms: Annotated[int, Meta(ge=50, le=120_000)] = 1_000
    """A leader steps down when it has not heard from a majority for this long. The value must be
    between election_timeout_ms_min and 2 x election_timeout_ms_max."""


class JournalSection(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The Raft log on disk."""

    segment_mib: Annotated[int, Meta(ge=1, le=1_024)] = 64
    """Size at which a new journal file is started."""
    compact_entries: Annotated[int, Meta(ge=100, le=10_000_000)] = 50_000
    """After this many new log entries, the node compacts its log: it replaces the older part with a
    local snapshot. The node compacts sooner if the new entries reach 200,000 commands or 64 MiB."""
    retain_entries: Annotated[int, Meta(ge=0, le=10_000_000)] = 10_000
    """How many log entries the node retains although its local snapshot already covers them. A node
    that was briefly down can catch up from these entries, without receiving a whole snapshot. The
    value must be less than compact_entries."""
    retain_mib: Annotated[int, Meta(ge=1, le=65_536)] = 16
    """Maximum total size of the entries that are retained because of retain_entries. These entries
    stay in memory."""


class LocksSection(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """Limits for requests."""

    max_timeout_s: Annotated[float, Meta(gt=0, le=315_360_000)] = 86_400.0
    """Longest timeout of a lock. A longer requested timeout is lowered to this."""
    max_wait_s: Annotated[float, Meta(ge=0, le=86_400)] = 300.0
    """Longest time that one HTTP request waits for a lock. A longer requested wait is lowered to
    this; Gorilla's clients then continue with another request. The load balancer's timeout for
    these requests must be longer."""
    request_deadline_s: Annotated[float, Meta(gt=0, le=300)] = 5.0
    """How long a node waits for the outcome of a request. After this time, a write gets a 504, and
    a read gets a 503. The value must exceed leader_grace_s and be shorter than the load balancer's
    timeout."""
    leader_grace_s: Annotated[float, Meta(ge=0, le=60)] = 2.0
    """How long a request waits for a leader if the node currently has none. After this time, the
    request gets a 503. If this is longer than an election takes, clients do not notice a
    failover."""
    pending_max: Annotated[int, Meta(ge=1, le=60_000)] = 10_000
    """Maximum number of pending requests per node; further ones get a 503."""
    concern_after_s: Annotated[float, Meta(gt=0, le=86_400)] = 60.0
    """A lock is flagged as needing attention if it is held far longer than usual, or if it has
    waiters and its holder has not extended it for a long time. Neither case is flagged before it
    has lasted this long."""
    leader_prefixes: str = ""
    """Comma-separated name prefixes of locks that are meant to be held indefinitely while others
    wait, as in a leader election. These locks are never flagged as overdue (held far longer than
    usual). The prefix elections/ is always included."""


class JobsSection(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """Scheduled jobs."""

    alerts_from_prometheus: bool = False
    """Set this to true if Prometheus alerts you to failed and missed jobs. While it is false,
    `gorilla doctor` and the web page warn about scheduled jobs that `gorilla job notify` has not
    checked lately, because nobody would be notified if those jobs failed."""


class HttpSection(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """Limits of the HTTP server, and options of its web page."""

    max_connections: Annotated[int, Meta(ge=10, le=100_000)] = 4_096
    """Maximum number of waiting requests and event streams; further ones get a 503. A node takes
    three quarters as many connections on top, for other requests and for the waiters of a failed
    node. It needs a limit of twice as many open files, plus 256."""
    max_watchers: Annotated[int, Meta(ge=0, le=100_000)] = 2_000
    """Maximum number of connections that watch events; further ones get a 503."""
    slow_client_s: Annotated[float, Meta(gt=0, le=300)] = 10.0
    """A client must send its whole request within this time."""
    keepalive_s: Annotated[float, Meta(ge=0, le=3_600)] = 75.0
    """An idle connection is closed after this time. The value must exceed the load balancer's idle
    timeout."""
    page_actions: bool = True
    """Whether the web page has buttons to ask a holder to release a lock, and to force a release.
    This does not affect the API, which always allows both actions to callers that have the
    permission."""
    metrics_named_jobs: Annotated[int, Meta(ge=0, le=500)] = 0
    """How many jobs get their own metrics, with the job's name as a label. If there are more jobs,
    this number is shared among the identities (authenticated callers) that start them, and each
    identity's jobs in the worst state come first. /metrics needs no token, so anyone who can reach
    the node sees these names."""
    metrics_named_identities: Annotated[int, Meta(ge=0, le=20)] = 0
    """How many identities (authenticated callers) appear by name in the metric
    gorilla_idempotency_share_usage. Each identity may fill only a share of the table of idempotency
    keys, and the metric shows those that have used most of their share. Anyone who can reach the
    node sees these names."""


class AccessSection(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """Who may use the API (docs/operations/access.md).

    Static tokens, identity providers and client certificates are configured in separate tables:
    [[access.token]], [[access.issuer]], [[access.certificate]].
    """

    mode: Literal["open", "warn", "enforce"] = "open"
    """open: anyone who reaches the API may do everything. warn: requests without the required
    permission are served, but logged. enforce: requests without the required permission are
    refused."""
    max_locks: Annotated[int, Meta(ge=0, le=2_000_000)] = 0
    """Maximum number of locks that one identity (authenticated caller) may hold, or 0 for no limit.
    This limit and the other max_ limits of this section apply only if mode is enforce."""
    max_waits: Annotated[int, Meta(ge=0, le=200_000)] = 0
    """Maximum number of waiting requests per identity, or 0 for no limit."""
    max_sessions: Annotated[int, Meta(ge=0, le=200_000)] = 0
    """Maximum number of sessions per identity, or 0 for no limit."""
    max_checkpoints: Annotated[int, Meta(ge=0, le=100_000)] = 0
    """Maximum number of checkpoints per identity, or 0 for no limit. A checkpoint belongs to the
    identity that saved it last."""
    max_jobs: Annotated[int, Meta(ge=0, le=20_000)] = 0
    """Maximum number of jobs (locks with a schedule or a label) per identity, or 0 for no limit. A
    job belongs to the identity that started it last."""
    max_requests_per_s: Annotated[int, Meta(ge=0, le=1_000_000)] = 0
    """Requests per second that a node accepts from one identity, or 0 for no limit. Requests that
    extend or release a lock, or read the state of a session, are served even above this limit."""


class GrantConfig(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """A set of rights on the locks that match the given prefixes."""

    may: Annotated[tuple[RightName, ...], Meta(min_length=1)]
    prefixes: Annotated[tuple[str, ...], Meta(min_length=1, max_length=64)] = ("",)
    owners: Annotated[tuple[str, ...], Meta(max_length=64)] = ()


class IssuerRule(GrantConfig, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The permissions granted to JSON Web Tokens that have the given claims."""

    claims: Annotated[dict[str, str | int | bool], Meta(min_length=1)]
    """Every claim must have exactly this value; a string may end in the wildcard ``*``."""


class IssuerConfig(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """An identity provider whose JSON Web Tokens are accepted."""

    name: Annotated[
        str,
        Meta(
            pattern=r"^[a-z0-9][a-z0-9-]{0,31}$",
            extra={"form": "a name of 1 to 32 lowercase letters, digits and -"},
        ),
    ]
    """Short name, used as the prefix of the identities of the issuer's tokens."""
    issuer: Annotated[str, Meta(min_length=1, max_length=1_024)]
    """The ``iss`` claim of the issuer's tokens."""
    audience: Annotated[str, Meta(min_length=1, max_length=1_024)]
    """The ``aud`` claim that the issuer's tokens must have."""
    keys: Annotated[str, Meta(max_length=1_024)] = ""
    """URL or file of the issuer's keys (a JWK set). If empty, OpenID discovery finds the keys."""
    rule: Annotated[tuple[IssuerRule, ...], Meta(min_length=1, max_length=RULES_MAX)]


class CertificateConfig(GrantConfig, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The permissions granted to clients that present a matching certificate."""

    name: Annotated[str, Meta(min_length=1, max_length=255)]
    """Common name, or a DNS name, e-mail address or URI of the certificate; may end in ``*``, or
    begin with ``*.``."""


class TokenConfig(GrantConfig, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """An access token defined in the configuration, such as an operator's first token."""

    name: Annotated[
        str,
        Meta(
            pattern=r"^[A-Za-z0-9][A-Za-z0-9._@/+-]{0,99}$",
            extra={"form": "a name of 1 to 100 letters, digits, and . _ @ / + -"},
        ),
    ]
    """The token's name, which is also the identity of its bearer."""
    sha256: Annotated[
        str,
        Meta(
            pattern=r"^[0-9a-f]{64}$",
            extra={"form": "the 64 hex digits of: printf %s TOKEN | sha256sum"},
        ),
    ]
    """SHA-256 of the token, which begins with ``gorilla_``."""


class AccessRules(msgspec.Struct, frozen=True, kw_only=True):
    """The rules of ``[[access.token]]``, ``[[access.issuer]]`` and ``[[access.certificate]]``."""

    token: Annotated[tuple[TokenConfig, ...], Meta(max_length=1_000)] = ()
    issuer: Annotated[tuple[IssuerConfig, ...], Meta(max_length=32)] = ()
    certificate: Annotated[tuple[CertificateConfig, ...], Meta(max_length=1_000)] = ()


class TlsSection(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """TLS for clients and for the other nodes (docs/operations/tls.md)."""

    cert_file: str = ""
    """The certificate of this node, followed by any intermediate certificates (PEM). If empty, TLS
    is off. A renewed file is used without a restart."""
    key_file: str = ""
    """The private key of the certificate (PEM)."""
    client_ca_file: str = ""
    """The certificate authorities for client certificates (PEM). If empty, clients are not asked
    for a certificate."""
    peer_ca_file: str = ""
    """The root certificate authorities of the nodes' certificates (PEM); an intermediate alone is
    not enough. If empty, the links between the nodes are not encrypted."""
    required: bool = False
    """Whether clients and nodes without TLS are refused. While it is false, they can connect with
    or without TLS, so that a running cluster can move to TLS node by node."""


class SnapshotsSection(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """Snapshots in PostgreSQL, to restore the cluster from if all nodes are lost."""

    interval_s: Annotated[float, Meta(ge=1, le=86_400)] = 60.0
    """How often the leader stores a snapshot, if anything has changed."""
    keep_count: Annotated[int, Meta(ge=1, le=100_000)] = 100
    """Maximum number of snapshots kept per cluster."""
    keep_days: Annotated[int, Meta(ge=0, le=36_500)] = 30
    """Snapshots older than this are deleted, except the newest."""


class HistorySection(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The history of locks in PostgreSQL: who held what, when, and why it ended."""

    enabled: bool = True
    """Whether the history is recorded. This needs a database."""
    keep_days: Annotated[int, Meta(ge=1, le=36_500)] = 30
    """Holds and waits are deleted from the history this many days after they ended."""
    keep_rows: Annotated[int, Meta(ge=1_000, le=10_000_000_000)] = 1_000_000
    """Maximum number of holds and waits kept per cluster; a million take about 1.0 GiB. Locks that
    are still held always stay in the history."""


class DatabaseSection(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The database for snapshots and the history. Only a cluster's first start waits for it."""

    url: Secret = Secret()
    """A URL like postgresql://user:password@host:5432/gorilla, or in the form that your provider
    uses (docs/operations/database.md). If it is empty, there are no snapshots and no history. The
    exception is `gorillad up` (make run), which then starts a PostgreSQL server of its own."""


class LogSection(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The log, which is written to standard error."""

    level: Literal["debug", "info", "warning", "error"] = "info"
    """Lowest severity that is logged. SIGUSR1 makes a running node log everything, and a second
    SIGUSR1 restores this level."""
    format: Literal["text", "json"] = "text"
    """Format of the log lines: text for people, or json for programs."""


class ClusterConfig(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The whole configuration of a node, as returned by :func:`gorilla.config.load_config`."""

    members: tuple[MemberConfig, ...]
    """The cluster's members in the order of the file; the first member forms the cluster."""
    cluster: ClusterSection = ClusterSection()
    node: NodeSection = NodeSection()
    consensus: ConsensusSection = ConsensusSection()
    journal: JournalSection = JournalSection()
    locks: LocksSection = LocksSection()
    jobs: JobsSection = JobsSection()
    http: HttpSection = HttpSection()
    access: AccessSection = AccessSection()
    rules: AccessRules = AccessRules()
    """Identity providers and client certificates, with their rights."""
    tls: TlsSection = TlsSection()
    snapshots: SnapshotsSection = SnapshotsSection()
    history: HistorySection = HistorySection()
    database: DatabaseSection = DatabaseSection()
    log: LogSection = LogSection()

    def member(self, name: str) -> MemberConfig:
        """Return the member of this name.

        Raises:
            KeyError: No member has this name.

        """
        for member in self.members:
            if member.name == name:
                return member
        raise KeyError(name)

    def data_dir(self, name: str) -> Path:
        """Return the data directory of the node ``name``."""
        return Path(self.node.data_dir) / name


SECTIONS: Final[dict[str, type[msgspec.Struct]]] = {
    field.name: field.type
    for field in msgspec.structs.fields(ClusterConfig)
    if field.name not in {"members", "rules"}
}
"""The struct of each section of the file, by name; arrays of tables are not included."""
