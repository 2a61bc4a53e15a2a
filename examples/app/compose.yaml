services:
  web:
    build: .
    init: true
    ports: ["8080:80"]
    healthcheck: {test: nc 127.0.0.1 80 -e true, interval: 1s, start_period: 1m, start_interval: 1s}
    depends_on:
      db: {condition: service_healthy}
  db:
    image: redis:7
    command: [redis-server, --protected-mode, "no"]
    healthcheck: {test: [CMD, redis-cli, ping], interval: 1s, start_period: 1m, start_interval: 1s}
