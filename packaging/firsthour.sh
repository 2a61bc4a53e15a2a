#!/usr/bin/env bash
# A new user's first hour, in a clean Debian container: install the package, run what the
# quickstart shows, see the network, upgrade, uninstall. Nothing may be left behind.
#
#	make packages && packaging/firsthour.sh
#
# Needs a Docker engine and debootstrap. It builds the container's image from Debian's
# packages, a few minutes.
set -euo pipefail
here=$(cd "$(dirname "$0")/.." && pwd)

if [ "${1:-}" != inside ]; then
	image=ovnd-first-hour:$$
	dir=$(mktemp -d)
	trap 'docker rmi -f "$image" >/dev/null 2>&1; rm -rf "$dir"' EXIT
	debootstrap --variant=minbase --include=ca-certificates,curl,iproute2,tcpdump bookworm "$dir" >"$dir.log" 2>&1 || { tail "$dir.log"; exit 1; }
	rm "$dir.log"
	tar -C "$dir" -c . | docker import - "$image" >/dev/null
	docker run --rm --device /dev/net/tun --security-opt seccomp=unconfined --security-opt apparmor=unconfined \
		--security-opt systempaths=unconfined -v "$here:/src:ro" "$image" bash /src/packaging/firsthour.sh inside
	exit
fi

step() { printf '\n== %s\n' "$*"; }
files() { find / -xdev \( -path /proc -o -path /sys -o -path /src -o -path /var/lib/dpkg -o -path /var/log -o -path /var/cache \) -prune -o -print | sort; }
user() { setpriv --reuid 1000 --regid 1000 --clear-groups env -i PATH="$PATH" HOME=/home/new USER=new bash -euo pipefail -c "$1"; }

chmod 0666 /dev/net/tun
useradd -m -u 1000 new
files >/tmp/before

step install
dpkg -i /src/bin/ovnd_*.deb
user 'ovnd --version && ovnd doctor | tail -n 3'

step "two nodes and a service"
user '
ovnd --state-dir ~/n1 up --advertise-addr 127.0.0.2
ovnd --state-dir ~/n2 up --advertise-addr 127.0.0.3 --join "$(ovnd --state-dir ~/n1 swarm join-token -q worker)" 127.0.0.2:2377
export OVND_STATE_DIR=~/n1
ovnd network create --attachable --opt encrypted my_net
ovnd service create -q --name web --network my_net --replicas 4 --publish 8080:80 ovnd/whoami
curl -sSf http://127.0.0.3:8080/'

step "see the network"
user '
export OVND_STATE_DIR=~/n1
ovnd run --network my_net --name client -- sh -c "while curl -s http://web/ >/dev/null; do sleep 0.1; done" & client=$!
timeout 30 ovnd capture --count 6 --write ~/web.pcapng my_net tcp port 80
tcpdump -n -r ~/web.pcapng 2>/dev/null | grep -c "\.80"
ovnd top --no-stream
ovnd ping web
ovnd ui --no-browser >~/url & ui=$!
until [ -s ~/url ]; do sleep 0.1; done
curl -sSfL -b "" "$(head -n 1 ~/url)" | grep -o "<title>ovnd"
kill $ui
ovnd kill client; wait $client || true
rm ~/web.pcapng ~/url'

step "upgrade and uninstall"
user '
ovnd --state-dir ~/n2 upgrade
ovnd --state-dir ~/n1 upgrade
curl -sSf http://127.0.0.3:8080/ >/dev/null
ovnd --state-dir ~/n2 down
ovnd --state-dir ~/n1 down
rm -r ~/n1 ~/n2 ~/.local/state/ovnd-nodes # as docs/guides/install.md says
rmdir ~/.local/state ~/.local'
dpkg --purge ovnd
if grep -l ovnd /proc/[0-9]*/comm 2>/dev/null || ! diff <(grep -v '^/tmp/before$' /tmp/before) <(files | grep -v '^/tmp/before$'); then
	echo "something is left behind"
	exit 1
fi
printf '\nNothing is left behind.\n'
