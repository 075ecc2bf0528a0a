# Alert rules for Prometheus. The job of the members must be called "etcd"; docs/operate/monitoring.md
# explains each alert. "page" wakes somebody up, "ticket" can wait until the morning. Test changes with
# `promtool test rules deploy/alerts.test.yml`.
groups:
  - name: etcd
    rules:
      - alert: EtcdNoLeader
        expr: >
          max by (job) (etcd_server_has_leader) == 0
          or avg by (job) (up{job=~".*etcd.*"}) <= 0.5
        for: 30s
        labels: { severity: page }
        annotations:
          summary: The cluster has no leader, so nobody can write.
          page: docs/runbooks/no-leader.md
      - alert: EtcdMembersDiffer
        expr: max by (job) (etcd_debugging_server_alarms{alarm_type="CORRUPT"}) > 0
        labels: { severity: page }
        annotations:
          summary: A member has other data than the rest, and writes are refused.
          page: docs/runbooks/corrupted-member.md
      - alert: EtcdNoSpace
        expr: max by (job) (etcd_debugging_server_alarms{alarm_type="NOSPACE"}) > 0
        labels: { severity: page }
        annotations:
          summary: The quota is full, and writes are refused.
          page: docs/runbooks/database-space.md
      - alert: EtcdLimitWithinADay
        expr: >
          quorate_limit_reached_seconds{kind!~"backup|prefix-quota"} < 86400
          unless quorate_limit_used_ratio < 0.5
        for: 10m
        labels: { severity: page }
        annotations:
          summary: >-
            The {{ $labels.kind }} of {{ $labels.subject }} ends in {{ $value | humanizeDuration }}.
          page: docs/operate/README.md
      - alert: EtcdMembersDown
        expr: count by (job) (up{job=~".*etcd.*"} == 0) > 0
        for: 3m
        labels: { severity: ticket }
        annotations:
          summary: "Members that do not respond: {{ $value }}."
          page: docs/runbooks/member-down.md
      - alert: EtcdMemberBehind
        expr: quorate_follower_lag_entries > 10000
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.member }} is {{ $value }} log entries behind the leader."
          page: docs/operate/monitoring.md
      - alert: EtcdSpaceEndsSoon
        expr: quorate_limit_reached_seconds{kind="quota"} < 4 * 86400
        for: 1h
        labels: { severity: ticket }
        annotations:
          summary: The quota of {{ $labels.subject }} will be full in {{ $value | humanizeDuration }}.
          page: docs/runbooks/database-space.md
      - alert: EtcdLimitNear
        expr: quorate_limit_used_ratio{kind!="backup"} >= 0.9
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: >-
            {{ $value | humanizePercentage }} of the {{ $labels.kind }} of {{ $labels.subject }} is used.
          page: docs/operate/README.md
      - alert: EtcdCertificateEndsSoon
        expr: quorate_limit_reached_seconds{kind="certificate"} < 14 * 86400
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.subject }} ends in {{ $value | humanizeDuration }}."
          page: docs/runbooks/certificates.md
      - alert: EtcdBackupOld
        expr: quorate_limit_reached_seconds{kind="backup"} == 0
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.subject }} has made no good backup when two were due, or the first failed."
          page: docs/operate/backup.md
      - alert: EtcdDiskSlow
        expr: >
          histogram_quantile(0.99, sum by (instance, le)
          (rate(etcd_disk_wal_fsync_duration_seconds_bucket[5m]))) > 0.1
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: One write in a hundred takes {{ $value | humanizeDuration }} on {{ $labels.instance }}.
          page: docs/operate/monitoring.md
      - alert: EtcdRequestsSlow
        expr: quorate_main_thread_longest_step_seconds > 0.25
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: Single requests hold up all others on {{ $labels.instance }}.
          page: docs/runbooks/runaway-client.md
      - alert: EtcdLeaderChanges
        expr: max by (job) (increase(etcd_server_leader_changes_seen_total[15m])) > 3
        labels: { severity: ticket }
        annotations:
          summary: The leader changed {{ $value }} times within a quarter of an hour.
          page: docs/operate/monitoring.md
