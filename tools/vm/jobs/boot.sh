# shellcheck shell=bash disable=SC2016
# The user unit on a machine whose network comes late, and whose disk fails.
. /job/lib.sh

disk=/home/tester/.local/state
as_user "mkdir -p $disk .config/ovnd; echo 'advertise-addr = \"vpn0\"' >.config/ovnd/config.toml"
mount --bind $disk $disk
add_vpn() { ip link add vpn0 up type dummy && ip address add 198.51.100.10/24 dev vpn0; }
restarts='$(systemctl --user show -P NRestarts ovnd)'
healthy='ovnd status -f "{{.Addresses.Advertise}} {{.Warnings}}" | grep -Fx "198.51.100.10 []"'
web='curl -fsS -m 20 http://127.0.0.1:8080/'

add_vpn
check "enable" 'ovnd enable; ovnd service create -q --name web -p 8080:80 ovnd/whoami; systemctl --user stop ovnd'
ip link delete vpn0
check "the node starts without its interface, and says so" 'systemctl --user start ovnd; ovnd status | grep "interface vpn0"'
add_vpn
eventually "it takes the interface when that comes" "$healthy"
eventually "its service answers" "$web"

sleep 90
touch /run/mark
sleep 40
check "an idle node writes nothing" "! find $disk/ovnd -newer /run/mark | grep ."

fsfreeze -f $disk
as_user 'setsid -f ovnd service scale -d web=2 >/dev/null 2>&1'
sleep 70
check "on a stalled disk it forwards, says so, and is not killed" "$web; ovnd status | grep 'has stalled'; [ $restarts = 0 ]"
fsfreeze -u $disk
eventually "it recovers" "$healthy"

as_user 'systemctl --user stop ovnd'
mount -o remount,bind,ro $disk
as_user 'systemctl --user start --no-block ovnd'
eventually "on a read-only disk systemd shows the reason" 'systemctl --user show -P StatusText ovnd | grep read-only'
eventually "systemd does not give up" "[ $restarts -gt 5 ]"
mount -o remount,bind,rw $disk
eventually "the node starts when it can write" "$healthy"
finish
