#!/usr/bin/env bash
# podman5.sh OVND: engines.sh with Podman 5 and netavark, in a container of Debian 13.
#
# Takes root, a Docker engine, debootstrap and some minutes, most of them to install the container's packages.
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
name=ovnd-podman5-$$
dir=$(mktemp -d)
cleanup() {
	docker rm -f "$name" >/dev/null 2>&1 || true
	docker volume rm "$name" >/dev/null 2>&1 || true
	docker rmi "$name" >/dev/null 2>&1 || true
	rm -rf "$dir"
}
trap cleanup EXIT
debootstrap --variant=minbase --include=podman,netavark,crun,uidmap,passt,iproute2,iputils-ping,procps,curl,busybox-static,nftables \
	trixie "$dir/root" >"$dir/log" 2>&1 || { tail "$dir/log"; exit 1; }
tar -C "$dir/root" -c . | docker import - "$name" >/dev/null
options=(--rm --name "$name" --device /dev/net/tun --cap-add SYS_ADMIN --cap-add NET_ADMIN --cap-add SYS_PTRACE)
for option in seccomp=unconfined apparmor=unconfined systempaths=unconfined; do options+=(--security-opt "$option"); done
# Podman stores images on an overlay, which cannot lie on the container's own.
options+=(-v "$name:/tmp" -v "$name:/var/tmp" -v "$here:/src:ro" -v "$(realpath "$1"):/ovnd:ro")
docker run "${options[@]}" -e PATH=/usr/sbin:/usr/bin:/sbin:/bin "$name" bash /src/engines.sh /ovnd podman
