# Each key that Docker's stack commands apply, in each of its forms. TestSameAsDocker reads this.
version: "3.13"
x-limits: &limits {cpus: "0.1", memory: 50M}
services:
  short:
    image: web:${TAG:-1}
    command: sh -c 'echo "a  b" \$$HOME' x\ y ; z # comment
    entrypoint: /bin/init --
    env_file: first.env
    environment: [A=1, "B=two words", FROM_SHELL, NOT_IN_SHELL, EMPTY_IN_FILE=, "PROJECT=${COMPOSE_PROJECT_NAME:-own}", LEVEL=base]
    labels: [a=b, bare]
    extra_hosts: ["z.test:192.0.2.1", "a.test=192.0.2.2", "six.test:[2001:db8::1]"]
    ports: [80, "8080:80", "53:53/udp", "9000-9002:90-92", "7000-7001:70", "0.0.0.0:8443:443"]
    volumes: [/scratch, "data:/var/data/:ro", "./html/:/html:z", "/etc/ssl:/ssl:ro,rprivate", "~/x:/x", "named:/n:nocopy", "outside:/o"]
    networks: [front, back]
    secrets: [password, token]
    configs: [page]
    dns: 192.0.2.53
    dns_search: example.test
    sysctls: [net.core.somaxconn=1024]
    healthcheck: {test: curl -f localhost}
    restart: on-failure:3
    cap_add: [net_admin, CAP_SYS_TIME]
    cap_drop: [ALL]
    container_name: one
    links: [long]
    security_opt: ["seccomp:unconfined"]
    shm_size: 1g
    network_mode: host
    depends_on: [long, elsewhere]
  long:
    image: registry.test/team/db
    build: .
    command: [postgres, -c, "a b"]
    entrypoint: []
    env_file: [first.env]
    environment: {NUMBER: 1, FLOAT: 1.5, NOTHING: , QUOTED: file, FROM_SHELL: }
    labels: {a: b, number: 1}
    extra_hosts: {z.test: 192.0.2.1, a.test: 192.0.2.2}
    ports: [{target: 80, published: 81}, {target: 53, published: 54, protocol: udp, mode: host}, {target: 1}]
    volumes:
      - {type: volume, source: data, target: /data/, volume: {nocopy: true}}
      - {type: bind, source: ., target: /src, read_only: true}
      - {type: tmpfs, target: /t, tmpfs: {size: 1000}}
      - {type: tmpfs, target: /u}
    networks: {back: {aliases: [db, a]}, outside: , default: {driver_opts: {a: b}}}
    secrets: [{source: token, target: /key, uid: "1", gid: "2", mode: 0440}, {source: password}]
    configs: [{source: page, target: /index.html, mode: 292}]
    dns: [192.0.2.53, 192.0.2.54]
    sysctls: {net.core.somaxconn: 1024}
    ulimits: {nproc: 100, nofile: {soft: 10, hard: 20}, memlock: -1}
    healthcheck: {test: [CMD, "true"], interval: 1m30s, timeout: 1s, retries: 5, start_period: 2s, start_interval: 500ms}
    logging: {driver: json-file, options: {max-size: 1m, max-file: 3}}
    hostname: "db-{{.Task.Slot}}"
    user: "1:2"
    working_dir: /w
    init: true
    tty: true
    stdin_open: true
    read_only: true
    stop_signal: SIGINT
    stop_grace_period: 3s
    restart: always
    deploy:
      replicas: 2
      endpoint_mode: DNSRR
      labels: {c: d}
      resources:
        limits: {<<: *limits, pids: 9}
        reservations: {cpus: "1.25", memory: 1gb, generic_resources: [{discrete_resource_spec: {kind: gpu, value: 2}}]}
      restart_policy: {condition: on-failure, delay: 1s, max_attempts: 2, window: 1m}
      update_config: {delay: 1s, failure_action: rollback, monitor: 2s, max_failure_ratio: 0.3, order: start-first}
      rollback_config: {parallelism: 0}
      placement: {constraints: [node.role == worker], preferences: [{spread: node.labels.zone}], max_replicas_per_node: 2}
  global: {image: agent, restart: unless-stopped, healthcheck: {disable: true}, deploy: {mode: global, resources: {limits: {}}}}
  job: {image: job, networks: [machine], deploy: {mode: replicated-job, replicas: 3, restart_policy: {}}}
networks:
  front: {driver: overlay, attachable: true, driver_opts: {encrypted: ""}, labels: [a=b]}
  back: {name: shared, internal: true, ipam: {driver: default, config: [{subnet: 10.9.0.0/24}]}}
  outside: {external: {name: elsewhere}}
  machine: {external: true, name: host}
  unused:
volumes:
  data:
  named: {name: own, driver: local, driver_opts: {type: tmpfs, device: tmpfs}, labels: {a: b}}
  outside: {external: true}
secrets:
  password: {file: first.env, labels: {a: b}}
  token: {external: true, name: a-token}
  unused: {file: ./first.env, name: own}
configs:
  page: {file: first.env, template_driver: golang}
