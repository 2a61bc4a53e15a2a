#!/bin/sh
# Builds ovnd's images without a registry.
#
#   packaging/image.sh archives             static binaries and root file systems, for
#                                           amd64 and arm64, in packaging/image
#   packaging/image.sh import [NAME]        the archive of the engine's architecture as
#                                           an image (default ovnd:latest)
#   packaging/image.sh import-guest [NAME]  the same for the small program
#                                           (default ovnd-guest:latest)
set -eu
cd "$(dirname "$0")/.."
out=packaging/image

# archive ARCH KIND; KIND is empty or "guest".
# GOFLAGS replaces -trimpath, so that tests need not compile everything a second time.
archive() {
	program=bin/ovnd${2:+-$2}-linux-$1
	CGO_ENABLED=0 GOOS=linux GOARCH=$1 GOFLAGS=${GOFLAGS--trimpath} go build -buildvcs=auto -ldflags '-s -w' -o "$program" "./cmd/ovnd${2:+/ovnd-$2}"
	mkdir -p $out
	go run ./packaging/rootfs ${2:+"-$2"} -o "$out/rootfs${2:+-$2}-$1.tar" "$program"
}

# import KIND NAME
import() {
	kind=$1 name=$2
	arch=$(docker version --format '{{.Server.Arch}}')
	archive "$arch" "$kind"
	# Take the settings from the Dockerfile, which has one in each line.
	set --
	while IFS= read -r line; do
		case "$line" in
		'' | '#'* | FROM* | ARG* | ADD*) ;;
		*) set -- "$@" --change "$line" ;;
		esac
	done <"packaging/Dockerfile${kind:+.$kind}"
	docker import --platform "linux/$arch" "$@" "$out/rootfs${kind:+-$kind}-$arch.tar" "$name"
}

case "${1:-}" in
archives)
	for arch in amd64 arm64; do
		archive $arch ""
		archive $arch guest
	done
	;;
import) import "" "${2:-ovnd:latest}" ;;
import-guest) import guest "${2:-ovnd-guest:latest}" ;;
*)
	sed -n '2,9s/^# \{0,1\}//p' "$0" >&2
	exit 2
	;;
esac
