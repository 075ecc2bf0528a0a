# Each kind of trouble fires its alert, and a healthy cluster none: `promtool test rules` runs this.
rule_files: [alerts.yml]
evaluation_interval: 1m
tests:
  - name: a healthy cluster
    interval: 1m
    input_series:
      - { series: 'up{job="etcd", instance="n1"}', values: 1x120 }
      - { series: 'etcd_server_has_leader{job="etcd", instance="n1"}', values: 1x120 }
      - { series: 'etcd_server_leader_changes_seen_total{job="etcd", instance="n1"}', values: 1x120 }
      - { series: 'quorate_follower_lag_entries{job="etcd", member="n2"}', values: 12x120 }
      - { series: 'quorate_main_thread_longest_step_seconds{job="etcd"}', values: 0.01x120 }
      - { series: 'quorate_limit_used_ratio{job="etcd", kind="disk", subject="n1:/"}', values: 0.5x120 }
      - series: 'quorate_limit_reached_seconds{job="etcd", kind="certificate", subject="n1:/a.crt"}'
        values: 2000000x120
      - series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="etcd", instance="n1", le="0.002"}'
        values: 0+600x120
      - series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="etcd", instance="n1", le="+Inf"}'
        values: 0+600x120
    promql_expr_test:
      - { expr: 'ALERTS{alertstate="firing"}', eval_time: 2h, exp_samples: [] }

  - name: no leader
    interval: 10s
    input_series:
      - { series: 'etcd_server_has_leader{job="etcd", instance="n1"}', values: 1x6 0x30 }
      - { series: 'etcd_server_has_leader{job="etcd", instance="n2"}', values: 0x36 }
    alert_rule_test:
      - { alertname: EtcdNoLeader, eval_time: 1m }
      - alertname: EtcdNoLeader
        eval_time: 4m
        exp_alerts:
          - exp_labels: { job: etcd, severity: page }
            exp_annotations:
              summary: The cluster has no leader, so nobody can write.
              page: docs/runbooks/no-leader.md

  # Members that are down, or started without a majority, report nothing about a leader.
  - name: most members are down
    interval: 10s
    input_series:
      - { series: 'up{job="etcd", instance="n1"}', values: 1x18 0x18 }
      - { series: 'up{job="etcd", instance="n2"}', values: 0x36 }
      - { series: 'up{job="etcd", instance="n3"}', values: 1x36 }
    alert_rule_test:
      - { alertname: EtcdNoLeader, eval_time: 3m }
      - alertname: EtcdNoLeader
        eval_time: 5m
        exp_alerts:
          - exp_labels: { job: etcd, severity: page }
            exp_annotations:
              summary: The cluster has no leader, so nobody can write.
              page: docs/runbooks/no-leader.md

  - name: alarms
    interval: 1m
    input_series:
      - { series: 'etcd_debugging_server_alarms{job="etcd", alarm_type="CORRUPT"}', values: 1x5 }
      - { series: 'etcd_debugging_server_alarms{job="etcd", alarm_type="NOSPACE"}', values: 1x5 }
    alert_rule_test:
      - alertname: EtcdMembersDiffer
        eval_time: 1m
        exp_alerts:
          - exp_labels: { job: etcd, severity: page }
            exp_annotations:
              summary: A member has other data than the rest, and writes are refused.
              page: docs/runbooks/corrupted-member.md
      - alertname: EtcdNoSpace
        eval_time: 1m
        exp_alerts:
          - exp_labels: { job: etcd, severity: page }
            exp_annotations:
              summary: The quota is full, and writes are refused.
              page: docs/runbooks/database-space.md

  - name: members that are down or behind
    interval: 1m
    input_series:
      - { series: 'up{job="etcd", instance="n1"}', values: 1x10 }
      - { series: 'up{job="etcd", instance="n2"}', values: 0x10 }
      - { series: 'quorate_follower_lag_entries{job="etcd", member="n3"}', values: 20000x10 }
    alert_rule_test:
      - alertname: EtcdMembersDown
        eval_time: 5m
        exp_alerts:
          - exp_labels: { job: etcd, severity: ticket }
            exp_annotations:
              summary: "Members that do not respond: 1."
              page: docs/runbooks/member-down.md
      - alertname: EtcdMemberBehind
        eval_time: 6m
        exp_alerts:
          - exp_labels: { job: etcd, member: n3, severity: ticket }
            exp_annotations:
              summary: n3 is 20000 log entries behind the leader.
              page: docs/operate/monitoring.md

  - name: limits that are reached soon
    interval: 1m
    input_series:
      - series: 'quorate_limit_reached_seconds{job="etcd", kind="quota", subject="n1"}'
        values: 172800x120
      - series: 'quorate_limit_reached_seconds{job="etcd", kind="certificate", subject="n1:/a.crt"}'
        values: 3600x120
      # Half of the quota of n2 is free: an import may end before.
      - series: 'quorate_limit_reached_seconds{job="etcd", kind="quota", subject="n2"}'
        values: 36000x15
      - series: 'quorate_limit_used_ratio{job="etcd", kind="quota", subject="n2"}'
        values: 0.4x15
      - series: 'quorate_limit_reached_seconds{job="etcd", kind="backup", subject="n1"}'
        values: 0x120
      - series: 'quorate_limit_used_ratio{job="etcd", kind="disk", subject="n1:/"}'
        values: 0.95x120
    alert_rule_test:
      - alertname: EtcdLimitWithinADay
        eval_time: 15m
        exp_alerts:
          - exp_labels: { job: etcd, kind: certificate, subject: "n1:/a.crt", severity: page }
            exp_annotations:
              summary: The certificate of n1:/a.crt ends in 1h 0m 0s.
              page: docs/operate/README.md
      - alertname: EtcdSpaceEndsSoon
        eval_time: 70m
        exp_alerts:
          - exp_labels: { job: etcd, kind: quota, subject: n1, severity: ticket }
            exp_annotations:
              summary: The quota of n1 will be full in 2d 0h 0m 0s.
              page: docs/runbooks/database-space.md
      - alertname: EtcdLimitNear
        eval_time: 15m
        exp_alerts:
          - exp_labels: { job: etcd, kind: disk, subject: "n1:/", severity: ticket }
            exp_annotations:
              summary: 95% of the disk of n1:/ is used.
              page: docs/operate/README.md
      - alertname: EtcdCertificateEndsSoon
        eval_time: 1m
        exp_alerts:
          - exp_labels: { job: etcd, kind: certificate, subject: "n1:/a.crt", severity: ticket }
            exp_annotations:
              summary: n1:/a.crt ends in 1h 0m 0s.
              page: docs/runbooks/certificates.md
      - alertname: EtcdBackupOld
        eval_time: 1m
        exp_alerts:
          - exp_labels: { job: etcd, kind: backup, subject: n1, severity: ticket }
            exp_annotations:
              summary: n1 has made no good backup when two were due, or the first failed.
              page: docs/operate/backup.md

  - name: slowness
    interval: 1m
    input_series:
      - series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="etcd", instance="n1", le="0.128"}'
        values: 0+0x30
      - series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="etcd", instance="n1", le="0.256"}'
        values: 0+600x30
      - series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="etcd", instance="n1", le="+Inf"}'
        values: 0+600x30
      - series: 'quorate_main_thread_longest_step_seconds{job="etcd", instance="n1"}'
        values: 0.5x30
      - series: 'etcd_server_leader_changes_seen_total{job="etcd", instance="n1"}'
        values: 0+1x30
    alert_rule_test:
      - alertname: EtcdDiskSlow
        eval_time: 20m
        exp_alerts:
          - exp_labels: { instance: n1, severity: ticket }
            exp_annotations:
              summary: One write in a hundred takes 254.7ms on n1.
              page: docs/operate/monitoring.md
      - alertname: EtcdRequestsSlow
        eval_time: 20m
        exp_alerts:
          - exp_labels: { job: etcd, instance: n1, severity: ticket }
            exp_annotations:
              summary: Single requests hold up all others on n1.
              page: docs/runbooks/runaway-client.md
      - alertname: EtcdLeaderChanges
        eval_time: 20m
        exp_alerts:
          - exp_labels: { job: etcd, severity: ticket }
            exp_annotations:
              summary: The leader changed 15 times within a quarter of an hour.
              page: docs/operate/monitoring.md
