# Each condition fires its alert, and a healthy cluster fires none. Run with `promtool test rules`.
rule_files: [alerts.yml]
evaluation_interval: 1m
tests:
  - name: a healthy cluster
    interval: 1m
    input_series:
      - series: 'up{job="etcd", instance="n1"}'
        values: 1x120
      - series: 'etcd_server_has_leader{job="etcd", instance="n1"}'
        values: 1x120
      - series: 'etcd_server_is_leader{job="etcd", instance="n1"}'
        values: 1x120
      - series: 'quorate_recent_lost_leaders{job="etcd", instance="n1"}'
        values: 1x120
      - series: 'quorate_event_loop_longest_task_seconds{job="etcd", instance="n1"}'
        values: 0.01x120
      - series: 'quorate_resource_usage_ratio{job="etcd", instance="n1", kind="disk", runbook="disk-space", scope="/data"}'
        values: 0.5x120
      - series: 'quorate_resource_exhaustion_seconds{job="etcd", instance="n1", kind="disk", runbook="disk-space", scope="/data"}'
        values: 2000000x120
      - series: 'quorate_certificate_expiry_timestamp_seconds{job="etcd", instance="n1", file="/a.crt"}'
        values: 9000000x120
      - series: 'quorate_memory_pressure{job="etcd", instance="n1"}'
        values: 0x120
      - series: 'quorate_backup_failing{job="etcd", instance="n1"}'
        values: 0x120
      - series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="etcd", instance="n1", le="0.002"}'
        values: 0+600x120
      - series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="etcd", instance="n1", le="+Inf"}'
        values: 0+600x120
      - { series: 'quorate_requests_total{job="etcd", instance="n1", type="write"}', values: 0+600x120 }
      - { series: 'quorate_requests_failed_total{job="etcd", instance="n1", type="write"}', values: 0x120 }
      - { series: 'quorate_requests_total{job="etcd", instance="n1", type="read"}', values: 0+1x120 }
      - { series: 'quorate_requests_failed_total{job="etcd", instance="n1", type="read"}', values: 0+1x120 }
      - { series: 'quorate_wait_seconds{job="etcd", instance="n1", operation="commit"}', values: 0.1x120 }
      - { series: 'quorate_caught_up{job="etcd", instance="n1"}', values: 1x120 }
      - { series: 'quorate_locked_out_clients{job="etcd", instance="n1"}', values: 0x120 }
      - { series: 'quorate_restart_risks{job="etcd", instance="n1"}', values: 0x120 }
    promql_expr_test:
      - { expr: 'ALERTS{alertstate="firing"}', eval_time: 2h, exp_samples: [] }

  - name: one member goes down, then a second
    interval: 1m
    input_series:
      - series: 'up{job="etcd", instance="n1"}'
        values: 1x5 0x10
      - series: 'up{job="etcd", instance="n2"}'
        values: 0x15
      - series: 'up{job="etcd", instance="n3"}'
        values: 1x15
    alert_rule_test:
      - { alertname: EtcdNoQuorum, eval_time: 4m }
      - alertname: EtcdMembersDown
        eval_time: 4m
        exp_alerts:
          - exp_labels: { job: etcd, severity: warning }
            exp_annotations:
              summary: Prometheus cannot scrape 1 of the members.
              runbook_url: docs/runbooks/member-down.md
      - alertname: EtcdNoQuorum
        eval_time: 8m
        exp_alerts:
          - exp_labels: { job: etcd, severity: critical }
            exp_annotations:
              summary: Prometheus cannot scrape a majority of the members, so quorum may be lost.
              runbook_url: docs/runbooks/quorum-loss.md

  - name: two leaders are a split brain only if they persist beyond one scrape
    interval: 1m
    input_series:
      - series: 'etcd_server_is_leader{job="etcd", instance="n1"}'
        values: 1x15
      - series: 'etcd_server_is_leader{job="etcd", instance="n2"}'
        values: 0 1 0 0 1x10
    alert_rule_test:
      - { alertname: EtcdSplitBrain, eval_time: 1m }
      - alertname: EtcdSplitBrain
        eval_time: 8m
        exp_alerts:
          - exp_labels: { job: etcd, severity: critical }
            exp_annotations:
              summary: 2 members are leaders at the same time.
              runbook_url: docs/runbooks/split-brain.md

  - name: alarms
    interval: 1m
    input_series:
      - series: 'etcd_debugging_server_alarms{job="etcd", instance="n1", alarm_type="CORRUPT"}'
        values: 1x5
      - series: 'etcd_debugging_server_alarms{job="etcd", instance="n1", alarm_type="NOSPACE"}'
        values: 1x5
    alert_rule_test:
      - alertname: EtcdMemberDiverged
        eval_time: 1m
        exp_alerts:
          - exp_labels: { job: etcd, severity: critical }
            exp_annotations:
              summary: Members have different data, and automatic repair has not resolved the mismatch.
              runbook_url: docs/runbooks/corrupted-member.md
      - alertname: EtcdNoSpace
        eval_time: 1m
        exp_alerts:
          - exp_labels: { job: etcd, severity: critical }
            exp_annotations:
              summary: The backend quota is exhausted, and writes are rejected.
              runbook_url: docs/runbooks/database-space.md

  - name: resources
    interval: 1m
    input_series:
      - series: 'quorate_resource_exhaustion_seconds{job="etcd", instance="n1", kind="backend-quota", runbook="database-space"}'
        values: 36000x120
      - series: 'quorate_resource_usage_ratio{job="etcd", instance="n1", kind="backend-quota", runbook="database-space"}'
        values: 0.4x30 0.6x90
      - series: 'quorate_resource_usage_ratio{job="etcd", instance="n1", kind="disk", runbook="disk-space", scope="/data"}'
        values: 0.95x120
      - { series: 'quorate_resource_usage_ratio{job="etcd", instance="n1", kind="prefix-quota", runbook="database-space"}', values: 1x120 }
    alert_rule_test:
      - { alertname: EtcdResourceExhaustionImminent, eval_time: 25m }
      - alertname: EtcdResourceExhaustionImminent
        eval_time: 45m
        exp_alerts:
          - exp_labels: { job: etcd, instance: n1, kind: backend-quota, runbook: database-space, severity: critical }
            exp_annotations:
              summary: backend-quota on n1 is projected to run out in 10h 0m 0s.
              runbook_url: docs/runbooks/database-space.md
      - { alertname: EtcdResourceExhaustionProjected, eval_time: 70m }
      - alertname: EtcdResourceExhaustionProjected
        eval_time: 95m
        exp_alerts:
          - exp_labels: { job: etcd, instance: n1, kind: backend-quota, runbook: database-space, severity: warning }
            exp_annotations:
              summary: backend-quota on n1 is projected to run out in 10h 0m 0s.
              runbook_url: docs/runbooks/database-space.md
      - alertname: EtcdResourceUsageHigh
        eval_time: 15m
        exp_alerts:
          - exp_labels: { job: etcd, instance: n1, kind: disk, runbook: disk-space, scope: /data, severity: warning }
            exp_annotations:
              summary: disk /data on n1 is at 95% of its limit.
              runbook_url: docs/runbooks/disk-space.md
          - exp_labels: { job: etcd, instance: n1, kind: prefix-quota, runbook: database-space, severity: info }
            exp_annotations:
              summary: prefix-quota on n1 is at 100% of its limit.
              runbook_url: docs/runbooks/database-space.md

  - name: memory and backups
    interval: 1m
    input_series:
      - series: 'quorate_memory_pressure{job="etcd", instance="n1"}'
        values: 1x15 2x5
      - series: 'quorate_backup_failing{job="etcd", instance="n1"}'
        values: 1x5
      - series: 'quorate_backup_continuous_failing{job="etcd", instance="n1"}'
        values: 1x5
      - series: 'quorate_backup_lost{job="etcd", instance="n1"}'
        values: 1x5
    alert_rule_test:
      - alertname: EtcdContinuousBackupFailing
        eval_time: 3m
        exp_alerts:
          - exp_labels: { job: etcd, instance: n1, severity: warning }
            exp_annotations:
              summary: The continuous backup of n1 is behind.
              runbook_url: docs/runbooks/backup-failed.md
      - alertname: EtcdMemoryHigh
        eval_time: 12m
        exp_alerts:
          - exp_labels: { job: etcd, instance: n1, severity: warning }
            exp_annotations:
              summary: n1 is close to rejecting new keys and leases for lack of memory.
              runbook_url: docs/runbooks/memory.md
      - alertname: EtcdMemoryExhausted
        eval_time: 18m
        exp_alerts:
          - exp_labels: { job: etcd, instance: n1, severity: critical }
            exp_annotations:
              summary: n1 is low on memory and is rejecting new keys and leases.
              runbook_url: docs/runbooks/memory.md
      - alertname: EtcdBackupFailing
        eval_time: 1m
        exp_alerts:
          - exp_labels: { job: etcd, instance: n1, severity: warning }
            exp_annotations:
              summary: The last backup of n1 failed, is overdue or cannot be checked.
              runbook_url: docs/runbooks/backup-failed.md
      - alertname: EtcdBackupLost
        eval_time: 1m
        exp_alerts:
          - exp_labels: { job: etcd, instance: n1, severity: info }
            exp_annotations:
              summary: Backups of n1 have disappeared from the destination.
              runbook_url: docs/runbooks/backup-failed.md

  - name: a throttle outlives its default expiry
    interval: 1m
    input_series:
      - series: 'quorate_throttles_active{job="etcd", instance="n1"}'
        values: 1x130
    alert_rule_test:
      - alertname: EtcdThrottleLongLived
        eval_time: 61m
        exp_alerts: []
      - alertname: EtcdThrottleLongLived
        eval_time: 121m
        exp_alerts:
          - exp_labels: { job: etcd, severity: info }
            exp_annotations:
              summary: A client has been throttled for more than two hours.
              runbook_url: docs/runbooks/runaway-client.md

  - name: certificates
    interval: 1m
    input_series:
      - series: 'quorate_certificate_expiry_timestamp_seconds{job="etcd", instance="n1", file="/a.crt"}'
        values: 93600x125 0x10
      - { series: 'quorate_certificate_renewal_due{job="etcd", instance="n1", file="/a.crt"}', values: 1x135 }
      - { series: 'quorate_certificate_expiry_timestamp_seconds{job="etcd", instance="n1", file="/short.crt"}', values: 30000x135 }
      - { series: 'quorate_certificate_renewal_due{job="etcd", instance="n1", file="/short.crt"}', values: 0x135 }
      - { series: 'quorate_client_certificate_renewal_due{job="etcd", instance="n1", client="CN=app"}', values: 1x125 }
    alert_rule_test:
      - { alertname: EtcdCertificateExpiryImminent, eval_time: 2h }
      - alertname: EtcdCertificateExpiring
        eval_time: 2h
        exp_alerts:
          - exp_labels: { job: etcd, instance: n1, file: /a.crt, severity: warning }
            exp_annotations:
              summary: A certificate in /a.crt on n1 expires in 1d 0h 0m 0s.
              runbook_url: docs/runbooks/certificates.md
      - alertname: EtcdClientCertificateExpiring
        eval_time: 2h
        exp_alerts:
          - exp_labels: { job: etcd, client: CN=app, severity: info }
            exp_annotations:
              summary: A client's certificate expires soon. "etcdctl status" names the client.
              runbook_url: docs/runbooks/certificates.md
      - alertname: EtcdCertificateExpiryImminent
        eval_time: 130m
        exp_alerts:
          - exp_labels: { job: etcd, instance: n1, file: /a.crt, severity: critical }
            exp_annotations:
              summary: A certificate in /a.crt on n1 has expired.
              runbook_url: docs/runbooks/certificates.md

  - name: every write fails while many more reads succeed
    interval: 1m
    input_series:
      - { series: 'quorate_requests_total{job="etcd", instance="n1", type="read"}', values: 0+60000x30 }
      - { series: 'quorate_requests_total{job="etcd", instance="n1", type="write"}', values: 0+600x30 }
      - { series: 'quorate_requests_failed_total{job="etcd", instance="n1", type="write"}', values: 0+600x30 }
    alert_rule_test:
      - alertname: EtcdMostRequestsFailing
        eval_time: 6m
        exp_alerts:
          - exp_labels: { job: etcd, type: write, severity: critical }
            exp_annotations:
              summary: 100% of writes are failing.
              runbook_url: docs/runbooks/failed-requests.md

  - name: a follower is cut off, and later the leader cannot commit
    interval: 1m
    input_series:
      - { series: 'up{job="etcd", instance="n1"}', values: 1x20 }
      - { series: 'up{job="etcd", instance="n2"}', values: 1x20 }
      - { series: 'up{job="etcd", instance="n3"}', values: 1x20 }
      - { series: 'etcd_server_is_leader{job="etcd", instance="n1"}', values: 1x20 }
      - { series: 'quorate_wait_seconds{job="etcd", instance="n1", operation="commit"}', values: 0x9 60x10 }
      - { series: 'quorate_wait_seconds{job="etcd", instance="n2", operation="commit"}', values: 60x20 }
      - { series: 'quorate_wait_seconds{job="etcd", instance="n3", operation="apply"}', values: 0x14 60x5 }
    alert_rule_test:
      - { alertname: EtcdWritesNotCommitting, eval_time: 5m }
      - alertname: EtcdMemberNotServing
        eval_time: 5m
        exp_alerts:
          - exp_labels: { job: etcd, instance: n2, severity: warning }
            exp_annotations:
              summary: n2 has been failing its clients for 1m 0s.
              runbook_url: docs/runbooks/not-serving.md
      - alertname: EtcdWritesNotCommitting
        eval_time: 12m
        exp_alerts:
          - exp_labels: { job: etcd, severity: critical }
            exp_annotations:
              summary: No member that Prometheus can scrape is committing writes.
              runbook_url: docs/runbooks/not-serving.md
      - { alertname: EtcdNoMemberServing, eval_time: 12m }
      - alertname: EtcdNoMemberServing
        eval_time: 17m
        exp_alerts:
          - exp_labels: { job: etcd, severity: critical }
            exp_annotations:
              summary: Every member that Prometheus can scrape is failing its clients.
              runbook_url: docs/runbooks/not-serving.md

  - name: the members restart one by one, and later crash in a loop before they commit anything
    interval: 1m
    input_series:
      - { series: 'up{job="etcd", instance="n1"}', values: 1x5 0 1 0 1 }
      - { series: 'up{job="etcd", instance="n2"}', values: 1x5 0 1 0 1 }
      - { series: 'etcd_server_is_leader{job="etcd", instance="n1"}', values: 1 1 1 0 0 0 stale 1 stale 1 }
      - { series: 'etcd_server_is_leader{job="etcd", instance="n2"}', values: 0 0 0 1 1 1 stale 0 stale 0 }
      - { series: 'quorate_caught_up{job="etcd", instance="n1"}', values: 1 1 1 0 0 1 stale 0 stale 0 }
      - { series: 'quorate_caught_up{job="etcd", instance="n2"}', values: 0 0 1 1 1 1 stale 0 stale 0 }
    alert_rule_test:
      - { alertname: EtcdWritesNotCommitting, eval_time: 1m }
      - { alertname: EtcdWritesNotCommitting, eval_time: 4m }
      - alertname: EtcdWritesNotCommitting
        eval_time: 7m
        exp_alerts: &crashLoop
          - exp_labels: { job: etcd, severity: critical }
            exp_annotations:
              summary: No member that Prometheus can scrape is committing writes.
              runbook_url: docs/runbooks/not-serving.md
      - { alertname: EtcdWritesNotCommitting, eval_time: 8m, exp_alerts: *crashLoop }

  - name: a locked-out client and an unusable certificate file
    interval: 1m
    input_series:
      - { series: 'quorate_locked_out_clients{job="etcd", instance="n1"}', values: 1x10 }
      - { series: 'quorate_restart_risks{job="etcd", instance="n1"}', values: 1x10 }
    alert_rule_test:
      - alertname: EtcdClientLockedOut
        eval_time: 2m
        exp_alerts:
          - exp_labels: { job: etcd, severity: info }
            exp_annotations:
              summary: A client that used to work is being rejected. "etcdctl status" names it.
              runbook_url: docs/runbooks/locked-out-client.md
      - { alertname: EtcdRestartUnsafe, eval_time: 2m }
      - alertname: EtcdRestartUnsafe
        eval_time: 6m
        exp_alerts:
          - exp_labels: { job: etcd, instance: n1, severity: warning }
            exp_annotations:
              summary: n1 would fail to start, or split the cluster, if it were restarted.
              runbook_url: docs/runbooks/unsafe-restart.md

  - name: some reads time out
    interval: 1m
    input_series:
      - { series: 'quorate_requests_total{job="etcd", instance="n1", type="read"}', values: 0+1000x30 }
      - { series: 'quorate_requests_failed_total{job="etcd", instance="n1", type="read"}', values: 0+100x30 }
    alert_rule_test:
      - { alertname: EtcdMostRequestsFailing, eval_time: 20m }
      - alertname: EtcdRequestsFailing
        eval_time: 20m
        exp_alerts:
          - exp_labels: { job: etcd, type: read, severity: warning }
            exp_annotations:
              summary: 10% of reads are failing.
              runbook_url: docs/runbooks/failed-requests.md

  - name: latency
    interval: 1m
    input_series:
      - series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="etcd", instance="n1", le="0.128"}'
        values: 0+0x30
      - series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="etcd", instance="n1", le="0.256"}'
        values: 0+600x30
      - series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="etcd", instance="n1", le="+Inf"}'
        values: 0+600x30
      - series: 'quorate_event_loop_longest_task_seconds{job="etcd", instance="n1"}'
        values: 0.5x30
      - series: 'quorate_recent_lost_leaders{job="etcd", instance="n1"}'
        values: 0+1x30
    alert_rule_test:
      - alertname: EtcdSlowDisk
        eval_time: 20m
        exp_alerts:
          - exp_labels: { job: etcd, instance: n1, severity: warning }
            exp_annotations:
              summary: The p99 WAL fsync latency on n1 is 254.7ms.
              runbook_url: docs/runbooks/slow-disk.md
      - alertname: EtcdEventLoopStalls
        eval_time: 20m
        exp_alerts:
          - exp_labels: { job: etcd, instance: n1, severity: info }
            exp_annotations:
              summary: The event loop of n1 is stalling for 500ms at a time.
              runbook_url: docs/runbooks/runaway-client.md
      - alertname: EtcdFrequentLeaderChanges
        eval_time: 20m
        exp_alerts:
          - exp_labels: { job: etcd, severity: info }
            exp_annotations:
              summary: The cluster has lost its leader 20 times recently.
              runbook_url: docs/runbooks/no-leader.md

  - name: a hung disk
    interval: 1m
    input_series:
      - { series: 'quorate_disk_hung{job="etcd", instance="n3"}', values: 0 1x5 }
    alert_rule_test:
      - { alertname: EtcdDiskHung, eval_time: 1m }
      - alertname: EtcdDiskHung
        eval_time: 3m
        exp_alerts:
          - exp_labels: { job: etcd, instance: n3, severity: warning }
            exp_annotations:
              summary: n3 cannot serve requests because its disk is hung.
              runbook_url: docs/runbooks/hung-disk.md

  - name: impaired links, a starved member and a wrong clock
    interval: 1m
    input_series:
      - { series: 'quorate_peer_silent{job="etcd", instance="n1", member="n2"}', values: 1x5 }
      - { series: 'quorate_peer_silent{job="etcd", instance="n3", member="n2"}', values: 0x5 }
      - { series: 'quorate_peer_silent{job="etcd", instance="n2", member="n1"}', values: 1x5 }
      - { series: 'quorate_peer_silent{job="etcd", instance="n3", member="n1"}', values: 0x5 }
      - { series: 'quorate_peer_silent{job="etcd", instance="n1", member="n3"}', values: 0x5 }
      - { series: 'quorate_peer_silent{job="etcd", instance="n1", member="n4"}', values: 0x5 }
      - { series: 'quorate_peer_blocked{job="etcd", instance="n2", member="n1"}', values: 1x5 }
      - { series: 'quorate_peer_disruptions{job="etcd", instance="n1", member="n3"}', values: 9x5 }
      - { series: 'quorate_peer_disruptions{job="etcd", instance="n3", member="n1"}', values: 1x5 }
      - { series: 'quorate_peer_round_trip_seconds{job="etcd", instance="n3", member="n2", learner="false"}', values: 0.25x5 }
      - { series: 'quorate_peer_round_trip_seconds{job="etcd", instance="n3", member="n4", learner="true"}', values: 0.25x5 }
      - { series: 'quorate_cpu_starvation_ratio{job="etcd", instance="n2"}', values: 0.4x5 }
      - { series: 'quorate_peer_clock_offset_seconds{job="etcd", instance="n3", member="n1"}', values: -30x5 }
      - { series: 'quorate_peer_clock_offset_seconds{job="etcd", instance="n3", member="n2"}', values: -30x5 }
      - { series: 'quorate_peer_clock_offset_seconds{job="etcd", instance="n1", member="n3"}', values: 30x5 }
      - { series: 'quorate_peer_clock_offset_seconds{job="etcd", instance="n1", member="n4"}', values: 0x5 }
    alert_rule_test:
      - alertname: EtcdPeerLinkDown
        eval_time: 4m
        exp_alerts:
          - exp_labels: { job: etcd, instance: n1, member: n2, severity: warning }
            exp_annotations:
              summary: The link from n1 to n2 is blocked, although both are running.
              runbook_url: docs/runbooks/network.md
          - exp_labels: { job: etcd, instance: n2, member: n1, severity: warning }
            exp_annotations:
              summary: The link from n2 to n1 is blocked, although both are running.
              runbook_url: docs/runbooks/network.md
      - alertname: EtcdPeerLinkLossy
        eval_time: 4m
        exp_alerts:
          - exp_labels: { job: etcd, instance: n1, member: n3, severity: warning }
            exp_annotations:
              summary: The network between n1 and n3 is losing packets or flapping.
              runbook_url: docs/runbooks/network.md
      - alertname: EtcdPeerLinkSlow
        eval_time: 4m
        exp_alerts:
          - exp_labels: { job: etcd, instance: n3, member: n2, learner: "false", severity: warning }
            exp_annotations:
              summary: A round trip from n3 to n2 takes 250ms.
              runbook_url: docs/runbooks/network.md
      - alertname: EtcdCpuStarvation
        eval_time: 4m
        exp_alerts:
          - exp_labels: { job: etcd, instance: n2, severity: warning }
            exp_annotations:
              summary: n2 is waiting for a CPU 40% of the time.
              runbook_url: docs/runbooks/cpu-starvation.md
      - alertname: EtcdClockSkew
        eval_time: 4m
        exp_alerts:
          - exp_labels: { job: etcd, instance: n3, severity: warning }
            exp_annotations:
              summary: The clock of n3 differs from its peers' clocks by 30s.
              runbook_url: docs/runbooks/clock-skew.md

  - name: corruption without an alarm
    interval: 1m
    input_series:
      - { series: 'quorate_diverged_members{job="etcd", instance="n1"}', values: 1x5 }
      - { series: 'quorate_quarantined{job="etcd", instance="n2"}', values: 1x5 }
    alert_rule_test:
      - alertname: EtcdMemberDiverged
        eval_time: 2m
        exp_alerts:
          - exp_labels: { job: etcd, severity: critical }
            exp_annotations:
              summary: Members have different data, and automatic repair has not resolved the mismatch.
              runbook_url: docs/runbooks/corrupted-member.md
      - alertname: EtcdMemberQuarantined
        eval_time: 1m
        exp_alerts:
          - exp_labels: { job: etcd, instance: n2, severity: warning }
            exp_annotations:
              summary: n2 is out of service because its database is corrupted.
              runbook_url: docs/runbooks/corrupted-member.md

  - name: a repair, a crash loop and config drift
    interval: 1m
    input_series:
      - { series: 'quorate_last_repair_timestamp_seconds{job="etcd", instance="n1"}', values: 0x70 }
      - { series: 'quorate_last_repair_timestamp_seconds{job="etcd", instance="n2"}', values: 30x70 }
      - { series: 'quorate_recent_crashes{job="etcd", instance="n1"}', values: 0x5 1x65 }
      - { series: 'quorate_recent_crashes{job="etcd", instance="n2"}', values: 0+1x4 4x65 }
      - { series: 'quorate_setting_info{job="etcd", instance="n1", flag="pre-vote", value="true"}', values: 1x70 }
      - { series: 'quorate_setting_info{job="etcd", instance="n2", flag="pre-vote", value="true"}', values: 1x70 }
      - { series: 'quorate_setting_info{job="etcd", instance="n1", flag="max-txn-ops", value="128"}', values: 1x70 }
      - { series: 'quorate_setting_info{job="etcd", instance="n2", flag="max-txn-ops", value="64"}', values: 1x70 }
      - { series: 'quorate_setting_info{job="etcd", instance="n1", flag="election-timeout", value="1000"}', values: 1x70 }
      - { series: 'quorate_setting_info{job="etcd", instance="n2", flag="election-timeout", value="5000"}', values: 1x70 }
    alert_rule_test:
      - alertname: EtcdMemberRepaired
        eval_time: 10m
        exp_alerts:
          - exp_labels: { job: etcd, instance: n2, severity: info }
            exp_annotations:
              summary: n2 has repaired a corrupted file. Check its disk and memory.
              runbook_url: docs/runbooks/corrupted-member.md
      - alertname: EtcdMemberRestarting
        eval_time: 10m
        exp_alerts:
          - exp_labels: { job: etcd, instance: n2, severity: warning }
            exp_annotations:
              summary: n2 has crashed or been killed 4 times recently.
              runbook_url: docs/runbooks/member-down.md
      - alertname: EtcdConfigDrift
        eval_time: 65m
        exp_alerts:
          - exp_labels: { job: etcd, flag: max-txn-ops, severity: info }
            exp_annotations:
              summary: The members have different values of --max-txn-ops.
              runbook_url: docs/runbooks/config-drift.md
