# Alerts for ovnd nodes. In prometheus.yml:
#
#   rule_files: [ovnd/alerts.yaml]
#   scrape_configs:
#     - job_name: ovnd
#       static_configs: [{targets: ["127.0.0.1:9323"]}]   # ovnd up --metrics 9323
groups:
  - name: ovnd
    rules:
      - alert: OvndNodeDown
        expr: up{job="ovnd"} == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "ovnd at {{ $labels.instance }} does not answer"
          description: 'Its tasks end after 5 minutes without it. Start it with "ovnd up"; ovnd.log in its state directory has the reason.'
      - alert: OvndNodeUnhealthy
        expr: ovnd_healthy == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "ovnd at {{ $labels.instance }} cannot do its job"
          description: '"ovnd status" there ends with the cause and the remedy.'
      - alert: OvndPacketsDropped
        # Reasons that are normal under load, or while tasks start and stop, do not count.
        expr: |
          sum by (instance, reason) (
            rate(ovnd_dropped_packets_total{reason!~"queue|ecn|no_endpoint|port_down|multicast|unknown_session|replayed"}[5m])
          ) > 10
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} drops {{ $value | printf "%.0f" }} packets a second: {{ $labels.reason }}'
          description: "On that node, ovnd status prints the cause and the remedy of each reason."
      - alert: OvndServiceFails
        expr: |
          sum by (service, network) (rate(ovnd_service_failed_connections_total[5m]))
            > 0.1 * sum by (service, network) (rate(ovnd_service_connections_total[5m]) + rate(ovnd_service_failed_connections_total[5m]))
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Tasks of {{ $labels.service }} refuse or ignore more than a tenth of their connections"
          description: '"ovnd service ps {{ $labels.service }}" shows the tasks, "ovnd service logs {{ $labels.service }}" what they say.'
