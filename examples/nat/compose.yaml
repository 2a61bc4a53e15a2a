# left ── left-lan ── left-router ── internet ── right-router ── right-lan ── right
x-host: &host
  image: nicolaka/netshoot # any image with ip, nft and socat
  cap_add: [NET_ADMIN]
  volumes: [".:/example:ro"]
  init: true

services:
  left-router:
    <<: *host
    command: sh /example/router.sh 198.51.100.10
    healthcheck: &ready {test: [CMD, nft, list, table, home], interval: 1s, start_period: 1m, start_interval: 1s}
    networks:
      internet: {ipv4_address: 198.51.100.10}
      left-lan: {ipv4_address: 10.201.1.254}
  right-router:
    <<: *host
    command: sh /example/router.sh 198.51.100.20
    healthcheck: *ready
    networks:
      internet: {ipv4_address: 198.51.100.20}
      right-lan: {ipv4_address: 10.201.2.254}
  left:
    <<: *host
    command: sh /example/peer.sh left 10.201.1.254 198.51.100.20
    networks: [left-lan]
  right:
    <<: *host
    command: sh /example/peer.sh right 10.201.2.254 198.51.100.10
    networks: [right-lan]

networks:
  internet: {internal: true, ipam: {config: [subnet: 198.51.100.0/24]}}
  left-lan: {internal: true, ipam: {config: [subnet: 10.201.1.0/24]}}
  right-lan: {internal: true, ipam: {config: [subnet: 10.201.2.0/24]}}
