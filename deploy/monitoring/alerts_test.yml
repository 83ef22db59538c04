# promtool test rules alerts_test.yml
# Each fault starts after minute 10.
rule_files: [alerts.yml]
tests:
  - interval: 1m
    input_series:
      - series: oncegate_indeterminate_records{node="1",job="j",instance="a"}
        values: 0x10 60x120
      - series: oncegate_indeterminate_records{node="2",job="j",instance="b"}
        values: 0x10 40x120
    alert_rule_test:
      - { alertname: OncegateIndeterminateRecords, eval_time: 10m, exp_alerts: [] }
      - alertname: OncegateIndeterminateRecords
        eval_time: 35m
        exp_alerts:
          - exp_labels: { severity: warning, job: j }
            exp_annotations:
              summary: 100 requests have an unknown outcome
              runbook_url: docs/operations/runbook.md#oncegateindeterminaterecords

  - interval: 1m
    input_series:
      - series: oncegate_indeterminate_oldest_age_seconds{job="j",instance="a"}
        values: 1700x10 1900x120
    alert_rule_test:
      - { alertname: OncegateIndeterminateRecordsOld, eval_time: 10m, exp_alerts: [] }
      - alertname: OncegateIndeterminateRecordsOld
        eval_time: 35m
        exp_alerts:
          - exp_labels: { severity: critical, job: j }
            exp_annotations:
              summary: A record has been indeterminate for over 30 minutes
              runbook_url: docs/operations/runbook.md#oncegateindeterminaterecordsold

  - interval: 1m
    input_series:
      - series: up{job="j",instance="a"}
        values: 1x10 0x120
      - series: oncegate_build_info{job="j",instance="a"}
        values: 1x10 stale
    alert_rule_test:
      - { alertname: OncegateProcessDown, eval_time: 10m, exp_alerts: [] }
      - alertname: OncegateProcessDown
        eval_time: 35m
        exp_alerts:
          - exp_labels: { severity: warning, job: j, instance: a }
            exp_annotations:
              summary: a cannot be scraped
              runbook_url: docs/operations/runbook.md#oncegateprocessdown

  - interval: 1m
    input_series:
      - series: oncegate_shards_without_quorum{job="j",instance="a"}
        values: 0x10 16x120
    alert_rule_test:
      - { alertname: OncegateQuorumLost, eval_time: 10m, exp_alerts: [] }
      - alertname: OncegateQuorumLost
        eval_time: 35m
        exp_alerts:
          - exp_labels: { severity: critical, job: j, instance: a }
            exp_annotations:
              summary: a reaches no quorum for some shards
              runbook_url: docs/operations/runbook.md#oncegatequorumlost

  - interval: 1m
    input_series:
      - series: oncegate_replicas_rebuilt_total{job="j",instance="a"}
        values: 0x10 1x120
    alert_rule_test:
      - { alertname: OncegateReplicaRebuilt, eval_time: 10m, exp_alerts: [] }
      - alertname: OncegateReplicaRebuilt
        eval_time: 35m
        exp_alerts:
          - exp_labels: { severity: warning, job: j, instance: a }
            exp_annotations:
              summary: a had damaged records
              runbook_url: docs/operations/runbook.md#oncegatereplicarebuilt

  - interval: 1m
    input_series:
      - series: oncegate_shards_under_replicated{job="j",instance="a"}
        values: 0x10 4x120
      - series: oncegate_shards_under_replicated{job="j",instance="cut-off"}
        values: 16x130
    alert_rule_test:
      - { alertname: OncegateUnderReplicated, eval_time: 20m, exp_alerts: [] }
      - alertname: OncegateUnderReplicated
        eval_time: 35m
        exp_alerts:
          - exp_labels: { severity: warning, job: j }
            exp_annotations:
              summary: 4 shards are under-replicated
              runbook_url: docs/operations/runbook.md#oncegateunderreplicated

  - interval: 1m
    input_series:
      - series: oncegate_overload_total{resource="executions",job="j",instance="a"}
        values: 0x10 60+60x120
      - series: oncegate_shards_without_quorum{job="j",instance="a"}
        values: 0x130
    alert_rule_test:
      - { alertname: OncegateOverloaded, eval_time: 10m, exp_alerts: [] }
      - alertname: OncegateOverloaded
        eval_time: 35m
        exp_alerts:
          - exp_labels: { severity: warning, job: j, instance: a, resource: executions }
            exp_annotations:
              summary: a is at its executions limit
              runbook_url: docs/operations/runbook.md#oncegateoverloaded

  - interval: 1m
    input_series:
      - series: oncegate_problems_total{code="shard-unavailable",job="j",instance="a"}
        values: 0x10 60+60x120
    alert_rule_test:
      - { alertname: OncegateRequestsUnavailable, eval_time: 10m, exp_alerts: [] }
      - alertname: OncegateRequestsUnavailable
        eval_time: 35m
        exp_alerts:
          - exp_labels: { severity: critical, job: j, instance: a, code: shard-unavailable }
            exp_annotations:
              summary: a rejects requests with 503
              runbook_url: docs/operations/runbook.md#oncegaterequestsunavailable

  - interval: 1m
    input_series:
      - series: oncegate_ready{job="j",instance="a"}
        values: 1x10 0x120
    alert_rule_test:
      - { alertname: OncegateNotReady, eval_time: 10m, exp_alerts: [] }
      - alertname: OncegateNotReady
        eval_time: 35m
        exp_alerts:
          - exp_labels: { severity: warning, job: j, instance: a }
            exp_annotations:
              summary: a is not ready
              runbook_url: docs/operations/runbook.md#oncegatenotready

  - interval: 1m
    input_series:
      - series: oncegate_peers{state="disconnected",job="j",instance="a"}
        values: 0x10 1x120
    alert_rule_test:
      - { alertname: OncegatePeerDisconnected, eval_time: 10m, exp_alerts: [] }
      - alertname: OncegatePeerDisconnected
        eval_time: 35m
        exp_alerts:
          - exp_labels: { severity: warning, job: j, instance: a, state: disconnected }
            exp_annotations:
              summary: a cannot reach a node
              runbook_url: docs/operations/runbook.md#oncegatepeerdisconnected

  - interval: 1m
    input_series:
      - series: oncegate_transport_refused_total{job="j",instance="a"}
        values: 0x10 60+60x120
    alert_rule_test:
      - { alertname: OncegatePeerRejected, eval_time: 10m, exp_alerts: [] }
      - alertname: OncegatePeerRejected
        eval_time: 35m
        exp_alerts:
          - exp_labels: { severity: warning, job: j, instance: a }
            exp_annotations:
              summary: Peer handshakes fail on a
              runbook_url: docs/operations/runbook.md#oncegatepeerrejected

  - interval: 1m
    input_series:
      - series: oncegate_replication_lag_entries{peer="2",job="j",instance="a"}
        values: 50x10 20000x120
    alert_rule_test:
      - { alertname: OncegateReplicationLag, eval_time: 10m, exp_alerts: [] }
      - alertname: OncegateReplicationLag
        eval_time: 35m
        exp_alerts:
          - exp_labels: { severity: warning, job: j, instance: a, peer: "2" }
            exp_annotations:
              summary: Node 2 is behind its leaders
              runbook_url: docs/operations/runbook.md#oncegatereplicationlag

  - interval: 1m
    input_series:
      - series: oncegate_wal_fsync_seconds_bucket{le="0.1",job="j",instance="a"}
        values: 0+60x10 600x120
      - series: oncegate_wal_fsync_seconds_bucket{le="0.5",job="j",instance="a"}
        values: 0+60x130
      - series: oncegate_wal_fsync_seconds_bucket{le="+Inf",job="j",instance="a"}
        values: 0+60x130
    alert_rule_test:
      - { alertname: OncegateSlowFsync, eval_time: 10m, exp_alerts: [] }
      - alertname: OncegateSlowFsync
        eval_time: 35m
        exp_alerts:
          - exp_labels: { severity: warning, job: j, instance: a }
            exp_annotations:
              summary: p99 fsync latency exceeds 100 ms on a
              runbook_url: docs/operations/runbook.md#oncegateslowfsync

  - interval: 1m
    input_series:
      - series: oncegate_store_level0_runs{job="j",instance="a"}
        values: 9x10 40x120
    alert_rule_test:
      - { alertname: OncegateCompactionBehind, eval_time: 10m, exp_alerts: [] }
      - alertname: OncegateCompactionBehind
        eval_time: 35m
        exp_alerts:
          - exp_labels: { severity: warning, job: j, instance: a }
            exp_annotations:
              summary: Compaction is behind on a
              runbook_url: docs/operations/runbook.md#oncegatecompactionbehind

  - interval: 1m
    input_series:
      - series: oncegate_shard_shortfall{job="j",instance="a"}
        values: 0x10 2x120
    alert_rule_test:
      - { alertname: OncegateTooFewShards, eval_time: 60m, exp_alerts: [] }
      - alertname: OncegateTooFewShards
        eval_time: 80m
        exp_alerts:
          - exp_labels: { severity: warning, job: j }
            exp_annotations:
              summary: j has outgrown its shards
              runbook_url: docs/operations/runbook.md#oncegatetoofewshards

  - interval: 1m
    input_series:
      - series: oncegate_disk_free_bytes{job="j",instance="a"}
        values: 900x10 150x120
      - series: oncegate_disk_reserve_bytes{job="j",instance="a"}
        values: 100x130
    alert_rule_test:
      - { alertname: OncegateDiskLow, eval_time: 10m, exp_alerts: [] }
      - alertname: OncegateDiskLow
        eval_time: 35m
        exp_alerts:
          - exp_labels: { severity: warning, job: j, instance: a }
            exp_annotations:
              summary: The disk of a is filling up
              runbook_url: docs/operations/runbook.md#oncegatedisklow

  - interval: 1m
    input_series:
      - series: oncegate_disk_free_bytes{job="j",instance="a"}
        values: 150x10 90x120
      - series: oncegate_disk_reserve_bytes{job="j",instance="a"}
        values: 100x130
    alert_rule_test:
      - { alertname: OncegateDiskFull, eval_time: 10m, exp_alerts: [] }
      - alertname: OncegateDiskFull
        eval_time: 35m
        exp_alerts:
          - exp_labels: { severity: critical, job: j, instance: a }
            exp_annotations:
              summary: a has no space for new claims
              runbook_url: docs/operations/runbook.md#oncegatediskfull

  - interval: 1m
    input_series:
      - series: oncegate_backup_lag_seconds{job="j",instance="a"}
        values: 3x10 63+60x120
    alert_rule_test:
      - { alertname: OncegateBackupBehind, eval_time: 14m, exp_alerts: [] }
      - alertname: OncegateBackupBehind
        eval_time: 35m
        exp_alerts:
          - exp_labels: { severity: warning, job: j }
            exp_annotations:
              summary: The continuous backup is over a minute behind
              runbook_url: docs/operations/runbook.md#oncegatebackupbehind

  - interval: 1m
    input_series:
      - series: oncegate_backup_stopped{job="j",instance="a"}
        values: 0x10 1x120
    alert_rule_test:
      - { alertname: OncegateBackupStopped, eval_time: 10m, exp_alerts: [] }
      - alertname: OncegateBackupStopped
        eval_time: 35m
        exp_alerts:
          - exp_labels: { severity: critical, job: j }
            exp_annotations:
              summary: The continuous backup has stopped, and needs a new location
              runbook_url: docs/operations/runbook.md#oncegatebackupstopped

  - interval: 1m
    input_series:
      - series: oncegate_backup_unencrypted{job="j",instance="a"}
        values: 0x10 1x120
      - series: oncegate_certificate_refused{job="j",instance="a",file="node.pem"}
        values: 0x10 1x120
    alert_rule_test:
      - { alertname: OncegateBackupUnencrypted, eval_time: 10m, exp_alerts: [] }
      - alertname: OncegateBackupUnencrypted
        eval_time: 35m
        exp_alerts:
          - exp_labels: { severity: warning, job: j }
            exp_annotations:
              summary: The continuous backup holds responses in clear
              runbook_url: docs/operations/runbook.md#oncegatebackupunencrypted
      - { alertname: OncegateCertificateRefused, eval_time: 10m, exp_alerts: [] }
      - alertname: OncegateCertificateRefused
        eval_time: 35m
        exp_alerts:
          - exp_labels: { severity: warning, job: j, instance: a, file: node.pem }
            exp_annotations:
              summary: node.pem on a cannot work, and a restart would load it
              runbook_url: docs/operations/runbook.md#oncegatecertificaterefused

  - interval: 1m
    input_series:
      - series: oncegate_quarantine_blocked_operations{job="j",instance="a"}
        values: 0x10 1x120
    alert_rule_test:
      - { alertname: OncegateQuarantine, eval_time: 10m, exp_alerts: [] }
      - alertname: OncegateQuarantine
        eval_time: 35m
        exp_alerts:
          - exp_labels: { severity: critical, job: j }
            exp_annotations:
              summary: New keys do not execute after a restore
              runbook_url: docs/operations/runbook.md#oncegatequarantine

  - interval: 1m
    input_series:
      - series: oncegate_quarantine_deadline_seconds{job="j",instance="a"}
        values: 0x10 15000-60x120
    alert_rule_test:
      - { alertname: OncegateQuarantineDeadline, eval_time: 10m, exp_alerts: [] }
      - { alertname: OncegateQuarantineDeadline, eval_time: 15m, exp_alerts: [] }
      - alertname: OncegateQuarantineDeadline
        eval_time: 35m
        exp_alerts:
          - exp_labels: { severity: critical, job: j }
            exp_annotations:
              summary: The quarantine will block new keys within four hours
              runbook_url: docs/operations/runbook.md#oncegatequarantinedeadline

  - interval: 1m
    input_series:
      - series: oncegate_replicas_rolled_back{job="j",instance="a"}
        values: 0x10 1x120
    alert_rule_test:
      - { alertname: OncegateRolledBack, eval_time: 10m, exp_alerts: [] }
      - alertname: OncegateRolledBack
        eval_time: 35m
        exp_alerts:
          - exp_labels: { severity: critical, job: j, instance: a }
            exp_annotations:
              summary: a started from an old data directory
              runbook_url: docs/operations/runbook.md#oncegaterolledback

  - interval: 1m
    input_series:
      - series: oncegate_replicas_diverged{job="j",instance="a"}
        values: 0x10 1x120
    alert_rule_test:
      - { alertname: OncegateDiverged, eval_time: 10m, exp_alerts: [] }
      - alertname: OncegateDiverged
        eval_time: 35m
        exp_alerts:
          - exp_labels: { severity: critical, job: j, instance: a }
            exp_annotations:
              summary: Replicas on a disagree with their peers
              runbook_url: docs/operations/runbook.md#oncegatediverged

  - interval: 1m
    input_series:
      - series: oncegate_unverified_copies{job="j",instance="a",peer="2"}
        values: 0x10 1x120
    alert_rule_test:
      - { alertname: OncegateUnverifiedCopy, eval_time: 10m, exp_alerts: [] }
      - alertname: OncegateUnverifiedCopy
        eval_time: 35m
        exp_alerts:
          - exp_labels: { severity: critical, job: j, instance: a, peer: "2" }
            exp_annotations:
              summary: A copy of node 2 may have served keys that you must import
              runbook_url: docs/operations/runbook.md#oncegateunverifiedcopy

  - interval: 1m
    input_series:
      - series: oncegate_clock_offset_seconds{job="j",instance="a"}
        values: 0.01x10 -0.2x120
    alert_rule_test:
      - { alertname: OncegateClockSkew, eval_time: 10m, exp_alerts: [] }
      - alertname: OncegateClockSkew
        eval_time: 35m
        exp_alerts:
          - exp_labels: { severity: warning, job: j, instance: a }
            exp_annotations:
              summary: The clock of a is over 100 ms off
              runbook_url: docs/operations/runbook.md#oncegateclockskew

  - interval: 1m
    input_series:
      - series: oncegate_clock_step_seconds{job="j",instance="a"}
        values: 0x10 172800x120
      - series: oncegate_clock_step_seconds{job="j",instance="b"}
        values: 0x5 -20 0x4 172800x120
    alert_rule_test:
      - { alertname: OncegateClockStep, eval_time: 6m, exp_alerts: [] }
      - alertname: OncegateClockStep
        eval_time: 35m
        exp_alerts:
          - exp_labels: { severity: critical, job: j }
            exp_annotations:
              summary: The wall clocks of j differ from cluster time
              runbook_url: docs/operations/runbook.md#oncegateclockstep

  - interval: 1m
    input_series:
      - series: oncegate_links_troubled{job="j",instance="a",from="eu",to="us",state="broken"}
        values: 0x9 1x2 0x30
      - series: oncegate_links_troubled{job="j",instance="a",from="eu",to="us",state="slow"}
        values: 0x12 1x6 0x30
      - series: oncegate_links_troubled{job="j",instance="b",from="eu",to="us",state="slow"}
        values: 0x12 1x6 0x30
      - series: oncegate_links_troubled{job="j",instance="a",from="ap",to="us",state="broken"}
        values: 0x14 1x1 0x30
    alert_rule_test:
      - { alertname: OncegateLinkTroubled, eval_time: 12m, exp_alerts: [] }
      - alertname: OncegateLinkTroubled
        eval_time: 16m
        exp_alerts:
          - exp_labels: { severity: warning, job: j, from: eu, to: us }
            exp_annotations:
              summary: A link between eu and us is broken, slow, lossy or keeps failing
              runbook_url: docs/operations/runbook.md#oncegatelinktroubled
      - { alertname: OncegateLinkTroubled, eval_time: 21m, exp_alerts: [] }

  - interval: 1m
    input_series:
      - series: oncegate_clock_jumps_total{job="j",instance="a"}
        values: 0x30 2x120
    alert_rule_test:
      - { alertname: OncegateClockJumped, eval_time: 10m, exp_alerts: [] }
      - alertname: OncegateClockJumped
        eval_time: 35m
        exp_alerts:
          - exp_labels: { severity: warning, job: j, instance: a }
            exp_annotations:
              summary: The clock of a has jumped
              runbook_url: docs/operations/runbook.md#oncegateclockjumped
      - { alertname: OncegateClockJumped, eval_time: 50m, exp_alerts: [] }

  - interval: 1m
    input_series:
      - series: oncegate_policy_degraded{job="j",instance="a"}
        values: 0x10 1x120
    alert_rule_test:
      - { alertname: OncegatePolicyDegraded, eval_time: 10m, exp_alerts: [] }
      - alertname: OncegatePolicyDegraded
        eval_time: 35m
        exp_alerts:
          - exp_labels: { severity: critical, job: j, instance: a }
            exp_annotations:
              summary: a cannot read part of the policy
              runbook_url: docs/operations/runbook.md#oncegatepolicydegraded

  - interval: 1m
    input_series:
      - series: oncegate_policy_file_unapplied{job="j",instance="a"}
        values: 0x5 1x2 0x5 1x120
    alert_rule_test:
      - { alertname: OncegatePolicyFileNotApplied, eval_time: 8m, exp_alerts: [] }
      - alertname: OncegatePolicyFileNotApplied
        eval_time: 35m
        exp_alerts:
          - exp_labels: { severity: warning, job: j, instance: a }
            exp_annotations:
              summary: a could not apply its edited policy file
              runbook_url: docs/operations/runbook.md#oncegatepolicyfilenotapplied

  - interval: 1m
    input_series:
      - series: oncegate_problems_total{code="config-mismatch",job="j",instance="a"}
        values: 0x10 60+60x120
    alert_rule_test:
      - { alertname: OncegatePolicyMismatch, eval_time: 10m, exp_alerts: [] }
      - alertname: OncegatePolicyMismatch
        eval_time: 35m
        exp_alerts:
          - exp_labels: { severity: warning, job: j, instance: a, code: config-mismatch }
            exp_annotations:
              summary: a uses an outdated policy
              runbook_url: docs/operations/runbook.md#oncegatepolicymismatch

  - interval: 1m
    input_series:
      - series: oncegate_gateway_execution_max_seconds{operation="pay",job="j",instance="a"}
        values: 60x130
      - series: oncegate_gateway_execution_p99_seconds{operation="pay",job="j",instance="a"}
        values: 30x10 50x120
    alert_rule_test:
      - { alertname: OncegateExecutionNearTimeout, eval_time: 10m, exp_alerts: [] }
      - alertname: OncegateExecutionNearTimeout
        eval_time: 35m
        exp_alerts:
          - exp_labels: { severity: warning, job: j, instance: a, operation: pay }
            exp_annotations:
              summary: Operation pay runs close to max_execution
              runbook_url: docs/operations/runbook.md#oncegateexecutionneartimeout

  - interval: 1m
    input_series:
      - series: oncegate_claims_lease_seconds{operation="pay",job="j",instance="a"}
        values: 10x130
      - series: oncegate_claims_held_p99_seconds{operation="pay",job="j",instance="a"}
        values: 4x10 6x120
    alert_rule_test:
      - { alertname: OncegateLeaseTooShort, eval_time: 10m, exp_alerts: [] }
      - alertname: OncegateLeaseTooShort
        eval_time: 35m
        exp_alerts:
          - exp_labels: { severity: warning, job: j, instance: a, operation: pay }
            exp_annotations:
              summary: Workers of pay run close to their lease
              runbook_url: docs/operations/runbook.md#oncegateleasetooshort

  - interval: 1m
    input_series:
      - series: oncegate_webhook_deliveries_total{result="failed",job="j",instance="a"}
        values: 0x10 60+60x120
    alert_rule_test:
      - { alertname: OncegateWebhookFailing, eval_time: 10m, exp_alerts: [] }
      - alertname: OncegateWebhookFailing
        eval_time: 35m
        exp_alerts:
          - exp_labels: { severity: warning, job: j, instance: a, result: failed }
            exp_annotations:
              summary: a cannot deliver its webhook
              runbook_url: docs/operations/runbook.md#oncegatewebhookfailing

  - interval: 1m
    input_series:
      - series: oncegate_panics_total{job="j",instance="a"}
        values: 0x10 1x120
    alert_rule_test:
      - { alertname: OncegatePanic, eval_time: 10m, exp_alerts: [] }
      - alertname: OncegatePanic
        eval_time: 35m
        exp_alerts:
          - exp_labels: { severity: warning, job: j, instance: a }
            exp_annotations:
              summary: A request handler panicked on a
              runbook_url: docs/operations/runbook.md#oncegatepanic

  - interval: 1m
    input_series:
      - series: oncegate_decryption_failures_total{job="j",instance="a"}
        values: 0x10 1+1x120
    alert_rule_test:
      - { alertname: OncegateDecryptionFailing, eval_time: 10m, exp_alerts: [] }
      - alertname: OncegateDecryptionFailing
        eval_time: 35m
        exp_alerts:
          - exp_labels: { severity: critical, job: j, instance: a }
            exp_annotations:
              summary: a cannot decrypt stored data
              runbook_url: docs/operations/runbook.md#oncegatedecryptionfailing

  - interval: 1m
    input_series:
      - series: oncegate_reconciler_lookups_total{result="error",job="j",instance="a"}
        values: 0x10 1+1x120
    alert_rule_test:
      - { alertname: OncegateReconcilerFailing, eval_time: 10m, exp_alerts: [] }
      - alertname: OncegateReconcilerFailing
        eval_time: 35m
        exp_alerts:
          - exp_labels: { severity: warning, job: j, instance: a, result: error }
            exp_annotations:
              summary: Reconciler look-ups fail on a
              runbook_url: docs/operations/runbook.md#oncegatereconcilerfailing

  # Requests pile up without a quorum. That is not overload.
  - interval: 1m
    input_series:
      - series: oncegate_overload_total{resource="executions",job="j",instance="a"}
        values: 0x10 60+60x120
      - series: oncegate_shards_without_quorum{node="1",job="j",instance="a"}
        values: 0x10 16x120
    alert_rule_test:
      - { alertname: OncegateOverloaded, eval_time: 35m, exp_alerts: [] }

  # An election is not a lost quorum.
  - interval: 1m
    input_series:
      - series: oncegate_shards_without_quorum{job="j",instance="a"}
        values: 0x10 5 0x10
    alert_rule_test:
      - { alertname: OncegateQuorumLost, eval_time: 11m, exp_alerts: [] }

  # The certificates expire 15 minutes after the thresholds.
  - interval: 1m
    input_series:
      - series: oncegate_certificate_expiry_timestamp_seconds{job="j",instance="a",file="a.pem"}
        values: 1815300x130
    alert_rule_test:
      - { alertname: OncegateCertificateExpiring, eval_time: 10m, exp_alerts: [] }
      - alertname: OncegateCertificateExpiring
        eval_time: 35m
        exp_alerts:
          - exp_labels: { severity: warning, job: j, instance: a, file: a.pem }
            exp_annotations:
              summary: a.pem on a expires within three weeks
              runbook_url: docs/operations/runbook.md#oncegatecertificateexpiring

  - interval: 1m
    input_series:
      - series: oncegate_certificate_expiry_timestamp_seconds{job="j",instance="a",file="a.pem"}
        values: 173700x130
    alert_rule_test:
      - { alertname: OncegateCertificateExpiryImminent, eval_time: 10m, exp_alerts: [] }
      - alertname: OncegateCertificateExpiryImminent
        eval_time: 35m
        exp_alerts:
          - exp_labels: { severity: critical, job: j, instance: a, file: a.pem }
            exp_annotations:
              summary: "a.pem on a expires within two days, or has expired"
              runbook_url: docs/operations/runbook.md#oncegatecertificateexpiryimminent

  # The gauge leaves out a request during its attempts.
  - interval: 1m
    input_series:
      - series: oncegate_stored_request_oldest_seconds{job="j",operation="pay"}
        values: 0+60x12 0x10
    alert_rule_test:
      - { alertname: OncegateStoredRequestsWaiting, eval_time: 9m, exp_alerts: [] }
      - alertname: OncegateStoredRequestsWaiting
        eval_time: 13m
        exp_alerts:
          - exp_labels: { severity: warning, job: j, operation: pay }
            exp_annotations:
              summary: "A stored request of pay has not finished in 10 minutes"
              runbook_url: docs/operations/runbook.md#oncegatestoredrequestswaiting
      - { alertname: OncegateStoredRequestsWaiting, eval_time: 20m, exp_alerts: [] }

  # One success without a marker is enough.
  - interval: 1m
    input_series:
      - series: oncegate_journal_responses_total{job="j",operation="pay",marker="missing"}
        values: 0x20 1x20
      - series: oncegate_journal_responses_total{job="j",operation="pay",marker="complete"}
        values: 0+5x40
    alert_rule_test:
      - { alertname: OncegateJournalMissing, eval_time: 10m, exp_alerts: [] }
      - alertname: OncegateJournalMissing
        eval_time: 25m
        exp_alerts:
          - exp_labels: { severity: critical, job: j, operation: pay }
            exp_annotations:
              summary: "The handler of pay succeeded without its journal"
              runbook_url: docs/operations/runbook.md#oncegatejournalmissing

  # A wrong database is routine, and a refusal is not.
  - interval: 1m
    input_series:
      - series: oncegate_journal_responses_total{job="j",operation="pay",marker="refused"}
        values: 0x20 8x20
      - series: oncegate_journal_responses_total{job="j",operation="pay",marker="wrong-database"}
        values: 0+5x40
    alert_rule_test:
      - { alertname: OncegateJournalRefused, eval_time: 10m, exp_alerts: [] }
      - alertname: OncegateJournalRefused
        eval_time: 23m
        exp_alerts:
          - exp_labels: { severity: warning, job: j, operation: pay }
            exp_annotations:
              summary: "A replica lacks the journal that pay requires"
              runbook_url: docs/operations/runbook.md#oncegatejournalrefused

  - interval: 1m
    input_series:
      - series: oncegate_stored_server_errors_total{job="j",operation="pay"}
        values: 0x20 490x20
    alert_rule_test:
      - { alertname: OncegateStoredServerErrors, eval_time: 10m, exp_alerts: [] }
      - alertname: OncegateStoredServerErrors
        eval_time: 25m
        exp_alerts:
          - exp_labels: { severity: warning, job: j, operation: pay }
            exp_annotations:
              summary: "Retries of pay replay a stored server error"
              runbook_url: docs/operations/runbook.md#oncegatestoredservererrors

  # Targets of other software are ignored.
  - interval: 1m
    input_series:
      - series: up{job="j",instance="a"}
        values: 1x10 0x120
    alert_rule_test:
      - { alertname: OncegateProcessDown, eval_time: 35m, exp_alerts: [] }

  # A steady decline alerts long before the threshold.
  - interval: 1m
    input_series:
      - series: oncegate_disk_free_bytes{job="j",instance="a"}
        values: 3000-10x130
      - series: oncegate_disk_reserve_bytes{job="j",instance="a"}
        values: 100x130
    alert_rule_test:
      - { alertname: OncegateDiskLow, eval_time: 10m, exp_alerts: [] }
      - alertname: OncegateDiskLow
        eval_time: 70m
        exp_alerts:
          - exp_labels: { severity: warning, job: j, instance: a }
            exp_annotations:
              summary: The disk of a is filling up
              runbook_url: docs/operations/runbook.md#oncegatedisklow

  - interval: 15s
    input_series:
      - series: oncegate_unfinished_requests{actor="gateway",operation="pay",job="j"}
        values: 50x160
      - series: oncegate_unfinished_requests{actor="operator",operation="pay",job="j"}
        values: 0x40 2x120
    alert_rule_test:
      - { alertname: OncegateOperatorNeeded, eval_time: 10m, exp_alerts: [] }
      - alertname: OncegateOperatorNeeded
        eval_time: 35m
        exp_alerts:
          - exp_labels: { severity: critical, job: j, operation: pay }
            exp_annotations:
              summary: 2 requests of pay wait for an operator
              runbook_url: docs/operations/runbook.md#oncegateoperatorneeded

  - interval: 15s
    input_series:
      - series: oncegate_indeterminate_records{job="j"}
        values: 50x160
      - series: oncegate_unfinished_requests{actor="gateway",operation="pay",job="j"}
        values: 50x40 48x120
      - series: oncegate_unfinished_requests{actor="client",operation="pay",job="j"}
        values: 0x40 2x120
    alert_rule_test:
      - { alertname: OncegateIndeterminateRecords, eval_time: 10m, exp_alerts: [] }
      - alertname: OncegateIndeterminateRecords
        eval_time: 35m
        exp_alerts:
          - exp_labels: { severity: warning, job: j }
            exp_annotations:
              summary: 50 requests have an unknown outcome
              runbook_url: docs/operations/runbook.md#oncegateindeterminaterecords

  - interval: 15s
    input_series:
      - series: oncegate_unfinished_oldest_age_seconds{actor="gateway",operation="pay",job="j"}
        values: 1100+15x160
    alert_rule_test:
      - { alertname: OncegateRequestUnfinished, eval_time: 10m, exp_alerts: [] }
      - alertname: OncegateRequestUnfinished
        eval_time: 35m
        exp_alerts:
          - exp_labels: { severity: critical, job: j, operation: pay }
            exp_annotations:
              summary: A request of pay has not finished in 30 minutes
              runbook_url: docs/operations/runbook.md#oncegaterequestunfinished

  - interval: 15s
    input_series:
      - series: oncegate_operation_requests_total{outcome="executed",operation="pay",job="j"}
        values: 0+100x40 4000x120
      - series: oncegate_operation_problems_total{code="outcome-unknown",operation="pay",job="j"}
        values: 0x160
      - series: oncegate_journal_responses_total{marker="incomplete",operation="pay",job="j"}
        values: 0+1x40 50+15x120
    alert_rule_test:
      - { alertname: OncegateApiFailing, eval_time: 10m, exp_alerts: [] }
      - alertname: OncegateApiFailing
        eval_time: 35m
        exp_alerts:
          - exp_labels: { severity: warning, job: j, operation: pay }
            exp_annotations:
              summary: The API keeps failing for pay
              runbook_url: docs/operations/runbook.md#oncegateapifailing

  - interval: 15s
    input_series:
      - series: oncegate_gateway_upstream_available{job="j", instance="eu", replica="a", role="ordinary"}
        values: 0x80
      - series: oncegate_gateway_upstream_available{job="j", instance="eu", replica="b", role="ordinary"}
        values: 1x40 0x39
      - series: oncegate_gateway_upstream_available{job="j", instance="eu", replica="c", role="backup"}
        values: 1x80
    alert_rule_test:
      - { alertname: OncegateUpstreamLost, eval_time: 10m, exp_alerts: [] }
      - alertname: OncegateUpstreamLost
        eval_time: 12m
        exp_alerts:
          - exp_labels: { severity: warning, job: j, instance: eu }
            exp_annotations:
              summary: eu has lost the API
              runbook_url: docs/operations/runbook.md#oncegateupstreamlost

  - interval: 1m
    input_series:
      - series: oncegate_gateway_upstream_available{job="j", instance="idle", replica="a", role="ordinary"}
        values: 0x20
      - series: oncegate_gateway_upstream_seen_down_timestamp_seconds{job="j", instance="idle", replica="a"}
        values: 60x20
      - series: oncegate_gateway_upstream_available{job="j", instance="busy", replica="a", role="ordinary"}
        values: 0x20
      - series: oncegate_gateway_upstream_seen_down_timestamp_seconds{job="j", instance="busy", replica="a"}
        values: 0+60x20
    alert_rule_test:
      - alertname: OncegateUpstreamLost
        eval_time: 10m
        exp_alerts:
          - exp_labels: { severity: warning, job: j, instance: busy }
            exp_annotations:
              summary: busy has lost the API
              runbook_url: docs/operations/runbook.md#oncegateupstreamlost

  - interval: 1m
    input_series:
      - series: oncegate_money_stopped{job="j", instance="a", operation="pay"}
        values: 0x4 1x4 0x10
      - series: oncegate_money_stopped{job="j", instance="b", operation="pay"}
        values: 0x5 1x3 0x10
      - series: oncegate_money_stopped{job="j", instance="cut-off", operation="pay"}
        values: 1x20
    alert_rule_test:
      - alertname: OncegateMoneyStopped
        eval_time: 7m
        exp_alerts:
          - exp_labels: { severity: critical, job: j, operation: pay }
            exp_annotations:
              summary: No request of pay succeeds any more
              runbook_url: docs/operations/runbook.md#oncegatemoneystopped
      - { alertname: OncegateMoneyStopped, eval_time: 11m, exp_alerts: [] }

  - interval: 15s
    input_series:
      - series: oncegate_gateway_upstream_refused_keys_total{job="j"}
        values: 0x40 5+5x120
    alert_rule_test:
      - { alertname: OncegateKeysRefused, eval_time: 10m, exp_alerts: [] }
      - alertname: OncegateKeysRefused
        eval_time: 35m
        exp_alerts:
          - exp_labels: { severity: critical, job: j }
            exp_annotations:
              summary: New keys are refused because the API keeps failing
              runbook_url: docs/operations/runbook.md#oncegatekeysrefused

  # A failing auth endpoint is not reported as a failing cluster.
  - interval: 1m
    input_series:
      - series: oncegate_problems_total{code="shard-unavailable",job="j",instance="a"}
        values: 0x10 60+60x120
      - series: oncegate_problem_causes_total{code="shard-unavailable",cause="auth-endpoint",job="j",instance="a"}
        values: 0x10 60+60x120
    alert_rule_test:
      - { alertname: OncegateRequestsUnavailable, eval_time: 35m, exp_alerts: [] }
      - { alertname: OncegateAuthEndpointFailing, eval_time: 10m, exp_alerts: [] }
      - alertname: OncegateAuthEndpointFailing
        eval_time: 35m
        exp_alerts:
          - exp_labels: { severity: critical, job: j, instance: a, code: shard-unavailable, cause: auth-endpoint }
            exp_annotations:
              summary: a rejects requests because your auth endpoint fails
              runbook_url: docs/operations/runbook.md#oncegateauthendpointfailing

  # Keys that expire by themselves wake nobody, but do not hide one that waits.
  - interval: 1m
    input_series:
      - series: oncegate_indeterminate_records{job="j"}
        values: 7x120
      - series: oncegate_indeterminate_oldest_age_seconds{job="j"}
        values: 0+60x120
      - series: oncegate_unfinished_requests{actor="nobody",job="j"}
        values: 7x120
      - series: oncegate_unfinished_requests{actor="operator",job="j"}
        values: 0x60 1x60
      - series: oncegate_unfinished_oldest_age_seconds{actor="operator",job="j"}
        values: 0x60 60+60x60
    alert_rule_test:
      - { alertname: OncegateIndeterminateRecords, eval_time: 55m, exp_alerts: [] }
      - { alertname: OncegateIndeterminateRecordsOld, eval_time: 55m, exp_alerts: [] }
      - { alertname: OncegateOperatorNeeded, eval_time: 55m, exp_alerts: [] }
      - alertname: OncegateIndeterminateRecordsOld
        eval_time: 100m
        exp_alerts:
          - exp_labels: { severity: critical, job: j }
            exp_annotations:
              summary: A record has been indeterminate for over 30 minutes
              runbook_url: docs/operations/runbook.md#oncegateindeterminaterecordsold

  - interval: 1m
    input_series:
      - series: oncegate_money_requests_total{job="j",operation="pay",result="succeeded"}
        values: 0+60x10 600x30
      - series: oncegate_money_requests_total{job="j",operation="pay",result="failed"}
        values: 0x10 60+60x30
      - series: oncegate_money_requests_total{job="j",operation="mostly-served",result="succeeded"}
        values: 0+20x40
      - series: oncegate_money_requests_total{job="j",operation="mostly-served",result="rejected"}
        values: 0+40x40
      - series: oncegate_money_requests_total{job="j",operation="mostly-served",result="failed"}
        values: 0+30x40
      - series: oncegate_money_requests_total{job="j",operation="quiet",result="succeeded"}
        values: 0x40
      - series: oncegate_money_requests_total{job="j",operation="quiet",result="failed"}
        values: 0x11 3x30
    alert_rule_test:
      - { alertname: OncegateMoneyFailing, eval_time: 10m, exp_alerts: [] }
      - alertname: OncegateMoneyFailing
        eval_time: 14m
        exp_alerts:
          - exp_labels: { severity: critical, job: j, operation: pay }
            exp_annotations:
              summary: Most requests of pay fail
              runbook_url: docs/operations/runbook.md#oncegatemoneyfailing

  - interval: 1m
    input_series:
      - series: oncegate_unprotected_requests_total{job="j",operation="pay"}
        values: 0x10 1x30
      - series: oncegate_unprotected_requests_total{job="j",operation="keyed"}
        values: 0x40
      - series: oncegate_unprotected_requests_total{job="j",operation="comment"}
        values: 0+5x40
      - series: oncegate_money_requests_total{job="j",operation="pay",result="succeeded"}
        values: 0+9x40
      - series: oncegate_money_requests_total{job="j",operation="keyed",result="succeeded"}
        values: 0+9x40
    alert_rule_test:
      - { alertname: OncegateMoneyUnprotected, eval_time: 10m, exp_alerts: [] }
      - alertname: OncegateMoneyUnprotected
        eval_time: 12m
        exp_alerts:
          - exp_labels: { severity: warning, job: j, operation: pay }
            exp_annotations:
              summary: Requests of pay move money without a key
              runbook_url: docs/operations/runbook.md#oncegatemoneyunprotected
      - { alertname: OncegateMoneyUnprotected, eval_time: 30m, exp_alerts: [] }

  - interval: 1m
    input_series:
      - series: oncegate_quota_usage_ratio{job="j",node="1",tenant="near"}
        values: 0.7x10 0.85x120
      - series: oncegate_quota_usage_ratio{job="j",node="1",tenant="steady"}
        values: 0.7x130
      - series: oncegate_quota_usage_ratio{job="j",node="1",tenant="growing"}
        values: 0.1+0.004x130
    alert_rule_test:
      - { alertname: OncegateQuotaFilling, eval_time: 10m, exp_alerts: [] }
      - alertname: OncegateQuotaFilling
        eval_time: 35m
        exp_alerts:
          - exp_labels: { severity: warning, job: j, tenant: near }
            exp_annotations:
              summary: The quota of near is filling up
              runbook_url: docs/operations/runbook.md#oncegatequotafilling
      - alertname: OncegateQuotaFilling
        eval_time: 70m
        exp_alerts:
          - exp_labels: { severity: warning, job: j, tenant: near }
            exp_annotations:
              summary: The quota of near is filling up
              runbook_url: docs/operations/runbook.md#oncegatequotafilling
          - exp_labels: { severity: warning, job: j, tenant: growing }
            exp_annotations:
              summary: The quota of growing is filling up
              runbook_url: docs/operations/runbook.md#oncegatequotafilling

  - interval: 1m
    input_series:
      - series: oncegate_storage_refusals_total{job="j",cause="default_quota"}
        values: 0x10 5+5x120
      - series: oncegate_storage_refusals_total{job="j",cause="disk_full"}
        values: 0+5x130
    alert_rule_test:
      - { alertname: OncegateQuotaReached, eval_time: 10m, exp_alerts: [] }
      - alertname: OncegateQuotaReached
        eval_time: 35m
        exp_alerts:
          - exp_labels: { severity: warning, job: j, cause: default_quota }
            exp_annotations:
              summary: A quota refuses new keys
              runbook_url: docs/operations/runbook.md#oncegatequotareached

  - interval: 1m
    input_series:
      - series: oncegate_feature_version_waiting{job="held", node="1"}
        values: 1x20
      - series: oncegate_feature_version_waiting{job="rolling", node="1"}
        values: 1x9 0x10
    alert_rule_test:
      - alertname: OncegateFixesWaiting
        eval_time: 18m
        exp_alerts:
          - exp_labels: { severity: warning, job: held }
            exp_annotations:
              summary: The upgrade is unfinished, and its safety fixes wait for the feature version
              runbook_url: docs/operations/runbook.md#oncegatefixeswaiting
