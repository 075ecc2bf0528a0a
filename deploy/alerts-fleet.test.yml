# Tests the rules in a Prometheus that several clusters and other jobs share.
rule_files: [alerts.yml]
evaluation_interval: 1m
tests:
  - name: two healthy clusters under one job fire nothing
    interval: 1m
    input_series:
      - { series: 'up{job="kube-etcd", cluster="a", instance="n1"}', values: 1x20 }
      - { series: 'quorate_caught_up{job="kube-etcd", cluster="a", instance="n1"}', values: 1x20 }
      - { series: 'etcd_server_is_leader{job="kube-etcd", cluster="a", instance="n1"}', values: 1x20 }
      - { series: 'up{job="kube-etcd", cluster="b", instance="n1"}', values: 1x20 }
      - { series: 'quorate_caught_up{job="kube-etcd", cluster="b", instance="n1"}', values: 1x20 }
      - { series: 'etcd_server_is_leader{job="kube-etcd", cluster="b", instance="n1"}', values: 1x20 }
    promql_expr_test:
      - { expr: ALERTS, eval_time: 20m, exp_samples: [] }

  - name: a cluster that has never responded pages beside a healthy one
    interval: 1m
    input_series:
      - { series: 'up{job="kube-etcd", cluster="a", instance="n1"}', values: 1x5 }
      - { series: 'quorate_caught_up{job="kube-etcd", cluster="a", instance="n1"}', values: 1x5 }
      - { series: 'up{job="kube-etcd", cluster="b", team="shop", instance="n1", pod="p1", node="h1"}', values: 0x5 }
      - { series: 'up{job="kube-etcd", cluster="b", team="shop", instance="n2", pod="p2", node="h2"}', values: 0x5 }
    promql_expr_test:
      - expr: 1 * ALERTS{alertstate="firing"}
        eval_time: 5m
        exp_samples:
          - { labels: '{alertname="EtcdUnavailable", alertstate="firing", severity="critical", job="kube-etcd", cluster="b", team="shop"}', value: 1 }
          - { labels: '{alertname="EtcdMembersDown", alertstate="firing", severity="warning", job="kube-etcd", cluster="b", team="shop"}', value: 1 }

  - name: a member counts under any job, for as long as it is down, and its neighbors do not
    interval: 1m
    input_series:
      - { series: 'up{job="pods", namespace="db", instance="n1"}', values: 1 0x80 }
      - { series: 'quorate_build_info{job="pods", namespace="db", instance="n1", version="1.2.3"}', values: 1 stale }
      - { series: 'up{job="pods", namespace="db", instance="postgres"}', values: 0x80 }
      - { series: 'up{job="pods", namespace="web", instance="nginx"}', values: 0x80 }
    alert_rule_test:
      - alertname: EtcdMembersDown
        eval_time: 80m
        exp_alerts:
          - exp_labels: { severity: warning, job: pods, namespace: db }
            exp_annotations: { summary: Prometheus cannot scrape 1 of the members., runbook_url: docs/runbooks/member-down.md }
    promql_expr_test:
      - expr: count by (namespace) (ALERTS{alertname="EtcdUnavailable", alertstate="firing"})
        eval_time: 80m
        exp_samples: [{ labels: '{namespace="db"}', value: 1 }]

  - name: other targets with etcd in their job's name fire nothing, even when they fail or are replaced
    interval: 1m
    input_series:
      - { series: 'up{job="etcd-operator", instance="old"}', values: 1 0 stale }
      - { series: 'up{job="etcd-operator", instance="new"}', values: _x3 0x80 }
      - { series: 'up{job="etcd", instance="proxy"}', values: 1 0x80 }
      - { series: 'etcd_server_has_leader{job="etcd", instance="proxy"}', values: 0 stale }
      - { series: 'up{job="etcd", instance="n1"}', values: 1x80 }
      - { series: 'quorate_caught_up{job="etcd", instance="n1"}', values: 1x80 }
    promql_expr_test:
      - { expr: "max_over_time(ALERTS[80m])", eval_time: 80m, exp_samples: [] }

  - name: problems and the choice of trusted members stay within a cluster
    interval: 1m
    input_series:
      - { series: 'quorate_fault_tolerance{job="etcd", cluster="a", instance="n1"}', values: 1x10 }
      - { series: 'quorate_problems{job="etcd", cluster="a", instance="n1", code="newer", severity="critical"}', values: 1x10 }
      - { series: 'quorate_fault_tolerance{job="etcd", cluster="b", instance="n1", pod="p1"}', values: -1x10 }
      - { series: 'quorate_problems{job="etcd", cluster="b", instance="n1", pod="p1", code="no-quorum", severity="critical", local="false", runbook="no-leader"}', values: 1x10 }
    promql_expr_test:
      - expr: 1 * ALERTS{alertstate="firing"}
        eval_time: 10m
        exp_samples:
          - { labels: '{alertname="EtcdCritical", alertstate="firing", severity="critical", job="etcd", cluster="a"}', value: 1 }
          - { labels: '{alertname="EtcdNoQuorum", alertstate="firing", severity="critical", job="etcd", cluster="b", code="no-quorum", runbook="no-leader"}', value: 1 }

  - name: a cluster whose targets disappear is reported for an hour
    interval: 1m
    input_series:
      - { series: 'up{job="etcd", cluster="a", instance="n1"}', values: 1 stale }
      - { series: 'quorate_caught_up{job="etcd", cluster="a", instance="n1"}', values: 1 stale }
    promql_expr_test:
      - expr: count by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples: [{ labels: '{alertname="EtcdTargetsMissing", cluster="a"}', value: 1 }]
      - { expr: "max(job:quorate_health_status:max)", eval_time: 10m, exp_samples: [{ labels: "{}", value: 3 }] }
      - { expr: ALERTS, eval_time: 62m, exp_samples: [] }

  - name: a label that the rules do not know splits a cluster, which is reported
    interval: 1m
    input_series:
      - { series: 'up{job="etcd", rack="r1", instance="n1"}', values: 1x20 }
      - { series: 'quorate_caught_up{job="etcd", rack="r1", instance="n1"}', values: 1x20 }
      - { series: 'etcd_network_active_peers{job="etcd", rack="r1", instance="n1", Local="1", Remote="2"}', values: 1x20 }
    promql_expr_test:
      - expr: count by (alertname, rack) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: [{ labels: '{alertname="EtcdMembersNotScraped", rack="r1"}', value: 1 }]

  - name: the fleet table has one value per cluster during a migration and a split brain
    interval: 1m
    input_series:
      - { series: 'up{job="etcd", instance="n2"}', values: "1" }
      - { series: 'quorate_build_info{job="etcd", instance="n1", version="1.2.3"}', values: "1" }
      - { series: 'etcd_server_version{job="etcd", instance="n2", server_version="3.5.1"}', values: "1" }
      - { series: 'etcd_server_id{job="etcd", instance="n2", server_id="2"}', values: "1" }
      - { series: 'etcd_server_is_leader{job="etcd", instance="n1"}', values: "1" }
      - { series: 'etcd_server_is_leader{job="etcd", instance="n2"}', values: "1" }
    promql_expr_test:
      - { expr: "group by (version) (job:etcd_version:info)", exp_samples: [{ labels: '{version="mixed"}', value: 1 }] }
      - { expr: "group by (leader) (job:etcd_leader:info)", exp_samples: [{ labels: '{leader="several"}', value: 1 }] }

  - name: the backup age is the lowest that any member knows
    interval: 1m
    input_series:
      - { series: 'quorate_backup_age_seconds{job="continuous", instance="n1"}', values: "900" }
      - { series: 'quorate_backup_continuous_age_seconds{job="continuous", instance="n1"}', values: "4" }
      - { series: 'quorate_backup_age_seconds{job="continuous", instance="n2"}', values: NaN }
      - { series: 'quorate_backup_age_seconds{job="stalled", instance="n1"}', values: "60" }
      - { series: 'quorate_backup_continuous_age_seconds{job="stalled", instance="n1"}', values: "900" }
      - { series: 'quorate_backup_age_seconds{job="restarted", instance="n1"}', values: "70" }
      - { series: 'quorate_backup_continuous_age_seconds{job="restarted", instance="n1"}', values: NaN }
      - { series: 'quorate_backup_age_seconds{job="failing", instance="n1"}', values: NaN }
    promql_expr_test:
      - expr: clamp_max(job:quorate_backup_age_seconds:min, 1000)
        exp_samples:
          - { labels: '{job="continuous"}', value: 4 }
          - { labels: '{job="stalled"}', value: 60 }
          - { labels: '{job="restarted"}', value: 70 }
          - { labels: '{job="failing"}', value: 1000 }
