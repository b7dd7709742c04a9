rule_files: [../../docs/alerts.yml]
tests:
  - name: notices and brief warnings raise no alert
    interval: 1m
    input_series:
      - {series: 'up{job="ssi",instance="a"}', values: 1+0x9}
      - {series: 'up{job="ssi",instance="b"}', values: 0+0x9}
      - {series: 'ssi_cluster_quorum{cluster="c",instance="a"}', values: 1+0x9}
      - {series: 'ssi_cluster_serving{cluster="c",instance="a"}', values: 1+0x9}
      - {series: 'ssi_health_check_findings{cluster="c",instance="a",level="notice"}', values: 1+0x9}
      - {series: 'ssi_health_check_findings{cluster="c",instance="a",level="warning"}', values: 1 1 stale}
    promql_expr_test:
      - {expr: 'count_over_time(ALERTS{alertstate="firing"}[9m])', eval_time: 9m}

  - name: a node that is cut off is one warning, which clears
    interval: 1m
    input_series:
      - {series: 'ssi_cluster_quorum{cluster="c",instance="a"}', values: 1+0x9}
      - {series: 'ssi_cluster_serving{cluster="c",instance="a"}', values: 1+0x9}
      - {series: 'ssi_cluster_quorum{cluster="c",instance="b"}', values: 0+0x4 1}
      - {series: 'ssi_cluster_serving{cluster="c",instance="b"}', values: 0+0x4 1}
      - series: ssi_health_check_findings{cluster="c",instance="a",level="warning",check="node",node="2"}
        values: 1+0x4 stale
      - series: ssi_health_check_findings{cluster="c",instance="b",level="critical",check="quorum",node="0"}
        values: 1+0x4 stale
    alert_rule_test:
      - {alertname: SSINoQuorum, eval_time: 3m}
      - {alertname: SSICritical, eval_time: 3m}
      - alertname: SSIWarning
        eval_time: 3m
        exp_alerts:
          - exp_labels: {severity: warning, cluster: c, check: node, node: 2}
            exp_annotations: {summary: "c: node problem on node 2. Run ssi status."}
      - {alertname: SSIWarning, eval_time: 6m}

  - name: two scraped nodes raise each alert once
    interval: 1m
    input_series:
      - {series: 'ssi_cluster_serving{cluster="c",instance="a"}', values: 1}
      - {series: 'ssi_cluster_serving{cluster="c",instance="b"}', values: 1}
      - {series: 'ssi_health_check_findings{cluster="c",instance="a",level="critical",check="disk",node="3"}', values: 1}
      - {series: 'ssi_health_check_findings{cluster="c",instance="b",level="critical",check="disk",node="3"}', values: 1}
      - {series: 'ssi_health_check_findings{cluster="c",instance="a",level="warning",check="rack",node="0"}', values: 1}
      - {series: 'ssi_service_failures{cluster="c",instance="a",service="db",node="1"}', values: 2 3}
      - {series: 'ssi_service_failures{cluster="c",instance="b",service="db",node="1"}', values: 2 3}
    alert_rule_test:
      - alertname: SSICritical
        eval_time: 1m
        exp_alerts:
          - exp_labels: {severity: critical, cluster: c, check: disk, node: 3}
            exp_annotations: {summary: "c: disk problem on node 3. Run ssi status."}
      - alertname: SSIWarning
        eval_time: 2m
        exp_alerts:
          - exp_labels: {severity: warning, cluster: c, check: rack, node: 0}
            exp_annotations: {summary: "c: rack problem. Run ssi status."}
      - {alertname: SSIServiceKeepsFailing, eval_time: 0m}
      - alertname: SSIServiceKeepsFailing
        eval_time: 1m
        exp_alerts:
          - exp_labels: {severity: warning, cluster: c, service: db}
            exp_annotations: {summary: "c: db has failed 3 times."}

  - name: a lost quorum, then a blackout
    interval: 1m
    input_series:
      - {series: 'up{job="ssi",instance="a"}', values: 1 1 0 0}
      - {series: 'ssi_cluster_quorum{cluster="c",instance="a"}', values: 0 0 stale}
    alert_rule_test:
      - alertname: SSINoQuorum
        eval_time: 1m
        exp_alerts:
          - exp_labels: {severity: critical, cluster: c}
            exp_annotations: {summary: "c: no scraped node has a quorum."}
      - alertname: SSINoMetrics
        eval_time: 3m
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations: {summary: No ssi node can be scraped.}
