# What a person should hear about. Series come from agents (labels namespace, pod, cluster, member) and controllers.
# Each alert has a line in docs/operate/monitoring.md#alerts. Intervals suit a scrape every 10 to 30 seconds.
groups:
  - name: regent-cluster
    rules:
      - alert: RegentNoPrimary
        expr: >-
          sum by (namespace, cluster) (regent_primary) < 1
          unless on (namespace, cluster) regent_stopped == 1
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.namespace }}/{{ $labels.cluster }}: no writable primary"
          description: No member is writable under a lease. `regentctl list` shows why none is promoted.
          runbook: docs/operate/monitoring.md#alerts
      - alert: RegentWritesBlocked
        expr: max by (namespace, cluster) (regent_serving) == 0 and sum by (namespace, cluster) (regent_primary) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.namespace }}/{{ $labels.cluster }}: the primary takes no writes"
          description: The primary holds its lease, but a write would fail or hang. `regentctl list` shows the cause.
          runbook: docs/operate/monitoring.md#alerts
      - alert: RegentClusterSilent
        expr: >-
          count by (namespace, cluster) (last_over_time(regent_build_info[1h]))
          unless on (namespace, cluster) count by (namespace, cluster) (regent_build_info)
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.namespace }}/{{ $labels.cluster }}: no agent can be scraped"
          description: All agents of the cluster were scraped within the last hour, and none is now.
          runbook: docs/operate/monitoring.md#alerts
      - alert: RegentTwoWritable
        expr: sum by (namespace, cluster) (regent_writable) > 1
        for: 45s
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.namespace }}/{{ $labels.cluster }}: two servers report that they are writable"
          description: This has lasted longer than scrape timing can explain. A server was promoted manually, or read_only was turned off.
          runbook: docs/operate/monitoring.md#alerts
      - alert: RegentDegraded
        expr: >-
          max by (namespace, cluster) (regent_sync_mode{mode="degraded"}) == 1
          unless on (namespace, cluster) regent_stopped == 1
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.namespace }}/{{ $labels.cluster }}: writes are on one server only"
          description: The primary acknowledges without a second copy, and only it may be primary until a replica is back.
          runbook: docs/operate/monitoring.md#alerts
      - alert: RegentNotRedundant
        expr: >-
          min by (namespace, cluster) (regent_sync_attached) < min by (namespace, cluster) (regent_sync_required_acks)
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.namespace }}/{{ $labels.cluster }}: fewer replicas are streaming than commits require"
          description: Commits wait (strict), or the cluster is about to degrade (sync).
          runbook: docs/operate/monitoring.md#alerts
      - alert: RegentNoCandidate
        expr: >-
          sum by (namespace, cluster) (regent_candidate) < 2 and count by (namespace, cluster) (regent_candidate) > 1
          unless on (namespace, cluster) regent_stopped == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.namespace }}/{{ $labels.cluster }}: no failover is possible"
          description: No replica can be promoted. `regentctl list` shows the reason for each member.
          runbook: docs/operate/monitoring.md#alerts
      - alert: RegentPaused
        expr: max by (namespace, cluster) (regent_paused) == 1
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.namespace }}/{{ $labels.cluster }}: automatic failover has been off for an hour"
          description: End it with `regentctl resume`.
          runbook: docs/operate/monitoring.md#alerts
      - alert: RegentFencingNotReady
        expr: regent_fencing_ready == 0 unless on (namespace, cluster) regent_paused == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.cluster }}: {{ $labels.member }} would not continue without the other member"
          description: "`regentctl fencing` shows the reason and checks the fence devices."
          runbook: docs/operate/monitoring.md#alerts
      - alert: RegentMixedVersions
        expr: count by (namespace, cluster) (count by (namespace, cluster, version, commit) (regent_build_info)) > 1
        for: 1h
        labels: { severity: info }
        annotations:
          summary: "{{ $labels.namespace }}/{{ $labels.cluster }}: agents of different versions for an hour"
          description: An upgrade has stopped half-way.
          runbook: docs/operate/monitoring.md#alerts
  - name: regent-member
    rules:
      - alert: RegentAgentMissing
        expr: >-
          count by (namespace, cluster, member) (last_over_time(regent_build_info[1h]))
          unless on (namespace, cluster, member) count by (namespace, cluster, member) (regent_build_info)
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.namespace }}/{{ $labels.cluster }}: the agent of {{ $labels.member }} cannot be scraped"
          description: It was scraped within the last hour, and is not now. For a member that was removed on purpose, the alert clears after an hour.
          runbook: docs/operate/monitoring.md#alerts
      - alert: RegentDatabaseDown
        expr: >-
          regent_db_up == 0 unless on (namespace, cluster, member) regent_role{role="witness"} == 1
          unless on (namespace, cluster) regent_stopped == 1
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.namespace }}/{{ $labels.cluster }}: the server of {{ $labels.member }} does not answer"
          description: The server's own output is in the log of the database container.
          runbook: docs/operate/monitoring.md#alerts
      - alert: RegentReplicaBroken
        expr: >-
          (max by (namespace, cluster, member) (regent_role{role=~"detached|frozen"}) == 1
          or max by (namespace, cluster, member) (regent_role{role="replica"}) == 1
          and min by (namespace, cluster, member) (regent_health{what="has_all_data"}) == 0)
          unless on (namespace, cluster) regent_stopped == 1
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.namespace }}/{{ $labels.cluster }}: {{ $labels.member }} is not replicating"
          description: "`regentctl list` shows the reason."
          runbook: docs/operate/monitoring.md#alerts
      - alert: RegentServerCrashing
        expr: sum by (namespace, cluster, member) (increase(regent_server_crashes_total[10m])) > 2.5
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.namespace }}/{{ $labels.cluster }}: the server of {{ $labels.member }} keeps crashing"
          description: The server's own output is in the log of the database container.
          runbook: docs/operate/monitoring.md#alerts
      - alert: RegentDataDiffer
        expr: max by (namespace, cluster, member) (regent_verify_differences) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.namespace }}/{{ $labels.cluster }}: the data of {{ $labels.member }} differs from the primary's"
          description: "`regentctl verify` lists the tables, and shows the repair or what blocks it."
          runbook: docs/operate/monitoring.md#alerts
      - alert: RegentReplicationLag
        expr: regent_replication_lag_seconds > 30
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.namespace }}/{{ $labels.cluster }}: {{ $labels.member }} is {{ $value | humanizeDuration }} behind"
          description: A failover to it would take this long to apply what it has received.
          runbook: docs/operate/monitoring.md#alerts
      - alert: RegentFailoverWouldBeSlow
        expr: min by (namespace, cluster) (regent_estimated_failover_seconds) > 5
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.namespace }}/{{ $labels.cluster }}: a failover would take {{ $value | humanizeDuration }}"
          description: Every replica that could be promoted has a backlog to apply first.
          runbook: docs/operate/monitoring.md#alerts
      - alert: RegentReportOld
        expr: regent_report_age_seconds > 10
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.namespace }}/{{ $labels.cluster }}: {{ $labels.member }} has not reported to the leader for {{ $value | humanizeDuration }}"
          description: Its agent reaches no leader, or the peer port is blocked.
          runbook: docs/operate/monitoring.md#alerts
      - alert: RegentProbesFail
        expr: sum by (namespace, cluster, member) (rate(regent_probe_failures_total[5m])) > 0.1
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.namespace }}/{{ $labels.cluster }}: health probes of {{ $labels.member }} keep failing"
          description: If probes fail continuously for the health budget, the server's epoch ends.
          runbook: docs/operate/monitoring.md#alerts
      - alert: RegentCondition
        expr: max by (namespace, cluster, member, what) (regent_errors) == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.namespace }}/{{ $labels.cluster }}: {{ $labels.member }} needs attention: {{ $labels.what }}"
          description: A condition that lasts and does not heal by itself.
          runbook: docs/operate/monitoring.md#alerts
      - alert: RegentRejoinFails
        expr: sum by (namespace, cluster, member) (increase(regent_rejoin_total{result="failed"}[15m])) > 1
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.namespace }}/{{ $labels.cluster }}: {{ $labels.member }} cannot rejoin"
          description: Replication setup or recloning failed more than once in 15 minutes. See the agent's log.
          runbook: docs/operate/monitoring.md#alerts
      - alert: RegentCopyStuck
        expr: changes(regent_rejoin_progress_ratio[10m]) == 0 and count_over_time(regent_rejoin_progress_ratio[10m]) > 15
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.namespace }}/{{ $labels.cluster }}: the reclone of {{ $labels.member }} makes no progress"
          description: Check the network, free disk space and the donor's log.
          runbook: docs/operate/monitoring.md#alerts
  - name: regent-lease
    rules:
      - alert: RegentLeaseRenewalsLate
        expr: >-
          histogram_quantile(0.99, sum by (namespace, cluster, le) (rate(regent_renew_duration_seconds_bucket[5m]))) > 0.1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.namespace }}/{{ $labels.cluster }}: lease renewals take {{ $value | humanizeDuration }}"
          description: The network or the CPUs are overloaded. A renewal that comes too late fences the primary.
          runbook: docs/operate/monitoring.md#alerts
      - alert: RegentLeaseRenewalsFail
        expr: sum by (namespace, cluster, member, reason) (increase(regent_renew_failures_total[5m])) > 3
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.namespace }}/{{ $labels.cluster }}: lease renewals of {{ $labels.member }} fail ({{ $labels.reason }})"
          description: Without a renewal the primary is stopped when its lease expires.
          runbook: docs/operate/monitoring.md#alerts
      - alert: RegentFenceFailed
        expr: sum by (namespace, cluster, member, method) (increase(regent_fence_total{result="failed"}[5m])) > 0
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.namespace }}/{{ $labels.cluster }}: fencing {{ $labels.member }} by {{ $labels.method }} failed"
          description: The agent escalates to the next method automatically. If "kill" failed, the machine must be restarted.
          runbook: docs/operate/monitoring.md#alerts
  - name: regent-change
    rules:
      - alert: RegentFailover
        expr: sum by (namespace, cluster) (increase(regent_failovers_total[10m])) > 0
        labels: { severity: info }
        annotations:
          summary: "{{ $labels.namespace }}/{{ $labels.cluster }}: a failover took place"
          description: "`regentctl history` says why, and how long it took."
          runbook: docs/operate/monitoring.md#alerts
      - alert: RegentFailoversTooOften
        expr: sum by (namespace, cluster) (increase(regent_failovers_total[30m])) > 2.5
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.namespace }}/{{ $labels.cluster }}: three failovers or more in 30 minutes"
          description: The cause persists across primaries. `regentctl history` has the reasons; `failover.min_interval_ms` limits the rate.
          runbook: docs/operate/monitoring.md#alerts
      - alert: RegentFailoverSlow
        expr: >-
          regent_last_failover_duration_seconds > 5 and on (namespace, cluster, member)
          time() - regent_last_failover_timestamp_seconds < 3600
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.namespace }}/{{ $labels.cluster }}: the failover to {{ $labels.member }} took {{ $value | humanizeDuration }}"
          description: The phases are in `regentctl history`.
          runbook: docs/operate/monitoring.md#alerts
      - alert: RegentDataLost
        expr: >-
          (regent_last_failover_lost_bytes > 0 or regent_last_failover_lost_transactions > 0) and on (namespace, cluster, member)
          time() - regent_last_failover_timestamp_seconds < 86400
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.namespace }}/{{ $labels.cluster }}: the failover to {{ $labels.member }} may have lost {{ $value }} (bytes or transactions)"
          description: An upper bound. Only `async`, or a failover that was told to accept loss, can do this.
          runbook: docs/operate/monitoring.md#alerts
      - alert: RegentSwitchoverFailed
        expr: sum by (namespace, cluster) (increase(regent_switchovers_total{result="failed"}[10m])) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.namespace }}/{{ $labels.cluster }}: a switchover was rolled back"
          description: The old primary serves again. `regentctl history` names the step.
          runbook: docs/operate/monitoring.md#alerts
  - name: regent-raft
    rules:
      - alert: RegentNoLeader
        expr: max by (namespace, cluster) (regent_raft_has_leader) < 1
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.namespace }}/{{ $labels.cluster }}: no majority of the agents is connected"
          description: The primary stops when its lease expires, and no replica is promoted.
          runbook: docs/operate/monitoring.md#alerts
      - alert: RegentAgentIsolated
        expr: regent_raft_has_leader < 1 unless on (namespace, cluster) max by (namespace, cluster) (regent_raft_has_leader) < 1
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.namespace }}/{{ $labels.cluster }}: the agent of {{ $labels.member }} sees no Raft leader, but others do"
          description: Its peer port (7001) is unreachable, or its certificate is rejected.
          runbook: docs/operate/monitoring.md#alerts
      - alert: RegentElectionsTooOften
        expr: max by (namespace, cluster) (increase(regent_raft_leader_changes_total[10m])) > 3
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.namespace }}/{{ $labels.cluster }}: the Raft leader keeps changing"
          description: Overloaded processors, a slow disk under the Raft log, or a bad network.
          runbook: docs/operate/monitoring.md#alerts
      - alert: RegentRaftDiskSlow
        expr: >-
          histogram_quantile(0.99, sum by (namespace, cluster, member, le) (rate(regent_raft_fsync_duration_seconds_bucket[5m]))) > 0.1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.namespace }}/{{ $labels.cluster }}: the Raft log of {{ $labels.member }} syncs in {{ $value | humanizeDuration }}"
          description: Give the agent a volume of its own.
          runbook: docs/operate/monitoring.md#alerts
  - name: regent-routing
    rules:
      - alert: RegentRouterRefuses
        expr: sum by (namespace, cluster, member, reason) (rate(regent_router_refused_connections_total[5m])) > 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.namespace }}/{{ $labels.cluster }}: the router of {{ $labels.member }} refuses connections ({{ $labels.reason }})"
          description: no_quorum means that its agent cannot reach a majority; hold_over that no primary became writable in time; silent and no_turn that clients connect without logging in.
          runbook: docs/operate/monitoring.md#alerts
      - alert: RegentServiceAstray
        expr: min by (namespace, cluster, member) (regent_published) == 0
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.namespace }}/{{ $labels.cluster }}: the Service does not point to the primary {{ $labels.member }}"
          description: The primary is writable but could not update its EndpointSlice. Routers still reach it.
          runbook: docs/operate/monitoring.md#alerts
      - alert: RegentPublishRefused
        expr: sum by (namespace, cluster, member, reason) (increase(regent_publish_errors_total{reason=~"denied|unusable"}[10m])) > 0
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.namespace }}/{{ $labels.cluster }}: {{ $labels.member }} may not repoint the Service ({{ $labels.reason }})"
          description: Check its RBAC permissions, the admission policy, and whether an unrelated object has the same name.
          runbook: docs/operate/monitoring.md#alerts
      - alert: RegentPublishFails
        expr: sum by (namespace, cluster, member) (increase(regent_publish_errors_total{reason=~"timeout|error"}[10m])) > 5
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.namespace }}/{{ $labels.cluster }}: API server requests of {{ $labels.member }} keep failing"
          description: Failovers still work. The Service is updated when the API server responds again.
          runbook: docs/operate/monitoring.md#alerts
      - alert: RegentCertificateExpires
        expr: regent_certificate_expiry_timestamp_seconds - time() < 30 * 86400
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.namespace }}/{{ $labels.cluster }}: the certificate of {{ $labels.member }}, or its CA, expires in {{ $value | humanizeDuration }}"
          description: After that, other members reject it. `regentctl certs rotate` renews certificates without downtime.
          runbook: docs/operate/monitoring.md#alerts
  - name: regent-backups
    rules:
      - alert: RegentBackupBehind
        expr: >-
          max by (namespace, cluster) (time() - regent_backup_restorable_timestamp_seconds) > 300
          unless on (namespace, cluster) time() - regent_backup_restorable_timestamp_seconds < regent_backup_interval_seconds + 300
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.namespace }}/{{ $labels.cluster }}: the writes of the last {{ $value | humanizeDuration }} are not backed up"
          description: They are lost if all members are lost now. regentctl backup status gives the cause.
          runbook: docs/backup/backups.md#what-to-watch
      - alert: RegentBackupMissing
        expr: >-
          count by (namespace, cluster) (last_over_time(regent_backup_restorable_timestamp_seconds[6h]))
          unless on (namespace, cluster) count by (namespace, cluster) (regent_backup_restorable_timestamp_seconds)
          unless on (namespace, cluster) regent_stopped == 1
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.namespace }}/{{ $labels.cluster }}: WAL or binlog archiving has stopped"
          description: No archive process runs beside the primary, or there is no primary.
          runbook: docs/backup/backups.md#what-to-watch
      - alert: RegentBackupOld
        # Agents before 0.4.0 do not export their schedule.
        expr: >-
          max by (namespace, cluster) (
          (time() - regent_backup_base_timestamp_seconds and regent_backup_base_due_timestamp_seconds < time())
          or (time() - regent_backup_base_timestamp_seconds > 26 * 3600 unless regent_backup_base_due_timestamp_seconds))
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.namespace }}/{{ $labels.cluster }}: the newest base backup is {{ $value | humanizeDuration }} old"
          description: Each day of WAL or binlog to replay makes a restore slower. regentctl backup status shows why the last backup failed.
          runbook: docs/backup/backups.md#what-to-watch
      - alert: RegentBackupUntried
        expr: >-
          max by (namespace, cluster) (regent_backup_base_timestamp_seconds)
          > max by (namespace, cluster) (regent_backup_verified_timestamp_seconds)
          unless on (namespace, cluster) regent_backup_verification_due_timestamp_seconds > time() + 2 * 3600
        for: 2h
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.namespace }}/{{ $labels.cluster }}: the newest base backup could not be verified"
          description: It failed the write test, or it was streamed and no restore drill has passed yet. See regentctl backup status.
          runbook: docs/backup/backups.md#what-to-watch
      - alert: RegentRestoreDrillFailed
        expr: max by (namespace, cluster) (regent_backup_drill_failed) > 0
        for: 10m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.namespace }}/{{ $labels.cluster }}: the last restore or restore drill failed"
          description: The backups may not be restorable. regentctl backup status gives the cause.
          runbook: docs/backup/backups.md#restore-drills
      - alert: RegentRestoreDrillNotCompared
        expr: max by (namespace, cluster) (regent_backup_drill_not_compared) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.namespace }}/{{ $labels.cluster }}: the last restore drill compared no rows"
          description: The backup opens, but its contents are unproven. regentctl backup status gives the cause.
          runbook: docs/backup/backups.md#restore-drills
      - alert: RegentBackupProblem
        expr: max by (namespace, cluster) (regent_backup_problem) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.namespace }}/{{ $labels.cluster }}: the backups need attention"
          description: A backup or dump failed, or the repository is damaged or has forked. regentctl backup status gives the cause.
          runbook: docs/backup/backups.md#what-to-watch
      - alert: RegentBackupGap
        expr: max by (namespace, cluster) (regent_backup_gaps) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.namespace }}/{{ $labels.cluster }}: the point-in-time recovery window has gaps"
          description: WAL or binlog was lost before it was archived. regentctl backup list shows the gaps.
          runbook: docs/backup/backups.md#what-to-watch
      - alert: RegentBackupsMissed
        expr: min by (namespace, cluster) (regent_backup_made_ratio) < 0.99
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.namespace }}/{{ $labels.cluster }}: {{ $value | humanizePercentage }} of the scheduled base backups succeeded"
          description: The log of regent archive on the replicas says why the others failed.
          runbook: docs/backup/backups.md#what-to-watch
  - name: regent-servers
    rules:
      - alert: RegentConnectionsNearLimit
        expr: regent_db_connections / regent_db_connections_max > 0.8
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.namespace }}/{{ $labels.cluster }}: {{ $labels.member }} uses {{ $value | humanizePercentage }} of its connection limit"
          description: Beyond the limit clients are refused. Raise max_connections, or give applications smaller pools.
          runbook: docs/operate/monitoring.md#alerts
      - alert: RegentVolumeFilling
        expr: 1 - regent_volume_free_bytes / regent_volume_size_bytes > 0.8
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.namespace }}/{{ $labels.cluster }}: the volume of {{ $labels.member }} is {{ $value | humanizePercentage }} full"
          description: A server with a full disk accepts no writes. Expand the volume, or remove data.
          runbook: docs/operate/monitoring.md#alerts
      - alert: RegentOldTransaction
        expr: regent_db_oldest_transaction_seconds > 3600
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.namespace }}/{{ $labels.cluster }}: a transaction on {{ $labels.member }} has been open for {{ $value | humanizeDuration }}"
          description: Old versions of rows are kept for it, and tables grow. End it, or have its application commit.
          runbook: docs/operate/monitoring.md#alerts
      - alert: RegentTransactionIdsRunOut
        expr: regent_db_transaction_id_age > 1e9
        for: 10m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.namespace }}/{{ $labels.cluster }}: half of PostgreSQL's transaction ids are used up"
          description: Writes stop at 2.1 billion (wraparound). Run VACUUM FREEZE, and look for old transactions, prepared transactions and replication slots that block it.
          runbook: docs/operate/monitoring.md#alerts
      - alert: RegentStatementLong
        expr: regent_db_longest_statement_seconds > 5
        for: 2m
        labels: { severity: info }
        annotations:
          summary: "{{ $labels.namespace }}/{{ $labels.cluster }}: a statement on {{ $labels.member }} has been running for {{ $value | humanizeDuration }}"
          description: Statements of more than 5 s were seen for 2 minutes. An index may be missing, or one waits for another.
          runbook: docs/operate/monitoring.md#alerts
      - alert: RegentSessionsWait
        expr: regent_db_waiting_sessions > 10
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.namespace }}/{{ $labels.cluster }}: {{ $value }} sessions on {{ $labels.member }} are waiting for locks"
          description: A lock has been held for a long time, often by an idle transaction or DDL.
          runbook: docs/operate/monitoring.md#alerts
      # Kubernetes' own figures: of the kubelets, and of kube-state-metrics.
      - alert: RegentServerBusy
        expr: >-
          sum by (namespace, pod) (rate(container_cpu_usage_seconds_total{container!="",container!~"regent-.*|POD"}[5m]))
          / on (namespace, pod) sum by (namespace, pod) (kube_pod_container_resource_requests{resource="cpu",container!~"regent-.*"})
          > 0.8 and on (namespace, pod) regent_db_up
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.namespace }}/{{ $labels.pod }}: the server uses {{ $value | humanizePercentage }} of its CPU request"
          description: On a busy node it would get no more. Look for long statements, or give it more `cpu`.
          runbook: docs/operate/monitoring.md#alerts
      - alert: RegentServerMemoryFull
        expr: >-
          sum by (namespace, pod) (container_memory_working_set_bytes{container!="",container!~"regent-.*|POD"})
          / on (namespace, pod) sum by (namespace, pod) (kube_pod_container_resource_limits{resource="memory",container!~"regent-.*"})
          > 0.85 and on (namespace, pod) regent_db_up
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.namespace }}/{{ $labels.pod }}: the server uses {{ $value | humanizePercentage }} of its memory"
          description: Beyond the limit it is killed, and another member takes over. Fewer connections, smaller caches, or more `memory`.
          runbook: docs/operate/monitoring.md#alerts
  - name: regent-databases
    rules:
      - alert: RegentDatabaseUnsettled
        expr: >-
          min by (namespace, database)
          (regent_database_condition{condition="Settled",reason!~"WaitsForWindow|WaitsForWord|UpgradeWaits"}) == 0
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.namespace }}/{{ $labels.database }} has not matched its spec for an hour"
          description: A change is stuck or slow. `kubectl get databases` shows the step and the remedy.
          runbook: docs/operate/monitoring.md#alerts
      - alert: RegentDatabaseUnrecoverable
        expr: min by (namespace, database) (regent_database_condition{condition="Recoverable",reason!~"NoStore|Sleeping|Standby"}) == 0
        for: 1h
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.namespace }}/{{ $labels.database }} cannot be restored to a recent point in time"
          description: Its backups are failing or stalled. `kubectl get databases` shows the cause.
          runbook: docs/operate/monitoring.md#alerts
  - name: regent-controller
    rules:
      - alert: RegentControllerSilent
        expr: >-
          count(last_over_time(regent_controller_is_leader[1d])) > 0 unless on () count(regent_controller_is_leader) > 0
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: No Regent controller can be scraped
          description: Databases run and fail over as before. Their new pods wait until a controller answers the webhook.
          runbook: docs/operate/monitoring.md#alerts
      - alert: RegentControllerIdle
        expr: max(regent_controller_is_leader) < 1
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: Regent controllers are running, but none is the leader
          description: None holds the Lease; the controllers' logs say why.
          runbook: docs/operate/monitoring.md#alerts
      - alert: RegentControllerErrors
        expr: sum by (object) (increase(regent_controller_reconcile_errors_total[15m])) > 3
        labels: { severity: warning }
        annotations:
          summary: "The controller fails to reconcile objects: {{ $labels.object }}"
          description: The controller's log names the cluster and the reason.
          runbook: docs/operate/monitoring.md#alerts
      - alert: RegentPolicyMissing
        expr: min by (policy) (regent_controller_policy_in_force) == 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The admission policy {{ $labels.policy }} is not in force"
          description: An agent that was frozen could take a primary Service back. Run helm upgrade to recreate the policy.
          runbook: docs/operate/monitoring.md#alerts
      - alert: RegentInjectionRefused
        expr: sum(increase(regent_controller_injections_total{result="refused"}[15m])) > 0
        labels: { severity: warning }
        annotations:
          summary: A pod labeled for Regent injection was refused
          description: An Event in the pod's namespace says what to add.
          runbook: docs/operate/monitoring.md#alerts
      - alert: RegentWebhookCertificateExpires
        expr: min(regent_controller_certificate_expiry_timestamp_seconds) - time() < 7 * 86400
        for: 10m
        labels: { severity: critical }
        annotations:
          summary: The webhook's certificate expires in {{ $value | humanizeDuration }}
          description: Its renewal is long overdue. After it expires, no new database pod starts.
          runbook: docs/operate/monitoring.md#alerts
