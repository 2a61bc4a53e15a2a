#!/usr/bin/env bash
# The GitHub action: "main" installs ovnd and runs a test or starts a node, "post" stops that at the job's end.
set -euo pipefail

VERSION=${INPUT_VERSION:-latest} JOIN=${INPUT_JOIN:-} TOKEN=${INPUT_TOKEN-none} NETWORK=${INPUT_NETWORK:-}
TEST=${INPUT_TEST:-} FILES=${INPUT_FILES:-} ARGS=${INPUT_ARGS:-} PASSPHRASE=${INPUT_PASSPHRASE:-} INVITATION=${INPUT_INVITATION-none}
unset INPUT_INVITATION INPUT_TOKEN INPUT_PASSPHRASE # the node must not inherit them
export OVND_STATE_DIR="$RUNNER_TEMP/ovnd/state"
bin="$RUNNER_TEMP/ovnd/bin"
releases=https://github.com/ovnd/ovnd/releases
PATH="$bin:$PATH"

# The default "none" tells an input that is left out from a secret that is not set, which must not start a swarm.
check_secrets() {
	case "$INVITATION,$TOKEN" in
	,none | none, | ,)
		echo "::error::the input \"invitation\" or \"token\" is empty: check that its secret is set, or leave it out to start a swarm"
		exit 1
		;;
	esac
	[ "$INVITATION" != none ] || INVITATION=
	[ "$TOKEN" != none ] || TOKEN=
	if [ -n "$TEST" ] && [ -n "$INVITATION$TOKEN$JOIN$NETWORK" ]; then
		echo "::error::the input \"test\" has a swarm of its own: leave \"invitation\", \"token\", \"join\" and \"network\" out"
		exit 1
	fi
	if [ -z "$TEST" ] && [ -n "$FILES" ]; then
		echo "::error::the input \"files\" needs the input \"test\": add a command, or run \"ovnd stack deploy\" in a later step"
		exit 1
	fi
}

install_ovnd() {
	mkdir -p "$bin"
	if [ "$VERSION" = latest ]; then
		url=$(curl -fsSLI -o /dev/null -w '%{url_effective}' "$releases/latest")
		VERSION=${url##*/tag/v}
		if [ "$VERSION" = "$url" ]; then # GitHub redirects to the empty list
			echo "::notice::ovnd has no release yet: building the action's own commit"
			VERSION=source
		fi
	fi
	if [ "$VERSION" = source ]; then
		command -v go >/dev/null || { echo "::error::building ovnd needs Go: add actions/setup-go before this step"; exit 1; }
		CGO_ENABLED=0 go -C "$(dirname "$0")/../.." build -ldflags '-s -w' -o "$bin/ovnd" ./cmd/ovnd
	else
		download "${VERSION#v}"
	fi
	case ${INPUT_DOCKER:-false} in
	true) ln -sf ovnd "$bin/docker" && ln -sf ovnd "$bin/docker-compose" ;;
	false) ;;
	*) echo "::error::the input \"docker\" is \"$INPUT_DOCKER\": want true or false"; exit 1 ;;
	esac
	echo "$bin" >>"$GITHUB_PATH"
}

download() (
	case "$(uname -m)" in
	x86_64) arch=amd64 ;;
	aarch64) arch=arm64 ;;
	*) echo "::error::ovnd has no binary for $(uname -m)"; exit 1 ;;
	esac
	archive="ovnd_$1_linux_$arch.tar.gz"
	cd "$RUNNER_TEMP/ovnd"
	curl -fsSLO "$releases/download/v$1/$archive" || { echo "::error::cannot download release $1: see $releases, or use version: source"; exit 1; }
	curl -fsSLO "$releases/download/v$1/checksums.txt"
	sha256sum --check --ignore-missing --strict checksums.txt
	tar -xzf "$archive" -C "$bin" ovnd
)

# Ubuntu's runners restrict user namespaces; without root's help tasks do without.
allow_namespaces() {
	if [ "$(sysctl -n kernel.apparmor_restrict_unprivileged_userns 2>/dev/null || echo 0)" = 1 ]; then
		sudo -n sysctl -q -w kernel.apparmor_restrict_unprivileged_userns=0 || true
	fi
	if [ -e /dev/net/tun ] && [ ! -w /dev/net/tun ]; then
		sudo -n chmod 0666 /dev/net/tun || true
	fi
	ovnd doctor || true
}

run_test() {
	read -rd '' -a options <<<"$ARGS" || true # all lines; it fails at their end
	while read -r file; do
		[ -z "$file" ] || options+=(--compose-file "$file")
	done <<<"$FILES"
	ovnd test "${options[@]}" -- bash -eo pipefail -c "$TEST"
}

# On a shared machine another job's node may have the swarm's ports. Without a passphrase no other job joins, so loopback will do.
start_swarm() {
	ovnd up --ephemeral "$@" 2>&1 | tee "$RUNNER_TEMP/ovnd/up.log" && return
	[ -z "$PASSPHRASE" ] && grep -q ' is in use' "$RUNNER_TEMP/ovnd/up.log" || exit 1
	echo "::notice::another node of this machine has the swarm's ports: this job's node listens only on loopback"
	ovnd up --ephemeral --advertise-addr "127.$((RANDOM % 250 + 1)).$((RANDOM % 250)).1" --publish-addr 127.0.0.1 "$@"
}

start_node() {
	read -rd '' -a options <<<"$ARGS" || true # all lines; it fails at their end
	[ -z "$NETWORK" ] || options+=(--proxy 0 --proxy-network "$NETWORK") # at a free port
	# GitHub drops outputs with a masked value before other jobs see them, and
	# logs the inputs of steps. So a token goes to other jobs encrypted.
	cipher=(openssl enc -aes-256-cbc -pbkdf2 -iter 600000 -a -A -pass env:PASSPHRASE)
	if [[ "$TOKEN" == encrypted:* ]]; then
		[ -n "$PASSPHRASE" ] || { echo "::error::the token is encrypted: give this action the other job's passphrase"; exit 1; }
		TOKEN=$(PASSPHRASE=$PASSPHRASE "${cipher[@]}" -d <<<"${TOKEN#encrypted:}" 2>/dev/null | tr -d '\0') || true
		[[ "$TOKEN" == SWMTKN-* ]] || { echo "::error::the token cannot be decrypted: is the passphrase the other job's?"; exit 1; }
		echo "::add-mask::$TOKEN"
	fi
	if [ -n "$INVITATION" ]; then
		[ -z "$TOKEN" ] || { echo "::error::give this action either an invitation or a token"; exit 1; }
		[[ "$INVITATION" == *OVNDINV-* ]] || { echo "::error::the invitation lacks OVNDINV-: \"ovnd invite create -q\" prints one"; exit 1; }
		sed '/[[:graph:]]/!d; s/^/::add-mask::/' <<<"$INVITATION" # a wrapped one has several lines
		TOKEN=$INVITATION
	fi
	# An ephemeral node or guest leaves the swarm when the post step stops it. If the runner
	# just ends, a manager removes it.
	if [ -n "$JOIN$TOKEN" ]; then
		OVND_JOIN_TOKEN=$TOKEN ovnd up --ephemeral "${options[@]}" ${JOIN:+"$JOIN"}
	else
		start_swarm "${options[@]}"
		token=$(ovnd swarm join-token -q worker)
		echo "::add-mask::$token"
		[ -z "$PASSPHRASE" ] || token=encrypted:$(PASSPHRASE=$PASSPHRASE "${cipher[@]}" <<<"$token")
		echo "token=$token" >>"$GITHUB_OUTPUT"
	fi
	ovnd status --wait
	echo "OVND_STATE_DIR=$OVND_STATE_DIR" >>"$GITHUB_ENV"
	echo "host=unix://$(ovnd status --format '{{.Addresses.API}}')" >>"$GITHUB_OUTPUT"
}

case $1 in
main)
	check_secrets
	install_ovnd
	allow_namespaces
	if [ -n "$TEST" ]; then run_test; else start_node; fi
	;;
post) [ -n "$TEST" ] || [ ! -x "$bin/ovnd" ] || OVND_HOST='' ovnd down ;;
esac
