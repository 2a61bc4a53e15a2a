# Two sites on port 443, with certificates that Caddy gets and renews. See docs/team.md.
#
#   ovnd stack deploy -c https.yaml edge
services:
  caddy:
    image: caddy:2
    ports: # in host mode Caddy sees the clients' addresses
      - {target: 80, published: 80, mode: host}
      - {target: 443, published: 443, mode: host}
    configs: [{source: caddyfile, target: /etc/caddy/Caddyfile}]
    volumes: [certificates:/data]
    networks: [shop_net]
    deploy:
      labels: [ovnd.volumes=pin]
      placement: {constraints: [node.role == manager]}
configs:
  caddyfile: {file: ./Caddyfile}
volumes:
  certificates:
networks:
  shop_net: {external: true}
