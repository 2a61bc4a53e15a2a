# shellcheck shell=bash
# The helpers of jobs. A job runs as root inside the machine, and runs its checks as the ordinary user "tester".
[ -e /job/start ] || { echo 'run jobs with "make vm"' && exit 2; }
passed=0 failed=0

# as_user COMMANDS runs shell commands in a login session, until the first one fails.
as_user() {
	timeout -k 5 "${TIMEOUT:-400}" runuser -l tester -c "set -eo pipefail; $1" </dev/null
}

# check NAME COMMANDS is as_user with a verdict. It prints the output only after a failure.
check() {
	local began=$SECONDS
	if as_user "$2" >/run/check.log 2>&1; then
		echo "ok    $1 ($((SECONDS - began)) s)"
		((++passed))
	else
		echo "FAIL  $1 (status $?, $((SECONDS - began)) s)"
		tail -n "${TAIL:-40}" /run/check.log | cut -c1-400 | sed 's/^/      | /'
		((++failed))
		return 1
	fi
}

# eventually NAME COMMAND is check for a command that may fail at first.
eventually() { check "$1" "until $2; do ((SECONDS < 90)); sleep 1; done"; }

# log_in keeps a session open, as a desktop does.
log_in() {
	runuser -l tester -c 'exec sleep infinity' </dev/null >/dev/null 2>&1 &
	timeout 60 sh -c 'until [ -S /run/user/1000/bus ]; do sleep 0.5; done' || { journalctl -n 40 && exit 2; }
}

kernel_since() { printf '%s\n' "$1" "$(uname -r)" | sort -CV; }

# import_box gives the running node the image "box", with BusyBox and the programs of /job/bin that probe system calls.
import_box() {
	local root=/srv/box
	if [ ! -e $root.tar ]; then
		mkdir -p $root/{bin,etc,www,home/app,tmp}
		chmod 1777 $root/tmp
		cp /bin/busybox $root/bin
		chroot $root /bin/busybox --install -s /bin
		cp /job/bin/ovnd-probe-*64 $root/bin/probe64
		cp /job/bin/ovnd-probe-??? $root/bin/probe32
		printf '%s\n' root:x:0:0::/:/bin/sh app:x:1234:1234::/home/app:/bin/sh >$root/etc/passwd
		printf '%s\n' root:x:0: app:x:1234: >$root/etc/group
		echo hello >$root/www/index.html
		tar -C $root -cf $root.tar .
	fi
	check "import an image" "ovnd image import $root.tar box"
}

finish() {
	echo "$passed passed, $failed failed"
	((passed > 0 && failed == 0))
	exit
}

echo "== Linux $(uname -rm), pages of $(getconf PAGESIZE) bytes, $(systemctl --version | head -n 1)"
chmod -R a+rX /job
install /job/bin/* /usr/local/bin
cp -r /job/project /home/tester
chown -R tester: /home/tester
# The default route leads to a dummy device.
ip link add lan type dummy
ip link set lan up
ip address add 192.0.2.10/24 dev lan
ip route add default dev lan
log_in
