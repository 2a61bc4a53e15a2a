# Prometheus, which asks the exporters of all nodes, and Grafana.
#
#   ovnd stack deploy -c monitoring.yaml watch    # http://127.0.0.1:9090/ and :3000
services:
  prometheus:
    image: prom/prometheus:v2.54.1
    command: ["--config.file=/etc/prometheus/prometheus.yml", "--storage.tsdb.path=/prometheus"]
    ports: ["9090:9090"]
    configs:
      - {source: prometheus, target: /etc/prometheus/prometheus.yml}
    volumes: ["prometheus:/prometheus"]
    networks: [monitoring]
  node-exporter:
    image: prom/node-exporter:v1.8.2
    command: ["--path.procfs=/host/proc", "--path.sysfs=/host/sys"]
    volumes: ["/proc:/host/proc:ro", "/sys:/host/sys:ro"]
    networks: [monitoring]
    deploy:
      mode: global
  cadvisor:
    image: gcr.io/cadvisor/cadvisor:v0.49.1
    volumes: ["/var/run:/var/run:ro", "/sys:/sys:ro"]
    networks: [monitoring]
    deploy:
      mode: global
      resources:
        limits: {memory: 256M}
  grafana:
    image: grafana/grafana:11.2.0
    ports: ["3000:3000"]
    volumes: ["grafana:/var/lib/grafana"]
    networks: [monitoring]
configs:
  prometheus:
    file: ./config/prometheus.yml
networks:
  monitoring:
volumes:
  prometheus:
  grafana:
