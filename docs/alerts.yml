# Prometheus alert rules for ssi. See web.md. The scrape job must be named ssi.
groups:
  - name: ssi
    rules:
      - alert: SSINoMetrics
        expr: absent(up{job="ssi"} == 1)
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: No ssi node can be scraped.

      - alert: SSINoQuorum
        expr: max by (cluster) (ssi_cluster_quorum) == 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.cluster }}: no scraped node has a quorum."

      # These two cover every problem of ssi status. They ignore the view of a node that is cut off, because the
      # others report that node.
      - alert: SSICritical
        expr: >
          max by (cluster, check, node)
          (ssi_health_check_findings{level="critical"} and on (job, instance) ssi_cluster_serving == 1)
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: &summary >-
            {{ $labels.cluster }}: {{ $labels.check }}
            problem{{ if ne $labels.node "0" }} on node {{ $labels.node }}{{ end }}. Run ssi status.

      - alert: SSIWarning
        expr: >
          max by (cluster, check, node)
          (ssi_health_check_findings{level="warning"} and on (job, instance) ssi_cluster_serving == 1)
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: *summary

      # Such a service can be running at every scrape.
      - alert: SSIServiceKeepsFailing
        expr: sum by (cluster, service) (max by (cluster, service, node) (ssi_service_failures)) >= 3
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.cluster }}: {{ $labels.service }} has failed {{ $value }} times."
