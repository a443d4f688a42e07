# promtool test rules charts/tests/alerts_test.yaml: each alert is quiet before, and fires after what it is for.
# ALERTS is what Prometheus itself says of its alerts; times are those of the series, a sample every 15 s.
rule_files: [../regent/files/alerts.yaml]
evaluation_interval: 15s
tests:
  - name: RegentNoPrimary, when nobody is primary for longer than a failover takes
    interval: 15s
    input_series:
      - { series: 'regent_primary{namespace="shop",cluster="c",member="c-0"}', values: '1x8 0x40' }
      - { series: 'regent_primary{namespace="shop",cluster="c",member="c-1"}', values: '0x48' }
      - { series: 'regent_primary{namespace="shop",cluster="c",member="c-2"}', values: '0x48' }
    promql_expr_test:
      - eval_time: 2m15s
        expr: 'ALERTS{alertname="RegentNoPrimary", alertstate="firing"}'
        exp_samples: []
      - eval_time: 3m
        expr: 'ALERTS{alertname="RegentNoPrimary", alertstate="firing"}'
        exp_samples:
          - { labels: 'ALERTS{alertname="RegentNoPrimary", alertstate="firing", cluster="c", namespace="shop", severity="critical"}', value: 1 }
  - name: RegentWritesBlocked, when a primary with a lease takes no writes
    interval: 15s
    input_series:
      - { series: 'regent_primary{namespace="shop",cluster="c",member="c-0"}', values: '1x48' }
      - { series: 'regent_serving{namespace="shop",cluster="c",member="c-0"}', values: '1x8 0x40' }
      - { series: 'regent_serving{namespace="shop",cluster="c",member="c-1"}', values: '0x48' }
    promql_expr_test:
      - eval_time: 2m45s
        expr: 'ALERTS{alertname="RegentWritesBlocked", alertstate="firing"}'
        exp_samples: []
      - eval_time: 4m
        expr: 'ALERTS{alertname="RegentWritesBlocked", alertstate="firing"}'
        exp_samples:
          - { labels: 'ALERTS{alertname="RegentWritesBlocked", alertstate="firing", cluster="c", namespace="shop", severity="critical"}', value: 1 }
  - name: RegentClusterSilent, when all agents of a cluster vanish
    interval: 15s
    input_series:
      - { series: 'regent_build_info{namespace="shop",cluster="c",member="c-0",version="0.1.0"}', values: '1x8 stale' }
      - { series: 'regent_build_info{namespace="shop",cluster="c",member="c-1",version="0.1.0"}', values: '1x8 stale' }
      - { series: 'regent_build_info{namespace="shop",cluster="c",member="c-2",version="0.1.0"}', values: '1x8 stale' }
    promql_expr_test:
      - eval_time: 3m
        expr: 'ALERTS{alertname="RegentClusterSilent", alertstate="firing"}'
        exp_samples: []
      - eval_time: 6m
        expr: 'ALERTS{alertname="RegentClusterSilent", alertstate="firing"}'
        exp_samples:
          - { labels: 'ALERTS{alertname="RegentClusterSilent", alertstate="firing", cluster="c", namespace="shop", severity="critical"}', value: 1 }
  - name: RegentTwoWritable, when two servers stay writable, not only between two scrapes
    interval: 15s
    input_series:
      - { series: 'regent_writable{namespace="shop",cluster="c",member="c-0"}', values: '1x48' }
      - { series: 'regent_writable{namespace="shop",cluster="c",member="c-1"}', values: '0x7 1x41' }
      - { series: 'regent_writable{namespace="shop",cluster="c",member="c-2"}', values: '0x48' }
    promql_expr_test:
      - eval_time: 2m15s
        expr: 'ALERTS{alertname="RegentTwoWritable", alertstate="firing"}'
        exp_samples: []
      - eval_time: 3m
        expr: 'ALERTS{alertname="RegentTwoWritable", alertstate="firing"}'
        exp_samples:
          - { labels: 'ALERTS{alertname="RegentTwoWritable", alertstate="firing", cluster="c", namespace="shop", severity="critical"}', value: 1 }
  - name: RegentDegraded, when writes are on one server for five minutes
    interval: 15s
    input_series:
      - { series: 'regent_sync_mode{namespace="shop",cluster="c",member="c-0",mode="degraded"}', values: '0x8 1x60' }
      - { series: 'regent_sync_mode{namespace="shop",cluster="c",member="c-1",mode="degraded"}', values: '0x8 1x60' }
      - { series: 'regent_sync_mode{namespace="shop",cluster="c",member="c-2",mode="degraded"}', values: '0x8 1x60' }
    promql_expr_test:
      - eval_time: 6m
        expr: 'ALERTS{alertname="RegentDegraded", alertstate="firing"}'
        exp_samples: []
      - eval_time: 8m
        expr: 'ALERTS{alertname="RegentDegraded", alertstate="firing"}'
        exp_samples:
          - { labels: 'ALERTS{alertname="RegentDegraded", alertstate="firing", cluster="c", namespace="shop", severity="critical"}', value: 1 }
  - name: RegentNotRedundant, when fewer replicas receive than a commit waits for
    interval: 15s
    input_series:
      - { series: 'regent_sync_attached{namespace="shop",cluster="c",member="c-0"}', values: '1x8 0x60' }
      - { series: 'regent_sync_required_acks{namespace="shop",cluster="c",member="c-0"}', values: '1x68' }
    promql_expr_test:
      - eval_time: 6m
        expr: 'ALERTS{alertname="RegentNotRedundant", alertstate="firing"}'
        exp_samples: []
      - eval_time: 8m
        expr: 'ALERTS{alertname="RegentNotRedundant", alertstate="firing"}'
        exp_samples:
          - { labels: 'ALERTS{alertname="RegentNotRedundant", alertstate="firing", cluster="c", namespace="shop", severity="warning"}', value: 1 }
  - name: RegentNoCandidate, when only the primary may be appointed
    interval: 15s
    input_series:
      - { series: 'regent_candidate{namespace="shop",cluster="c",member="c-0"}', values: '1x68' }
      - { series: 'regent_candidate{namespace="shop",cluster="c",member="c-1"}', values: '1x8 0x60' }
      - { series: 'regent_candidate{namespace="shop",cluster="c",member="c-2"}', values: '1x8 0x60' }
    promql_expr_test:
      - eval_time: 6m
        expr: 'ALERTS{alertname="RegentNoCandidate", alertstate="firing"}'
        exp_samples: []
      - eval_time: 8m
        expr: 'ALERTS{alertname="RegentNoCandidate", alertstate="firing"}'
        exp_samples:
          - { labels: 'ALERTS{alertname="RegentNoCandidate", alertstate="firing", cluster="c", namespace="shop", severity="warning"}', value: 1 }
  - name: RegentPaused, when a pause is forgotten
    interval: 15s
    input_series:
      - { series: 'regent_paused{namespace="shop",cluster="c",member="c-0"}', values: '1x300' }
      - { series: 'regent_paused{namespace="shop",cluster="c",member="c-1"}', values: '1x300' }
      - { series: 'regent_paused{namespace="shop",cluster="c",member="c-2"}', values: '1x300' }
    promql_expr_test:
      - eval_time: 59m
        expr: 'ALERTS{alertname="RegentPaused", alertstate="firing"}'
        exp_samples: []
      - eval_time: 61m
        expr: 'ALERTS{alertname="RegentPaused", alertstate="firing"}'
        exp_samples:
          - { labels: 'ALERTS{alertname="RegentPaused", alertstate="firing", cluster="c", namespace="shop", severity="warning"}', value: 1 }
  - name: RegentFencingNotReady, unless the cluster is paused
    interval: 15s
    input_series:
      - { series: 'regent_fencing_ready{cluster="c",member="m1"}', values: '1x30' }
      - { series: 'regent_fencing_ready{cluster="c",member="m2"}', values: '0x30' }
      - { series: 'regent_fencing_ready{cluster="paused",member="m2"}', values: '0x30' }
      - { series: 'regent_paused{cluster="paused",member="m2"}', values: '1x30' }
    promql_expr_test:
      - eval_time: 4m
        expr: 'ALERTS{alertname="RegentFencingNotReady", alertstate="firing"}'
        exp_samples: []
      - eval_time: 6m
        expr: 'ALERTS{alertname="RegentFencingNotReady", alertstate="firing"}'
        exp_samples:
          - { labels: 'ALERTS{alertname="RegentFencingNotReady", alertstate="firing", cluster="c", member="m2", severity="warning"}', value: 1 }
  - name: RegentMixedVersions, when an upgrade stops half-way
    interval: 15s
    input_series:
      - { series: 'regent_build_info{namespace="shop",cluster="c",member="c-0",version="0.1.0"}', values: '1x300' }
      - { series: 'regent_build_info{namespace="shop",cluster="c",member="c-1",version="0.2.0"}', values: '1x300' }
    promql_expr_test:
      - eval_time: 59m
        expr: 'ALERTS{alertname="RegentMixedVersions", alertstate="firing"}'
        exp_samples: []
      - eval_time: 61m
        expr: 'ALERTS{alertname="RegentMixedVersions", alertstate="firing"}'
        exp_samples:
          - { labels: 'ALERTS{alertname="RegentMixedVersions", alertstate="firing", cluster="c", namespace="shop", severity="info"}', value: 1 }
  - name: RegentAgentMissing, when one agent vanishes
    interval: 15s
    input_series:
      - { series: 'regent_build_info{namespace="shop",cluster="c",member="c-0",version="0.1.0"}', values: '1x80' }
      - { series: 'regent_build_info{namespace="shop",cluster="c",member="c-1",version="0.1.0"}', values: '1x8 stale' }
    promql_expr_test:
      - eval_time: 6m
        expr: 'ALERTS{alertname="RegentAgentMissing", alertstate="firing"}'
        exp_samples: []
      - eval_time: 9m
        expr: 'ALERTS{alertname="RegentAgentMissing", alertstate="firing"}'
        exp_samples:
          - { labels: 'ALERTS{alertname="RegentAgentMissing", alertstate="firing", cluster="c", member="c-1", namespace="shop", severity="warning"}', value: 1 }
  - name: RegentDatabaseDown, when a server does not answer, and a witness has none
    interval: 15s
    input_series:
      - { series: 'regent_db_up{namespace="shop",cluster="c",member="c-1"}', values: '1x4 0x40' }
      - { series: 'regent_db_up{namespace="shop",cluster="c",member="c-2"}', values: '0x44' }
      - { series: 'regent_role{namespace="shop",cluster="c",member="c-2",role="witness"}', values: '1x44' }
    promql_expr_test:
      - eval_time: 1m30s
        expr: 'ALERTS{alertname="RegentDatabaseDown", alertstate="firing"}'
        exp_samples: []
      - eval_time: 3m
        expr: 'ALERTS{alertname="RegentDatabaseDown", alertstate="firing"}'
        exp_samples:
          - { labels: 'ALERTS{alertname="RegentDatabaseDown", alertstate="firing", cluster="c", member="c-1", namespace="shop", severity="warning"}', value: 1 }
  - name: RegentReplicaBroken, when a replica follows nobody
    interval: 15s
    input_series:
      - { series: 'regent_role{namespace="shop",cluster="c",member="c-1",role="detached"}', values: '0x4 1x40' }
      - { series: 'regent_role{namespace="shop",cluster="c",member="c-1",role="replica"}', values: '1x4 0x40' }
    promql_expr_test:
      - eval_time: 2m
        expr: 'ALERTS{alertname="RegentReplicaBroken", alertstate="firing"}'
        exp_samples: []
      - eval_time: 4m
        expr: 'ALERTS{alertname="RegentReplicaBroken", alertstate="firing"}'
        exp_samples:
          - { labels: 'ALERTS{alertname="RegentReplicaBroken", alertstate="firing", cluster="c", member="c-1", namespace="shop", severity="warning"}', value: 1 }
  - name: RegentReplicaBroken, when a replica keeps its role and receives nothing
    interval: 15s
    input_series:
      - { series: 'regent_role{namespace="shop",cluster="c",member="c-1",role="replica"}', values: '1x44' }
      - { series: 'regent_health{namespace="shop",cluster="c",member="c-1",what="has_all_data"}', values: '1x4 0x40' }
      - { series: 'regent_role{namespace="shop",cluster="c",member="c-2",role="witness"}', values: '1x44' }
      - { series: 'regent_health{namespace="shop",cluster="c",member="c-2",what="has_all_data"}', values: '0x44' }
    promql_expr_test:
      - eval_time: 4m
        expr: 'ALERTS{alertname="RegentReplicaBroken", alertstate="firing"}'
        exp_samples:
          - { labels: 'ALERTS{alertname="RegentReplicaBroken", alertstate="firing", cluster="c", member="c-1", namespace="shop", severity="warning"}', value: 1 }
  - name: RegentServerCrashing, when a server crashes for the third time
    interval: 15s
    input_series:
      - { series: 'regent_server_crashes_total{namespace="shop",cluster="c",member="c-1"}', values: '0x40 1x4 2x4 3x10' }
    promql_expr_test:
      - eval_time: 12m
        expr: 'ALERTS{alertname="RegentServerCrashing", alertstate="firing"}'
        exp_samples: []
      - eval_time: 14m
        expr: 'ALERTS{alertname="RegentServerCrashing", alertstate="firing"}'
        exp_samples:
          - { labels: 'ALERTS{alertname="RegentServerCrashing", alertstate="firing", cluster="c", member="c-1", namespace="shop", severity="warning"}', value: 1 }
  - name: RegentDataDiffer, when a replica holds other data than the primary
    interval: 15s
    input_series:
      - { series: 'regent_verify_differences{namespace="shop",cluster="c",member="c-1"}', values: '0x4 1x40' }
      - { series: 'regent_verify_differences{namespace="shop",cluster="c",member="c-2"}', values: '0x44' }
    promql_expr_test:
      - eval_time: 1m30s
        expr: 'ALERTS{alertname="RegentDataDiffer", alertstate="firing"}'
        exp_samples: []
      - eval_time: 3m
        expr: 'ALERTS{alertname="RegentDataDiffer", alertstate="firing"}'
        exp_samples:
          - { labels: 'ALERTS{alertname="RegentDataDiffer", alertstate="firing", cluster="c", member="c-1", namespace="shop", severity="critical"}', value: 1 }
  - name: RegentReplicationLag, when a replica falls behind
    interval: 15s
    input_series:
      - { series: 'regent_replication_lag_seconds{namespace="shop",cluster="c",member="c-1"}', values: '0x4 40x40' }
      - { series: 'regent_replication_lag_seconds{namespace="shop",cluster="c",member="c-2"}', values: '1x44' }
    promql_expr_test:
      - eval_time: 2m
        expr: 'ALERTS{alertname="RegentReplicationLag", alertstate="firing"}'
        exp_samples: []
      - eval_time: 4m
        expr: 'ALERTS{alertname="RegentReplicationLag", alertstate="firing"}'
        exp_samples:
          - { labels: 'ALERTS{alertname="RegentReplicationLag", alertstate="firing", cluster="c", member="c-1", namespace="shop", severity="warning"}', value: 1 }
  - name: RegentFailoverWouldBeSlow, when no candidate is quick
    interval: 15s
    input_series:
      - { series: 'regent_estimated_failover_seconds{namespace="shop",cluster="c",member="c-1"}', values: '40x20' }
      - { series: 'regent_estimated_failover_seconds{namespace="shop",cluster="c",member="c-2"}', values: '0.1x8 9x11' }
    promql_expr_test:
      - eval_time: 2m
        expr: 'ALERTS{alertname="RegentFailoverWouldBeSlow", alertstate="firing"}'
        exp_samples: []
      - eval_time: 4m
        expr: 'ALERTS{alertname="RegentFailoverWouldBeSlow", alertstate="firing"}'
        exp_samples:
          - { labels: 'ALERTS{alertname="RegentFailoverWouldBeSlow", alertstate="firing", cluster="c", namespace="shop", severity="warning"}', value: 1 }
  - name: RegentReportOld, when a member does not report
    interval: 15s
    input_series:
      - { series: 'regent_report_age_seconds{namespace="shop",cluster="c",member="c-1"}', values: '0x4 12+15x40' }
    promql_expr_test:
      - eval_time: 1m30s
        expr: 'ALERTS{alertname="RegentReportOld", alertstate="firing"}'
        exp_samples: []
      - eval_time: 3m
        expr: 'ALERTS{alertname="RegentReportOld", alertstate="firing"}'
        exp_samples:
          - { labels: 'ALERTS{alertname="RegentReportOld", alertstate="firing", cluster="c", member="c-1", namespace="shop", severity="warning"}', value: 1 }
  - name: RegentProbesFail, when health probes keep failing
    interval: 15s
    input_series:
      - { series: 'regent_probe_failures_total{namespace="shop",cluster="c",member="c-0",probe="write",reason="timeout"}', values: '0+3x60' }
    promql_expr_test:
      - eval_time: 4m
        expr: 'ALERTS{alertname="RegentProbesFail", alertstate="firing"}'
        exp_samples: []
      - eval_time: 6m
        expr: 'ALERTS{alertname="RegentProbesFail", alertstate="firing"}'
        exp_samples:
          - { labels: 'ALERTS{alertname="RegentProbesFail", alertstate="firing", cluster="c", member="c-0", namespace="shop", severity="warning"}', value: 1 }
  - name: RegentCondition, when a disk is full
    interval: 15s
    input_series:
      - { series: 'regent_errors{namespace="shop",cluster="c",member="c-0",what="disk_full"}', values: '_x4 1x40' }
    promql_expr_test:
      - eval_time: 1m30s
        expr: 'ALERTS{alertname="RegentCondition", alertstate="firing"}'
        exp_samples: []
      - eval_time: 3m
        expr: 'ALERTS{alertname="RegentCondition", alertstate="firing"}'
        exp_samples:
          - { labels: 'ALERTS{alertname="RegentCondition", alertstate="firing", cluster="c", member="c-0", namespace="shop", what="disk_full", severity="critical"}', value: 1 }
  - name: RegentRejoinFails, when a former primary does not come back
    interval: 15s
    input_series:
      - { series: 'regent_rejoin_total{namespace="shop",cluster="c",member="c-0",method="reclone",result="failed"}', values: '0x8 1x4 2x4 3x40' }
    promql_expr_test:
      - eval_time: 2m
        expr: 'ALERTS{alertname="RegentRejoinFails", alertstate="firing"}'
        exp_samples: []
      - eval_time: 5m
        expr: 'ALERTS{alertname="RegentRejoinFails", alertstate="firing"}'
        exp_samples:
          - { labels: 'ALERTS{alertname="RegentRejoinFails", alertstate="firing", cluster="c", member="c-0", namespace="shop", severity="warning"}', value: 1 }
  - name: RegentCopyStuck, when a copy makes no progress
    interval: 15s
    input_series:
      - { series: 'regent_rejoin_progress_ratio{namespace="shop",cluster="c",member="c-2"}', values: '0.1 0.2 0.3x100' }
    promql_expr_test:
      - eval_time: 13m
        expr: 'ALERTS{alertname="RegentCopyStuck", alertstate="firing"}'
        exp_samples: []
      - eval_time: 18m
        expr: 'ALERTS{alertname="RegentCopyStuck", alertstate="firing"}'
        exp_samples:
          - { labels: 'ALERTS{alertname="RegentCopyStuck", alertstate="firing", cluster="c", member="c-2", namespace="shop", severity="warning"}', value: 1 }
  - name: RegentLeaseRenewalsLate, when renewals take longer than a tenth of a second
    interval: 15s
    input_series:
      - { series: 'regent_renew_duration_seconds_bucket{namespace="shop",cluster="c",member="c-0",le="0.05"}', values: '0+1x80' }
      - { series: 'regent_renew_duration_seconds_bucket{namespace="shop",cluster="c",member="c-0",le="0.2"}', values: '0+10x80' }
      - { series: 'regent_renew_duration_seconds_bucket{namespace="shop",cluster="c",member="c-0",le="+Inf"}', values: '0+10x80' }
    promql_expr_test:
      - eval_time: 4m
        expr: 'ALERTS{alertname="RegentLeaseRenewalsLate", alertstate="firing"}'
        exp_samples: []
      - eval_time: 8m
        expr: 'ALERTS{alertname="RegentLeaseRenewalsLate", alertstate="firing"}'
        exp_samples:
          - { labels: 'ALERTS{alertname="RegentLeaseRenewalsLate", alertstate="firing", cluster="c", namespace="shop", severity="warning"}', value: 1 }
  - name: RegentLeaseRenewalsFail, when renewals are not granted
    interval: 15s
    input_series:
      - { series: 'regent_renew_failures_total{namespace="shop",cluster="c",member="c-0",reason="no_leader"}', values: '0x4 0+2x40' }
    promql_expr_test:
      - eval_time: 1m
        expr: 'ALERTS{alertname="RegentLeaseRenewalsFail", alertstate="firing"}'
        exp_samples: []
      - eval_time: 3m
        expr: 'ALERTS{alertname="RegentLeaseRenewalsFail", alertstate="firing"}'
        exp_samples:
          - { labels: 'ALERTS{alertname="RegentLeaseRenewalsFail", alertstate="firing", cluster="c", member="c-0", namespace="shop", reason="no_leader", severity="warning"}', value: 1 }
  - name: RegentFenceFailed, when a fence fails
    interval: 15s
    input_series:
      - { series: 'regent_fence_total{namespace="shop",cluster="c",member="c-0",method="stop",result="failed"}', values: '0x8 1x40' }
    promql_expr_test:
      - eval_time: 2m
        expr: 'ALERTS{alertname="RegentFenceFailed", alertstate="firing"}'
        exp_samples: []
      - eval_time: 3m
        expr: 'ALERTS{alertname="RegentFenceFailed", alertstate="firing"}'
        exp_samples:
          - { labels: 'ALERTS{alertname="RegentFenceFailed", alertstate="firing", cluster="c", member="c-0", method="stop", namespace="shop", severity="critical"}', value: 1 }
  - name: RegentFailover, when one failover takes place
    interval: 15s
    input_series:
      - { series: 'regent_failovers_total{namespace="shop",cluster="c",member="c-1",reason="crash",result="ok"}', values: '0x8 1x40' }
    promql_expr_test:
      - eval_time: 2m
        expr: 'ALERTS{alertname="RegentFailover", alertstate="firing"}'
        exp_samples: []
      - eval_time: 3m
        expr: 'ALERTS{alertname="RegentFailover", alertstate="firing"}'
        exp_samples:
          - { labels: 'ALERTS{alertname="RegentFailover", alertstate="firing", cluster="c", namespace="shop", severity="info"}', value: 1 }
  - name: RegentFailoversTooOften, when the third failover in half an hour
    interval: 15s
    input_series:
      - { series: 'regent_failovers_total{namespace="shop",cluster="c",member="c-1",reason="crash",result="ok"}', values: '0x8 1x100' }
      - { series: 'regent_failovers_total{namespace="shop",cluster="c",member="c-2",reason="crash",result="ok"}', values: '0x28 1x20 2x60' }
    promql_expr_test:
      - eval_time: 11m
        expr: 'ALERTS{alertname="RegentFailoversTooOften", alertstate="firing"}'
        exp_samples: []
      - eval_time: 18m
        expr: 'ALERTS{alertname="RegentFailoversTooOften", alertstate="firing"}'
        exp_samples:
          - { labels: 'ALERTS{alertname="RegentFailoversTooOften", alertstate="firing", cluster="c", namespace="shop", severity="critical"}', value: 1 }
  - name: RegentFailoverSlow, when a failover takes eight seconds
    interval: 15s
    input_series:
      - { series: 'regent_last_failover_duration_seconds{namespace="shop",cluster="c",member="c-1"}', values: '0x8 8x400' }
      - { series: 'regent_last_failover_timestamp_seconds{namespace="shop",cluster="c",member="c-1"}', values: '0x8 120x400' }
    promql_expr_test:
      - eval_time: 1m
        expr: 'ALERTS{alertname="RegentFailoverSlow", alertstate="firing"}'
        exp_samples: []
      - eval_time: 10m
        expr: 'ALERTS{alertname="RegentFailoverSlow", alertstate="firing"}'
        exp_samples:
          - { labels: 'ALERTS{alertname="RegentFailoverSlow", alertstate="firing", cluster="c", member="c-1", namespace="shop", severity="warning"}', value: 1 }
  - name: RegentDataLost, when transactions were lost
    interval: 15s
    input_series:
      - { series: 'regent_last_failover_lost_transactions{namespace="shop",cluster="c",member="c-1"}', values: '0x8 12x40' }
      - { series: 'regent_last_failover_timestamp_seconds{namespace="shop",cluster="c",member="c-1"}', values: '0x8 120x40' }
    promql_expr_test:
      - eval_time: 1m
        expr: 'ALERTS{alertname="RegentDataLost", alertstate="firing"}'
        exp_samples: []
      - eval_time: 3m
        expr: 'ALERTS{alertname="RegentDataLost", alertstate="firing"}'
        exp_samples:
          - { labels: 'ALERTS{alertname="RegentDataLost", alertstate="firing", cluster="c", member="c-1", namespace="shop", severity="critical"}', value: 1 }
  - name: RegentSwitchoverFailed, when a switchover is rolled back
    interval: 15s
    input_series:
      - { series: 'regent_switchovers_total{namespace="shop",cluster="c",member="c-0",result="failed"}', values: '0x8 1x40' }
    promql_expr_test:
      - eval_time: 2m
        expr: 'ALERTS{alertname="RegentSwitchoverFailed", alertstate="firing"}'
        exp_samples: []
      - eval_time: 3m
        expr: 'ALERTS{alertname="RegentSwitchoverFailed", alertstate="firing"}'
        exp_samples:
          - { labels: 'ALERTS{alertname="RegentSwitchoverFailed", alertstate="firing", cluster="c", namespace="shop", severity="warning"}', value: 1 }
  - name: RegentNoLeader, when no majority is connected
    interval: 15s
    input_series:
      - { series: 'regent_raft_has_leader{namespace="shop",cluster="c",member="c-0"}', values: '1x8 0x40' }
      - { series: 'regent_raft_has_leader{namespace="shop",cluster="c",member="c-1"}', values: '1x8 0x40' }
      - { series: 'regent_raft_has_leader{namespace="shop",cluster="c",member="c-2"}', values: '1x8 0x40' }
    promql_expr_test:
      - eval_time: 2m15s
        expr: 'ALERTS{alertname="RegentNoLeader", alertstate="firing"}'
        exp_samples: []
      - eval_time: 3m
        expr: 'ALERTS{alertname="RegentNoLeader", alertstate="firing"}'
        exp_samples:
          - { labels: 'ALERTS{alertname="RegentNoLeader", alertstate="firing", cluster="c", namespace="shop", severity="critical"}', value: 1 }
  - name: RegentAgentIsolated, when one agent knows no leader
    interval: 15s
    input_series:
      - { series: 'regent_raft_has_leader{namespace="shop",cluster="c",member="c-0"}', values: '1x48' }
      - { series: 'regent_raft_has_leader{namespace="shop",cluster="c",member="c-1"}', values: '1x48' }
      - { series: 'regent_raft_has_leader{namespace="shop",cluster="c",member="c-2"}', values: '1x8 0x40' }
    promql_expr_test:
      - eval_time: 2m45s
        expr: 'ALERTS{alertname="RegentAgentIsolated", alertstate="firing"}'
        exp_samples: []
      - eval_time: 4m
        expr: 'ALERTS{alertname="RegentAgentIsolated", alertstate="firing"}'
        exp_samples:
          - { labels: 'ALERTS{alertname="RegentAgentIsolated", alertstate="firing", cluster="c", member="c-2", namespace="shop", severity="warning"}', value: 1 }
  - name: RegentElectionsTooOften, when the leader keeps changing
    interval: 15s
    input_series:
      - { series: 'regent_raft_leader_changes_total{namespace="shop",cluster="c",member="c-0"}', values: '0x8 0+1x40' }
    promql_expr_test:
      - eval_time: 2m
        expr: 'ALERTS{alertname="RegentElectionsTooOften", alertstate="firing"}'
        exp_samples: []
      - eval_time: 5m
        expr: 'ALERTS{alertname="RegentElectionsTooOften", alertstate="firing"}'
        exp_samples:
          - { labels: 'ALERTS{alertname="RegentElectionsTooOften", alertstate="firing", cluster="c", namespace="shop", severity="warning"}', value: 1 }
  - name: RegentRaftDiskSlow, when the Raft log syncs slowly
    interval: 15s
    input_series:
      - { series: 'regent_raft_fsync_duration_seconds_bucket{namespace="shop",cluster="c",member="c-0",le="0.05"}', values: '0+1x80' }
      - { series: 'regent_raft_fsync_duration_seconds_bucket{namespace="shop",cluster="c",member="c-0",le="0.2"}', values: '0+10x80' }
      - { series: 'regent_raft_fsync_duration_seconds_bucket{namespace="shop",cluster="c",member="c-0",le="+Inf"}', values: '0+10x80' }
    promql_expr_test:
      - eval_time: 4m
        expr: 'ALERTS{alertname="RegentRaftDiskSlow", alertstate="firing"}'
        exp_samples: []
      - eval_time: 8m
        expr: 'ALERTS{alertname="RegentRaftDiskSlow", alertstate="firing"}'
        exp_samples:
          - { labels: 'ALERTS{alertname="RegentRaftDiskSlow", alertstate="firing", cluster="c", member="c-0", namespace="shop", severity="warning"}', value: 1 }
  - name: RegentRouterRefuses, when a router refuses clients
    interval: 15s
    input_series:
      - { series: 'regent_router_refused_connections_total{namespace="shop",cluster="c",member="c-1",port="read_write",reason="no_quorum"}', values: '0x4 0+5x40' }
    promql_expr_test:
      - eval_time: 2m
        expr: 'ALERTS{alertname="RegentRouterRefuses", alertstate="firing"}'
        exp_samples: []
      - eval_time: 5m
        expr: 'ALERTS{alertname="RegentRouterRefuses", alertstate="firing"}'
        exp_samples:
          - { labels: 'ALERTS{alertname="RegentRouterRefuses", alertstate="firing", cluster="c", member="c-1", namespace="shop", reason="no_quorum", severity="warning"}', value: 1 }
  - name: RegentServiceAstray, when the Service does not follow
    interval: 15s
    input_series:
      - { series: 'regent_published{namespace="shop",cluster="c",member="c-1"}', values: '1x8 0x40' }
    promql_expr_test:
      - eval_time: 2m15s
        expr: 'ALERTS{alertname="RegentServiceAstray", alertstate="firing"}'
        exp_samples: []
      - eval_time: 3m
        expr: 'ALERTS{alertname="RegentServiceAstray", alertstate="firing"}'
        exp_samples:
          - { labels: 'ALERTS{alertname="RegentServiceAstray", alertstate="firing", cluster="c", member="c-1", namespace="shop", severity="critical"}', value: 1 }
  - name: RegentPublishRefused, when the agent may not write its slice
    interval: 15s
    input_series:
      - { series: 'regent_publish_errors_total{namespace="shop",cluster="c",member="c-1",reason="denied"}', values: '0x8 1x40' }
    promql_expr_test:
      - eval_time: 2m
        expr: 'ALERTS{alertname="RegentPublishRefused", alertstate="firing"}'
        exp_samples: []
      - eval_time: 3m
        expr: 'ALERTS{alertname="RegentPublishRefused", alertstate="firing"}'
        exp_samples:
          - { labels: 'ALERTS{alertname="RegentPublishRefused", alertstate="firing", cluster="c", member="c-1", namespace="shop", reason="denied", severity="critical"}', value: 1 }
  - name: RegentPublishFails, when the API server does not answer
    interval: 15s
    input_series:
      - { series: 'regent_publish_errors_total{namespace="shop",cluster="c",member="c-1",reason="timeout"}', values: '0x4 0+1x40' }
      - { series: 'regent_publish_errors_total{namespace="shop",cluster="c",member="c-1",reason="conflict"}', values: '0+9x40' }
    promql_expr_test:
      - eval_time: 1m
        expr: 'ALERTS{alertname="RegentPublishFails", alertstate="firing"}'
        exp_samples: []
      - eval_time: 5m
        expr: 'ALERTS{alertname="RegentPublishFails", alertstate="firing"}'
        exp_samples:
          - { labels: 'ALERTS{alertname="RegentPublishFails", alertstate="firing", cluster="c", member="c-1", namespace="shop", severity="warning"}', value: 1 }
  - name: RegentControllerSilent, when no controller is heard
    interval: 15s
    input_series:
      - { series: 'regent_controller_is_leader{pod="regent-0"}', values: '1x8 stale' }
    promql_expr_test:
      - eval_time: 6m
        expr: 'ALERTS{alertname="RegentControllerSilent", alertstate="firing"}'
        exp_samples: []
      - eval_time: 9m
        expr: 'ALERTS{alertname="RegentControllerSilent", alertstate="firing"}'
        exp_samples:
          - { labels: 'ALERTS{alertname="RegentControllerSilent", alertstate="firing", severity="critical"}', value: 1 }
  - name: RegentControllerIdle, when nobody holds the lease
    interval: 15s
    input_series:
      - { series: 'regent_controller_is_leader{pod="regent-0"}', values: '1x8 0x40' }
    promql_expr_test:
      - eval_time: 3m
        expr: 'ALERTS{alertname="RegentControllerIdle", alertstate="firing"}'
        exp_samples: []
      - eval_time: 5m
        expr: 'ALERTS{alertname="RegentControllerIdle", alertstate="firing"}'
        exp_samples:
          - { labels: 'ALERTS{alertname="RegentControllerIdle", alertstate="firing", severity="warning"}', value: 1 }
  - name: RegentControllerErrors, when an object cannot be kept
    interval: 15s
    input_series:
      - { series: 'regent_controller_reconcile_errors_total{pod="regent-0",object="service"}', values: '0x4 0+1x40' }
    promql_expr_test:
      - eval_time: 1m
        expr: 'ALERTS{alertname="RegentControllerErrors", alertstate="firing"}'
        exp_samples: []
      - eval_time: 4m
        expr: 'ALERTS{alertname="RegentControllerErrors", alertstate="firing"}'
        exp_samples:
          - { labels: 'ALERTS{alertname="RegentControllerErrors", alertstate="firing", object="service", severity="warning"}', value: 1 }
  - name: RegentPolicyMissing, when somebody deletes an admission policy
    interval: 15s
    input_series:
      - { series: 'regent_controller_policy_in_force{pod="regent-0",policy="regent-primary-epoch"}', values: '1x8 0x40' }
      - { series: 'regent_controller_policy_in_force{pod="regent-0",policy="regent-primary-epoch-service"}', values: '1x48' }
    promql_expr_test:
      - eval_time: 6m
        expr: 'ALERTS{alertname="RegentPolicyMissing", alertstate="firing"}'
        exp_samples: []
      - eval_time: 8m
        expr: 'ALERTS{alertname="RegentPolicyMissing", alertstate="firing"}'
        exp_samples:
          - { labels: 'ALERTS{alertname="RegentPolicyMissing", alertstate="firing", policy="regent-primary-epoch", severity="warning"}', value: 1 }
  - name: RegentInjectionRefused, when a pod is refused
    interval: 15s
    input_series:
      - { series: 'regent_controller_injections_total{pod="regent-0",result="refused"}', values: '0x8 1x40' }
      - { series: 'regent_controller_injections_total{pod="regent-0",result="injected"}', values: '0+1x48' }
    promql_expr_test:
      - eval_time: 2m
        expr: 'ALERTS{alertname="RegentInjectionRefused", alertstate="firing"}'
        exp_samples: []
      - eval_time: 3m
        expr: 'ALERTS{alertname="RegentInjectionRefused", alertstate="firing"}'
        exp_samples:
          - { labels: 'ALERTS{alertname="RegentInjectionRefused", alertstate="firing", severity="warning"}', value: 1 }
  - name: RegentWebhookCertificateExpires, when a certificate is not renewed
    interval: 15s
    input_series:
      - { series: 'regent_controller_certificate_expiry_timestamp_seconds{pod="regent-0"}', values: '604000x100' }
      - { series: 'regent_controller_certificate_expiry_timestamp_seconds{pod="regent-1"}', values: '9604000x100' }
    promql_expr_test:
      - eval_time: 9m
        expr: 'ALERTS{alertname="RegentWebhookCertificateExpires", alertstate="firing"}'
        exp_samples: []
      - eval_time: 12m
        expr: 'ALERTS{alertname="RegentWebhookCertificateExpires", alertstate="firing"}'
        exp_samples:
          - { labels: 'ALERTS{alertname="RegentWebhookCertificateExpires", alertstate="firing", severity="critical"}', value: 1 }
  - name: RegentCertificateExpires, a month before a member is heard by nobody
    interval: 15s
    input_series:
      - { series: 'regent_certificate_expiry_timestamp_seconds{namespace="shop",cluster="c",member="c-0"}', values: '2591000x100' }
      - { series: 'regent_certificate_expiry_timestamp_seconds{namespace="shop",cluster="c",member="c-1"}', values: '9591000x100' }
    promql_expr_test:
      - eval_time: 9m
        expr: 'ALERTS{alertname="RegentCertificateExpires", alertstate="firing"}'
        exp_samples: []
      - eval_time: 12m
        expr: 'ALERTS{alertname="RegentCertificateExpires", alertstate="firing"}'
        exp_samples:
          - { labels: 'ALERTS{alertname="RegentCertificateExpires", alertstate="firing", namespace="shop", cluster="c", member="c-0", severity="warning"}', value: 1 }
  - name: A healthy cluster raises nothing
    interval: 15s
    input_series:
      - { series: 'regent_primary{namespace="shop",cluster="c",member="c-0"}', values: '1x400' }
      - { series: 'regent_primary{namespace="shop",cluster="c",member="c-1"}', values: '0x400' }
      - { series: 'regent_primary{namespace="shop",cluster="c",member="c-2"}', values: '0x400' }
      - { series: 'regent_writable{namespace="shop",cluster="c",member="c-0"}', values: '1x400' }
      - { series: 'regent_writable{namespace="shop",cluster="c",member="c-1"}', values: '0x400' }
      - { series: 'regent_writable{namespace="shop",cluster="c",member="c-2"}', values: '0x400' }
      - { series: 'regent_db_up{namespace="shop",cluster="c",member="c-0"}', values: '1x400' }
      - { series: 'regent_db_up{namespace="shop",cluster="c",member="c-1"}', values: '1x400' }
      - { series: 'regent_db_up{namespace="shop",cluster="c",member="c-2"}', values: '1x400' }
      - { series: 'regent_build_info{namespace="shop",cluster="c",member="c-0",version="0.1.0"}', values: '1x400' }
      - { series: 'regent_build_info{namespace="shop",cluster="c",member="c-1",version="0.1.0"}', values: '1x400' }
      - { series: 'regent_build_info{namespace="shop",cluster="c",member="c-2",version="0.1.0"}', values: '1x400' }
      - { series: 'regent_candidate{namespace="shop",cluster="c",member="c-0"}', values: '1x400' }
      - { series: 'regent_candidate{namespace="shop",cluster="c",member="c-1"}', values: '1x400' }
      - { series: 'regent_candidate{namespace="shop",cluster="c",member="c-2"}', values: '1x400' }
      - { series: 'regent_paused{namespace="shop",cluster="c",member="c-0"}', values: '0x400' }
      - { series: 'regent_paused{namespace="shop",cluster="c",member="c-1"}', values: '0x400' }
      - { series: 'regent_paused{namespace="shop",cluster="c",member="c-2"}', values: '0x400' }
      - { series: 'regent_sync_mode{namespace="shop",cluster="c",member="c-0",mode="sync"}', values: '1x400' }
      - { series: 'regent_sync_mode{namespace="shop",cluster="c",member="c-1",mode="sync"}', values: '1x400' }
      - { series: 'regent_sync_mode{namespace="shop",cluster="c",member="c-2",mode="sync"}', values: '1x400' }
      - { series: 'regent_sync_mode{namespace="shop",cluster="c",member="c-0",mode="degraded"}', values: '0x400' }
      - { series: 'regent_sync_mode{namespace="shop",cluster="c",member="c-1",mode="degraded"}', values: '0x400' }
      - { series: 'regent_sync_mode{namespace="shop",cluster="c",member="c-2",mode="degraded"}', values: '0x400' }
      - { series: 'regent_sync_attached{namespace="shop",cluster="c",member="c-0"}', values: '2x400' }
      - { series: 'regent_sync_attached{namespace="shop",cluster="c",member="c-1"}', values: '2x400' }
      - { series: 'regent_sync_attached{namespace="shop",cluster="c",member="c-2"}', values: '2x400' }
      - { series: 'regent_sync_required_acks{namespace="shop",cluster="c",member="c-0"}', values: '1x400' }
      - { series: 'regent_sync_required_acks{namespace="shop",cluster="c",member="c-1"}', values: '1x400' }
      - { series: 'regent_sync_required_acks{namespace="shop",cluster="c",member="c-2"}', values: '1x400' }
      - { series: 'regent_report_age_seconds{namespace="shop",cluster="c",member="c-0"}', values: '0.4x400' }
      - { series: 'regent_report_age_seconds{namespace="shop",cluster="c",member="c-1"}', values: '0.4x400' }
      - { series: 'regent_report_age_seconds{namespace="shop",cluster="c",member="c-2"}', values: '0.4x400' }
      - { series: 'regent_raft_has_leader{namespace="shop",cluster="c",member="c-0"}', values: '1x400' }
      - { series: 'regent_raft_has_leader{namespace="shop",cluster="c",member="c-1"}', values: '1x400' }
      - { series: 'regent_raft_has_leader{namespace="shop",cluster="c",member="c-2"}', values: '1x400' }
      - { series: 'regent_role{namespace="shop",cluster="c",member="c-0",role="detached"}', values: '0x400' }
      - { series: 'regent_role{namespace="shop",cluster="c",member="c-1",role="detached"}', values: '0x400' }
      - { series: 'regent_role{namespace="shop",cluster="c",member="c-2",role="detached"}', values: '0x400' }
      - { series: 'regent_renew_failures_total{namespace="shop",cluster="c",member="c-0",reason="timeout"}', values: '0x400' }
      - { series: 'regent_renew_failures_total{namespace="shop",cluster="c",member="c-1",reason="timeout"}', values: '0x400' }
      - { series: 'regent_renew_failures_total{namespace="shop",cluster="c",member="c-2",reason="timeout"}', values: '0x400' }
      - { series: 'regent_renew_duration_seconds_bucket{namespace="shop",cluster="c",member="c-0",le="0.05"}', values: '0+10x400' }
      - { series: 'regent_renew_duration_seconds_bucket{namespace="shop",cluster="c",member="c-0",le="0.2"}', values: '0+10x400' }
      - { series: 'regent_renew_duration_seconds_bucket{namespace="shop",cluster="c",member="c-0",le="+Inf"}', values: '0+10x400' }
      - { series: 'regent_published{namespace="shop",cluster="c",member="c-0"}', values: '1x400' }
      - { series: 'regent_controller_is_leader{pod="regent-0"}', values: '1x400' }
      - { series: 'regent_controller_is_leader{pod="regent-1"}', values: '0x400' }
      - { series: 'regent_controller_certificate_expiry_timestamp_seconds{pod="regent-0"}', values: '7776000x400' }
      - { series: 'regent_failovers_total{namespace="shop",cluster="c",member="c-0",reason="crash",result="ok"}', values: '0x400' }
      - { series: 'regent_replication_lag_seconds{namespace="shop",cluster="c",member="c-1"}', values: '0.1x400' }
      - { series: 'regent_last_failover_timestamp_seconds{namespace="shop",cluster="c",member="c-0"}', values: '0x400' }
      - { series: 'regent_last_failover_duration_seconds{namespace="shop",cluster="c",member="c-0"}', values: '0x400' }
    promql_expr_test:
      - eval_time: 5m
        expr: 'ALERTS'
        exp_samples: []
      - eval_time: 95m
        expr: 'ALERTS'
        exp_samples: []
  - name: A failover of half a minute between two scrapes pages nobody
    interval: 15s
    input_series:
      - { series: 'regent_primary{namespace="shop",cluster="c",member="c-0"}', values: '1x8 0x100' }
      - { series: 'regent_primary{namespace="shop",cluster="c",member="c-1"}', values: '0x10 1x100' }
      - { series: 'regent_primary{namespace="shop",cluster="c",member="c-2"}', values: '0x110' }
      - { series: 'regent_writable{namespace="shop",cluster="c",member="c-0"}', values: '1x8 0x100' }
      - { series: 'regent_writable{namespace="shop",cluster="c",member="c-1"}', values: '0x9 1x100' }
      - { series: 'regent_writable{namespace="shop",cluster="c",member="c-2"}', values: '0x110' }
    promql_expr_test:
      - eval_time: 2m15s
        expr: 'ALERTS{alertstate="firing"}'
        exp_samples: []
      - eval_time: 2m45s
        expr: 'ALERTS{alertstate="firing"}'
        exp_samples: []
      - eval_time: 6m
        expr: 'ALERTS{alertstate="firing"}'
        exp_samples: []
  - name: Two clusters of one name in two namespaces are two clusters
    interval: 15s
    input_series:
      - { series: 'regent_primary{namespace="a",cluster="c",member="c-0"}', values: '1x40' }
      - { series: 'regent_primary{namespace="b",cluster="c",member="c-0"}', values: '0x40' }
      - { series: 'regent_writable{namespace="a",cluster="c",member="c-0"}', values: '1x40' }
      - { series: 'regent_writable{namespace="b",cluster="c",member="c-0"}', values: '1x40' }
    promql_expr_test:
      - eval_time: 5m
        expr: 'ALERTS{alertstate="firing"}'
        exp_samples:
          - { labels: 'ALERTS{alertname="RegentNoPrimary", alertstate="firing", cluster="c", namespace="b", severity="critical"}', value: 1 }
  - name: The words name cluster, member and figure
    interval: 15s
    input_series:
      - { series: 'regent_replication_lag_seconds{namespace="shop",cluster="c",member="c-1"}', values: '90x40' }
    alert_rule_test:
      - eval_time: 5m
        alertname: RegentReplicationLag
        exp_alerts:
          - exp_labels: { severity: warning, namespace: shop, cluster: c, member: c-1 }
            exp_annotations:
              summary: "shop/c: c-1 is 1m 30s behind"
              description: A failover to it would take this long to apply what it has received.
              runbook: docs/operate/monitoring.md#alerts
  - name: RegentBackupBehind, when the log is stored no more for seven minutes
    interval: 15s
    input_series:
      - { series: 'regent_backup_restorable_timestamp_seconds{namespace="shop",cluster="c",member="c-0"}', values: '0+15x8 120x60' }
    promql_expr_test:
      - eval_time: 6m
        expr: 'ALERTS{alertname="RegentBackupBehind", alertstate="firing"}'
        exp_samples: []
      - eval_time: 10m
        expr: 'ALERTS{alertname="RegentBackupBehind", alertstate="firing"}'
        exp_samples:
          - { labels: 'ALERTS{alertname="RegentBackupBehind", alertstate="firing", cluster="c", namespace="shop", severity="critical"}', value: 1 }
  - name: RegentBackupMissing, when the new primary has no archive process; not while another member takes over
    interval: 15s
    input_series:
      - { series: 'regent_backup_restorable_timestamp_seconds{namespace="shop",cluster="c",member="c-0"}', values: '0+15x8 stale' }
      - { series: 'regent_backup_restorable_timestamp_seconds{namespace="shop",cluster="c",member="c-1"}', values: '_x12 180+15x20 stale' }
    promql_expr_test:
      - eval_time: 7m
        expr: 'ALERTS{alertname="RegentBackupMissing", alertstate="firing"}'
        exp_samples: []
      - eval_time: 15m
        expr: 'ALERTS{alertname="RegentBackupMissing", alertstate="firing"}'
        exp_samples:
          - { labels: 'ALERTS{alertname="RegentBackupMissing", alertstate="firing", cluster="c", namespace="shop", severity="critical"}', value: 1 }
  - name: RegentBackupOld, when no base was made for more than a day
    interval: 4m
    input_series:
      - { series: 'regent_backup_base_timestamp_seconds{namespace="shop",cluster="c",member="c-0"}', values: '0x500' }
    promql_expr_test:
      - eval_time: 26h
        expr: 'ALERTS{alertname="RegentBackupOld", alertstate="firing"}'
        exp_samples: []
      - eval_time: 27h
        expr: 'ALERTS{alertname="RegentBackupOld", alertstate="firing"}'
        exp_samples:
          - { labels: 'ALERTS{alertname="RegentBackupOld", alertstate="firing", cluster="c", namespace="shop", severity="warning"}', value: 1 }
  - name: RegentBackupOld, by a schedule that is not daily
    interval: 4m
    input_series:
      # The backup is 27 hours old at the start. Evaluating a whole day would take a minute.
      - { series: 'regent_backup_base_timestamp_seconds{namespace="shop",cluster="c",member="c-0"}', values: '-97200+0x10' }
      - { series: 'regent_backup_base_due_timestamp_seconds{namespace="shop",cluster="c",member="c-0"}', values: '1200x10' }
    promql_expr_test:
      - eval_time: 15m
        expr: 'ALERTS{alertname="RegentBackupOld", alertstate="firing"}'
        exp_samples: []
      - eval_time: 35m
        expr: 'ALERTS{alertname="RegentBackupOld", alertstate="firing"}'
        exp_samples:
          - { labels: 'ALERTS{alertname="RegentBackupOld", alertstate="firing", cluster="c", namespace="shop", severity="warning"}', value: 1 }
  - name: RegentBackupBehind, by a long upload interval
    interval: 1m
    input_series:
      - { series: 'regent_backup_restorable_timestamp_seconds{namespace="shop",cluster="c",member="c-0"}', values: '0x40' }
      - { series: 'regent_backup_interval_seconds{namespace="shop",cluster="c",member="c-0"}', values: '1200x40' }
    promql_expr_test:
      - eval_time: 20m
        expr: 'ALERTS{alertname="RegentBackupBehind", alertstate="firing"}'
        exp_samples: []
      - eval_time: 30m
        expr: 'ALERTS{alertname="RegentBackupBehind", alertstate="firing"}'
        exp_samples:
          - { labels: 'ALERTS{alertname="RegentBackupBehind", alertstate="firing", cluster="c", namespace="shop", severity="critical"}', value: 1 }
  - name: RegentBackupProblem, when the status reports one
    interval: 1m
    input_series:
      - { series: 'regent_backup_problem{namespace="shop",cluster="c",member="c-0"}', values: '0x20 1x20' }
    promql_expr_test:
      - eval_time: 15m
        expr: 'ALERTS{alertname="RegentBackupProblem", alertstate="firing"}'
        exp_samples: []
      - eval_time: 35m
        expr: 'ALERTS{alertname="RegentBackupProblem", alertstate="firing"}'
        exp_samples:
          - { labels: 'ALERTS{alertname="RegentBackupProblem", alertstate="firing", cluster="c", namespace="shop", severity="warning"}', value: 1 }
  - name: RegentBackupGap, when log was lost
    interval: 1m
    input_series:
      - { series: 'regent_backup_gaps{namespace="shop",cluster="c",member="c-0"}', values: '0x20 1x20' }
    promql_expr_test:
      - eval_time: 15m
        expr: 'ALERTS{alertname="RegentBackupGap", alertstate="firing"}'
        exp_samples: []
      - eval_time: 35m
        expr: 'ALERTS{alertname="RegentBackupGap", alertstate="firing"}'
        exp_samples:
          - { labels: 'ALERTS{alertname="RegentBackupGap", alertstate="firing", cluster="c", namespace="shop", severity="warning"}', value: 1 }
  - name: RegentBackupsMissed, when one base of seven was not made
    interval: 1m
    input_series:
      - { series: 'regent_backup_made_ratio{namespace="shop",cluster="c",member="c-0"}', values: '1x20 0.86x20' }
    promql_expr_test:
      - eval_time: 15m
        expr: 'ALERTS{alertname="RegentBackupsMissed", alertstate="firing"}'
        exp_samples: []
      - eval_time: 35m
        expr: 'ALERTS{alertname="RegentBackupsMissed", alertstate="firing"}'
        exp_samples:
          - { labels: 'ALERTS{alertname="RegentBackupsMissed", alertstate="firing", cluster="c", namespace="shop", severity="warning"}', value: 1 }
  - name: RegentBackupUntried, when the newest base was not tried out for two hours
    interval: 4m
    input_series:
      - { series: 'regent_backup_base_timestamp_seconds{namespace="shop",cluster="c",member="c-0"}', values: '100x15 200x100' }
      - { series: 'regent_backup_verified_timestamp_seconds{namespace="shop",cluster="c",member="c-0"}', values: '100x115' }
    promql_expr_test:
      - eval_time: 2h40m
        expr: 'ALERTS{alertname="RegentBackupUntried", alertstate="firing"}'
        exp_samples: []
      - eval_time: 4h
        expr: 'ALERTS{alertname="RegentBackupUntried", alertstate="firing"}'
        exp_samples:
          - { labels: 'ALERTS{alertname="RegentBackupUntried", alertstate="firing", cluster="c", namespace="shop", severity="warning"}', value: 1 }
  - name: RegentRestoreDrillFailed, ten minutes after a failure
    interval: 1m
    input_series:
      - { series: 'regent_backup_drill_failed{namespace="shop",cluster="c",member="c-0"}', values: '0x15 1x30' }
    promql_expr_test:
      - eval_time: 20m
        expr: 'ALERTS{alertname="RegentRestoreDrillFailed", alertstate="firing"}'
        exp_samples: []
      - eval_time: 30m
        expr: 'ALERTS{alertname="RegentRestoreDrillFailed", alertstate="firing"}'
        exp_samples:
          - { labels: 'ALERTS{alertname="RegentRestoreDrillFailed", alertstate="firing", cluster="c", namespace="shop", severity="critical"}', value: 1 }
  - name: RegentRestoreDrillNotCompared, ten minutes after such a drill
    interval: 1m
    input_series:
      - { series: 'regent_backup_drill_not_compared{namespace="shop",cluster="c",member="c-0"}', values: '0x15 1x30' }
    promql_expr_test:
      - eval_time: 20m
        expr: 'ALERTS{alertname="RegentRestoreDrillNotCompared", alertstate="firing"}'
        exp_samples: []
      - eval_time: 30m
        expr: 'ALERTS{alertname="RegentRestoreDrillNotCompared", alertstate="firing"}'
        exp_samples:
          - { labels: 'ALERTS{alertname="RegentRestoreDrillNotCompared", alertstate="firing", cluster="c", namespace="shop", severity="warning"}', value: 1 }
  - name: RegentConnectionsNearLimit, when clients need nearly all connections for five minutes
    interval: 15s
    input_series:
      - { series: 'regent_db_connections{namespace="shop",cluster="c",member="c-0"}', values: '10x8 90x60' }
      - { series: 'regent_db_connections_max{namespace="shop",cluster="c",member="c-0"}', values: '100x68' }
    promql_expr_test:
      - eval_time: 6m
        expr: 'ALERTS{alertname="RegentConnectionsNearLimit", alertstate="firing"}'
        exp_samples: []
      - eval_time: 8m
        expr: 'ALERTS{alertname="RegentConnectionsNearLimit", alertstate="firing"}'
        exp_samples:
          - { labels: 'ALERTS{alertname="RegentConnectionsNearLimit", alertstate="firing", cluster="c", member="c-0", namespace="shop", severity="warning"}', value: 1 }
  - name: RegentVolumeFilling, when less than a fifth of a volume is free
    interval: 15s
    input_series:
      - { series: 'regent_volume_free_bytes{namespace="shop",cluster="c",member="c-0"}', values: '50x8 15x60' }
      - { series: 'regent_volume_size_bytes{namespace="shop",cluster="c",member="c-0"}', values: '100x68' }
    promql_expr_test:
      - eval_time: 6m
        expr: 'ALERTS{alertname="RegentVolumeFilling", alertstate="firing"}'
        exp_samples: []
      - eval_time: 8m
        expr: 'ALERTS{alertname="RegentVolumeFilling", alertstate="firing"}'
        exp_samples:
          - { labels: 'ALERTS{alertname="RegentVolumeFilling", alertstate="firing", cluster="c", member="c-0", namespace="shop", severity="warning"}', value: 1 }
  - name: RegentOldTransaction, when nobody commits for an hour
    interval: 15s
    input_series:
      - { series: 'regent_db_oldest_transaction_seconds{namespace="shop",cluster="c",member="c-0"}', values: '10x8 4000x60' }
    promql_expr_test:
      - eval_time: 6m
        expr: 'ALERTS{alertname="RegentOldTransaction", alertstate="firing"}'
        exp_samples: []
      - eval_time: 8m
        expr: 'ALERTS{alertname="RegentOldTransaction", alertstate="firing"}'
        exp_samples:
          - { labels: 'ALERTS{alertname="RegentOldTransaction", alertstate="firing", cluster="c", member="c-0", namespace="shop", severity="warning"}', value: 1 }
  - name: RegentTransactionIdsRunOut, long before PostgreSQL stops
    interval: 15s
    input_series:
      - { series: 'regent_db_transaction_id_age{namespace="shop",cluster="c",member="c-0"}', values: '200000000x8 1100000000x80' }
    promql_expr_test:
      - eval_time: 11m
        expr: 'ALERTS{alertname="RegentTransactionIdsRunOut", alertstate="firing"}'
        exp_samples: []
      - eval_time: 13m
        expr: 'ALERTS{alertname="RegentTransactionIdsRunOut", alertstate="firing"}'
        exp_samples:
          - { labels: 'ALERTS{alertname="RegentTransactionIdsRunOut", alertstate="firing", cluster="c", member="c-0", namespace="shop", severity="critical"}', value: 1 }
  - name: RegentStatementLong, when statements take long for two minutes
    interval: 15s
    input_series:
      - { series: 'regent_db_longest_statement_seconds{namespace="shop",cluster="c",member="c-0"}', values: '1x8 9x40' }
    promql_expr_test:
      - eval_time: 3m
        expr: 'ALERTS{alertname="RegentStatementLong", alertstate="firing"}'
        exp_samples: []
      - eval_time: 5m
        expr: 'ALERTS{alertname="RegentStatementLong", alertstate="firing"}'
        exp_samples:
          - { labels: 'ALERTS{alertname="RegentStatementLong", alertstate="firing", cluster="c", member="c-0", namespace="shop", severity="info"}', value: 1 }
  - name: RegentSessionsWait, when many sessions wait for locks
    interval: 15s
    input_series:
      - { series: 'regent_db_waiting_sessions{namespace="shop",cluster="c",member="c-0"}', values: '0x8 20x40' }
    promql_expr_test:
      - eval_time: 3m
        expr: 'ALERTS{alertname="RegentSessionsWait", alertstate="firing"}'
        exp_samples: []
      - eval_time: 5m
        expr: 'ALERTS{alertname="RegentSessionsWait", alertstate="firing"}'
        exp_samples:
          - { labels: 'ALERTS{alertname="RegentSessionsWait", alertstate="firing", cluster="c", member="c-0", namespace="shop", severity="warning"}', value: 1 }
  - name: RegentServerBusy, when a database, and nothing beside it, takes nearly all that it was promised
    interval: 15s
    input_series:
      - { series: 'regent_db_up{namespace="shop",pod="c-0",cluster="c",member="c-0"}', values: '1x120' }
      - { series: 'container_cpu_usage_seconds_total{namespace="shop",pod="c-0",container="database"}', values: '0+14x120' }
      - { series: 'container_cpu_usage_seconds_total{namespace="web",pod="w-0",container="web"}', values: '0+14x120' }
      - { series: 'kube_pod_container_resource_requests{namespace="shop",pod="c-0",container="database",resource="cpu"}', values: '1x120' }
      - { series: 'kube_pod_container_resource_requests{namespace="web",pod="w-0",container="web",resource="cpu"}', values: '1x120' }
    promql_expr_test:
      # The mean of five minutes passes the mark after more than four, and must stay there for five.
      - eval_time: 9m
        expr: 'ALERTS{alertname="RegentServerBusy", alertstate="firing"}'
        exp_samples: []
      - eval_time: 11m
        expr: 'ALERTS{alertname="RegentServerBusy", alertstate="firing"}'
        exp_samples:
          - { labels: 'ALERTS{alertname="RegentServerBusy", alertstate="firing", namespace="shop", pod="c-0", severity="warning"}', value: 1 }
  - name: RegentServerMemoryFull, when a server is near its limit for a quarter of an hour
    interval: 15s
    input_series:
      - { series: 'regent_db_up{namespace="shop",pod="c-0",cluster="c",member="c-0"}', values: '1x120' }
      - { series: 'container_memory_working_set_bytes{namespace="shop",pod="c-0",container="database"}', values: '95x120' }
      - { series: 'container_memory_working_set_bytes{namespace="shop",pod="c-0",container="regent-agent"}', values: '500x120' }
      - { series: 'kube_pod_container_resource_limits{namespace="shop",pod="c-0",container="database",resource="memory"}', values: '100x120' }
    promql_expr_test:
      - eval_time: 14m
        expr: 'ALERTS{alertname="RegentServerMemoryFull", alertstate="firing"}'
        exp_samples: []
      - eval_time: 17m
        expr: 'ALERTS{alertname="RegentServerMemoryFull", alertstate="firing"}'
        exp_samples:
          - { labels: 'ALERTS{alertname="RegentServerMemoryFull", alertstate="firing", namespace="shop", pod="c-0", severity="warning"}', value: 1 }
  - name: RegentDatabaseUnsettled, when a change is stuck, whatever its reason is called meanwhile; one that waits for its window is none
    interval: 15s
    input_series:
      - { series: 'regent_database_condition{namespace="prod",database="shop",condition="Settled",reason="Changing"}', values: '0x40 stale' }
      - { series: 'regent_database_condition{namespace="prod",database="shop",condition="Settled",reason="RollingOut"}', values: '_x40 0x300' }
      - { series: 'regent_database_condition{namespace="prod",database="calm",condition="Settled",reason="WaitsForWindow"}', values: '0x340' }
    promql_expr_test:
      - eval_time: 59m
        expr: 'ALERTS{alertname="RegentDatabaseUnsettled", alertstate="firing"}'
        exp_samples: []
      - eval_time: 62m
        expr: 'ALERTS{alertname="RegentDatabaseUnsettled", alertstate="firing"}'
        exp_samples:
          - { labels: 'ALERTS{alertname="RegentDatabaseUnsettled", alertstate="firing", database="shop", namespace="prod", severity="warning"}', value: 1 }
  - name: RegentDatabaseUnrecoverable, when backups fail for an hour; who wants none has decided that
    interval: 15s
    input_series:
      - { series: 'regent_database_condition{namespace="prod",database="shop",condition="Recoverable",reason="BackupsFail"}', values: '0x340' }
      - { series: 'regent_database_condition{namespace="prod",database="calm",condition="Recoverable",reason="NoStore"}', values: '0x340' }
    promql_expr_test:
      - eval_time: 59m
        expr: 'ALERTS{alertname="RegentDatabaseUnrecoverable", alertstate="firing"}'
        exp_samples: []
      - eval_time: 62m
        expr: 'ALERTS{alertname="RegentDatabaseUnrecoverable", alertstate="firing"}'
        exp_samples:
          - { labels: 'ALERTS{alertname="RegentDatabaseUnrecoverable", alertstate="firing", database="shop", namespace="prod", severity="critical"}', value: 1 }
