# shellcheck shell=bash disable=SC2016
# Debian's PostgreSQL and nginx, set up by a build and run by Compose.
. /job/lib.sh

mkdir /srv/servers
cat >/srv/servers/Dockerfile <<'DOCKERFILE'
FROM debian-servers
RUN useradd -r postgres && install -d -o postgres /data /run/postgresql && ln -s /usr/lib/postgresql/*/bin/* /usr/local/bin
RUN mkdir -p /var/www/html /var/log/nginx /var/lib/nginx /etc/nginx/sites-enabled && \
	ln -s ../sites-available/default /etc/nginx/sites-enabled && echo hello >/var/www/html/index.html
RUN su postgres -c '/usr/local/bin/initdb --no-sync /data && echo host all all samenet trust >>/data/pg_hba.conf'
DOCKERFILE
cat >/srv/servers/compose.yaml <<'YAML'
services:
  db:
    image: servers
    user: postgres
    command: postgres -D /data -h *
    volumes: [/data]
    healthcheck: {test: pg_isready, interval: 3s, retries: 40}
  web:
    image: servers
    command: [nginx, -g, "daemon off;"]
    ports: ["8090:80"]
YAML
check "import Debian" 'ovnd up; ovnd image import /job/servers.tar debian-servers'
check "build, with initdb" 'ovnd build -t servers /srv/servers' || finish
check "compose up" 'cd /srv/servers; ovnd compose up -d --wait || { ovnd compose logs; false; }'
eventually "nginx answers on its published port" 'curl -sS 127.0.0.1:8090 | grep -x hello'
check "pgbench from another container" 'ovnd exec servers-web-1 sh -c "pgbench -h db -U postgres -i postgres && pgbench -h db -U postgres -c 2 -t 50 postgres" | grep "processed: 100/100"'
check "compose down" 'cd /srv/servers; ovnd compose down -v; ovnd down'
finish
