#!/usr/bin/env bash
# Usage: tools/debian-root.sh DIRECTORY
#
# Makes the files for TestBuildDebian and TestBuildFigures, which have no network: a minimal Debian 12 as debian.tar, and
# the packages of some servers in debs/. For root on Debian 12, with debootstrap.
set -euo pipefail
mkdir -p "$1/debs/partial"
cd "$1"
debootstrap --variant=minbase bookworm root
rm -f root/var/cache/apt/archives/*.deb
tar -C root -cf debian.tar .
apt-get -o "Dir::State::status=$PWD/root/var/lib/dpkg/status" -o "Dir::Cache::archives=$PWD/debs" \
	install -y --download-only --no-install-recommends postgresql sudo libcap2-bin nginx-light
(cd debs && apt-get download util-linux)
rm -r root debs/partial debs/lock
chmod -R a+rX .
