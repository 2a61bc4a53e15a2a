#!/bin/sh
# Usage: go build -overlay "$(tools/wine-overlay.sh DIRECTORY)" ...
#
# Writes an overlay with which Windows programs run under Wine 8, and prints its path. It changes two
# lines of Go's library: without them no UDP socket opens, and os.RemoveAll fails. Releases do not use it.
# Go's cache goes by content, so builds share it whatever the directory.
set -eu
mkdir -p "$1"
dir=$(cd "$1" && pwd)
src=$(go env GOROOT)/src
fd=$src/net/fd_windows.go
at=$src/internal/syscall/windows/at_windows.go
sed 's/windows.SIO_UDP_NETRESET/syscall.SIO_UDP_CONNRESET/' "$fd" >"$dir/fd.txt"
sed 's/^var TestDeleteatFallback bool/& = true/' "$at" >"$dir/at.txt"
printf '{"Replace":{"%s":"%s","%s":"%s"}}\n' "$fd" "$dir/fd.txt" "$at" "$dir/at.txt" >"$dir/overlay.json"
echo "$dir/overlay.json"
