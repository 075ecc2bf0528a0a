# Prometheus rules for Quorate. `npm run gen:docs` generates this file from tools/docs/alerts.ts.
#
# docs/guides/monitoring.md explains the alerts. Each runbook_url is a path in the source tree, and
# `etcdctl runbook NAME` prints the same page. Prefix the paths with the URL of your own copy.
# Page for "critical", open a ticket for "warning", and only display "info", which is a NOTICE.
#
# A cluster is identified by the labels of its targets, because a dead cluster exports nothing. The
# rules drop only the labels that differ between members, and keep all others in every alert. If
# your members differ in another label, such as "rack", add it to every list:
#
#   sed -i 's/(instance, /&rack, /g' alerts.yml
groups:
  - name: etcd
    rules:
      # The targets that have exported a member's metrics. This rule and the next one read their own
      # results, so that they remember a target for as long as it is down.
      - record: instance:etcd_confirmed:up
        expr: |
          up and ignoring (version, server_id) (
            quorate_build_info or quorate_caught_up or etcd_server_id or etcd_server_has_leader == 1
            or last_over_time(instance:etcd_confirmed:up[1h])
          )
      # The targets that have responded without them, such as a proxy, and their replacement pods.
      - record: instance:etcd_unrelated:up
        expr: |
          up{job=~".*etcd.*"} unless instance:etcd_confirmed:up and (
            up == 1
            or last_over_time(instance:etcd_unrelated:up[1h])
            or up and ignoring (instance, pod, node, host, hostname, zone, statefulset_kubernetes_io_pod_name, apps_kubernetes_io_pod_index, controller_revision_hash) last_over_time(instance:etcd_unrelated:up[1h])
              unless ignoring (instance, pod, node, host, hostname, zone, statefulset_kubernetes_io_pod_name, apps_kubernetes_io_pod_index, controller_revision_hash) instance:etcd_confirmed:up
          )
      # Only the job's name says what a target is until it has responded for the first time.
      - record: instance:etcd_member:up
        expr: instance:etcd_confirmed:up or up{job=~".*etcd.*"} unless instance:etcd_unrelated:up

      # Each member exports its view of the whole cluster. As in `etcdctl status`, a member without
      # a quorum speaks only for itself while another member has one.
      - record: instance:quorate_fault_tolerance:trusted
        expr: quorate_fault_tolerance >= 0 or ignoring (instance, pod, node, host, hostname, zone, statefulset_kubernetes_io_pod_name, apps_kubernetes_io_pod_index, controller_revision_hash) quorate_fault_tolerance
      - record: job:quorate_fault_tolerance:min
        expr: min without (instance, pod, node, host, hostname, zone, statefulset_kubernetes_io_pod_name, apps_kubernetes_io_pod_index, controller_revision_hash) (instance:quorate_fault_tolerance:trusted)
      - record: job:quorate_problems:max
        expr: |
          max without (instance, pod, node, host, hostname, zone, statefulset_kubernetes_io_pod_name, apps_kubernetes_io_pod_index, controller_revision_hash, local) (
            quorate_problems{local="true"}
            or quorate_problems and ignoring (code, severity, member, runbook, local) instance:quorate_fault_tolerance:trusted
          )
      # The exit code of `etcdctl status`. The first line that has a result decides.
      - record: job:quorate_health_status:max
        expr: |
          2 * group without (alertname, alertstate, code, severity, member, runbook) (
            job:quorate_problems:max{severity="critical"} or ALERTS{alertname="EtcdSplitBrain", alertstate="firing"}
          )
          or 1 * group without (code, severity, member, runbook) (job:quorate_problems:max{severity="warning"})
          or 0 * group without (instance, pod, node, host, hostname, zone, statefulset_kubernetes_io_pod_name, apps_kubernetes_io_pod_index, controller_revision_hash) (quorate_health_status)
          or 3 * group without (instance, pod, node, host, hostname, zone, statefulset_kubernetes_io_pod_name, apps_kubernetes_io_pod_index, controller_revision_hash) (
            instance:etcd_member:up or last_over_time(instance:etcd_confirmed:up[1h])
          )

      # The other columns of the dashboard's fleet table. Each has at most one series per cluster.
      - record: job:etcd_leader:info
        expr: |
          label_replace(sum without (instance, pod, node, host, hostname, zone, statefulset_kubernetes_io_pod_name, apps_kubernetes_io_pod_index, controller_revision_hash) (etcd_server_is_leader) > 1, "leader", "several", "", "")
          or ignoring (leader) group without (instance, pod, node, host, hostname, zone, statefulset_kubernetes_io_pod_name, apps_kubernetes_io_pod_index, controller_revision_hash) (
            label_replace(label_replace(etcd_server_is_leader == 1, "leader", "$1", "instance", "(.+)"), "leader", "$1", "pod", "(.+)")
          )
      # A member that runs Quorate also exports the version of etcd that it implements.
      - record: job:etcd_versions:info
        expr: |
          group without (instance, pod, node, host, hostname, zone, statefulset_kubernetes_io_pod_name, apps_kubernetes_io_pod_index, controller_revision_hash, server_version) (
            quorate_build_info
            or ignoring (version) label_replace(quorate_caught_up, "version", "unknown", "", "")
            or ignoring (version, server_version) (
              label_replace(etcd_server_version, "version", "etcd $1", "server_version", "(.+)")
              and ignoring (version, server_version) instance:etcd_confirmed:up
            )
          )
      - record: job:etcd_version:info
        expr: |
          label_replace(count without (version) (job:etcd_versions:info) > 1, "version", "mixed", "", "")
          or ignoring (version) job:etcd_versions:info
      - record: job:quorate_live_bytes:max
        expr: max without (instance, pod, node, host, hostname, zone, statefulset_kubernetes_io_pod_name, apps_kubernetes_io_pod_index, controller_revision_hash) (sum without (prefix) (quorate_prefix_live_bytes))
      # Infinite if the cluster is known to have no backup. A comparison discards NaN.
      - record: job:quorate_backup_age_seconds:min
        expr: |
          min without (instance, pod, node, host, hostname, zone, statefulset_kubernetes_io_pod_name, apps_kubernetes_io_pod_index, controller_revision_hash) (
            quorate_backup_age_seconds < quorate_backup_continuous_age_seconds
            or quorate_backup_continuous_age_seconds >= 0
            or quorate_backup_age_seconds >= 0
          )
          or Inf * group without (instance, pod, node, host, hostname, zone, statefulset_kubernetes_io_pod_name, apps_kubernetes_io_pod_index, controller_revision_hash, code, severity, member, runbook) (
            quorate_backup_age_seconds or job:quorate_problems:max{code="no-backups"}
          )
      - record: job:quorate_certificate_expiry_timestamp_seconds:min
        expr: min without (instance, pod, node, host, hostname, zone, statefulset_kubernetes_io_pod_name, apps_kubernetes_io_pod_index, controller_revision_hash, port, file) (quorate_certificate_expiry_timestamp_seconds)

      # What no member can report.
      - alert: EtcdMembersDown
        expr: count without (instance, pod, node, host, hostname, zone, statefulset_kubernetes_io_pod_name, apps_kubernetes_io_pod_index, controller_revision_hash) (instance:etcd_member:up == 0)
        for: 3m
        labels: { severity: warning }
        annotations:
          summary: "Prometheus cannot scrape {{ $value }} of the members."
          runbook_url: docs/runbooks/member-down.md
      # Only proof of a commit ends this alert, so that a crash loop cannot reset "for". The last
      # line covers members that still run etcd.
      - alert: EtcdUnavailable
        expr: |
          group without (instance, pod, node, host, hostname, zone, statefulset_kubernetes_io_pod_name, apps_kubernetes_io_pod_index, controller_revision_hash) (instance:etcd_member:up)
          unless ignoring (instance, pod, node, host, hostname, zone, statefulset_kubernetes_io_pod_name, apps_kubernetes_io_pod_index, controller_revision_hash) (quorate_caught_up == 1 unless quorate_fault_tolerance < 0)
          unless ignoring (instance, pod, node, host, hostname, zone, statefulset_kubernetes_io_pod_name, apps_kubernetes_io_pod_index, controller_revision_hash) (etcd_server_has_leader == 1 unless quorate_caught_up)
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: No member that Prometheus can scrape is committing writes.
          runbook_url: docs/runbooks/not-serving.md
      - alert: EtcdSplitBrain
        expr: sum without (instance, pod, node, host, hostname, zone, statefulset_kubernetes_io_pod_name, apps_kubernetes_io_pod_index, controller_revision_hash) (etcd_server_is_leader) > 1
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "{{ $value }} members are leaders at the same time."
          runbook_url: docs/runbooks/split-brain.md
      # This does not page, because Prometheus cannot tell a lost cluster from a retired one.
      - alert: EtcdTargetsMissing
        expr: |
          group without (instance, pod, node, host, hostname, zone, statefulset_kubernetes_io_pod_name, apps_kubernetes_io_pod_index, controller_revision_hash) (last_over_time(instance:etcd_confirmed:up[1h]))
          unless ignoring (instance, pod, node, host, hostname, zone, statefulset_kubernetes_io_pod_name, apps_kubernetes_io_pod_index, controller_revision_hash) instance:etcd_member:up
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: All of the cluster's targets have disappeared from Prometheus in the last hour.
          runbook_url: docs/guides/monitoring.md#several-clusters
      - alert: EtcdMembersNotScraped
        expr: |
          1 + max without (instance, pod, node, host, hostname, zone, statefulset_kubernetes_io_pod_name, apps_kubernetes_io_pod_index, controller_revision_hash) (
            count without (Local, Remote) (etcd_network_active_peers > 0) and quorate_caught_up
          )
          > count without (instance, pod, node, host, hostname, zone, statefulset_kubernetes_io_pod_name, apps_kubernetes_io_pod_index, controller_revision_hash) (instance:etcd_member:up)
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} members are running, but fewer targets have these labels. Scrape every member, with the same labels."
          runbook_url: docs/guides/monitoring.md#several-clusters

      # One rule for each severity of each problem in src/wire/problem-table.ts.
      - alert: EtcdWritesNotCommitting
        expr: job:quorate_problems:max{code="writes-not-committing", severity="critical"}
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "{{ with $labels.member }}{{ . }}: {{ end }}There is no leader, or the leader has been unable to commit for 5 s."
          runbook_url: docs/runbooks/{{ $labels.runbook }}.md
      - alert: EtcdMemberNotServing
        expr: job:quorate_problems:max{code="member-not-serving", severity="warning"}
        for: 3m
        labels: { severity: warning }
        annotations:
          summary: "{{ with $labels.member }}{{ . }}: {{ end }}A member has been behind, or failing its clients, for 5 s. Critical if all members are."
          runbook_url: docs/runbooks/{{ $labels.runbook }}.md
      - alert: EtcdMemberNotServing
        expr: job:quorate_problems:max{code="member-not-serving", severity="critical"}
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "{{ with $labels.member }}{{ . }}: {{ end }}A member has been behind, or failing its clients, for 5 s. Critical if all members are."
          runbook_url: docs/runbooks/{{ $labels.runbook }}.md
      - alert: EtcdFailedRequests
        expr: job:quorate_problems:max{code="failed-requests", severity="warning"}
        for: 3m
        labels: { severity: warning }
        annotations:
          summary: "{{ with $labels.member }}{{ . }}: {{ end }}Over 5% of the last minute's reads or writes failed, and at least 10. Critical over 50%."
          runbook_url: docs/runbooks/{{ $labels.runbook }}.md
      - alert: EtcdFailedRequests
        expr: job:quorate_problems:max{code="failed-requests", severity="critical"}
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "{{ with $labels.member }}{{ . }}: {{ end }}Over 5% of the last minute's reads or writes failed, and at least 10. Critical over 50%."
          runbook_url: docs/runbooks/{{ $labels.runbook }}.md
      - alert: EtcdNoQuorum
        expr: job:quorate_problems:max{code="no-quorum", severity="critical"}
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ with $labels.member }}{{ . }}: {{ end }}The reporting member cannot reach a majority of the voters."
          runbook_url: docs/runbooks/{{ $labels.runbook }}.md
      - alert: EtcdNoLeader
        expr: job:quorate_problems:max{code="no-leader", severity="critical"}
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ with $labels.member }}{{ . }}: {{ end }}The reporting member reaches a majority of the voters, but has no leader."
          runbook_url: docs/runbooks/{{ $labels.runbook }}.md
      - alert: EtcdMemberUnreachable
        expr: job:quorate_problems:max{code="member-unreachable", severity="warning"}
        for: 3m
        labels: { severity: warning }
        annotations:
          summary: "{{ with $labels.member }}{{ . }}: {{ end }}A member does not respond on its peer URL."
          runbook_url: docs/runbooks/{{ $labels.runbook }}.md
      - alert: EtcdMemberNotStarted
        expr: job:quorate_problems:max{code="member-not-started", severity="warning"}
        for: 3m
        labels: { severity: warning }
        annotations:
          summary: "{{ with $labels.member }}{{ . }}: {{ end }}A member was added but has never started."
          runbook_url: docs/runbooks/{{ $labels.runbook }}.md
      - alert: EtcdMemberPreviousIncarnation
        expr: job:quorate_problems:max{code="member-previous-incarnation", severity="warning"}
        for: 3m
        labels: { severity: warning }
        annotations:
          summary: "{{ with $labels.member }}{{ . }}: {{ end }}A member has data from before the last restore."
          runbook_url: docs/runbooks/{{ $labels.runbook }}.md
      - alert: EtcdPeerTls
        expr: job:quorate_problems:max{code="peer-tls", severity="warning"}
        for: 3m
        labels: { severity: warning }
        annotations:
          summary: "{{ with $labels.member }}{{ . }}: {{ end }}TLS handshakes with a member fail."
          runbook_url: docs/runbooks/{{ $labels.runbook }}.md
      - alert: EtcdMemberCrashed
        expr: job:quorate_problems:max{code="member-crashed", severity="info"}
        for: 1m
        labels: { severity: info }
        annotations:
          summary: "{{ with $labels.member }}{{ . }}: {{ end }}A member has crashed in the last 15 minutes. A warning if the crashes repeat."
          runbook_url: docs/runbooks/{{ $labels.runbook }}.md
      - alert: EtcdMemberCrashed
        expr: job:quorate_problems:max{code="member-crashed", severity="warning"}
        for: 3m
        labels: { severity: warning }
        annotations:
          summary: "{{ with $labels.member }}{{ . }}: {{ end }}A member has crashed in the last 15 minutes. A warning if the crashes repeat."
          runbook_url: docs/runbooks/{{ $labels.runbook }}.md
      - alert: EtcdRepeatedSnapshots
        expr: job:quorate_problems:max{code="repeated-snapshots", severity="warning"}
        for: 3m
        labels: { severity: warning }
        annotations:
          summary: "{{ with $labels.member }}{{ . }}: {{ end }}A member has not caught up after more than one snapshot."
          runbook_url: docs/runbooks/{{ $labels.runbook }}.md
      - alert: EtcdLeaderChanges
        expr: job:quorate_problems:max{code="leader-changes", severity="info"}
        for: 1m
        labels: { severity: info }
        annotations:
          summary: "{{ with $labels.member }}{{ . }}: {{ end }}The cluster has lost its leader more than 3 times in 15 minutes."
          runbook_url: docs/runbooks/{{ $labels.runbook }}.md
      - alert: EtcdQuarantined
        expr: job:quorate_problems:max{code="quarantined", severity="warning"}
        for: 3m
        labels: { severity: warning }
        annotations:
          summary: "{{ with $labels.member }}{{ . }}: {{ end }}A member's database is corrupted. Critical if the repair is failing."
          runbook_url: docs/runbooks/{{ $labels.runbook }}.md
      - alert: EtcdQuarantined
        expr: job:quorate_problems:max{code="quarantined", severity="critical"}
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ with $labels.member }}{{ . }}: {{ end }}A member's database is corrupted. Critical if the repair is failing."
          runbook_url: docs/runbooks/{{ $labels.runbook }}.md
      - alert: EtcdDiverged
        expr: job:quorate_problems:max{code="diverged", severity="critical"}
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ with $labels.member }}{{ . }}: {{ end }}Members have different data."
          runbook_url: docs/runbooks/{{ $labels.runbook }}.md
      - alert: EtcdNoSpace
        expr: job:quorate_problems:max{code="no-space", severity="critical"}
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ with $labels.member }}{{ . }}: {{ end }}The NOSPACE alarm is active."
          runbook_url: docs/runbooks/{{ $labels.runbook }}.md
      - alert: EtcdMemberRepaired
        expr: job:quorate_problems:max{code="member-repaired", severity="info"}
        for: 1m
        labels: { severity: info }
        annotations:
          summary: "{{ with $labels.member }}{{ . }}: {{ end }}A member has repaired itself in the last 24 hours."
          runbook_url: docs/runbooks/{{ $labels.runbook }}.md
      - alert: EtcdEvictedData
        expr: job:quorate_problems:max{code="evicted-data", severity="info"}
        for: 1m
        labels: { severity: info }
        annotations:
          summary: "{{ with $labels.member }}{{ . }}: {{ end }}Data that a member has set aside still uses disk space."
          runbook_url: docs/runbooks/{{ $labels.runbook }}.md
      - alert: EtcdBackendQuota
        expr: job:quorate_problems:max{code="backend-quota", severity="info"}
        for: 1m
        labels: { severity: info }
        annotations:
          summary: "{{ with $labels.member }}{{ . }}: {{ end }}The backend quota is filling up."
          runbook_url: docs/runbooks/{{ $labels.runbook }}.md
      - alert: EtcdBackendQuota
        expr: job:quorate_problems:max{code="backend-quota", severity="warning"}
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ with $labels.member }}{{ . }}: {{ end }}The backend quota is filling up."
          runbook_url: docs/runbooks/{{ $labels.runbook }}.md
      - alert: EtcdBackendQuota
        expr: job:quorate_problems:max{code="backend-quota", severity="critical"}
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "{{ with $labels.member }}{{ . }}: {{ end }}The backend quota is filling up."
          runbook_url: docs/runbooks/{{ $labels.runbook }}.md
      - alert: EtcdRetentionCutShort
        expr: job:quorate_problems:max{code="retention-cut-short", severity="info"}
        for: 1m
        labels: { severity: info }
        annotations:
          summary: "{{ with $labels.member }}{{ . }}: {{ end }}History that is recent, or that `--auto-compaction-retention` would keep, did not fit."
          runbook_url: docs/runbooks/{{ $labels.runbook }}.md
      - alert: EtcdPrefixQuota
        expr: job:quorate_problems:max{code="prefix-quota", severity="info"}
        for: 1m
        labels: { severity: info }
        annotations:
          summary: "{{ with $labels.member }}{{ . }}: {{ end }}A prefix quota is filling up."
          runbook_url: docs/runbooks/{{ $labels.runbook }}.md
      - alert: EtcdDisk
        expr: job:quorate_problems:max{code="disk", severity="info"}
        for: 1m
        labels: { severity: info }
        annotations:
          summary: "{{ with $labels.member }}{{ . }}: {{ end }}A file system is filling up."
          runbook_url: docs/runbooks/{{ $labels.runbook }}.md
      - alert: EtcdDisk
        expr: job:quorate_problems:max{code="disk", severity="warning"}
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ with $labels.member }}{{ . }}: {{ end }}A file system is filling up."
          runbook_url: docs/runbooks/{{ $labels.runbook }}.md
      - alert: EtcdDisk
        expr: job:quorate_problems:max{code="disk", severity="critical"}
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "{{ with $labels.member }}{{ . }}: {{ end }}A file system is filling up."
          runbook_url: docs/runbooks/{{ $labels.runbook }}.md
      - alert: EtcdInodes
        expr: job:quorate_problems:max{code="inodes", severity="warning"}
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ with $labels.member }}{{ . }}: {{ end }}A file system is running out of inodes."
          runbook_url: docs/runbooks/{{ $labels.runbook }}.md
      - alert: EtcdInodes
        expr: job:quorate_problems:max{code="inodes", severity="critical"}
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "{{ with $labels.member }}{{ . }}: {{ end }}A file system is running out of inodes."
          runbook_url: docs/runbooks/{{ $labels.runbook }}.md
      - alert: EtcdMemory
        expr: job:quorate_problems:max{code="memory", severity="info"}
        for: 1m
        labels: { severity: info }
        annotations:
          summary: "{{ with $labels.member }}{{ . }}: {{ end }}A member is running out of memory."
          runbook_url: docs/runbooks/{{ $labels.runbook }}.md
      - alert: EtcdMemory
        expr: job:quorate_problems:max{code="memory", severity="warning"}
        for: 3m
        labels: { severity: warning }
        annotations:
          summary: "{{ with $labels.member }}{{ . }}: {{ end }}A member is running out of memory."
          runbook_url: docs/runbooks/{{ $labels.runbook }}.md
      - alert: EtcdMemory
        expr: job:quorate_problems:max{code="memory", severity="critical"}
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ with $labels.member }}{{ . }}: {{ end }}A member is running out of memory."
          runbook_url: docs/runbooks/{{ $labels.runbook }}.md
      - alert: EtcdConnections
        expr: job:quorate_problems:max{code="connections", severity="warning"}
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ with $labels.member }}{{ . }}: {{ end }}A member is close to its connection limit."
          runbook_url: docs/runbooks/{{ $labels.runbook }}.md
      - alert: EtcdConnections
        expr: job:quorate_problems:max{code="connections", severity="critical"}
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "{{ with $labels.member }}{{ . }}: {{ end }}A member is close to its connection limit."
          runbook_url: docs/runbooks/{{ $labels.runbook }}.md
      - alert: EtcdDiskHung
        expr: job:quorate_problems:max{code="disk-hung", severity="warning"}
        for: 3m
        labels: { severity: warning }
        annotations:
          summary: "{{ with $labels.member }}{{ . }}: {{ end }}A disk has stopped completing writes. Critical if too few disks remain for a quorum."
          runbook_url: docs/runbooks/{{ $labels.runbook }}.md
      - alert: EtcdDiskHung
        expr: job:quorate_problems:max{code="disk-hung", severity="critical"}
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ with $labels.member }}{{ . }}: {{ end }}A disk has stopped completing writes. Critical if too few disks remain for a quorum."
          runbook_url: docs/runbooks/{{ $labels.runbook }}.md
      - alert: EtcdSlowDisk
        expr: job:quorate_problems:max{code="slow-disk", severity="warning"}
        for: 3m
        labels: { severity: warning }
        annotations:
          summary: "{{ with $labels.member }}{{ . }}: {{ end }}WAL writes keep taking over 100 ms."
          runbook_url: docs/runbooks/{{ $labels.runbook }}.md
      - alert: EtcdCpuStarvation
        expr: job:quorate_problems:max{code="cpu-starvation", severity="warning"}
        for: 3m
        labels: { severity: warning }
        annotations:
          summary: "{{ with $labels.member }}{{ . }}: {{ end }}A member has waited for a CPU for over 15% of the last 30 s."
          runbook_url: docs/runbooks/{{ $labels.runbook }}.md
      - alert: EtcdClockSkew
        expr: job:quorate_problems:max{code="clock-skew", severity="warning"}
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ with $labels.member }}{{ . }}: {{ end }}Clocks differ by more than 1 s."
          runbook_url: docs/runbooks/{{ $labels.runbook }}.md
      - alert: EtcdMemberMoved
        expr: job:quorate_problems:max{code="member-moved", severity="warning"}
        for: 3m
        labels: { severity: warning }
        annotations:
          summary: "{{ with $labels.member }}{{ . }}: {{ end }}A member advertises a new peer URL, and does not respond at the one in the member list."
          runbook_url: docs/runbooks/{{ $labels.runbook }}.md
      - alert: EtcdLinkMtu
        expr: job:quorate_problems:max{code="link-mtu", severity="warning"}
        for: 3m
        labels: { severity: warning }
        annotations:
          summary: "{{ with $labels.member }}{{ . }}: {{ end }}A link passes small packets, but not large ones."
          runbook_url: docs/runbooks/{{ $labels.runbook }}.md
      - alert: EtcdLinkOneWay
        expr: job:quorate_problems:max{code="link-one-way", severity="warning"}
        for: 3m
        labels: { severity: warning }
        annotations:
          summary: "{{ with $labels.member }}{{ . }}: {{ end }}A member receives a peer's requests, but cannot reach it."
          runbook_url: docs/runbooks/{{ $labels.runbook }}.md
      - alert: EtcdLinkDown
        expr: job:quorate_problems:max{code="link-down", severity="warning"}
        for: 3m
        labels: { severity: warning }
        annotations:
          summary: "{{ with $labels.member }}{{ . }}: {{ end }}Two running members cannot reach each other."
          runbook_url: docs/runbooks/{{ $labels.runbook }}.md
      - alert: EtcdLinkLossy
        expr: job:quorate_problems:max{code="link-lossy", severity="warning"}
        for: 3m
        labels: { severity: warning }
        annotations:
          summary: "{{ with $labels.member }}{{ . }}: {{ end }}A link has had more than 2 delays of at least 180 ms within a minute."
          runbook_url: docs/runbooks/{{ $labels.runbook }}.md
      - alert: EtcdLinkSlow
        expr: job:quorate_problems:max{code="link-slow", severity="warning"}
        for: 3m
        labels: { severity: warning }
        annotations:
          summary: "{{ with $labels.member }}{{ . }}: {{ end }}A round trip between voters exceeds both 100 ms and the heartbeat interval."
          runbook_url: docs/runbooks/{{ $labels.runbook }}.md
      - alert: EtcdFilesDeleted
        expr: job:quorate_problems:max{code="files-deleted", severity="critical"}
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ with $labels.member }}{{ . }}: {{ end }}The database or the WAL of a running member has been deleted, moved or replaced."
          runbook_url: docs/runbooks/{{ $labels.runbook }}.md
      - alert: EtcdNoFaultTolerance
        expr: job:quorate_problems:max{code="no-fault-tolerance", severity="warning"}
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ with $labels.member }}{{ . }}: {{ end }}The cluster has two voters, and needs both."
          runbook_url: docs/runbooks/{{ $labels.runbook }}.md
      - alert: EtcdTaskFailing
        expr: job:quorate_problems:max{code="task-failing", severity="warning"}
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ with $labels.member }}{{ . }}: {{ end }}A background task has failed 3 times in a row, or is long overdue."
          runbook_url: docs/runbooks/{{ $labels.runbook }}.md
      - alert: EtcdForceNewCluster
        expr: job:quorate_problems:max{code="force-new-cluster", severity="warning"}
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ with $labels.member }}{{ . }}: {{ end }}A member that has peers is running with `--force-new-cluster`."
          runbook_url: docs/runbooks/{{ $labels.runbook }}.md
      - alert: EtcdTlsFilesUnusable
        expr: job:quorate_problems:max{code="tls-files-unusable", severity="warning"}
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ with $labels.member }}{{ . }}: {{ end }}A member would fail to start with its current TLS files."
          runbook_url: docs/runbooks/{{ $labels.runbook }}.md
      - alert: EtcdCertificateExpiry
        expr: job:quorate_problems:max{code="certificate-expiry", severity="info"}
        for: 1m
        labels: { severity: info }
        annotations:
          summary: "{{ with $labels.member }}{{ . }}: {{ end }}A certificate is about to expire. A notice if it is a client's, or self-generated."
          runbook_url: docs/runbooks/{{ $labels.runbook }}.md
      - alert: EtcdCertificateExpiry
        expr: job:quorate_problems:max{code="certificate-expiry", severity="warning"}
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ with $labels.member }}{{ . }}: {{ end }}A certificate is about to expire. A notice if it is a client's, or self-generated."
          runbook_url: docs/runbooks/{{ $labels.runbook }}.md
      - alert: EtcdCertificateExpiry
        expr: job:quorate_problems:max{code="certificate-expiry", severity="critical"}
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "{{ with $labels.member }}{{ . }}: {{ end }}A certificate is about to expire. A notice if it is a client's, or self-generated."
          runbook_url: docs/runbooks/{{ $labels.runbook }}.md
      - alert: EtcdBackupFailed
        expr: job:quorate_problems:max{code="backup-failed", severity="warning"}
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ with $labels.member }}{{ . }}: {{ end }}An automatic backup has failed twice in a row, is overdue or cannot be checked."
          runbook_url: docs/runbooks/{{ $labels.runbook }}.md
      - alert: EtcdContinuousBackupFailing
        expr: job:quorate_problems:max{code="continuous-backup-failing", severity="warning"}
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ with $labels.member }}{{ . }}: {{ end }}Continuous backup is more than 30 s behind."
          runbook_url: docs/runbooks/{{ $labels.runbook }}.md
      - alert: EtcdBackupLost
        expr: job:quorate_problems:max{code="backup-lost", severity="info"}
        for: 1m
        labels: { severity: info }
        annotations:
          summary: "{{ with $labels.member }}{{ . }}: {{ end }}Backups have disappeared from the destination in the last hour."
          runbook_url: docs/runbooks/{{ $labels.runbook }}.md
      - alert: EtcdBackupTimelineClosed
        expr: job:quorate_problems:max{code="backup-timeline-closed", severity="info"}
        for: 1m
        labels: { severity: info }
        annotations:
          summary: "{{ with $labels.member }}{{ . }}: {{ end }}In the last hour, a clone or an older state of a member has used its backup destination."
          runbook_url: docs/runbooks/{{ $labels.runbook }}.md
      - alert: EtcdNoBackups
        expr: job:quorate_problems:max{code="no-backups", severity="info"}
        for: 1m
        labels: { severity: info }
        annotations:
          summary: "{{ with $labels.member }}{{ . }}: {{ end }}No member takes automatic backups."
          runbook_url: docs/runbooks/{{ $labels.runbook }}.md
      - alert: EtcdConfigDrift
        expr: job:quorate_problems:max{code="config-drift", severity="info"}
        for: 1m
        labels: { severity: info }
        annotations:
          summary: "{{ with $labels.member }}{{ . }}: {{ end }}A flag that should be the same on all members differs."
          runbook_url: docs/runbooks/{{ $labels.runbook }}.md
      - alert: EtcdPeerPortAdmitsClients
        expr: job:quorate_problems:max{code="peer-port-admits-clients", severity="info"}
        for: 1m
        labels: { severity: info }
        annotations:
          summary: "{{ with $labels.member }}{{ . }}: {{ end }}Members and clients share a CA, so a client could act as a member."
          runbook_url: docs/runbooks/{{ $labels.runbook }}.md
      - alert: EtcdClientLockedOut
        expr: job:quorate_problems:max{code="client-locked-out", severity="info"}
        for: 1m
        labels: { severity: info }
        annotations:
          summary: "{{ with $labels.member }}{{ . }}: {{ end }}A member keeps rejecting a client's certificate, its password or all of its requests."
          runbook_url: docs/runbooks/{{ $labels.runbook }}.md
      - alert: EtcdThrottleActive
        expr: job:quorate_problems:max{code="throttle-active", severity="info"}
        for: 1m
        labels: { severity: info }
        annotations:
          summary: "{{ with $labels.member }}{{ . }}: {{ end }}A throttle is limiting or blocking a client."
          runbook_url: docs/runbooks/{{ $labels.runbook }}.md
      - alert: EtcdDegraded
        expr: group without (code, severity, member, runbook) (job:quorate_problems:max{severity=~"warning|critical"}) unless ignoring (alertname, alertstate, code, severity, member, runbook) ALERTS{alertname=~"Etcd.+", alertstate="firing", code!="", severity=~"warning|critical"}
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "The cluster has problems that no other alert covers. Run `etcdctl status`."
          runbook_url: docs/runbooks/README.md
      - alert: EtcdCritical
        expr: group without (code, severity, member, runbook) (job:quorate_problems:max{severity=~"critical"}) unless ignoring (alertname, alertstate, code, severity, member, runbook) ALERTS{alertname=~"Etcd.+", alertstate="firing", code!="", severity=~"critical"}
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "The cluster has problems that no other alert covers. Run `etcdctl status`."
          runbook_url: docs/runbooks/README.md
