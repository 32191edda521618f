# Alerts for a cluster; docs/operations/alerts.md says how to install them and what to do about each.
#
# critical: somebody should look now. warning: somebody should look today.
#
# runbook_url is a path in Gorilla's source tree. To make it a link, put the address of your copy
# before it: sed -i 's,runbook_url: ,&https://git.example/gorilla/blob/main/,' alerts.yaml
groups:
  - name: gorilla-cluster
    rules:
      - alert: GorillaDown
        expr: sum by (job) (up{job=~"gorilla.*"}) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "No node of {{ $labels.job }} responds."
          runbook_url: docs/operations/alerts.md#gorilladown

      # A target that service discovery no longer lists has no `up`, not even 0.
      - alert: GorillaGone
        expr: |
          (count by (job) (last_over_time(up{job=~"gorilla.*"}[1d])) unless on (job) up{job=~"gorilla.*"})
          or on () absent(up{job=~"gorilla.*"})
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: 'Prometheus finds no node of {{ or $labels.job "any cluster" }}.'
          runbook_url: docs/operations/alerts.md#gorillagone

      - alert: GorillaClustersShareJob
        expr: sum by (job) (gorilla_raft_is_leader * gorilla_raft_has_leader) > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} has {{ $value }} leaders: the other alerts can't tell its clusters apart."
          runbook_url: docs/operations/alerts.md#gorillaclusterssharejob

      - alert: GorillaNoLeader
        expr: max by (job) (gorilla_raft_has_leader) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }} has no leader: nobody can get a lock."
          runbook_url: docs/operations/alerts.md#gorillanoleader

      - alert: GorillaHoldOff
        expr: max by (job) (gorilla_hold_off_remaining_seconds * gorilla_raft_is_leader) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }} was restored: nobody can get a lock for another {{ $value | humanizeDuration }}."
          runbook_url: docs/operations/alerts.md#gorillaholdoff

      - alert: GorillaOneFailureLeft
        expr: |
          (gorilla_raft_is_leader * gorilla_raft_has_leader == 1)
          and (gorilla_raft_peers_connected + 1 <= floor(gorilla_raft_members / 2) + 1)
          and (gorilla_raft_members > 2)
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "If one more member of {{ $labels.job }} fails, nobody can get a lock."
          runbook_url: docs/operations/alerts.md#gorillaonefailureleft

      - alert: GorillaMemberDown
        expr: |
          (gorilla_raft_is_leader * gorilla_raft_has_leader == 1)
          and (gorilla_raft_peers_connected < gorilla_raft_members - 1)
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "The leader of {{ $labels.job }}, {{ $labels.instance }}, can't reach every member."
          runbook_url: docs/operations/alerts.md#gorillamemberdown

      - alert: GorillaNotScraped
        expr: |
          (up{job=~"gorilla.*"} == 0)
          and on (job) (
            (gorilla_raft_is_leader == 1)
            and (gorilla_raft_peers_connected == gorilla_raft_members - 1)
          )
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is a working member, but Prometheus can't read its metrics."
          runbook_url: docs/operations/alerts.md#gorillanotscraped

      - alert: GorillaMemberBehind
        expr: |
          gorilla_raft_applied_index
          < on (job) group_left () max by (job) (gorilla_raft_commit_index offset 2m)
          or max_over_time(gorilla_raft_is_lagging[1m]) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is far behind the cluster."
          runbook_url: docs/operations/alerts.md#gorillamemberbehind

      - alert: GorillaLeaderChanges
        expr: |
          max by (job) (gorilla_raft_term)
          - max by (job) (gorilla_raft_term offset 15m) > 4
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} had {{ $value }} elections within 15 minutes."
          runbook_url: docs/operations/alerts.md#gorillaleaderchanges

      - alert: GorillaVersionsDiffer
        expr: count by (job) (count by (job, version) (gorilla_node_info)) > 1
        for: 1d
        labels: {severity: warning}
        annotations:
          summary: "The nodes of {{ $labels.job }} have run different releases for a day."
          runbook_url: docs/operations/alerts.md#gorillaversionsdiffer
  - name: gorilla-requests
    rules:
      - alert: GorillaRequestsFail
        expr: |
          sum by (job) (rate(gorilla_http_requests_total{route=~"/api/.*", status=~"5.."}[5m]))
          / sum by (job) (rate(gorilla_http_requests_total{route=~"/api/.*"}[5m])) > 0.05
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }} fails to serve {{ $value | humanizePercentage }} of its requests."
          runbook_url: docs/operations/alerts.md#gorillarequestsfail

      # GorillaJobFailed reports failed runs, except on nodes before 0.4.0, which know no jobs.
      - alert: GorillaLocksNeedALook
        expr: |
          max by (job, kind) (
            gorilla_lock_concerns{kind!="failed"}
            or (gorilla_lock_concerns unless on (job) gorilla_jobs{state="failed"})
          ) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Locks of {{ $labels.job }} need attention: {{ $value }} {{ $labels.kind }}."
          runbook_url: docs/operations/alerts.md#gorillalocksneedalook

      # The alerts on jobs use the last known count. A node that can't tell reports NaN, which max
      # ignores and ">= 0" drops, so an election or a restart resolves none of them.
      # Nor does a pause: a paused job keeps its problems, and its skipped due times are not missed.
      - alert: GorillaJobFailed
        # Nodes of 0.4.0 report only the state.
        expr: |
          last_over_time(
            (max by (job) (gorilla_jobs_failed or gorilla_jobs{state="failed"}) >= 0)[1d:1m]
          ) > 0
        for: 5m  # time for a standby to repeat the run
        labels: {severity: warning}
        annotations:
          summary: "Jobs of {{ $labels.job }} that have failed, and not succeeded since: {{ $value }}."
          runbook_url: docs/operations/alerts.md#gorillajobfailed

      # If a missed job runs and fails, this alert lasts until the one above fires.
      - alert: GorillaJobsMissed
        expr: |
          last_over_time((max by (job) (gorilla_jobs_missed) >= 0)[1d:1m]) > 0
          or max by (job) (
            ALERTS{alertname="GorillaJobsMissed", alertstate="firing"}
            and on (job) ALERTS{alertname="GorillaJobFailed", alertstate="pending"}
          )
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Scheduled jobs of {{ $labels.job }} that did not run: {{ $value }}."
          runbook_url: docs/operations/alerts.md#gorillajobsmissed

      - alert: GorillaJobsOverrun
        expr: last_over_time((max by (job) (gorilla_jobs_overrun) >= 0)[1d:1m]) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Jobs of {{ $labels.job }} with a run past the next due time, which hangs, is too slow or has lost its machine: {{ $value }}."
          runbook_url: docs/operations/alerts.md#gorillajobsoverrun

      - alert: GorillaJobOffSchedule
        expr: last_over_time((max by (job) (gorilla_jobs_off_schedule) >= 0)[1d:1m]) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Jobs of {{ $labels.job }} that are started at other times than they are due: {{ $value }}."
          runbook_url: docs/operations/alerts.md#gorillajoboffschedule

      - alert: GorillaJobClockWrong
        expr: last_over_time((max by (job) (gorilla_jobs_future_run) >= 0)[1d:1m]) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Jobs of {{ $labels.job }} with a run that was made before its due time: {{ $value }}."
          runbook_url: docs/operations/alerts.md#gorillajobclockwrong

      - alert: GorillaJobLostStandby
        expr: last_over_time((max by (job) (gorilla_jobs_lost_standby) >= 0)[1d:1m]) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Jobs of {{ $labels.job }} that one of their machines no longer starts: {{ $value }}."
          runbook_url: docs/operations/alerts.md#gorillajobloststandby

      - alert: GorillaWaitsGrow
        expr: |
          max by (job) (gorilla_waiters) > 100
          and max by (job) (gorilla_waiters)
            > 2 * max by (job) (max_over_time(gorilla_waiters[1h] offset 1h))
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} requests wait for locks of {{ $labels.job }}, more than twice as many as an hour ago."
          runbook_url: docs/operations/alerts.md#gorillawaitsgrow

      - alert: GorillaLimitNear
        expr: |
          max by (job, limit) (
            label_replace(gorilla_locks_held / 2000000, "limit", "locks", "", "")
            or label_replace(gorilla_waiters / 200000, "limit", "waiters", "", "")
            or label_replace(gorilla_sessions / 200000, "limit", "sessions", "", "")
            or label_replace(gorilla_running_gaps / 1000000, "limit", "gaps", "", "")
            or label_replace(gorilla_lock_delays / 1000000, "limit", "lock_delays", "", "")
            or label_replace(gorilla_checkpoints / 100000, "limit", "checkpoints", "", "")
            or label_replace(gorilla_checkpoint_bytes / 67108864, "limit", "checkpoints_bytes", "", "")
            or label_replace(gorilla_labelled_locks / 20000, "limit", "labelled_locks", "", "")
          ) > 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} has used {{ $value | humanizePercentage }} of its limit for {{ $labels.limit }}."
          runbook_url: docs/operations/alerts.md#gorillalimitnear

      # These two fire without a delay: keys last eleven minutes, so the last fifth fills within three.
      - alert: GorillaKeysNearLimit
        # Nodes before 0.5.0 report only the count.
        expr: max by (job) (gorilla_idempotency_table_usage or gorilla_idempotency_keys / 500000) > 0.8
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} has used {{ $value | humanizePercentage }} of its table of idempotency keys."
          runbook_url: docs/operations/alerts.md#gorillakeysnearlimit

      - alert: GorillaKeyShareNearLimit
        expr: max by (job, identity) (gorilla_idempotency_share_usage) > 0.8
        labels: {severity: warning}
        annotations:
          summary: '{{ or $labels.identity "An identity (gorilla doctor names it)" }} has used {{ $value | humanizePercentage }} of its share of the idempotency keys of {{ $labels.job }}.'
          runbook_url: docs/operations/alerts.md#gorillakeysharenearlimit

      - alert: GorillaFilesNearLimit
        expr: process_open_fds{job=~"gorilla.*"} / process_max_fds > 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has opened {{ $value | humanizePercentage }} of the files and connections that it may open."
          runbook_url: docs/operations/alerts.md#gorillafilesnearlimit
  - name: gorilla-database
    rules:
      - alert: GorillaSnapshotsFail
        expr: max by (job) (gorilla_snapshot_failing) == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} can't store snapshots. Locks keep working."
          runbook_url: docs/operations/alerts.md#gorillasnapshotsfail

      - alert: GorillaSnapshotOld
        expr: |
          (gorilla_snapshot_age_seconds > 86400)
          and (gorilla_raft_is_leader == 1)
          and (gorilla_event_number > gorilla_event_number offset 1h)
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "The newest snapshot of {{ $labels.job }} is {{ $value | humanizeDuration }} old, and locks have changed since."
          runbook_url: docs/operations/alerts.md#gorillasnapshotold

      - alert: GorillaHistoryFails
        expr: max by (job) (gorilla_history_failing) == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} can't write its history. Locks keep working."
          runbook_url: docs/operations/alerts.md#gorillahistoryfails

      - alert: GorillaHistoryBehind
        expr: min by (job) (gorilla_history_behind) > 8192
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The history of {{ $labels.job }} lacks {{ $value }} events."
          runbook_url: docs/operations/alerts.md#gorillahistorybehind

      - alert: GorillaHistoryGap
        expr: sum by (job) (increase(gorilla_history_gaps_total[1h])) > 0
        labels: {severity: warning}
        annotations:
          summary: "Events are missing from the history of {{ $labels.job }} for good."
          runbook_url: docs/operations/alerts.md#gorillahistorygap

      - alert: GorillaAuditLost
        expr: sum by (job) (increase(gorilla_audit_records_lost_total[1h])) > 0
        labels: {severity: warning}
        annotations:
          summary: "Records of the audit trail of {{ $labels.job }} are only in the logs."
          runbook_url: docs/operations/alerts.md#gorillaauditlost
  - name: gorilla-machines
    rules:
      - alert: GorillaDiskFull
        expr: gorilla_data_free_bytes < 256 * 1024 * 1024
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has {{ $value | humanize1024 }}B left for its data. Without any, it stops."
          runbook_url: docs/operations/alerts.md#gorilladiskfull

      - alert: GorillaDiskFills
        expr: gorilla_data_free_bytes < 1024 * 1024 * 1024
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has {{ $value | humanize1024 }}B left for its data."
          runbook_url: docs/operations/alerts.md#gorilladiskfills

      - alert: GorillaDiskSlow
        expr: |
          rate(gorilla_journal_sync_seconds_sum[5m])
          / rate(gorilla_journal_sync_seconds_count[5m]) > 0.05
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.instance }} takes {{ $value | humanizeDuration }} to make a write durable."
          runbook_url: docs/operations/alerts.md#gorilladiskslow

      - alert: GorillaDiskLostData
        expr: gorilla_disk_losses > 0
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.instance }} has lost data that it had confirmed."
          runbook_url: docs/operations/alerts.md#gorilladisklostdata

      - alert: GorillaClockRate
        expr: abs(deriv(gorilla_clock_steady_seconds[30m]) - 1) > 0.001
        for: 30m
        labels: {severity: critical}
        annotations:
          summary: "The clock of {{ $labels.instance }} is too fast or too slow: a lease may end while its holder relies on it."
          runbook_url: docs/operations/alerts.md#gorillaclockrate

      - alert: GorillaClockWrong
        expr: abs(gorilla_clock_wall_seconds - timestamp(gorilla_clock_wall_seconds)) > 5
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The time of day of {{ $labels.instance }} is {{ $value | humanizeDuration }} off."
          runbook_url: docs/operations/alerts.md#gorillaclockwrong

      - alert: GorillaBackgroundFails
        expr: gorilla_background_failing > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Background work of {{ $labels.instance }} fails with an unexpected error."
          runbook_url: docs/operations/alerts.md#gorillabackgroundfails
  - name: gorilla-security
    rules:
      - alert: GorillaCertificateEnds
        expr: gorilla_tls_certificate_end_seconds - time() < 7 * 86400
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "The certificate of {{ $labels.instance }} ends in {{ $value | humanizeDuration }}."
          runbook_url: docs/operations/alerts.md#gorillacertificateends

      - alert: GorillaCertificateEndsSoon
        expr: gorilla_tls_certificate_end_seconds - time() < 30 * 86400
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "The certificate of {{ $labels.instance }} ends in {{ $value | humanizeDuration }}."
          runbook_url: docs/operations/alerts.md#gorillacertificateendssoon

      - alert: GorillaCertificateRefused
        expr: gorilla_tls_certificate_refused == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} can't use its new certificate files and keeps the old certificate."
          runbook_url: docs/operations/alerts.md#gorillacertificaterefused

      - alert: GorillaTokenEndsSoon
        expr: max by (job) (gorilla_access_tokens_expiring) > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "Access tokens of {{ $labels.job }} that expire soon: {{ $value }}."
          runbook_url: docs/operations/alerts.md#gorillatokenendssoon

      - alert: GorillaOpenAccess
        expr: gorilla_access_exposed == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Whoever can reach {{ $labels.instance }} may take every lock away."
          runbook_url: docs/operations/alerts.md#gorillaopenaccess
