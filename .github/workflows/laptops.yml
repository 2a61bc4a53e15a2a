# ovnd on real macOS and Windows. The tests of .ci/run need Linux, which these runners cannot start.
#
# To try a guest against a real swarm too, give the repository the secret OVND_INVITATION, and the
# variable OVND_SERVICE with the name of a service of the image ovnd/whoami on the invitation's network.
name: laptops

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

jobs:
  guest:
    strategy:
      fail-fast: false
      matrix:
        os: [macos-15, macos-15-intel, macos-latest, windows-2025, windows-11-arm]
    runs-on: ${{ matrix.os }}
    timeout-minutes: 30
    defaults:
      run:
        shell: bash
    env:
      CGO_ENABLED: "0"
    steps:
      - uses: actions/checkout@v4
      - uses: actions/setup-go@v5
        with:
          go-version-file: go.mod
      - name: Install
        run: go install ./cmd/ovnd
      - name: Test the portable packages
        run: >-
          go test ./encap ./internal/disk/atomicfile ./internal/disk/statedir ./internal/model/directory ./internal/host/localsock ./internal/tcp/splice
          ./internal/udp/sendq ./internal/tcp/listeners ./internal/text/tokentext ./internal/guest/endpoint/... ./netstack/userstack ./internal/guest/daemon ./netstack/proxy ./internal/udp/udpflow ./cmd/ovnd/internal/background
      - name: Try the program
        run: .ci/laptop
        env:
          OVND_JOIN_TOKEN: ${{ secrets.OVND_INVITATION }}
          OVND_SERVICE: ${{ vars.OVND_SERVICE }}
