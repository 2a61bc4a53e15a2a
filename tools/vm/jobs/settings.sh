# shellcheck shell=bash disable=SC2016
# Settings that only root can make, and the user unit.
. /job/lib.sh

check "enable" 'ovnd enable; ovnd network create --attachable net; ovnd service create -q --name web --network net ovnd/whoami'
import_box
run='ovnd container run --rm'

check "a container sees its limits" "$run -m 64m box cat /sys/fs/cgroup/memory.max /proc/self/cgroup | xargs | grep -x '67108864 0::/'"
check "also on the machine's network" "$run -m 64m --network host box cat /sys/fs/cgroup/memory.max | grep -x 67108864"
check "it cannot change them" "$run -m 64m box sh -c '! echo max >/sys/fs/cgroup/memory.max'"
check "--cgroupns host" "$run -m 64m --cgroupns host box grep ovnd-task /proc/self/cgroup"
check "exec is in the same cgroup namespace" 'ovnd container run -d --init --name kept -m 64m box sleep 9999; ovnd exec -u app kept grep -x 0::/ /proc/self/cgroup'

check "upgrade" 'ovnd upgrade'
eventually "an upgrade keeps containers" 'ovnd exec kept true'
check "a restart of the unit stops them" 'systemctl --user restart ovnd; ovnd container inspect -f {{.State.Status}} kept | grep -x exited'

eventually "the service is back" 'ovnd run --network net -- curl -sS web'
as_user 'setsid -f ovnd run --network net -- sh -c "touch started; until [ -e changed ]; do sleep 1; done; curl -sS web && touch resolved" >/dev/null 2>&1'
eventually "a command runs" 'test -e started'
resolvectl dns lan 192.0.2.10
resolvectl domain lan office.test
sed -i '$a # changed' /etc/hosts /etc/nsswitch.conf
eventually "it keeps its names when DNS settings change" 'grep office.test /etc/resolv.conf && touch changed && test -e resolved'

for flags in noatime strictatime,nodiratime; do
	mount -o "remount,$flags" /proc
	mount -o "remount,$flags" /sys
	check "/proc and /sys with $flags" "$run box ls /sys/class/net/eth0; ovnd run --network net -- sh -ec 'ls /sys/class/net/eth0; grep shim /proc/1/comm'"
done
check "disable" 'ovnd disable'

sysctl -qe vm.memfd_noexec=2
mount -t tmpfs -o noexec tmp /tmp
check "no executable memfds, /tmp with noexec" "ovnd up; $run --read-only box /bin/su app -c 'id -u' | grep -x 1234; ovnd down"

if kernel_since 5.11; then
	echo tester:100000:65536 | tee /etc/subuid >/etc/subgid
	check "subordinate IDs and umask 077" "umask 077; ovnd up; $run -u app -v new:/new box stat -c '%u %a' / /new | xargs | grep -x '0 755 0 755'
		ovnd build -t app project; $run app stat -c %a /home/app/own | grep -x 644; ovnd down"
fi

# The package's scripts load the profile only where AppArmor knows its rule.
install -D -m 644 /job/apparmor/ovnd /usr/share/ovnd/apparmor
list_profiles() { { "$@" || echo failed; grep ^ovnd /sys/kernel/security/apparmor/profiles; ls /etc/apparmor.d/*ovnd; } 2>/dev/null >/run/profiles; }
list_profiles /job/apparmor/postinst configure
if [ -e /etc/apparmor.d/abi/4.0 ]; then
	install /usr/local/bin/ovnd /usr/bin
	check "containers run under the package's AppArmor profile" "PATH=/usr/bin; ovnd up; $run box cat /proc/self/attr/current | grep ^ovnd; ovnd down"
	list_profiles /job/apparmor/prerm remove
fi
check "no AppArmor profile is left" '! grep . /run/profiles'
finish
