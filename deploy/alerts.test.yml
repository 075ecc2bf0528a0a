# Tests the handwritten rules, and how the members' views are merged. Run with `promtool test rules`.
rule_files: [alerts.yml]
evaluation_interval: 1m
tests:
  - name: a notice leaves the cluster healthy
    interval: 1m
    input_series:
      - { series: 'up{job="etcd", instance="n1"}', values: 1x20 }
      - { series: 'quorate_caught_up{job="etcd", instance="n1"}', values: 1x20 }
      - { series: 'quorate_fault_tolerance{job="etcd", instance="n1"}', values: 1x20 }
      - { series: 'quorate_health_status{job="etcd", instance="n1"}', values: 0x20 }
      - { series: 'quorate_problems{job="etcd", instance="n1", code="config-drift", severity="info"}', values: 1x20 }
    promql_expr_test:
      - expr: count by (alertname, severity) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - { labels: '{alertname="EtcdConfigDrift", severity="info"}', value: 1 }
      - { expr: "max(job:quorate_health_status:max)", eval_time: 15m, exp_samples: [{ labels: "{}", value: 0 }] }
      - { expr: "max(job:quorate_fault_tolerance:min)", eval_time: 15m, exp_samples: [{ labels: "{}", value: 1 }] }

  - name: a reboot fires nothing
    interval: 1m
    input_series:
      - { series: 'up{job="etcd", instance="n1"}', values: 1x20 }
      - { series: 'quorate_caught_up{job="etcd", instance="n1"}', values: 1x20 }
      - { series: 'quorate_fault_tolerance{job="etcd", instance="n1"}', values: 0x20 }
      - { series: 'up{job="etcd", instance="n2"}', values: 0x2 }
      - { series: 'quorate_problems{job="etcd", instance="n1", code="member-unreachable", severity="warning"}', values: 1x2 }
    promql_expr_test:
      - expr: count by (alertname, severity) (ALERTS{alertstate="firing"})
        eval_time: 2m
        exp_samples: []
      - { expr: "max(job:quorate_health_status:max)", eval_time: 2m, exp_samples: [{ labels: "{}", value: 1 }] }
      - { expr: "max(job:quorate_fault_tolerance:min)", eval_time: 2m, exp_samples: [{ labels: "{}", value: 0 }] }

  - name: a partitioned member speaks only for itself
    interval: 1m
    input_series:
      - { series: 'up{job="etcd", instance="n1"}', values: 1x20 }
      - { series: 'quorate_caught_up{job="etcd", instance="n1"}', values: 1x20 }
      - { series: 'quorate_fault_tolerance{job="etcd", instance="n1"}', values: 0x20 }
      - { series: 'quorate_problems{job="etcd", instance="n1", code="member-unreachable", severity="warning"}', values: 1x20 }
      - { series: 'quorate_fault_tolerance{job="etcd", instance="n2"}', values: -1x20 }
      - { series: 'quorate_problems{job="etcd", instance="n2", code="no-quorum", severity="critical"}', values: 1x20 }
      - { series: 'quorate_problems{job="etcd", instance="n2", code="disk", severity="warning", local="true"}', values: 1x20 }
    promql_expr_test:
      - expr: count by (alertname, severity) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - { labels: '{alertname="EtcdMemberUnreachable", severity="warning"}', value: 1 }
          - { labels: '{alertname="EtcdDisk", severity="warning"}', value: 1 }
      - { expr: "max(job:quorate_health_status:max)", eval_time: 15m, exp_samples: [{ labels: "{}", value: 1 }] }
      - { expr: "max(job:quorate_fault_tolerance:min)", eval_time: 15m, exp_samples: [{ labels: "{}", value: 0 }] }

  - name: quorum is lost
    interval: 1m
    input_series:
      - { series: 'up{job="etcd", instance="n1"}', values: 1x20 }
      - { series: 'quorate_caught_up{job="etcd", instance="n1"}', values: 1x20 }
      - { series: 'quorate_fault_tolerance{job="etcd", instance="n1"}', values: -1x20 }
      - { series: 'quorate_problems{job="etcd", instance="n1", code="no-quorum", severity="critical"}', values: 1x20 }
    promql_expr_test:
      - expr: count by (alertname, severity) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - { labels: '{alertname="EtcdNoQuorum", severity="critical"}', value: 1 }
          - { labels: '{alertname="EtcdUnavailable", severity="critical"}', value: 1 }
      - { expr: "max(job:quorate_health_status:max)", eval_time: 15m, exp_samples: [{ labels: "{}", value: 2 }] }
      - { expr: "max(job:quorate_fault_tolerance:min)", eval_time: 15m, exp_samples: [{ labels: "{}", value: -1 }] }

  - name: all members are down
    interval: 1m
    input_series:
      - { series: 'up{job="etcd", instance="n1"}', values: 0x20 }
    promql_expr_test:
      - expr: count by (alertname, severity) (ALERTS{alertstate="firing"})
        eval_time: 3m
        exp_samples:
          - { labels: '{alertname="EtcdMembersDown", severity="warning"}', value: 1 }
          - { labels: '{alertname="EtcdUnavailable", severity="critical"}', value: 1 }
      - { expr: "max(job:quorate_health_status:max)", eval_time: 3m, exp_samples: [{ labels: "{}", value: 3 }] }

  - name: a crash loop
    interval: 1m
    input_series:
      - { series: 'up{job="etcd", instance="n1"}', values: 0 1 0 1 }
      - { series: 'quorate_caught_up{job="etcd", instance="n1"}', values: _ 0 stale 0 }
      - { series: 'etcd_server_has_leader{job="etcd", instance="n1"}', values: _ 1 stale 1 }
    promql_expr_test:
      - expr: count by (alertname, severity) (ALERTS{alertstate="firing"})
        eval_time: 3m
        exp_samples:
          - { labels: '{alertname="EtcdUnavailable", severity="critical"}', value: 1 }

  - name: the members still run etcd
    interval: 1m
    input_series:
      - { series: 'up{job="etcd", instance="n1"}', values: 1x20 }
      - { series: 'etcd_server_has_leader{job="etcd", instance="n1"}', values: 1x20 }
    promql_expr_test:
      - expr: count by (alertname, severity) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples: []
      - { expr: "max(job:quorate_health_status:max)", eval_time: 15m, exp_samples: [{ labels: "{}", value: 3 }] }

  - name: two leaders
    interval: 1m
    input_series:
      - { series: 'up{job="etcd", instance="n1"}', values: 1x20 }
      - { series: 'quorate_caught_up{job="etcd", instance="n1"}', values: 1x20 }
      - { series: 'quorate_fault_tolerance{job="etcd", instance="n1"}', values: 0x20 }
      - { series: 'etcd_server_is_leader{job="etcd", instance="n1"}', values: 1x20 }
      - { series: 'etcd_server_is_leader{job="etcd", instance="n2"}', values: 1x20 }
    promql_expr_test:
      - expr: count by (alertname, severity) (ALERTS{alertstate="firing"})
        eval_time: 3m
        exp_samples:
          - { labels: '{alertname="EtcdSplitBrain", severity="critical"}', value: 1 }
      - { expr: "max(job:quorate_health_status:max)", eval_time: 3m, exp_samples: [{ labels: "{}", value: 2 }] }

  - name: a problem without a rule
    interval: 1m
    input_series:
      - { series: 'up{job="etcd", instance="n1"}', values: 1x40 }
      - { series: 'quorate_caught_up{job="etcd", instance="n1"}', values: 1x40 }
      - { series: 'quorate_fault_tolerance{job="etcd", instance="n1"}', values: 1x40 }
      - { series: 'quorate_problems{job="etcd", instance="n1", code="newer", severity="critical"}', values: 1x40 }
    promql_expr_test:
      - expr: count by (alertname, severity) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples:
          - { labels: '{alertname="EtcdCritical", severity="critical"}', value: 1 }
          - { labels: '{alertname="EtcdDegraded", severity="warning"}', value: 1 }
      - { expr: "max(job:quorate_health_status:max)", eval_time: 30m, exp_samples: [{ labels: "{}", value: 2 }] }
