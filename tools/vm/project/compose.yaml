services:
  db:
    image: box
    init: true
    command: httpd -f -h /www
    ports: ["8090:80"]
    volumes: ["data:/data"]
    healthcheck: {test: [CMD, test, -f, /www/index.html], interval: 2s, retries: 30}
  app:
    image: box
    init: true
    command: sleep 9999
    user: app
    read_only: true
    volumes: ["data:/data:ro"]
    depends_on: {db: {condition: service_healthy}}
volumes:
  data:
