# Prometheus alert rules. Each links to its runbook entry; the monitoring guide shows how to
# point those links at your copy of the manual.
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
          runbook_url: docs/operations/runbook.md#oncegateindeterminaterecords

      # The age of unfinished requests leaves out keys that expire by themselves.
      - alert: OncegateIndeterminateRecordsOld
        expr: |
          max by (namespace, job) (oncegate_indeterminate_oldest_age_seconds) > 1800
          unless max by (namespace, job) (oncegate_unfinished_oldest_age_seconds) <= 1800
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "A record has been indeterminate for over 30 minutes"
          runbook_url: docs/operations/runbook.md#oncegateindeterminaterecordsold

      - alert: OncegateOperatorNeeded
        expr: sum by (namespace, job, operation) (oncegate_unfinished_requests{actor="operator"}) > 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: '{{ $value }} requests of {{ or $labels.operation "unlisted routes" }} wait for an operator'
          runbook_url: docs/operations/runbook.md#oncegateoperatorneeded

      - alert: OncegateRequestUnfinished
        expr: max by (namespace, job, operation) (oncegate_unfinished_oldest_age_seconds{actor!="operator"}) > 1800
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: 'A request of {{ or $labels.operation "unlisted routes" }} has not finished in 30 minutes'
          runbook_url: docs/operations/runbook.md#oncegaterequestunfinished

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
          runbook_url: docs/operations/runbook.md#oncegateapifailing

      # The minimum keeps one client's few retries from paging anyone in a quiet hour.
      - alert: OncegateMoneyFailing
        expr: |
          sum by (namespace, job, operation) (increase(oncegate_money_requests_total{result="failed"}[3m]))
          > sum by (namespace, job, operation) (increase(oncegate_money_requests_total{result!="failed"}[3m]))
          and sum by (namespace, job, operation) (increase(oncegate_money_requests_total{result="failed"}[15m])) >= 5
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: 'Most requests of {{ or $labels.operation "unlisted routes" }} fail'
          runbook_url: docs/operations/runbook.md#oncegatemoneyfailing

      # A node that is cut off sees its own failures, and none of the others' successes.
      - alert: OncegateMoneyStopped
        expr: avg by (namespace, job, operation) (oncegate_money_stopped) > 0.5
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: 'No request of {{ or $labels.operation "unlisted routes" }} succeeds any more'
          runbook_url: docs/operations/runbook.md#oncegatemoneystopped

      # Only operations with `money` have the second metric.
      - alert: OncegateMoneyUnprotected
        expr: |
          sum by (namespace, job, operation) (increase(oncegate_unprotected_requests_total[15m])) > 0
          and on (namespace, job, operation) oncegate_money_requests_total
        labels: { severity: warning }
        annotations:
          summary: 'Requests of {{ or $labels.operation "unlisted routes" }} move money without a key'
          runbook_url: docs/operations/runbook.md#oncegatemoneyunprotected

      - alert: OncegateKeysRefused
        expr: sum by (namespace, job, service) (rate(oncegate_gateway_upstream_refused_keys_total[1m])) > 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: 'New keys are refused because {{ or $labels.service "the API" }} keeps failing'
          runbook_url: docs/operations/runbook.md#oncegatekeysrefused

      # A gateway without requests or health checks does not notice that the API is back.
      - alert: OncegateUpstreamLost
        expr: |
          max by (namespace, job, instance, service) (oncegate_gateway_upstream_available{role="ordinary"}) == 0
          unless min by (namespace, job, instance, service) (
            timestamp(oncegate_gateway_upstream_seen_down_timestamp_seconds) - oncegate_gateway_upstream_seen_down_timestamp_seconds
          ) > 30
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: '{{ $labels.instance }} has lost {{ or $labels.service "the API" }}'
          runbook_url: docs/operations/runbook.md#oncegateupstreamlost

      - alert: OncegateJournalMissing
        expr: sum by (namespace, job, operation) (increase(oncegate_journal_responses_total{marker="missing"}[15m])) > 0
        labels: { severity: critical }
        annotations:
          summary: "The handler of {{ $labels.operation }} succeeded without its journal"
          runbook_url: docs/operations/runbook.md#oncegatejournalmissing

      - alert: OncegateJournalRefused
        expr: sum by (namespace, job, operation) (increase(oncegate_journal_responses_total{marker="refused"}[5m])) > 0
        labels: { severity: warning }
        annotations:
          summary: "A replica lacks the journal that {{ $labels.operation }} requires"
          runbook_url: docs/operations/runbook.md#oncegatejournalrefused

      - alert: OncegateStoredRequestsWaiting
        expr: max by (namespace, job, operation) (max_over_time(oncegate_stored_request_oldest_seconds[5m])) > 600
        labels: { severity: warning }
        annotations:
          summary: "A stored request of {{ $labels.operation }} has not finished in 10 minutes"
          runbook_url: docs/operations/runbook.md#oncegatestoredrequestswaiting

      - alert: OncegateStoredServerErrors
        expr: sum by (namespace, job, operation) (increase(oncegate_stored_server_errors_total[15m])) > 0
        labels: { severity: warning }
        annotations:
          summary: 'Retries of {{ or $labels.operation "unlisted routes" }} replay a stored server error'
          runbook_url: docs/operations/runbook.md#oncegatestoredservererrors

      - alert: OncegateProcessDown
        expr: up == 0 and on (job, instance) last_over_time(oncegate_build_info[1d])
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot be scraped"
          runbook_url: docs/operations/runbook.md#oncegateprocessdown

      - alert: OncegateQuorumLost
        expr: oncegate_shards_without_quorum > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} reaches no quorum for some shards"
          runbook_url: docs/operations/runbook.md#oncegatequorumlost

      - alert: OncegateUnderReplicated
        expr: min by (namespace, job) (oncegate_shards_under_replicated) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} shards are under-replicated"
          runbook_url: docs/operations/runbook.md#oncegateunderreplicated

      - alert: OncegateOverloaded
        expr: |
          rate(oncegate_overload_total[2m]) > 0
          unless on (job, instance) oncegate_shards_without_quorum > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is at its {{ $labels.resource }} limit"
          runbook_url: docs/operations/runbook.md#oncegateoverloaded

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
          runbook_url: docs/operations/runbook.md#oncegaterequestsunavailable

      - alert: OncegateAuthEndpointFailing
        expr: rate(oncegate_problem_causes_total{code="shard-unavailable",cause="auth-endpoint"}[2m]) > 0.1
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} rejects requests because your auth endpoint fails"
          runbook_url: docs/operations/runbook.md#oncegateauthendpointfailing

      - alert: OncegateNotReady
        expr: oncegate_ready == 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is not ready"
          runbook_url: docs/operations/runbook.md#oncegatenotready

      - alert: OncegatePeerDisconnected
        expr: oncegate_peers{state="disconnected"} > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot reach a node"
          runbook_url: docs/operations/runbook.md#oncegatepeerdisconnected

      # A link that keeps failing alternates between states, and never becomes healthy.
      - alert: OncegateLinkTroubled
        expr: max by (namespace, job, from, to) (oncegate_links_troubled) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "A link between {{ $labels.from }} and {{ $labels.to }} is broken, slow, lossy or keeps failing"
          runbook_url: docs/operations/runbook.md#oncegatelinktroubled

      - alert: OncegatePeerRejected
        expr: rate(oncegate_transport_refused_total[2m]) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Peer handshakes fail on {{ $labels.instance }}"
          runbook_url: docs/operations/runbook.md#oncegatepeerrejected

      - alert: OncegateReplicationLag
        expr: oncegate_replication_lag_entries > 10000
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Node {{ $labels.peer }} is behind its leaders"
          runbook_url: docs/operations/runbook.md#oncegatereplicationlag

      - alert: OncegateSlowFsync
        expr: histogram_quantile(0.99, rate(oncegate_wal_fsync_seconds_bucket[5m])) > 0.1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "p99 fsync latency exceeds 100 ms on {{ $labels.instance }}"
          runbook_url: docs/operations/runbook.md#oncegateslowfsync

      - alert: OncegateCompactionBehind
        expr: oncegate_store_level0_runs > 32
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Compaction is behind on {{ $labels.instance }}"
          runbook_url: docs/operations/runbook.md#oncegatecompactionbehind

      - alert: OncegateTooFewShards
        expr: max by (job) (oncegate_shard_shortfall) > 0
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }} has outgrown its shards"
          runbook_url: docs/operations/runbook.md#oncegatetoofewshards

      - alert: OncegateDiskLow
        expr: |
          oncegate_disk_free_bytes < 2 * oncegate_disk_reserve_bytes
          or predict_linear(oncegate_disk_free_bytes[1h], 4 * 3600) < oncegate_disk_reserve_bytes
          and oncegate_disk_free_bytes offset 1h
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The disk of {{ $labels.instance }} is filling up"
          runbook_url: docs/operations/runbook.md#oncegatedisklow

      - alert: OncegateDiskFull
        expr: oncegate_disk_free_bytes < oncegate_disk_reserve_bytes
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has no space for new claims"
          runbook_url: docs/operations/runbook.md#oncegatediskfull

      - alert: OncegateQuotaFilling
        expr: |
          max by (namespace, job, tenant) (
            oncegate_quota_usage_ratio >= 0.8
            or predict_linear(oncegate_quota_usage_ratio[1h], 4 * 3600) >= 1
            and oncegate_quota_usage_ratio offset 1h > 0
          )
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: 'The quota of {{ or $labels.tenant "a tenant" }} is filling up'
          runbook_url: docs/operations/runbook.md#oncegatequotafilling

      - alert: OncegateQuotaReached
        expr: sum by (namespace, job, cause) (rate(oncegate_storage_refusals_total{cause!="disk_full"}[5m])) > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "A quota refuses new keys"
          runbook_url: docs/operations/runbook.md#oncegatequotareached

      - alert: OncegateBackupBehind
        expr: max by (namespace, job) (oncegate_backup_lag_seconds) > 60
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The continuous backup is over a minute behind"
          runbook_url: docs/operations/runbook.md#oncegatebackupbehind

      - alert: OncegateBackupStopped
        expr: max by (namespace, job) (oncegate_backup_stopped) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "The continuous backup has stopped, and needs a new location"
          runbook_url: docs/operations/runbook.md#oncegatebackupstopped

      - alert: OncegateBackupUnencrypted
        expr: max by (namespace, job) (oncegate_backup_unencrypted) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "The continuous backup holds responses in clear"
          runbook_url: docs/operations/runbook.md#oncegatebackupunencrypted

      - alert: OncegateQuarantine
        expr: max by (namespace, job) (oncegate_quarantine_blocked_operations) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "New keys do not execute after a restore"
          runbook_url: docs/operations/runbook.md#oncegatequarantine

      - alert: OncegateQuarantineDeadline
        expr: min by (namespace, job) (oncegate_quarantine_deadline_seconds > 0) < 4 * 3600
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "The quarantine will block new keys within four hours"
          runbook_url: docs/operations/runbook.md#oncegatequarantinedeadline

      - alert: OncegateRolledBack
        expr: oncegate_replicas_rolled_back > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} started from an old data directory"
          runbook_url: docs/operations/runbook.md#oncegaterolledback

      - alert: OncegateDiverged
        expr: oncegate_replicas_diverged > 0
        labels: { severity: critical }
        annotations:
          summary: "Replicas on {{ $labels.instance }} disagree with their peers"
          runbook_url: docs/operations/runbook.md#oncegatediverged

      - alert: OncegateUnverifiedCopy
        expr: oncegate_unverified_copies > 0
        labels: { severity: critical }
        annotations:
          summary: "A copy of node {{ $labels.peer }} may have served keys that you must import"
          runbook_url: docs/operations/runbook.md#oncegateunverifiedcopy

      - alert: OncegateReplicaRebuilt
        expr: increase(oncegate_replicas_rebuilt_total[1h]) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} had damaged records"
          runbook_url: docs/operations/runbook.md#oncegatereplicarebuilt

      - alert: OncegateClockSkew
        expr: abs(oncegate_clock_offset_seconds) > 0.1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The clock of {{ $labels.instance }} is over 100 ms off"
          runbook_url: docs/operations/runbook.md#oncegateclockskew

      - alert: OncegateClockStep
        expr: max by (job) (abs(oncegate_clock_step_seconds)) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "The wall clocks of {{ $labels.job }} differ from cluster time"
          runbook_url: docs/operations/runbook.md#oncegateclockstep

      - alert: OncegateClockJumped
        expr: increase(oncegate_clock_jumps_total[10m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "The clock of {{ $labels.instance }} has jumped"
          runbook_url: docs/operations/runbook.md#oncegateclockjumped

      - alert: OncegateFixesWaiting
        expr: min by (namespace, job) (oncegate_feature_version_waiting) == 1
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: The upgrade is unfinished, and its safety fixes wait for the feature version
          runbook_url: docs/operations/runbook.md#oncegatefixeswaiting

      - alert: OncegatePolicyDegraded
        expr: oncegate_policy_degraded == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} cannot read part of the policy"
          runbook_url: docs/operations/runbook.md#oncegatepolicydegraded

      - alert: OncegatePolicyFileNotApplied
        expr: oncegate_policy_file_unapplied == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} could not apply its edited policy file"
          runbook_url: docs/operations/runbook.md#oncegatepolicyfilenotapplied

      - alert: OncegatePolicyMismatch
        expr: rate(oncegate_problems_total{code="config-mismatch"}[2m]) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} uses an outdated policy"
          runbook_url: docs/operations/runbook.md#oncegatepolicymismatch

      - alert: OncegateExecutionNearTimeout
        expr: |
          oncegate_gateway_execution_max_seconds < 1.5 * oncegate_gateway_execution_p99_seconds
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Operation {{ $labels.operation }} runs close to max_execution"
          runbook_url: docs/operations/runbook.md#oncegateexecutionneartimeout

      - alert: OncegateLeaseTooShort
        expr: oncegate_claims_lease_seconds < 2 * oncegate_claims_held_p99_seconds
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Workers of {{ $labels.operation }} run close to their lease"
          runbook_url: docs/operations/runbook.md#oncegateleasetooshort

      - alert: OncegateWebhookFailing
        expr: rate(oncegate_webhook_deliveries_total{result="failed"}[5m]) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot deliver its webhook"
          runbook_url: docs/operations/runbook.md#oncegatewebhookfailing

      - alert: OncegateDecryptionFailing
        expr: increase(oncegate_decryption_failures_total[5m]) > 0
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} cannot decrypt stored data"
          runbook_url: docs/operations/runbook.md#oncegatedecryptionfailing

      - alert: OncegateReconcilerFailing
        expr: increase(oncegate_reconciler_lookups_total{result="error"}[15m]) > 0
        for: 20m
        labels: { severity: warning }
        annotations:
          summary: "Reconciler look-ups fail on {{ $labels.instance }}"
          runbook_url: docs/operations/runbook.md#oncegatereconcilerfailing

      - alert: OncegatePanic
        expr: increase(oncegate_panics_total[30m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "A request handler panicked on {{ $labels.instance }}"
          runbook_url: docs/operations/runbook.md#oncegatepanic

      - alert: OncegateCertificateRefused
        expr: oncegate_certificate_refused > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.file }} on {{ $labels.instance }} cannot work, and a restart would load it"
          runbook_url: docs/operations/runbook.md#oncegatecertificaterefused

      - alert: OncegateCertificateExpiring
        expr: oncegate_certificate_expiry_timestamp_seconds - time() < 21 * 86400
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.file }} on {{ $labels.instance }} expires within three weeks"
          runbook_url: docs/operations/runbook.md#oncegatecertificateexpiring

      - alert: OncegateCertificateExpiryImminent
        expr: oncegate_certificate_expiry_timestamp_seconds - time() < 2 * 86400
        for: 10m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.file }} on {{ $labels.instance }} expires within two days, or has expired"
          runbook_url: docs/operations/runbook.md#oncegatecertificateexpiryimminent
