# shellcheck shell=bash
# The test programs of the packages that PACKAGES names.
. /job/lib.sh

cp -r /job/tests /home/tester
chown -R tester: /home/tester/tests
while read -r package; do
	TIMEOUT=1800 TAIL=150 check "$package" "cd tests/$package; OVND_TIER=ci OVND_PROGRAM=/usr/local/bin/ovnd ./package.test $(cat /job/testflags)"
done < <(find /job/tests -name package.test -printf '%P\n' | xargs dirname | sort)
finish
