# A job in a container with a masked /proc: see TestImagesInMaskedContainer. It runs under `ovnd test`.
set -eux
await() { for _ in $(seq 600); do if "$@"; then return; fi; sleep 0.1; done; false; }
runs() { ps -o args | grep "$1$"; }
gone() { ! runs "$1"; }
logged() { docker logs "$1" | grep -x "$2"; }
is() { [ "$(docker inspect -f "{{.State.$2}}" "$1")" = "$3" ]; }
SECRET=word sleep 1000 &
job=$!

# A build with owners, whose step leaves a daemon.
printf '%s\n' 'FROM busybox' 'RUN echo page >/srv/f && chown app /srv/f; setsid sleep 1001 &' \
	'USER app' 'RUN [ $(stat -c %U /srv/f) = app ] && [ $(id -u) = 1000 ]' | docker build -q -t built -
runs 'sleep 1000'
gone 'sleep 1001'

# A user other than root listens on a low port, and passes a health check.
docker run -d --name web --init -p 80:80 --health-cmd 'wget -qO- 127.0.0.1/f' --health-interval 100ms built httpd -f -h /srv
await is web Health.Status healthy
wget -qO- 127.0.0.1/f | grep page
[ "$(docker exec web id -u) $(docker exec -u 0 web su app -c 'id -u')" = '1000 1000' ]
docker run --rm --network container:web busybox wget -qO- 127.0.0.1/f | grep page

# The container sees the job's process, but neither its variables nor its files. /proc agrees with getpid.
docker exec -u 0 web sh -c "grep -q sleep /proc/$job/cmdline && ! cat /proc/$job/environ && ! ls /proc/$job/root/ && grep -q environ /proc/\$\$/cmdline"
if [ "$SCOPED_SIGNALS" = true ]; then docker exec -u 0 web sh -c "! kill $job"; fi

# Process 1 is the command, and process -1 the rest of the container.
docker run -d --name traps busybox sh -c 'trap "echo usr1" USR1; trap "echo hup" HUP; trap "exit 7" TERM; echo ready; while :; do sleep 0.05; done'
await logged traps ready
docker kill -s USR1 traps
await logged traps usr1
docker exec traps sh -c 'echo aside >/proc/1/fd/1; kill -HUP 1'
await logged traps aside
await logged traps hup
docker exec -d traps sleep 1002
await runs 'sleep 1002'
docker exec traps sh -c 'kill -KILL -1'
await gone 'sleep 1002'
docker pause traps
docker unpause traps
docker stop traps
is traps ExitCode 7

# No process outlives its container, however that ends.
killShim() { kill -KILL "$(cut -d ' ' -f 4 "/proc/$(docker inspect -f '{{.State.Pid}}' "$1")/stat")"; }
for end in 'docker stop' 'docker rm -f' killShim; do
	id=$(docker run -d busybox sh -c '(trap "" TERM; setsid su app -c "sleep 1003" &); exec sleep 1000')
	docker exec -d "$id" sleep 1004
	await runs 'sleep 1003'
	$end "$id"
	await gone 'sleep 100[34]'
done

docker run --rm --sysctl net.core.somaxconn=77 busybox true 2>&1 | grep 'has made /proc/sys read-only'
kill $job
echo all is well
