# shellcheck shell=bash disable=SC2016
# README's commands, Compose, a build and the encrypted demo.
. /job/lib.sh

# readme TEXT prints README's block of commands that contains the text.
readme() {
	awk -v text="$1" '/^```/ {if (shell && index(block, text)) {printf "%s", block; found = 1; exit}; shell = /^```sh/; block = ""; next}
		{block = block $0 "\n"} END {if (!found) print "echo README has changed; false"}' /job/README.md
}

check "doctor starts a container" 'ovnd doctor | tee doctor.log; grep -q "^ok .*container images run" doctor.log'
check "README: a service and a fault" "$(readme 'ovnd fault')"
check "README: a sidecar" "$(readme --sidecar); ovnd --state-dir ~/sidecar down; ovnd service rm web app"
import_box
check "compose up" 'cd project; ovnd compose up -d --wait'
check "compose: a published port and a name" 'cd project; curl -sS 127.0.0.1:8090 | grep hello; ovnd compose exec -T app nslookup -type=a db'
check "compose: read-only mounts" 'ovnd exec project-app-1 sh -c "! touch /f && ! touch /data/f"'
check "compose down" 'cd project; ovnd compose down -v'
check "stat and su in a container" 'ovnd container run --rm box /bin/su app -c "stat /etc && id -u" | grep -x 1234'
check "a 32-bit program in a container" 'ovnd container run --rm box probe32 limits 2>&1 | grep "keyctl: operation not permitted"'
check "a build with owners" 'ovnd build -t app project; ovnd container run --rm app cat /home/app/id | grep -x 1234'
check "down" 'ovnd down'
check "README: ovnd test" 'ovnd test -- docker ps'
check "README: the benchmark" "$(readme 'ovnd bench')"
check "README: the demo, encrypted" 'ovnd demo --encrypted'
finish
