# Prometheus alert rules. Each has an entry in docs/operations/runbook.md.
# Cluster-wide rules assume one job, or one namespace, per cluster.
groups:
  - name: oncegate
    rules:
      - alert: OncegateIndeterminateRecords
        expr: |
          sum by (namespace, job) (oncegate_indeterminate_records) > 0
          unless sum by (namespace, job) (oncegate_unfinished_requests{actor=~"operator|client"}) == 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} requests have an unknown outcome"

      # The age of unfinished requests leaves out keys that expire by themselves.
      - alert: OncegateIndeterminateRecordsOld
        expr: |
          max by (namespace, job) (oncegate_indeterminate_oldest_age_seconds) > 1800
          unless max by (namespace, job) (oncegate_unfinished_oldest_age_seconds) <= 1800
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "A record has been indeterminate for over 30 minutes"

      - alert: OncegateOperatorNeeded
        expr: sum by (namespace, job, operation) (oncegate_unfinished_requests{actor="operator"}) > 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: '{{ $value }} requests of {{ or $labels.operation "unlisted routes" }} wait for an operator'

      - alert: OncegateRequestUnfinished
        expr: max by (namespace, job, operation) (oncegate_unfinished_oldest_age_seconds{actor!="operator"}) > 1800
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: 'A request of {{ or $labels.operation "unlisted routes" }} has not finished in 30 minutes'

      # More than one failure for every ten executions.
      - alert: OncegateApiFailing
        expr: |
          sum by (namespace, job, operation) (
            rate(oncegate_operation_problems_total{code=~"upstream-unreachable|outcome-unknown"}[2m])
            or rate(oncegate_journal_responses_total{marker="incomplete"}[2m])
            or rate(oncegate_stored_server_errors_total[2m])
          )
          > 0.1 * sum by (namespace, job, operation) (rate(oncegate_operation_requests_total{outcome="executed"}[2m]))
        for: 3m
        labels: { severity: warning }
        annotations:
          summary: 'The API keeps failing for {{ or $labels.operation "unlisted routes" }}'

      - alert: OncegateKeysRefused
        expr: sum by (namespace, job, service) (rate(oncegate_gateway_upstream_refused_keys_total[1m])) > 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: 'New keys are refused because {{ or $labels.service "the API" }} keeps failing'

      - alert: OncegateJournalMissing
        expr: sum by (namespace, job, operation) (increase(oncegate_journal_responses_total{marker="missing"}[15m])) > 0
        labels: { severity: critical }
        annotations:
          summary: "The handler of {{ $labels.operation }} succeeded without its journal"

      - alert: OncegateJournalRefused
        expr: sum by (namespace, job, operation) (increase(oncegate_journal_responses_total{marker="refused"}[5m])) > 0
        labels: { severity: warning }
        annotations:
          summary: "A replica lacks the journal that {{ $labels.operation }} requires"

      - alert: OncegateStoredRequestsWaiting
        expr: max by (namespace, job, operation) (max_over_time(oncegate_stored_request_oldest_seconds[5m])) > 600
        labels: { severity: warning }
        annotations:
          summary: "A stored request of {{ $labels.operation }} has not finished in 10 minutes"

      - alert: OncegateStoredServerErrors
        expr: sum by (namespace, job, operation) (increase(oncegate_stored_server_errors_total[15m])) > 0
        labels: { severity: warning }
        annotations:
          summary: 'Retries of {{ or $labels.operation "unlisted routes" }} replay a stored server error'

      - alert: OncegateProcessDown
        expr: up == 0 and on (job, instance) last_over_time(oncegate_build_info[1d])
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot be scraped"

      - alert: OncegateQuorumLost
        expr: oncegate_shards_without_quorum > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} reaches no quorum for some shards"

      - alert: OncegateUnderReplicated
        expr: min by (namespace, job) (oncegate_shards_under_replicated) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} shards are under-replicated"

      - alert: OncegateOverloaded
        expr: |
          rate(oncegate_overload_total[2m]) > 0
          unless on (job, instance) oncegate_shards_without_quorum > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is at its {{ $labels.resource }} limit"

      - alert: OncegateRequestsUnavailable
        expr: |
          (
            rate(oncegate_problems_total{code="shard-unavailable"}[2m])
            - ignoring (cause) rate(oncegate_problem_causes_total{code="shard-unavailable",cause="auth-endpoint"}[2m])
            or rate(oncegate_problems_total{code="shard-unavailable"}[2m])
          ) > 0.1
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} rejects requests with 503"

      - alert: OncegateAuthEndpointFailing
        expr: rate(oncegate_problem_causes_total{code="shard-unavailable",cause="auth-endpoint"}[2m]) > 0.1
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} rejects requests because your auth endpoint fails"

      - alert: OncegateNotReady
        expr: oncegate_ready == 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is not ready"

      - alert: OncegatePeerDisconnected
        expr: oncegate_peers{state="disconnected"} > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot reach a node"

      # A link that keeps failing alternates between states, and never becomes healthy.
      - alert: OncegateLinkTroubled
        expr: max by (namespace, job, from, to) (oncegate_links_troubled) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "A link between {{ $labels.from }} and {{ $labels.to }} is broken, slow, lossy or keeps failing"

      - alert: OncegatePeerRejected
        expr: rate(oncegate_transport_refused_total[2m]) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Peer handshakes fail on {{ $labels.instance }}"

      - alert: OncegateReplicationLag
        expr: oncegate_replication_lag_entries > 10000
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Node {{ $labels.peer }} is behind its leaders"

      - alert: OncegateSlowFsync
        expr: histogram_quantile(0.99, rate(oncegate_wal_fsync_seconds_bucket[5m])) > 0.1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "p99 fsync latency exceeds 100 ms on {{ $labels.instance }}"

      - alert: OncegateCompactionBehind
        expr: oncegate_store_level0_runs > 32
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Compaction is behind on {{ $labels.instance }}"

      - alert: OncegateTooFewShards
        expr: max by (job) (oncegate_shard_shortfall) > 0
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }} has outgrown its shards"

      - alert: OncegateDiskLow
        expr: |
          oncegate_disk_free_bytes < 2 * oncegate_disk_reserve_bytes
          or predict_linear(oncegate_disk_free_bytes[1h], 4 * 3600) < oncegate_disk_reserve_bytes
          and oncegate_disk_free_bytes offset 1h
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The disk of {{ $labels.instance }} is filling up"

      - alert: OncegateDiskFull
        expr: oncegate_disk_free_bytes < oncegate_disk_reserve_bytes
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has no space for new claims"

      - alert: OncegateBackupBehind
        expr: max by (namespace, job) (oncegate_backup_lag_seconds) > 60
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The continuous backup is over a minute behind"

      - alert: OncegateQuarantine
        expr: max by (namespace, job) (oncegate_quarantine_blocked_operations) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "New keys do not execute after a restore"

      - alert: OncegateQuarantineDeadline
        expr: min by (namespace, job) (oncegate_quarantine_deadline_seconds > 0) < 4 * 3600
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "The quarantine will block new keys within four hours"

      - alert: OncegateRolledBack
        expr: oncegate_replicas_rolled_back > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} started from an old data directory"

      - alert: OncegateDiverged
        expr: oncegate_replicas_diverged > 0
        labels: { severity: critical }
        annotations:
          summary: "Replicas on {{ $labels.instance }} disagree with their peers"

      - alert: OncegateReplicaRebuilt
        expr: increase(oncegate_replicas_rebuilt_total[1h]) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} had damaged records"

      - alert: OncegateClockSkew
        expr: abs(oncegate_clock_offset_seconds) > 0.1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The clock of {{ $labels.instance }} is over 100 ms off"

      - alert: OncegateClockStep
        expr: max by (job) (abs(oncegate_clock_step_seconds)) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "The wall clocks of {{ $labels.job }} differ from cluster time"

      - alert: OncegateClockJumped
        expr: increase(oncegate_clock_jumps_total[10m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "The clock of {{ $labels.instance }} has jumped"

      - alert: OncegatePolicyDegraded
        expr: oncegate_policy_degraded == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} cannot read part of the policy"

      - alert: OncegatePolicyMismatch
        expr: rate(oncegate_problems_total{code="config-mismatch"}[2m]) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} uses an outdated policy"

      - alert: OncegateExecutionNearTimeout
        expr: |
          oncegate_gateway_execution_max_seconds < 1.5 * oncegate_gateway_execution_p99_seconds
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Operation {{ $labels.operation }} runs close to max_execution"

      - alert: OncegateLeaseTooShort
        expr: oncegate_claims_lease_seconds < 2 * oncegate_claims_held_p99_seconds
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Workers of {{ $labels.operation }} run close to their lease"

      - alert: OncegateWebhookFailing
        expr: rate(oncegate_webhook_deliveries_total{result="failed"}[5m]) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot deliver its webhook"

      - alert: OncegateDecryptionFailing
        expr: increase(oncegate_decryption_failures_total[5m]) > 0
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} cannot decrypt stored data"

      - alert: OncegateReconcilerFailing
        expr: increase(oncegate_reconciler_lookups_total{result="error"}[15m]) > 0
        for: 20m
        labels: { severity: warning }
        annotations:
          summary: "Reconciler look-ups fail on {{ $labels.instance }}"

      - alert: OncegatePanic
        expr: increase(oncegate_panics_total[30m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "A request handler panicked on {{ $labels.instance }}"

      - alert: OncegateCertificateExpiring
        expr: oncegate_certificate_expiry_timestamp_seconds - time() < 21 * 86400
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.file }} on {{ $labels.instance }} expires within three weeks"

      - alert: OncegateCertificateExpiryImminent
        expr: oncegate_certificate_expiry_timestamp_seconds - time() < 2 * 86400
        for: 10m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.file }} on {{ $labels.instance }} expires within two days, or has expired"
