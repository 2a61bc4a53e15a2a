# router.sh PUBLIC-ADDRESS: a home router. It translates its LAN, and drops unsolicited packets.
set -eu
nft "add table home
	add chain home outgoing { type nat hook postrouting priority 100; ip daddr 198.51.100.0/24 snat to $1; }
	add chain home incoming { type filter hook input priority 0; ip daddr $1 drop; }"
exec sleep 86400
