"""The Prometheus alerts are silent under normal load, and each fires on its fault."""

import threading
import time
import urllib.request
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path

import pytest
import yaml

from gorilla.client import Client
from gorilla.domain.limits import (
    CHECKPOINTS_BYTES_MAX,
    CHECKPOINTS_MAX,
    GAPS_MAX,
    IDEMPOTENCY_KEYS_MAX,
    LABELLED_LOCKS_MAX,
    LOCK_DELAYS_MAX,
    LOCKS_MAX,
    SESSIONS_MAX,
    WAITERS_MAX,
)
from gorilla.storage import migrating
from gorilla.storage.embedded import EmbeddedPostgres
from tests.support.cluster.nodes import Nodes
from tests.support.cluster.real_cluster import acquire, call, running_nodes
from tests.support.deploy.alerting import (
    RULES,
    Change,
    Scrape,
    assert_alerts_fired,
    evaluate,
    extrapolate,
    panels,
    promtool,
    rules,
    scrape_nodes,
)
from tests.support.docs.pages import blocks_of
from tests.support.selection import sized
from tests.support.storage.postgres import FAST, reachable_directory
from tests.support.waiting import until

pytestmark = [pytest.mark.e2e, pytest.mark.needs("promtool")]

SCRAPES = 10
SCRAPE_INTERVAL_S = 1.0
FAULT_MINUTE = 90
"""The minute in which a fault begins; the load is normal before it."""
MINUTES = 180
WORKERS = 6


@dataclass(frozen=True)
class Recording:
    """Metrics scraped from a cluster under normal load."""

    looks: list[Scrape]
    over_s: float

    def hours(self, minutes: int = MINUTES) -> dict[str, str]:
        return extrapolate(self.looks, self.over_s, minutes)

    def nodes(self) -> list[str]:
        """Return the names of the nodes, the leader first."""
        leads = {
            key.split('"')[1]: value
            for key, value in self.looks[-1].items()
            if key.startswith("gorilla_raft_is_leader")
        }
        return sorted(leads, key=lambda name: -leads[name])


# The clusters share one database.
SETTINGS = {"GORILLA_SNAPSHOTS_INTERVAL_S": "1", "GORILLA_CLUSTER_DISPOSABLE": "true"}


@pytest.fixture(scope="module")
def server():
    with reachable_directory() as directory:
        made = EmbeddedPostgres(directory / "postgres", settings=FAST)
        migrating.upgrade(made.start())
        yield made
        made.stop()


@pytest.fixture
def nodes(tmp_path, server):
    settings = {"GORILLA_DATABASE_URL": server.url(), **SETTINGS}
    with running_nodes(tmp_path, **settings) as running:
        yield running


def work(urls: list[str], number: int, stop: threading.Event) -> None:
    """Contend with the other workers for a few locks until ``stop`` is set."""
    with Client(*urls) as client:
        while not stop.is_set():
            with client.lock(f"job-{number % 4}", timeout=30, wait=20):
                stop.wait(0.05)


@pytest.fixture(scope="module")
def recording(tmp_path_factory, server):
    """Ten seconds of three nodes at work."""
    settings = {"GORILLA_DATABASE_URL": server.url(), **SETTINGS}
    stop = threading.Event()
    with running_nodes(tmp_path_factory.mktemp("normal"), **settings) as running:
        urls = [running.url(name) for name in running.names]
        workers = [threading.Thread(target=work, args=(urls, n, stop)) for n in range(WORKERS)]
        acquire(urls[0], "held")
        for worker in workers:
            worker.start()
        try:
            time.sleep(
                3 * SCRAPE_INTERVAL_S
            )  # the nodes copy their state into the metrics each second
            looks, began_s = [scrape_nodes(running)], time.monotonic()
            while len(looks) < SCRAPES:
                time.sleep(SCRAPE_INTERVAL_S)
                call(urls[0], "POST", "/api/v1/locks/held", {"owner": "berta", "timeout": 5})
                looks.append(scrape_nodes(running))
            over_s = time.monotonic() - began_s
        finally:
            stop.set()
            for worker in workers:
                worker.join()
    return Recording(looks, over_s)


def test_all_alerts_are_silent_in_hours_of_normal_load(tmp_path, recording):
    granted = [key for key in recording.looks[-1] if "http_requests_total" in key and "POST" in key]
    assert sum(recording.looks[-1][key] for key in granted) > 100, "there was no load"

    assert_alerts_fired(tmp_path, recording.hours(), MINUTES, fired=set())


def test_every_grafana_panel_returns_data(tmp_path, recording):
    expected = {f"count({expression}) > bool 0": {"{}": 1.0} for expression in panels().values()}

    evaluate(tmp_path, recording.hours(30), 30, expected)


def test_promtool_accepts_the_prometheus_configuration():
    said = promtool("check", "config", str(RULES.with_name("prometheus.yml")))

    assert said.returncode == 0, said.stdout + said.stderr


def metric_change(metric: str, values: str, on: str = "all") -> list[Change]:
    return [Change(metric, values, on)]


ANSWERS_503 = (
    'gorilla_http_requests_total{method="POST",route="/api/v1/locks/{resource}",status="503"}'
)
DAY_S = 86_400
FAULT_START_S = FAULT_MINUTE * 60

FAULTS: list[tuple[str, list[Change], set[str]]] = [
    ("GorillaDown", [Change("up", "0"), Change("gorilla_", "_"), Change("process_", "_")], set()),
    ("GorillaGone", [Change("up", "_"), Change("gorilla_", "_"), Change("process_", "_")], set()),
    ("GorillaClustersShareJob", metric_change("gorilla_raft_is_leader", "1", "follower"), set()),
    (
        "GorillaNoLeader",
        [Change("gorilla_raft_has_leader", "0"), Change("gorilla_raft_is_leader", "0")],
        set(),
    ),
    (
        "GorillaOneFailureLeft",
        metric_change("gorilla_raft_peers_connected", "1", "leader"),
        {"GorillaMemberDown"},
    ),
    (
        "GorillaMemberDown",  # one of five
        [
            Change("gorilla_raft_members", "5"),
            Change("gorilla_raft_peers_connected", "3", "leader"),
        ],
        set(),
    ),
    (
        "GorillaNotScraped",
        [Change("up", "0", "follower"), Change("gorilla_", "_", "follower")],
        set(),
    ),
    ("GorillaHoldOff", metric_change("gorilla_hold_off_remaining_seconds", "86400-60"), set()),
    ("GorillaMemberBehind", metric_change("gorilla_raft_applied_index", "7", "follower"), set()),
    ("GorillaMemberBehind", metric_change("gorilla_raft_is_lagging", "1", "follower"), set()),
    ("GorillaLeaderChanges", metric_change("gorilla_raft_term", "10+1"), set()),
    ("GorillaRequestsFail", metric_change(ANSWERS_503, "0+6000"), set()),
    (
        "GorillaLocksNeedALook",
        metric_change('gorilla_lock_concerns{kind="silent"}', "1", "follower"),
        set(),
    ),
    (
        "GorillaJobFailed",
        [
            Change("gorilla_jobs_failed", "1"),
            Change('gorilla_jobs{state="failed"}', "1"),
            Change('gorilla_lock_concerns{kind="failed"}', "1"),
        ],
        set(),
    ),
    ("GorillaJobOffSchedule", metric_change("gorilla_jobs_off_schedule", "1"), set()),
    ("GorillaJobLostStandby", metric_change("gorilla_jobs_lost_standby", "1"), set()),
    ("GorillaJobClockWrong", metric_change("gorilla_jobs_future_run", "1"), set()),
    (
        "GorillaJobsMissed",  # another node can't tell
        [
            Change("gorilla_jobs_missed", "NaN+1", "leader"),
            Change("gorilla_jobs_missed", "1", "follower"),
        ],
        set(),
    ),
    ("GorillaJobsOverrun", metric_change("gorilla_jobs_overrun", "1"), set()),
    ("GorillaWaitsGrow", metric_change("gorilla_waiters", "1000+10"), set()),
    ("GorillaLimitNear", metric_change("gorilla_locks_held", f"{LOCKS_MAX * 0.85}"), set()),
    ("GorillaLimitNear", metric_change("gorilla_running_gaps", f"{GAPS_MAX * 0.85}"), set()),
    ("GorillaLimitNear", metric_change("gorilla_lock_delays", f"{LOCK_DELAYS_MAX * 0.85}"), set()),
    ("GorillaLimitNear", metric_change("gorilla_checkpoints", f"{CHECKPOINTS_MAX * 0.85}"), set()),
    (
        "GorillaLimitNear",
        metric_change("gorilla_checkpoint_bytes", f"{CHECKPOINTS_BYTES_MAX * 0.85}"),
        set(),
    ),
    (
        "GorillaLimitNear",
        metric_change("gorilla_labelled_locks", f"{LABELLED_LOCKS_MAX * 0.85}"),
        set(),
    ),
    ("GorillaLimitNear", metric_change("gorilla_sessions", f"{SESSIONS_MAX * 0.85}"), set()),
    ("GorillaKeysNearLimit", metric_change("gorilla_idempotency_table_usage", "0.85"), set()),
    (
        "GorillaKeyShareNearLimit",
        metric_change('gorilla_idempotency_share_usage{identity="ci"}', "0.85"),
        set(),
    ),
    (
        "GorillaLimitNear",
        metric_change("gorilla_waiters", f"{WAITERS_MAX * 0.85}"),
        {"GorillaWaitsGrow"},
    ),
    (
        "GorillaFilesNearLimit",
        [Change("process_open_fds", "900"), Change("process_max_fds", "1024")],
        set(),
    ),
    ("GorillaSnapshotsFail", metric_change("gorilla_snapshot_failing", "1", "leader"), set()),
    ("GorillaSnapshotOld", metric_change("gorilla_snapshot_age_seconds", "90000+60"), set()),
    ("GorillaHistoryFails", metric_change("gorilla_history_failing", "1", "follower"), set()),
    ("GorillaHistoryBehind", metric_change("gorilla_history_behind", "9000+10"), set()),
    ("GorillaHistoryGap", metric_change("gorilla_history_gaps_total", "1", "follower"), set()),
    ("GorillaAuditLost", metric_change("gorilla_audit_records_lost_total", "5", "follower"), set()),
    ("GorillaDiskFills", metric_change("gorilla_data_free_bytes", f"{2**29}", "follower"), set()),
    (
        "GorillaDiskFull",
        metric_change("gorilla_data_free_bytes", f"{2**27}", "follower"),
        {"GorillaDiskFills"},
    ),
    (
        "GorillaDiskSlow",
        [
            Change("gorilla_journal_sync_seconds_sum", "0+30", "leader"),
            Change("gorilla_journal_sync_seconds_count", "0+300", "leader"),
        ],
        set(),
    ),
    ("GorillaDiskLostData", metric_change("gorilla_disk_losses", "1", "follower"), set()),
    (
        "GorillaClockRate",
        metric_change("gorilla_clock_steady_seconds", "0+60.1", "follower"),
        set(),
    ),
    (
        "GorillaClockWrong",
        metric_change("gorilla_clock_wall_seconds", f"{FAULT_START_S + 9}+60"),
        set(),
    ),
    (
        "GorillaCertificateEnds",
        metric_change("gorilla_tls_certificate_end_seconds", f"{FAULT_START_S + 3 * DAY_S}"),
        {"GorillaCertificateEndsSoon"},
    ),
    (
        "GorillaCertificateEndsSoon",
        metric_change("gorilla_tls_certificate_end_seconds", f"{FAULT_START_S + 20 * DAY_S}"),
        set(),
    ),
    ("GorillaBackgroundFails", metric_change("gorilla_background_failing", "1", "follower"), set()),
    ("GorillaCertificateRefused", metric_change("gorilla_tls_certificate_refused", "1"), set()),
    ("GorillaTokenEndsSoon", metric_change("gorilla_access_tokens_expiring", "1"), set()),
    ("GorillaOpenAccess", metric_change("gorilla_access_exposed", "1", "follower"), set()),
]


def test_every_alert_has_a_test_case():
    tried = {name for name, _, _ in FAULTS} | {"GorillaVersionsDiffer"}

    assert tried == {rule["alert"] for rule in rules()}


@pytest.mark.parametrize(("name", "changes", "beside"), FAULTS, ids=[name for name, _, _ in FAULTS])
def test_a_fault_fires_its_alert_and_no_other(tmp_path, recording, name, changes, beside):
    end = FAULT_MINUTE + 90
    series = with_faults(recording, changes, end)
    fired = {name, *beside}

    # All rules take seconds for each fault; `make ci` tries them all on the real faults below.
    assert_alerts_fired(
        tmp_path, series, end, fired, sized(write_rule_file(fired, tmp_path), RULES)
    )


def test_nodes_on_different_releases_for_a_day_fire_an_alert(tmp_path, recording):
    end = FAULT_MINUTE + DAY_S // 60 + 10
    later = Change('gorilla_node_info{node="n9",version="0.1.0"}', "1", "follower")
    series = with_faults(recording, [later], end)
    info = {key: values for key, values in series.items() if key.startswith("gorilla_node_info")}
    alone = write_rule_file(
        {"GorillaVersionsDiffer"}, tmp_path
    )  # all would take a minute for a day

    assert_alerts_fired(tmp_path, info, end - 20, set(), alone)
    assert_alerts_fired(tmp_path, info, end, {"GorillaVersionsDiffer"}, alone)


def in_kubernetes(namespace: str, values: dict[str, str]) -> dict[str, str]:
    """Return the series of a node, with the job that the page's ServiceMonitor gives it."""
    [monitor] = (b.code for b in blocks_of("operations/kubernetes", "yaml") if "Monitor" in b.code)
    [endpoint] = yaml.safe_load(monitor)["spec"]["endpoints"]
    labels = {"job": "gorilla-nodes", "__meta_kubernetes_namespace": namespace}
    for rule in endpoint.get("relabelings", ()):
        source = ";".join(labels[name] for name in rule["sourceLabels"])
        labels[rule["targetLabel"]] = rule["replacement"].replace("$1", source)
    own = f'{{job="{labels["job"]}",instance="{namespace}"}}'
    return {name + own: told for name, told in values.items()}


HEALTHY = dict.fromkeys(("up", "gorilla_raft_has_leader", "gorilla_raft_is_leader"), "1x30")
POSITIONS = ("gorilla_raft_commit_index", "gorilla_raft_applied_index")


@pytest.mark.parametrize(
    ("production", "fired"),
    [
        (HEALTHY | dict.fromkeys(POSITIONS, "9000+60x30"), set()),
        (HEALTHY | {"gorilla_raft_has_leader": "1x10 0x20"}, {"GorillaNoLeader"}),
        (dict.fromkeys(HEALTHY, "1x10 stale"), {"GorillaGone"}),
    ],
    ids=["healthy", "no leader", "no pods"],
)
def test_cluster_in_another_namespace_neither_masks_nor_triggers_alerts(
    tmp_path, production, fired
):
    staging = in_kubernetes("staging", HEALTHY | dict.fromkeys(POSITIONS, "5+1x30"))

    assert_alerts_fired(tmp_path, staging | in_kubernetes("production", production), 30, fired)


def test_alert_for_a_missing_cluster_fires_if_no_node_was_ever_scraped(tmp_path):
    assert_alerts_fired(tmp_path, {'up{job="other"}': "1x10"}, 10, {"GorillaGone"})


def test_key_alert_fires_for_a_node_that_reports_only_the_count(tmp_path):
    series = {'gorilla_idempotency_keys{job="gorilla"}': f"{IDEMPOTENCY_KEYS_MAX * 0.85}x1"}
    fired = {"GorillaKeysNearLimit"}

    assert_alerts_fired(tmp_path, series, 1, fired, write_rule_file(fired, tmp_path))


@pytest.mark.parametrize(
    ("identity", "named"), [("ci", "ci"), ("", "An identity (gorilla doctor names it)")]
)
def test_key_share_alert_names_the_identity_or_says_how_to_find_it(tmp_path, identity, named):
    alert, labels = "GorillaKeyShareNearLimit", {"job": "gorilla", "severity": "warning"}
    series = f'gorilla_idempotency_share_usage{{job="gorilla",identity="{identity}"}}'
    expected = {
        "exp_labels": labels | ({"identity": identity} if identity else {}),
        "exp_annotations": {
            "summary": f"{named} has used 85% of its share of the idempotency keys of gorilla.",
            "runbook_url": f"docs/operations/alerts.md#{alert.lower()}",
        },
    }
    test = {
        "input_series": [{"series": series, "values": "0.85"}],
        "alert_rule_test": [{"eval_time": "0m", "alertname": alert, "exp_alerts": [expected]}],
    }
    path = tmp_path / "promtool.yaml"
    path.write_text(yaml.safe_dump({"rule_files": [str(RULES)], "tests": [test]}))

    said = promtool("test", "rules", str(path))

    assert said.returncode == 0, said.stdout + said.stderr


JOB_ALERTS = {
    "GorillaJobFailed": "gorilla_jobs_failed",
    "GorillaJobsMissed": "gorilla_jobs_missed",
    "GorillaJobsOverrun": "gorilla_jobs_overrun",
    "GorillaJobOffSchedule": "gorilla_jobs_off_schedule",
    "GorillaJobClockWrong": "gorilla_jobs_future_run",
    "GorillaJobLostStandby": "gorilla_jobs_lost_standby",
}
FIRING = 'ALERTS{alertstate="firing"}'
FAILED_STATE = 'gorilla_jobs{job="gorilla",state="failed"}'
FAILED_CONCERN = 'gorilla_lock_concerns{job="gorilla",kind="failed"}'


def test_job_alerts_last_while_no_node_can_tell_and_end_with_the_problem(tmp_path):
    # An election, a restart of all nodes, and then a success that only one of them lives to see.
    unknown = "1x9 NaN NaN 1 stale _x10 NaN"
    series = {
        f'{metric}{{job="gorilla",instance="{node}"}}': f"{unknown} {end}"
        for metric in JOB_ALERTS.values()
        for node, end in (("n1", "1 1 1 1 1 0x9"), ("n2", "1 stale"))
    }
    minutes_firing = {f'{{alertname="{name}"}}': 24 for name in JOB_ALERTS}
    expected = {f"sum by (alertname) (count_over_time({FIRING}[33m30s]))": minutes_firing}

    evaluate(tmp_path, series, 39, expected, [write_rule_file(set(JOB_ALERTS), tmp_path)])


def test_a_missed_job_that_runs_and_fails_is_reported_without_a_gap(tmp_path):
    series = {
        'gorilla_jobs_missed{job="gorilla"}': "1x9 0x20",
        'gorilla_jobs_failed{job="gorilla"}': "0x9 1x20",
    }
    expected = {
        f"sum(count_over_time({FIRING}[29m30s]))": {"{}": 30},
        f"count by (alertname) ({FIRING})": {'{alertname="GorillaJobFailed"}': 1},
    }

    evaluate(tmp_path, series, 30, expected, [write_rule_file(set(JOB_ALERTS), tmp_path)])


@pytest.mark.parametrize(
    ("series", "fired"),
    [
        ({'gorilla_jobs_failed{job="gorilla"}': "0 1 1 1 0x9"}, set()),
        ({FAILED_STATE: "1x10", FAILED_CONCERN: "1x10"}, {"GorillaJobFailed"}),
        ({FAILED_CONCERN: "1x10"}, {"GorillaLocksNeedALook"}),
    ],
    ids=["a standby repairs it", "nodes of 0.4.0", "nodes of 0.3.0"],
)
def test_a_failed_run_fires_one_alert_if_it_lasts(tmp_path, series, fired):
    own = write_rule_file({*JOB_ALERTS, "GorillaLocksNeedALook"}, tmp_path)

    assert_alerts_fired(tmp_path, series, 10, fired, own)


def write_rule_file(alerts: set[str], directory: Path) -> Path:
    """Write a file with only these alerts."""
    own = [rule for rule in rules() if rule["alert"] in alerts]
    path = directory / "rules.yaml"
    path.write_text(yaml.safe_dump({"groups": [{"name": "alone", "rules": own}]}))
    return path


def with_faults(recording: Recording, changes: list[Change], end: int) -> dict[str, str]:
    """Return the series up to minute ``end``, changed from minute ``FAULT_MINUTE`` on."""
    series, before = recording.hours(end), recording.hours(FAULT_MINUTE)
    touched = dict(before)
    for change in changes:
        change.apply_to(touched, recording.nodes(), FAULT_MINUTE, end)
    changed = {key: values for key, values in touched.items() if before.get(key) != values}
    return series | changed


def extend_for_an_hour(seen: Scrape) -> dict[str, str]:
    """Return the series that result if this scrape stays unchanged for an hour."""
    return extrapolate([seen, seen], 1.0, 60)


def scrape_when_in_sync(nodes: Nodes) -> Scrape:
    """Scrape until all nodes report the same log index, and return that scrape."""
    looks: list[Scrape] = []

    def is_settled() -> bool:
        looks.append(scrape_nodes(nodes))
        return len({value for key, value in looks[-1].items() if "_index{" in key}) == 1

    until(is_settled, "the nodes show the same entry")
    return looks[-1]


def test_killing_members_one_by_one_fires_escalating_alerts(tmp_path, nodes):
    leader = nodes.leader()
    first, second = (name for name in nodes.names if name != leader)

    nodes.kill(first)
    missing = f'gorilla_raft_peers_connected{{instance="{leader}",job="gorilla"}}'
    until(lambda: scrape_nodes(nodes)[missing] == 1, "the leader misses one")
    assert_alerts_fired(
        tmp_path,
        extend_for_an_hour(scrape_when_in_sync(nodes)),
        60,
        {"GorillaMemberDown", "GorillaOneFailureLeft"},
    )

    nodes.kill(second)
    known = f'gorilla_raft_has_leader{{instance="{leader}",job="gorilla"}}'
    until(lambda: scrape_nodes(nodes)[known] == 0, "nobody leads")
    assert_alerts_fired(
        tmp_path, extend_for_an_hour(scrape_when_in_sync(nodes)), 60, {"GorillaNoLeader"}
    )

    nodes.kill(leader)
    assert_alerts_fired(tmp_path, extend_for_an_hour(scrape_nodes(nodes)), 60, {"GorillaDown"})


def test_a_database_that_is_down_fires_the_alerts_of_snapshots_and_history(tmp_path, nodes, server):
    acquire(nodes.url("n1"), "before")

    server.stop()
    try:
        acquire(nodes.url("n1"), "during")
        failing = ("gorilla_snapshot_failing", "gorilla_history_failing")
        until(
            lambda: all(is_alarm_raised(scrape_nodes(nodes), name) for name in failing),
            "both alarms",
        )
        seen = scrape_when_in_sync(nodes)
    finally:
        server.start()

    assert_alerts_fired(
        tmp_path, extend_for_an_hour(seen), 60, {"GorillaSnapshotsFail", "GorillaHistoryFails"}
    )


def test_a_job_that_stopped_running_fires_an_alert_also_while_paused_until_it_is_retired(
    tmp_path, nodes
):
    with Client(*map(nodes.url, nodes.names)) as client:
        long_ago = datetime(2020, 1, 1, tzinfo=UTC)
        with client.lock("backup", timeout=30, schedule="@daily", started_at=long_ago):
            pass
        until(
            lambda: is_alarm_raised(scrape_nodes(nodes), "gorilla_jobs_missed"),
            "a node reports the job",
        )
        client.jobs.pause("backup", "2h")
        until(
            lambda: is_pause_reported(nodes),
            "every node reports the pause",
        )
        assert_alerts_fired(
            tmp_path, extend_for_an_hour(scrape_when_in_sync(nodes)), 60, {"GorillaJobsMissed"}
        )

        client.jobs.retire("backup")
        until(
            lambda: not is_alarm_raised(scrape_nodes(nodes), "gorilla_jobs_missed"),
            "no node reports it",
        )
        assert_alerts_fired(tmp_path, extend_for_an_hour(scrape_when_in_sync(nodes)), 60, set())


def is_pause_reported(nodes) -> bool:
    """Read the metric directly: ``scrape_nodes`` returns only those that a rule or panel uses."""
    for name in nodes.names:
        with urllib.request.urlopen(f"{nodes.url(name)}/metrics", timeout=30) as response:
            if b"\ngorilla_jobs_paused 1" not in response.read():
                return False
    return True


def is_alarm_raised(seen: Scrape, name: str) -> bool:
    return any(value == 1 for key, value in seen.items() if key.startswith(name))
