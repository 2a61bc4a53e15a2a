# Beside sidecars.yaml: sidecars that may add a TUN device to the namespace that
# they share with their application, and have its /etc/resolv.conf name the
# resolver of the networks, which a read-only root does not allow. Only a member of
# the swarm can do that, so these sidecars need a worker's token before "up":
#
#   export OVND_TOKEN=$(docker compose exec -T manager ovnd swarm join-token -q worker)

x-tun: &tun
  user: "0:0"
  cap_add: [NET_ADMIN]
  devices: [/dev/net/tun]
  read_only: false
  environment:
    OVND_JOIN_TOKEN: ${OVND_TOKEN:-}

services:
  web1-node: *tun
  web2-node: *tun
  web3-node: *tun
