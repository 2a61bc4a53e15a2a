#!/usr/bin/env bash
# Writes what packages have beside the program to bin/package. With the argument "build"
# it then packs bin/ovnd into a .deb and an .rpm in bin/, and with "build-guest" bin/ovnd-guest.
# "version VERSION" prints only the version that packages get for a version of the module.
set -euo pipefail
cd "$(dirname "$0")/.."

# package_version prints a tag as it is. Another build gets the number that its program says, and the time and
# hash of its commit, so that later builds sort later.
package_version() {
	local next
	next=$(sed -n 's/^const next = "\(.*\)"$/\1/p' internal/proc/buildinfo/number.go)
	if [[ $1 =~ [-.]([0-9]{14})-([0-9a-f]{7}) ]]; then
		echo "$next-dev+${BASH_REMATCH[1]}.${BASH_REMATCH[2]}"
	else
		echo "${1:-$next-dev}" # empty without version control
	fi
}
if [ "${1:-}" = version ]; then
	package_version "$2"
	exit
fi

# Of the files in packages too; nfpm reads it.
SOURCE_DATE_EPOCH=$(git log -1 --format=%ct 2>/dev/null || date +%s)
export SOURCE_DATE_EPOCH
rm -rf bin/package
mkdir -p bin/package
# The program may be for another architecture: this runs on the machine's own.
GOOS='' GOARCH='' OVND_PACKAGE=$PWD/bin/package OVND_PACKAGE_DATE=$(date -u -d "@$SOURCE_DATE_EPOCH" +%Y-%m-%dT%H:%M:%SZ) \
	go test -vet=off -count=1 -run '^TestPackageFiles$' ./cmd/ovnd
gzip -9n bin/package/man/*.1
sed 's|%h/.local/bin/ovnd|/usr/bin/ovnd|; /^#  *cp /d' packaging/systemd/ovnd.service >bin/package/ovnd.service

case "${1:-}" in
build) program=ovnd config=packaging/nfpm.yaml ;;
build-guest) program=ovnd-guest config=packaging/nfpm-guest.yaml ;;
*) exit 0 ;;
esac
GOARCH=$(go env GOARCH)
VERSION=$(go version -m "bin/$program" | sed -n 's/^\tmod\tgithub.com\/ovnd\/ovnd\tv\([^\t]*\).*/\1/p')
VERSION=$(package_version "$VERSION")
export GOARCH VERSION
for format in deb rpm; do
	bin/nfpm package --config "$config" --packager "$format" --target bin/
done
