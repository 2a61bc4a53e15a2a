#!/usr/bin/env bash
# engines.sh OVND ENGINE: containers of rootless docker or podman on ovnd's networks.
# engines.sh OVND speed: throughput of a container of Podman, on them and by its own ways.
#
# Two machines (network namespaces), an ordinary user on each, with a node. The engine runs on the first. It takes
# root to make users and machines, and Debian's packages docker.io or podman, rootlesskit, slirp4netns, uidmap and
# busybox-static. Nothing is pulled: the image is busybox. Each line that begins with "ok" is a check.
set -euo pipefail
[ -n "${OVND_OWN_MOUNTS:-}" ] || OVND_OWN_MOUNTS=1 exec unshare --mount bash "$0" "$@"
engine=$2 speed=
[ "$engine" != speed ] || { engine=podman speed=1; }
dir=$(mktemp -d /tmp/ovnd-engines.XXXXXX)
chmod 755 "$dir"
ovnd=$dir/bin/ovnd
tag=${dir##*.}
user=(x "ovnde1$tag" "ovnde2$tag")
pids=()

cleanup() {
	status=$?
	[ $status = 0 ] || tail -n 20 "$dir"/*.log 2>/dev/null || true
	as 1 "$engine" rm -f web-plain web-sealed >/dev/null 2>&1 || true
	touch "$dir/stop"
	for pid in "${pids[@]}"; do kill "$pid" 2>/dev/null || true; done
	for i in 1 2; do as $i "$ovnd" down >/dev/null 2>&1 || true; done
	sleep 1
	for i in 1 2; do
		for pid in $(pgrep -u "${user[i]}"); do kill -9 "$pid" 2>/dev/null || true; done # of users made here
		ip netns del "e$i$tag" 2>/dev/null || true
	done
	rm -rf "$dir" 2>/dev/null || true
	exit $status
}
trap cleanup EXIT

# as N COMMAND...: as the user of machine N.
as() {
	local n=$1 id
	shift
	id=$(id -u "${user[n]}")
	nsenter --net="/run/netns/e$n$tag" setpriv --reuid "$id" --regid "$id" --clear-groups env -i HOME="$dir/home$n" USER="${user[n]}" \
		XDG_RUNTIME_DIR="$dir/run$n" DOCKER_HOST="unix://$dir/run$n/docker.sock" PODMAN_IGNORE_CGROUPSV1_WARNING=1 PATH="$dir/bin:$PATH" DIR="$dir" \
		bash -c 'cd; exec "$@"' x "$@"
}
ok() { printf 'ok %s (%ss)\n' "$*" "$SECONDS"; }
# soon COMMAND...: repeats it for half a minute at most.
soon() {
	local end=$((SECONDS + 30))
	until "$@" >"$dir/last" 2>&1; do
		((SECONDS < end)) || { echo "not in time: $*"; cat "$dir/last"; return 1; }
		sleep 0.2
	done
}

[ -w /dev/net/tun ] && chmod 0666 /dev/net/tun
mkdir "$dir/bin"
install -m 755 "$1" "$ovnd"
# The users exist only in a copy of /etc. useradd replaces files, which would undo other tests' mounts on the machine's.
cp -a /etc "$dir/etc"
mount --bind "$dir/etc" /etc
mount --make-rshared / # as Podman expects it
for i in 1 2; do
	id=$((100000000 + 2 * $$ + i)) # of no other run
	useradd -M --no-log-init -K UID_MAX=$id -K GID_MAX=$id --uid $id -d "$dir/home$i" "${user[i]}"
	install -d -m 700 -o "${user[i]}" -g "${user[i]}" "$dir/home$i" "$dir/run$i"
	ip netns add "e$i$tag"
	ip -n "e$i$tag" link set lo up
done
ip link add "a$tag" netns "e1$tag" type veth peer name "b$tag" netns "e2$tag"
for i in 1 2; do
	link=$([ $i = 1 ] && echo "a$tag" || echo "b$tag")
	ip -n "e$i$tag" addr add "192.0.2.$i/24" dev "$link"
	ip -n "e$i$tag" link set "$link" up
	ip -n "e$i$tag" route add default via "192.0.2.$((3 - i))"
done

as 1 "$ovnd" up --advertise-addr 192.0.2.1 >/dev/null
as 2 "$ovnd" up --advertise-addr 192.0.2.2 --join "$(as 1 "$ovnd" swarm join-token -q worker)" 192.0.2.1:2377 >/dev/null
as 1 "$ovnd" network create --attachable plain >/dev/null
as 1 "$ovnd" network create --attachable --opt encrypted sealed >/dev/null
for net in plain sealed; do as 1 "$ovnd" service create -d --name "on-$net" --network $net --replicas 2 ovnd/whoami >/dev/null; done

mkdir -p "$dir/root/"{bin,tmp,etc,proc,sys,dev}
cp "$(command -v busybox)" "$dir/root/bin/busybox"
for applet in $(busybox --list); do [ -e "$dir/root/bin/$applet" ] || ln -s busybox "$dir/root/bin/$applet"; done
tar -C "$dir/root" -cf "$dir/image.tar" .

case $engine in
docker)
	# Docker before 23.0 finds drivers in its own /run only. It starts again after each end, in the same namespaces.
	cat >"$dir/bin/dockerd" <<-'END'
		#!/bin/sh
		mkdir -p /run/docker/plugins && ln -sf "$XDG_RUNTIME_DIR/ovnd/ovnd.sock" /run/docker/plugins/ovnd.sock
		until [ -e "$DIR/stop" ]; do /usr/sbin/dockerd "$@"; done
	END
	chmod 755 "$dir/bin/dockerd"
	as 1 "$(command -v dockerd-rootless.sh || echo /usr/share/docker.io/contrib/dockerd-rootless.sh)" --live-restore >"$dir/docker.log" 2>&1 &
	pids+=($!)
	soon as 1 docker version
	as 1 docker import "$dir/image.tar" box >/dev/null
	as 1 "$ovnd" plugin install docker
	if as 1 docker network create -d ovnd plain 2>"$dir/last"; then echo "a subnet of docker's is accepted"; exit 1; fi
	grep -q -- "--ipam-driver null" "$dir/last"
	for net in plain sealed; do as 1 docker network create -d ovnd --ipam-driver null $net >/dev/null; done
	;;
podman)
	install -d -o "${user[1]}" "$dir/home1/.config" "$dir/home1/.config/containers"
	printf '[engine]\nruntime="%s"\ncgroup_manager="cgroupfs"\nevents_logger="file"\n[containers]\nlog_driver="k8s-file"\n' "$(basename "$(command -v runc crun | head -n 1)")" >"$dir/home1/.config/containers/containers.conf"
	as 1 podman import "$dir/image.tar" box >/dev/null 2>&1
	if ! as 1 "$ovnd" plugin install podman >"$dir/last" 2>&1; then # its netavark is old
		as 1 bash -c "$(grep '^  mkdir .*network_backend = "cni"' "$dir/last")"
		as 1 "$ovnd" plugin install podman
		ok "podman: CNI in place of a netavark without plugins"
	fi
	if [ "$(as 1 podman info --format '{{.Host.NetworkBackend}}')" = netavark ]; then
		for net in plain sealed; do as 1 podman network create -d ovnd $net; done
	fi
	;;
esac

# flow CONTAINER SERVER: Gbit/s from a container to the other machine.
flow() {
	as 1 nsenter -U --preserve-credentials -n -t "$(as 1 podman inspect -f '{{.State.Pid}}' "$1")" \
		iperf3 -c "$2" -t 2 -J | python3 -c 'import json,sys; print(json.load(sys.stdin)["end"]["sum_received"]["bits_per_second"] / 1e9)'
}
compare_speed() {
	as 2 iperf3 -s >/dev/null & # ends with its user
	as 2 "$ovnd" run --network plain --network sealed --name server -- iperf3 -s >/dev/null &
	as 1 podman run -d --name web-plain --network plain --network sealed box sleep 600 >/dev/null
	as 1 podman run -d --name slirp --network slirp4netns box sleep 600 >/dev/null
	as 1 podman run -d --name pasta --network none box sleep 600 >/dev/null
	# Pasta of Debian 12 accepts more than it can send at once.
	as 1 nsenter -U --preserve-credentials -n -t "$(as 1 podman inspect -f '{{.State.Pid}}' pasta)" sysctl -qw net.ipv4.tcp_wmem="4096 16384 212992"
	as 1 pasta --quiet --config-net --no-map-gw --ipv4-only -t none -u none "$(as 1 podman inspect -f '{{.State.Pid}}' pasta)"
	for net in plain sealed; do
		soon as 1 podman exec web-plain nslookup "server.$net"
		addr[${#addr[@]}]=$(awk '/^Name/ {found = 1} found && /^Address/ {print $2; exit}' "$dir/last")
	done
	echo "Gbit/s of one TCP flow, a round in each line: ovnd plain, ovnd encrypted, slirp4netns, pasta"
	for _ in 1 2 3 4 5; do
		printf '%.2f\t%.2f\t%.2f\t%.2f\n' "$(flow web-plain "${addr[0]}")" "$(flow web-plain "${addr[1]}")" "$(flow slirp 192.0.2.2)" "$(flow pasta 192.0.2.2)"
	done
	as 1 podman rm -f -t 0 slirp pasta >/dev/null
}
addr=()
[ -z "$speed" ] || { compare_speed; exit; }

for net in plain sealed; do
	as 1 "$engine" run -d --name "web-$net" --network "$net" --cap-add NET_RAW box sh -c \
		'dd if=/dev/urandom of=/tmp/big bs=1M count=100 2>/dev/null; exec httpd -f -p 80 -h /tmp' >/dev/null
	soon as 1 "$engine" exec "web-$net" wget -qO- "http://on-$net/"
	grep -q "^task: on-$net" "$dir/last"
	ok "$engine, $net: container reaches a service by its VIP"
	[ "$(as 1 "$engine" exec "web-$net" nslookup "tasks.on-$net" | grep -c '^Address: 10')" = 2 ]
	as 1 "$engine" exec "web-$net" ping -c 1 "on-$net" >/dev/null
	ok "$engine, $net: ping and tasks.NAME"
	as 1 "$engine" exec "web-$net" nslookup "web-$net" >/dev/null
	as 1 "$engine" exec "web-$net" sha256sum /tmp/big | cut -d' ' -f1 >"$dir/want"
	soon as 2 "$ovnd" run --network "$net" -- curl -sf -o /dev/null -r 0-0 "http://web-$net/big"
	as 2 "$ovnd" run --network "$net" -- curl -sf "http://web-$net/big" | sha256sum | cut -d' ' -f1 | cmp - "$dir/want"
	ok "$engine, $net: 100 MiB from the container to another node, by name"
done

# A transfer of some seconds, during which something ends and comes back.
during() {
	rm -f "$dir/begun"
	as 2 "$ovnd" run --network sealed -- curl -sf --limit-rate 12M http://web-sealed/big | tee "$dir/begun" | sha256sum | cut -d' ' -f1 >"$dir/got" &
	local transfer=$!
	soon test -s "$dir/begun"
	"$@"
	wait $transfer
	cmp "$dir/got" "$dir/want"
}
restart_node() {
	kill -9 "$(as 1 "$ovnd" status --format '{{.PID}}')"
	as 1 "$ovnd" up >/dev/null
}
during restart_node
ok "$engine: a connection outlives the node's process"
if [ "$engine" = docker ]; then
	restart_engine() {
		for pid in $(pgrep -u "${user[1]}" -x dockerd); do
			[ "$(readlink "/proc/$pid/exe")" != /usr/sbin/dockerd ] || kill "$pid"
		done
		sleep 1
		soon as 1 docker version
	}
	during restart_engine
	ok "docker: a connection outlives dockerd"
	printf 'services:\n  app:\n    image: box\n    command: httpd -f -p 80 -h /tmp\n    networks: [plain]\nnetworks:\n  plain:\n    external: true\n  own:\n    driver: ovnd\n    driver_opts: {network: sealed}\n    ipam: {driver: "null"}\n' >"$dir/compose.yaml"
	sed -i 's/\[plain\]/[plain, own]/; 1i version: "3.5"' "$dir/compose.yaml"
	as 1 docker-compose -p shop -f "$dir/compose.yaml" up -d >"$dir/last" 2>&1 || { cat "$dir/last"; exit 1; }
	for net in plain sealed; do soon as 2 "$ovnd" run --network $net -- getent hosts app; done
	as 1 docker-compose -p shop -f "$dir/compose.yaml" down >/dev/null 2>&1
	ok "docker: a compose file with networks of ovnd's"
fi
victim=$(as 2 "$ovnd" run --network plain -- getent hosts web-plain | cut -d' ' -f1)
as 1 "$engine" kill web-plain >/dev/null
began=$(date +%s%N)
soon as 2 "$ovnd" run --network plain --ip "$victim" -- true
ok "$engine: the address of a killed container is free after at most $((($(date +%s%N) - began) / 1000000)) ms"
as 1 "$ovnd" plugin remove "$engine"
