# Two sites on port 443, with certificates that Caddy gets and renews. See docs/guides/team.md.
#
#   ovnd stack deploy -c https.yaml edge
services:
  caddy:
    image: caddy:2
    ports: ["80:80", "443:443"]
    healthcheck: {test: [CMD, wget, -qO-, "http://127.0.0.1:2019/config/"], start_period: 1m, start_interval: 100ms}
    configs: [{source: caddyfile, target: /etc/caddy/Caddyfile}]
    volumes: [certificates:/data]
    networks: [shop_net]
    deploy:
      labels: [ovnd.balance=local] # Caddy sees the clients' addresses
      update_config: {order: start-first}
      placement: {constraints: [node.role == manager]}
configs:
  caddyfile: {file: ./Caddyfile}
volumes:
  certificates:
networks:
  shop_net: {external: true}
