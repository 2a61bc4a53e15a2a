# Runs .ci/run, which has to pass before a change lands, and its full tier each night.
name: ci

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 2 * * *"

permissions:
  contents: read

concurrency:
  group: ci-${{ github.event_name }}-${{ github.ref }} # a push does not cancel the night's run
  cancel-in-progress: true

jobs:
  run:
    runs-on: ubuntu-24.04
    timeout-minutes: 210
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0 # the releases are built from the history
          persist-credentials: false
      - uses: actions/setup-go@v5
        with:
          go-version-file: go.mod
          cache: false # root has other caches than this action saves
      - name: Allow user namespaces without root
        run: sudo sysctl -w kernel.apparmor_restrict_unprivileged_userns=0
      - name: Free disk space for Go's build cache
        run: sudo rm -rf /usr/local/lib/android /usr/share/dotnet
      # In a user namespace root may not enter the runner's home, and git refuses another user's checkout.
      - name: Copy the checkout for root
        run: sudo cp -r . /srv/ovnd
      - name: Run .ci/run
        run: sudo -H env "PATH=$PATH" CI=true bash /srv/ovnd/.ci/run ${{ github.event_name == 'schedule' && 'full' || '' }}

  # .ci/run needs amd64 for Wine, so this job runs README's two commands, as an ordinary user.
  arm64:
    runs-on: ubuntu-24.04-arm
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: actions/setup-go@v5
        with:
          go-version-file: go.mod
      - name: Allow user namespaces without root
        run: sudo sysctl -w kernel.apparmor_restrict_unprivileged_userns=0
      - name: Install BusyBox for the tests of containers and builds
        run: sudo apt-get update && sudo apt-get install -y busybox-static
      - run: go run ./cmd/ovnd demo
      - run: go test ./...
