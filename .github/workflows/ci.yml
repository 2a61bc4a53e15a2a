# Runs .ci/run, which has to pass before a change lands.
name: ci

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: true

jobs:
  run:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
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
        run: sudo -H env "PATH=$PATH" CI=true bash /srv/ovnd/.ci/run
