# A database cluster, whose members find each other by the names of their tasks.
#
#   ovnd stack deploy -c galera.yaml db
services:
  galera:
    image: mariadb:11
    hostname: "galera-{{.Task.Slot}}"
    command:
      - --wsrep-on=ON
      - --wsrep-provider=/usr/lib/galera/libgalera_smm.so
      - --wsrep-cluster-address=gcomm://tasks.galera
      - --binlog-format=ROW
    environment:
      MARIADB_ROOT_PASSWORD_FILE: /run/secrets/root_password
    secrets: [root_password]
    volumes: ["data:/var/lib/mysql"]
    networks: [galera]
    deploy:
      endpoint_mode: dnsrr
      replicas: 3
      update_config: {parallelism: 1, delay: 1s}
  proxy:
    image: haproxy:3.0
    ports: ["3306:3306"]
    configs:
      - {source: haproxy, target: /usr/local/etc/haproxy/haproxy.cfg}
    networks: [galera]
volumes:
  data:
    name: "galera-{{.Task.Slot}}" # one for each member
secrets:
  root_password:
    file: ./config/password.txt
configs:
  haproxy:
    file: ./config/haproxy.cfg
networks:
  galera:
    driver_opts: {encrypted: "true"}
