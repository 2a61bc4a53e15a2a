# Sidecars: three replicas of an ordinary application are the instances of a service.
# Each has a guest beside it in the same network namespace, with an invitation. A client
# reaches the service by name, through the proxy of its own guest. No container has privileges.
#
#   packaging/image.sh import                # the image, without a registry
#   cd packaging/compose
#   export COMPOSE_FILE=compose.yaml:sidecars.yaml
#   docker compose up -d manager
#   docker compose exec -T manager ovnd status --wait
#   docker compose exec -T manager ovnd network create -d overlay --attachable app
#   docker compose exec -T manager ovnd service create -d --sidecar --name web --network app -p 8080:80
#   export OVND_INVITATION=$(docker compose exec -T manager ovnd invite create -q web --network app --service web --expires never)
#   export OVND_CLIENT_INVITATION=$(docker compose exec -T manager ovnd invite create -q client --network app)
#   docker compose up -d --scale worker=0
#   docker compose exec -T client-node ovnd status --wait
#   docker compose run --rm -T client
#   curl --retry 9 --retry-all-errors http://127.0.0.1:8080/
#   docker compose down -v
#
# With sidecars-tun.yaml as a third file, the sidecars of the applications are workers
# and add a TUN device: the applications have addresses on the network and need no proxy.

x-sidecar: &sidecar
  image: ${OVND_IMAGE:-ovnd:latest}
  restart: unless-stopped
  cap_drop: [ALL]
  security_opt: [no-new-privileges]
  read_only: true
  stop_grace_period: 40s
  tmpfs: [/tmp]
  environment:
    OVND_STATE_DIR: /tmp/ovnd
    OVND_JOIN_TOKEN: ${OVND_INVITATION:-}

x-web-node: &web-node
  <<: *sidecar
  # The sidecar drains its connections and deletes its state when the container ends.
  command: [up, --foreground, --ephemeral, --service, web, "manager:2377"]

x-web: &web
  image: ${WEB_IMAGE:-nginx:alpine}
  restart: unless-stopped

services:
  web1-node: {<<: *web-node, hostname: web1}
  web2-node: {<<: *web-node, hostname: web2}
  web3-node: {<<: *web-node, hostname: web3}
  web1: {<<: *web, network_mode: "service:web1-node"}
  web2: {<<: *web, network_mode: "service:web2-node"}
  web3: {<<: *web, network_mode: "service:web3-node"}

  client-node:
    <<: *sidecar
    hostname: client
    environment:
      OVND_STATE_DIR: /tmp/ovnd
      OVND_JOIN_TOKEN: ${OVND_CLIENT_INVITATION:-}
    command: [up, --foreground, --ephemeral, --proxy, "127.0.0.1:1080", --proxy-network, app, "manager:2377"]

  client:
    image: ${CLIENT_IMAGE:-curlimages/curl:latest}
    profiles: [client] # for "run"
    network_mode: "service:client-node"
    # The proxy accepts its own user.
    user: "65532:65532"
    environment:
      ALL_PROXY: socks5h://127.0.0.1:1080
    command: [curl, -sS, --retry, "9", --retry-all-errors, "http://web/"]
