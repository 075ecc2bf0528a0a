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
            or up and ignoring (MEMBER_LABELS) last_over_time(instance:etcd_unrelated:up[1h])
              unless ignoring (MEMBER_LABELS) instance:etcd_confirmed:up
          )
      # Only the job's name says what a target is until it has responded for the first time.
      - record: instance:etcd_member:up
        expr: instance:etcd_confirmed:up or up{job=~".*etcd.*"} unless instance:etcd_unrelated:up

      # Each member exports its view of the whole cluster. As in `etcdctl status`, a member without
      # a quorum speaks only for itself while another member has one.
      - record: instance:quorate_fault_tolerance:trusted
        expr: quorate_fault_tolerance >= 0 or ignoring (MEMBER_LABELS) quorate_fault_tolerance
      - record: job:quorate_fault_tolerance:min
        expr: min without (MEMBER_LABELS) (instance:quorate_fault_tolerance:trusted)
      - record: job:quorate_problems:max
        expr: |
          max without (MEMBER_LABELS, local) (
            quorate_problems{local="true"}
            or quorate_problems and ignoring (PROBLEM_LABELS, local) instance:quorate_fault_tolerance:trusted
          )
      # The exit code of `etcdctl status`. The first line that has a result decides.
      - record: job:quorate_health_status:max
        expr: |
          2 * group without (alertname, alertstate, PROBLEM_LABELS) (
            job:quorate_problems:max{severity="critical"} or ALERTS{alertname="EtcdSplitBrain", alertstate="firing"}
          )
          or 1 * group without (PROBLEM_LABELS) (job:quorate_problems:max{severity="warning"})
          or 0 * group without (MEMBER_LABELS) (quorate_health_status)
          or 3 * group without (MEMBER_LABELS) (
            instance:etcd_member:up or last_over_time(instance:etcd_confirmed:up[1h])
          )

      # The other columns of the dashboard's fleet table. Each has at most one series per cluster.
      - record: job:etcd_leader:info
        expr: |
          label_replace(sum without (MEMBER_LABELS) (etcd_server_is_leader) > 1, "leader", "several", "", "")
          or ignoring (leader) group without (MEMBER_LABELS) (
            label_replace(label_replace(etcd_server_is_leader == 1, "leader", "$1", "instance", "(.+)"), "leader", "$1", "pod", "(.+)")
          )
      # A member that runs Quorate also exports the version of etcd that it implements.
      - record: job:etcd_versions:info
        expr: |
          group without (MEMBER_LABELS, server_version) (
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
        expr: max without (MEMBER_LABELS) (sum without (prefix) (quorate_prefix_live_bytes))
      # Infinite if the cluster is known to have no backup. A comparison discards NaN.
      - record: job:quorate_backup_age_seconds:min
        expr: |
          min without (MEMBER_LABELS) (
            quorate_backup_age_seconds < quorate_backup_continuous_age_seconds
            or quorate_backup_continuous_age_seconds >= 0
            or quorate_backup_age_seconds >= 0
          )
          or Inf * group without (MEMBER_LABELS, PROBLEM_LABELS) (
            quorate_backup_age_seconds or job:quorate_problems:max{code="no-backups"}
          )
      - record: job:quorate_certificate_expiry_timestamp_seconds:min
        expr: min without (MEMBER_LABELS, port, file) (quorate_certificate_expiry_timestamp_seconds)

      # What no member can report.
      - alert: EtcdMembersDown
        expr: count without (MEMBER_LABELS) (instance:etcd_member:up == 0)
        for: 3m
        labels: { severity: warning }
        annotations:
          summary: "Prometheus cannot scrape {{ $value }} of the members."
          runbook_url: docs/runbooks/member-down.md
      # Only proof of a commit ends this alert, so that a crash loop cannot reset "for". The last
      # line covers members that still run etcd.
      - alert: EtcdUnavailable
        expr: |
          group without (MEMBER_LABELS) (instance:etcd_member:up)
          unless ignoring (MEMBER_LABELS) (quorate_caught_up == 1 unless quorate_fault_tolerance < 0)
          unless ignoring (MEMBER_LABELS) (etcd_server_has_leader == 1 unless quorate_caught_up)
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: No member that Prometheus can scrape is committing writes.
          runbook_url: docs/runbooks/not-serving.md
      - alert: EtcdSplitBrain
        expr: sum without (MEMBER_LABELS) (etcd_server_is_leader) > 1
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "{{ $value }} members are leaders at the same time."
          runbook_url: docs/runbooks/split-brain.md
      # This does not page, because Prometheus cannot tell a lost cluster from a retired one.
      - alert: EtcdTargetsMissing
        expr: |
          group without (MEMBER_LABELS) (last_over_time(instance:etcd_confirmed:up[1h]))
          unless ignoring (MEMBER_LABELS) instance:etcd_member:up
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: All of the cluster's targets have disappeared from Prometheus in the last hour.
          runbook_url: docs/guides/monitoring.md#several-clusters
      - alert: EtcdMembersNotScraped
        expr: |
          1 + max without (MEMBER_LABELS) (
            count without (Local, Remote) (etcd_network_active_peers > 0) and quorate_caught_up
          )
          > count without (MEMBER_LABELS) (instance:etcd_member:up)
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} members are running, but fewer targets have these labels. Scrape every member, with the same labels."
          runbook_url: docs/guides/monitoring.md#several-clusters

      # One rule for each severity of each problem in src/wire/problem-table.ts.
