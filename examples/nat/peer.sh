# peer.sh NAME ROUTER OTHER-PUBLIC-ADDRESS: sends to the other peer's router, which opens a hole in its own.
set -eu
ip route add default via "$2"
while echo "hello from $1"; do sleep 0.2; done | socat - "UDP:$3:4000,sourceport=4000"
