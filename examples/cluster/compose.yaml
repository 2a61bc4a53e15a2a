services:
  etcd:
    image: example-etcd
    build: .
    hostname: "etcd-{{.Task.Slot}}"
    command:
      - etcd
      - --data-dir=/data/etcd
      - --listen-client-urls=http://0.0.0.0:2379
      - --listen-peer-urls=http://0.0.0.0:2380
      - --initial-cluster=etcd-1=http://etcd-1:2380,etcd-2=http://etcd-2:2380,etcd-3=http://etcd-3:2380
      - --pre-vote
    environment:
      ETCD_NAME: "etcd-{{.Task.Slot}}"
      ETCD_ADVERTISE_CLIENT_URLS: "http://etcd-{{.Task.Slot}}:2379"
      ETCD_INITIAL_ADVERTISE_PEER_URLS: "http://etcd-{{.Task.Slot}}:2380"
      ETCD_UNSUPPORTED_ARCH: arm64 # etcd 3.4 needs this on arm64, and ignores it on amd64
    volumes: ["data:/data"] # without this line, the test fails
    healthcheck: {test: [CMD, etcdctl, endpoint, health], start_period: 1m, start_interval: 1s}
    deploy:
      replicas: 3
      labels: {ovnd.slots: stable}
      placement: {max_replicas_per_node: 1}
      restart_policy: {condition: any}
volumes:
  data: {name: "etcd-{{.Task.Slot}}"}
