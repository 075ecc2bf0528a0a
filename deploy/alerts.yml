# Prometheus alert rules for Quorate. The scrape job's name must contain "etcd".
#
# docs/guides/monitoring.md explains the alerts. Each runbook_url is a path in the source tree, and
# `etcdctl runbook NAME` prints the same page. Prefix the paths with the URL of your own copy.
# Page for "critical", open a ticket for "warning", and only display "info", which is a NOTICE.
#
# For contributors: a number followed by "# threshold: NAME" is generated from
# src/base/health-thresholds.ts, which `etcdctl status` and the console use too. Change it there and
# run `REWRITE=1 npm test -- test/integration/operate/alerts`, then `promtool test rules deploy/alerts.test.yml`.
groups:
  - name: etcd
    rules:
      # Symptoms: what clients experience, whatever the cause. The rules in the other sections
      # explain a symptom, or warn of a future one.
      - record: instance:quorate:not_committing
        expr: |
          max by (job, instance) (quorate_wait_seconds{operation="commit"}) > 5 # threshold: maxWaitSeconds
          or max by (job, instance) (quorate_caught_up) == 0
      - record: instance:quorate:waiting:seconds
        expr: |
          max by (job, instance) (quorate_wait_seconds) > 5 # threshold: maxWaitSeconds
      # Members that are down or have just started count too, so that a crash loop cannot reset "for".
      - alert: EtcdWritesNotCommitting
        expr: |
          (count by (job) (instance:quorate:not_committing) or max by (job) (up{job=~".*etcd.*"}) == 0)
          unless on (job) (etcd_server_is_leader == 1 unless on (job, instance) instance:quorate:not_committing)
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: No member that Prometheus can scrape is committing writes.
          runbook_url: docs/runbooks/not-serving.md
      - alert: EtcdNoMemberServing
        expr: count by (job) (instance:quorate:waiting:seconds) >= count by (job) (up == 1)
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: Every member that Prometheus can scrape is failing its clients.
          runbook_url: docs/runbooks/not-serving.md
      - alert: EtcdMemberNotServing
        expr: instance:quorate:waiting:seconds
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has been failing its clients for {{ $value | humanizeDuration }}."
          runbook_url: docs/runbooks/not-serving.md
      # Reads and writes are separate, because successful reads would hide that every write is failing.
      - record: job:quorate:failed_requests:ratio5m
        expr: |
          (
            sum by (job, type) (increase(quorate_requests_failed_total[5m]))
            >= 10 # threshold: failedRequestsMinCount
          )
          / sum by (job, type) (increase(quorate_requests_total[5m]))
      - alert: EtcdMostRequestsFailing
        expr: |
          job:quorate:failed_requests:ratio5m > 0.5 # threshold: failedRequestsCriticalRatio
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: &failing "{{ $value | humanizePercentage }} of {{ $labels.type }}s are failing."
          runbook_url: docs/runbooks/failed-requests.md
      - alert: EtcdRequestsFailing
        expr: |
          job:quorate:failed_requests:ratio5m > 0.05 # threshold: failedRequestsWarningRatio
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: *failing
          runbook_url: docs/runbooks/failed-requests.md
      - alert: EtcdClientLockedOut
        expr: max by (job, client) (quorate_locked_out_clients) > 0
        for: 1m
        labels: { severity: info }
        annotations:
          summary: A client that used to work is being rejected. "etcdctl status" names it.
          runbook_url: docs/runbooks/locked-out-client.md
      - alert: EtcdRestartUnsafe
        expr: quorate_restart_risks > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} would fail to start, or split the cluster, if it were restarted."
          runbook_url: docs/runbooks/unsafe-restart.md

      # Quorum and membership.
      - alert: EtcdNoQuorum
        expr: avg by (job) (up{job=~".*etcd.*"}) <= 0.5
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: Prometheus cannot scrape a majority of the members, so quorum may be lost.
          runbook_url: docs/runbooks/quorum-loss.md
      - alert: EtcdSplitBrain
        expr: sum by (job) (etcd_server_is_leader) > 1
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "{{ $value }} members are leaders at the same time."
          runbook_url: docs/runbooks/split-brain.md
      - alert: EtcdMembersDown
        expr: count by (job) (up{job=~".*etcd.*"} == 0) > 0
        for: 3m
        labels: { severity: warning }
        annotations:
          summary: "Prometheus cannot scrape {{ $value }} of the members."
          runbook_url: docs/runbooks/member-down.md
      - alert: EtcdFrequentLeaderChanges
        expr: |
          max by (job) (quorate_recent_lost_leaders) > 3 # threshold: leaderChangesNoticeCount
        labels: { severity: info }
        annotations:
          summary: The cluster has lost its leader {{ $value | humanize }} times recently.
          runbook_url: docs/runbooks/no-leader.md
      - alert: EtcdMemberRestarting
        expr: |
          quorate_recent_crashes > 1
          and on (job) sum by (job) (quorate_recent_crashes) > 3 # threshold: restartsWarningCount
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has crashed or been killed {{ $value }} times recently."
          runbook_url: docs/runbooks/member-down.md
      - alert: EtcdConfigDrift
        # An arbiter may have longer timeouts. Only "etcdctl status" can tell that from drift.
        expr: |
          count by (job, flag) (count by (job, flag, value) (
            quorate_setting_info{flag!~"election-timeout|heartbeat-interval"}
          )) > 1
        for: 1h
        labels: { severity: info }
        annotations:
          summary: The members have different values of --{{ $labels.flag }}.
          runbook_url: docs/runbooks/config-drift.md

      # The network and the hosts.
      - alert: EtcdPeerLinkDown
        expr: quorate_peer_silent == 1 and on (job, member) quorate_peer_silent == 0 or quorate_peer_blocked == 1
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: The link from {{ $labels.instance }} to {{ $labels.member }} is blocked, although both are running.
          runbook_url: docs/runbooks/network.md
      - alert: EtcdPeerLinkLossy
        expr: |
          quorate_peer_disruptions > 2 # threshold: linkDisruptionsWarningCount
        for: 3m
        labels: { severity: warning }
        annotations:
          summary: The network between {{ $labels.instance }} and {{ $labels.member }} is losing packets or flapping.
          runbook_url: docs/runbooks/network.md
      - alert: EtcdPeerLinkSlow
        # No write waits for a learner, which may be a distant standby.
        expr: |
          quorate_peer_round_trip_seconds{learner!="true"} > 0.1 # threshold: roundTripWarningSeconds
        for: 3m
        labels: { severity: warning }
        annotations:
          summary: A round trip from {{ $labels.instance }} to {{ $labels.member }} takes {{ $value | humanizeDuration }}.
          runbook_url: docs/runbooks/network.md
      - alert: EtcdCpuStarvation
        expr: |
          quorate_cpu_starvation_ratio > 0.15 # threshold: starvationWarningRatio
        for: 3m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is waiting for a CPU {{ $value | humanizePercentage }} of the time."
          runbook_url: docs/runbooks/cpu-starvation.md
      - alert: EtcdClockSkew
        expr: |
          min by (job, instance) (abs(quorate_peer_clock_offset_seconds) and quorate_peer_silent == 0)
          > 1 # threshold: clockSkewWarningSeconds
        for: 3m
        labels: { severity: warning }
        annotations:
          summary: The clock of {{ $labels.instance }} differs from its peers' clocks by {{ $value | humanizeDuration }}.
          runbook_url: docs/runbooks/clock-skew.md

      # Data and capacity.
      - alert: EtcdMemberDiverged
        expr: max by (job) (etcd_debugging_server_alarms{alarm_type="CORRUPT"} or quorate_diverged_members) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: Members have different data, and automatic repair has not resolved the mismatch.
          runbook_url: docs/runbooks/corrupted-member.md
      - alert: EtcdMemberQuarantined
        expr: quorate_quarantined == 1
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is out of service because its database is corrupted."
          runbook_url: docs/runbooks/corrupted-member.md
      - alert: EtcdDiskHung
        expr: quorate_disk_hung == 1
        for: 30s
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot serve requests because its disk is hung."
          runbook_url: docs/runbooks/hung-disk.md
      - alert: EtcdMemberRepaired
        expr: |
          time() - (quorate_last_repair_timestamp_seconds > 0) < 86400 # threshold: repairNoticeSeconds
        labels: { severity: info }
        annotations:
          summary: "{{ $labels.instance }} has repaired a corrupted file. Check its disk and memory."
          runbook_url: docs/runbooks/corrupted-member.md
      - alert: EtcdNoSpace
        expr: max by (job) (etcd_debugging_server_alarms{alarm_type="NOSPACE"}) > 0
        labels: { severity: critical }
        annotations:
          summary: The backend quota is exhausted, and writes are rejected.
          runbook_url: docs/runbooks/database-space.md
      - alert: EtcdResourceExhaustionImminent
        expr: |
          quorate_resource_exhaustion_seconds{kind!="prefix-quota"} < 86400 # threshold: exhaustionCriticalSeconds
          and quorate_resource_usage_ratio >= 0.5 # threshold: exhaustionMinRatio
        for: 10m
        labels: { severity: critical }
        annotations:
          summary: &exhaustion >-
            {{ $labels.kind }}{{ with $labels.scope }} {{ . }}{{ end }} on {{ $labels.instance }}
            is projected to run out in {{ $value | humanizeDuration }}.
          runbook_url: docs/runbooks/{{ $labels.runbook }}.md
      - alert: EtcdResourceExhaustionProjected
        expr: |
          quorate_resource_exhaustion_seconds{kind!="prefix-quota"} < 345600 # threshold: exhaustionWarningSeconds
          and quorate_resource_usage_ratio >= 0.5 # threshold: exhaustionMinRatio
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: *exhaustion
          runbook_url: docs/runbooks/{{ $labels.runbook }}.md
      - alert: EtcdResourceUsageHigh
        expr: |
          quorate_resource_usage_ratio >= 0.9 # threshold: usageWarningRatio
        for: 10m
        labels:
          severity: '{{ if eq $labels.kind "prefix-quota" }}info{{ else }}warning{{ end }}'
        annotations:
          summary: >-
            {{ $labels.kind }}{{ with $labels.scope }} {{ . }}{{ end }} on {{ $labels.instance }}
            is at {{ $value | humanizePercentage }} of its limit.
          runbook_url: docs/runbooks/{{ $labels.runbook }}.md
      - alert: EtcdMemoryExhausted
        expr: quorate_memory_pressure == 2
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} is low on memory and is rejecting new keys and leases."
          runbook_url: docs/runbooks/memory.md
      - alert: EtcdMemoryHigh
        expr: quorate_memory_pressure == 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is close to rejecting new keys and leases for lack of memory."
          runbook_url: docs/runbooks/memory.md
      - alert: EtcdThrottleLongLived
        expr: max by (job, client) (quorate_throttles_active) > 0
        for: 2h
        labels: { severity: info }
        annotations:
          summary: A client has been throttled for more than two hours.
          runbook_url: docs/runbooks/runaway-client.md
      - alert: EtcdBackupFailing
        expr: quorate_backup_failing == 1
        labels: { severity: warning }
        annotations:
          summary: The last backup of {{ $labels.instance }} failed, is overdue or cannot be checked.
          runbook_url: docs/runbooks/backup-failed.md
      - alert: EtcdBackupLost
        expr: quorate_backup_lost == 1
        labels: { severity: info }
        annotations:
          summary: Backups of {{ $labels.instance }} have disappeared from the destination.
          runbook_url: docs/runbooks/backup-failed.md
      - alert: EtcdContinuousBackupFailing
        expr: quorate_backup_continuous_failing == 1
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: The continuous backup of {{ $labels.instance }} is behind.
          runbook_url: docs/runbooks/backup-failed.md

      # Certificates.
      - alert: EtcdCertificateExpiryImminent
        expr: |
          quorate_certificate_expiry_timestamp_seconds - time() < 43200 # threshold: certificateCriticalSeconds
          and quorate_certificate_renewal_due == 1
        labels: { severity: critical }
        annotations:
          summary: &expiry >-
            A certificate in {{ $labels.file }} on {{ $labels.instance }}
            {{ if gt $value 0.0 }}expires in {{ $value | humanizeDuration }}{{ else }}has expired{{ end }}.
          runbook_url: docs/runbooks/certificates.md
      - alert: EtcdCertificateExpiring
        expr: quorate_certificate_expiry_timestamp_seconds - time() and quorate_certificate_renewal_due == 1
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: *expiry
          runbook_url: docs/runbooks/certificates.md
      - alert: EtcdClientCertificateExpiring
        expr: max by (job, client) (quorate_client_certificate_renewal_due) == 1
        for: 1h
        labels: { severity: info }
        annotations:
          summary: A client's certificate expires soon. "etcdctl status" names the client.
          runbook_url: docs/runbooks/certificates.md

      # Latency.
      - alert: EtcdSlowDisk
        expr: |
          histogram_quantile(0.99, sum by (job, instance, le) (
            rate(etcd_disk_wal_fsync_duration_seconds_bucket[5m])
          )) > 0.1 # threshold: walFsyncWarningSeconds
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: The p99 WAL fsync latency on {{ $labels.instance }} is {{ $value | humanizeDuration }}.
          runbook_url: docs/runbooks/slow-disk.md
      - alert: EtcdEventLoopStalls
        expr: quorate_event_loop_longest_task_seconds > 0.25
        for: 10m
        labels: { severity: info }
        annotations:
          summary: The event loop of {{ $labels.instance }} is stalling for {{ $value | humanizeDuration }} at a time.
          runbook_url: docs/runbooks/runaway-client.md
