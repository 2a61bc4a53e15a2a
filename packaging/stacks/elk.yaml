# Elasticsearch, Logstash and Kibana, with their settings as configs and memory limits.
#
#   ovnd stack deploy -c elk.yaml logs    # http://127.0.0.1:5601/
services:
  elasticsearch:
    image: docker.elastic.co/elasticsearch/elasticsearch:8.15.0
    environment:
      discovery.type: single-node
      ES_JAVA_OPTS: -Xms512m -Xmx512m
    ulimits:
      memlock: {soft: -1, hard: -1}
      nofile: {soft: 65536, hard: 65536}
    volumes: ["elasticsearch:/usr/share/elasticsearch/data"]
    networks: [elk]
    deploy:
      resources:
        limits: {memory: 1G, cpus: "1.0"}
        reservations: {memory: 64M}
  logstash:
    image: docker.elastic.co/logstash/logstash:8.15.0
    ports: ["5044:5044", "12201:12201/udp"]
    configs:
      - {source: pipeline, target: /usr/share/logstash/pipeline/logstash.conf, mode: 0444}
    networks: [elk]
  kibana:
    image: docker.elastic.co/kibana/kibana:8.15.0
    ports: ["5601:5601"]
    environment:
      ELASTICSEARCH_HOSTS: http://elasticsearch:9200
    networks: [elk]
configs:
  pipeline:
    file: ./config/logstash.conf
networks:
  elk:
    driver: overlay
volumes:
  elasticsearch:
