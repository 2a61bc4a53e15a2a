# etcd keeps each write that it has acknowledged, whatever happens to its leader.
# Run it with: ovnd test -c compose.yaml --nodes 3 -- sh test.sh
set -eu
members="etcd.1 etcd.2 etcd.3"
acked=$(mktemp) # the keys of the acknowledged writes
trap 'rm "$acked"' EXIT

fail() { echo "FAILED: $*"; exit 1; }

# retry COMMAND... repeats the command until it succeeds, for at most a minute.
retry() {
	deadline=$(($(date +%s) + 60))
	until "$@"; do
		[ "$(date +%s)" -lt $deadline ] || fail "timeout in $*"
		sleep 0.2
	done
}

# etcd's HTTP API takes keys in base64, and any eight digits are valid base64.
http() { curl -fs --noproxy '*' --max-time 2 "$@"; }
put() { http "$1:2379/v3/kv/put" -d "{\"key\": \"$2\"}" >/dev/null; }
read_keys() { keys=$(http "$1:2379/v3/kv/range" -d '{"key": "AA==", "range_end": "AA=="}'); }

# find_leader EXCEPT sets $leader. A deposed leader may still claim to lead, so the member has to serve a read first.
find_leader() {
	for leader in $members; do
		[ $leader != "$1" ] && read_keys $leader && http $leader:2379/metrics | grep -q '^etcd_server_is_leader 1' && return
	done
	return 1
}

count() { wc -l <"$acked"; }
has_acked() { [ "$(count)" -ge "$1" ]; }
stopped() { ! ovnd service ps --format '{{.CurrentState}}' etcd | grep -Eq '^(Starting|Running)'; }

# recovers EXCEPT waits for a leader other than that member, and then for 20 more writes.
recovers() {
	retry find_leader "$1"
	retry has_acked $(($(count) + 20))
	echo "   $leader leads, $(count) writes acknowledged"
}

echo "1. Write to all members"
writers=
for member in $members; do
	key=${member#etcd.}0000000
	while sleep 0.2; do
		key=$((key + 1))
		if put $member $key; then echo $key; fi
	done >>"$acked" &
	writers="$writers $!"
done
recovers none

echo "2. Partition the leader $leader"
ovnd fault $leader 'etcd.*' --cut &
fault=$!
recovers $leader
kill $fault
wait $fault

echo "3. Pause the leader $leader"
paused=$leader
ovnd pause $paused >/dev/null
recovers $paused
ovnd unpause $paused >/dev/null

echo "4. Kill the leader $leader"
ovnd kill $leader >/dev/null
recovers $leader

echo "5. Restart all members"
ovnd service scale --detach etcd=0 >/dev/null
retry stopped
ovnd service scale --detach etcd=3 >/dev/null
recovers none

kill $writers
wait
for member in $members; do
	retry read_keys $member
	found=$(echo "$keys" | tr '"' '\n' | grep -cxFf "$acked") || true
	[ "$found" -eq "$(count)" ] || fail "$member has only $found of $(count) acknowledged writes"
done
echo "PASSED: each member has all $(count) acknowledged writes"
