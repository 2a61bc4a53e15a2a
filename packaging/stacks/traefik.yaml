# A reverse proxy that finds services by their labels, through the node's API.
#
#   ovnd stack deploy -c traefik.yaml edge    # port 80, or 8080 without the right to open 80
services:
  traefik:
    image: traefik:v3.1
    command:
      - --providers.swarm.endpoint=unix:///var/run/docker.sock
      - --providers.swarm.exposedByDefault=false
      - --entrypoints.web.address=:80
      - --entrypoints.websecure.address=:443
      - --entrypoints.websecure.http.tls=true
      - --api.insecure=true
    ports:
      - "80:80"
      - {target: 443, published: 443, mode: host}
    volumes: ["/var/run/docker.sock:/var/run/docker.sock:ro"]
    networks: [web]
    deploy:
      placement:
        constraints: ["node.role == manager"]
  whoami:
    image: traefik/whoami
    networks: [web]
    deploy:
      replicas: 2
      update_config: {order: start-first}
      labels:
        - traefik.enable=true
        - traefik.http.routers.whoami.rule=Host(`whoami.localhost`)
        - traefik.http.services.whoami.loadbalancer.server.port=80
networks:
  web:
    driver: overlay
    attachable: true
