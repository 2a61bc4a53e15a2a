# Development targets. The README's commands need none of them.
GO ?= go
BIN := bin
FUZZTIME ?= 30s
FUZZPKGS ?= ./...
LDFLAGS := -s -w
RACEPKGS ?= ./crypto/... ./dataplane/... ./discovery/... ./internal/... ./nat/... ./netstack/... \
	$(filter-out %/e2e %/containers,$(shell $(GO) list ./node/...)) $(RACEMORE)
RACEMORE ?= ./api/... ./cluster ./node/containers ./ovnet ./sandbox/...
RACEGUESTS := TestGuestNode|TestGuestDaemon|TestOvnet$$
RACENODES ?= OnOneMachine|Crash|RoundRobin|TasksOutlive
# The released commits, oldest first. node/e2e reads this line.
RELEASES := 5a7e056 a5526c0 69bd0b2 3d3029a eb41d1d 2993e20d e057da1c 2223e8f5
# Their exported names may change.
TESTHELPERS := lab,bench/lab,crypto/swarmtest

.PHONY: build build-guest cross packages packages-guest check test long long-bench test-modules api release compat race race-build linters lint locks deadcode mutants darwin-types vulncheck fuzz bench performance goals soak vm first-hour clean

build: ## the binary, static and stripped
	CGO_ENABLED=0 $(GO) build -buildvcs=auto -trimpath -ldflags '$(LDFLAGS)' -o $(BIN)/ovnd ./cmd/ovnd

build-guest: ## the small program for guests and sidecars, likewise
	CGO_ENABLED=0 $(GO) build -buildvcs=auto -trimpath -ldflags '$(LDFLAGS)' -o $(BIN)/ovnd-guest ./cmd/ovnd/ovnd-guest

cross: ## builds and vets for macOS and Windows
	.ci/cross darwin/amd64 darwin/arm64 windows/amd64 windows/arm64

packages: build $(BIN)/nfpm ## a .deb and an .rpm in bin/, for GOARCH
	packaging/packages.sh build

packages-guest: build-guest $(BIN)/nfpm ## the same for the small program
	packaging/packages.sh build-guest

# Not in tools/: its dependencies and those of golangci-lint exclude each other.
$(BIN)/nfpm:
	GOARCH= GOBIN=$(abspath $(BIN)) $(GO) install github.com/goreleaser/nfpm/v2/cmd/nfpm@v2.47.0

check: lint api test long long-bench race ## what has to pass before a change lands

test:
	$(GO) test -p 4 -timeout 30m ./node/e2e ./sandbox ./...

api: $(BIN)/apicheck ## every exported Go name of the released versions is still there, and no new package or name is public by accident
	$(BIN)/apicheck -exempt $(TESTHELPERS) -accept tools/apicheck/accepted.txt $(RELEASES)

$(BIN)/apicheck $(BIN)/lockcheck $(BIN)/mutants: tools/go.mod $(wildcard tools/*/*.go)
	$(GO) -C tools build -o ../$@ ./$(@F)

long: test-modules ## the tests that test leaves out
	OVND_LONG=1 $(GO) test -vet=off -count=1 -timeout 30m ./node/e2e ./packaging ./plugin
	OVND_LONG=1 $(GO) test -vet=off -count=1 -timeout 30m ./cmd/ovnd
	$(GO) test -vet=off -count=1 -cpu 16 ./dataplane # with eight workers

long-bench: ## the same for the benchmark, whose tests need an idle machine
	OVND_LONG=1 $(GO) test -vet=off -count=1 ./bench

test-modules: ## downloads what tests build: the lab has no way out
	$(GO) -C node/e2e/testdata/testcontainers list -deps . >/dev/null

release: $(BIN)/releases/ovnd-$(lastword $(RELEASES)) $(BIN)/releases/ovnd-e057da1c $(BIN)/releases/ovnd-2993e20d ## the programs of the newest release; of 0.7, whose containers have other interfaces; and of 0.6, which lacks multicast and some faults

$(BIN)/releases/ovnd-%:
	.ci/release $* $@

compat: release ## upgrades from the newest release, and swarms and guests that mix it with this version
	OVND_RELEASES=$(abspath $(BIN)/releases) $(GO) test -vet=off -count=1 -timeout 20m -run 'Upgrade|Release' ./node/e2e

# Here and by fuzz nothing is vetted: that takes minutes for all dependencies, and
# lint has done it.
race: ## the packages that share memory between goroutines, every byte of a flow, whole nodes and guests
	CGO_ENABLED=1 OVND_LAB_IN_SHORT=1 $(GO) test -race -vet=off -short $(RACEPKGS)
	CGO_ENABLED=1 OVND_LAB_IN_SHORT=1 $(GO) test -race -vet=off -short -run TestVerify ./bench
	OVND_LAB_IN_SHORT=1 OVND_RACE=1 $(GO) test -vet=off -short -count=1 -timeout 20m -run '$(RACENODES)|$(RACEGUESTS)' ./node/e2e

race-build: ## compiles what race needs
	CGO_ENABLED=1 $(GO) list -race -export -test -deps $(RACEPKGS) ./bench ./cmd/ovnd ./ovnet >/dev/null

linters: $(addprefix $(BIN)/,apicheck golangci-lint lockcheck deadcode govulncheck) ## builds what api, lint and vulncheck run

# golangci-lint vets too, but says nothing of assembly and of generated code. The last
# command checks the files for Kubernetes, goreleaser and nfpm against those programs' types. It
# compiles for minutes, so it runs only if one of them or the check has changed since the last release.
lint: $(BIN)/golangci-lint locks deadcode
	$(GO) vet ./discovery/records $$($(GO) list -f '{{if .SFiles}}{{.ImportPath}}{{end}}' ./...)
	$(BIN)/golangci-lint run --allow-parallel-runners ./...
	$(GO) -C tools test -vet=off ./...
	git diff --quiet $(lastword $(RELEASES)) -- .goreleaser.yaml packaging/check 'packaging/*.yaml' || $(GO) -C packaging/check test -vet=off ./...

locks: $(BIN)/lockcheck ## mutexes guard the fields below them, and functions that need one end in Locked
	$(BIN)/lockcheck -test=false ./...

deadcode: $(BIN)/deadcode ## no function that only tests call
	.ci/deadcode

mutants: $(BIN)/mutants ## a test finds each planted fault; MUTANTS=REGEXP selects some
	CGO_ENABLED=0 $(BIN)/mutants -run '$(MUTANTS)' tools/mutants/faults/*.txt

# It loads all source with its types, in a tenth of the time that compiling takes.
darwin-types: $(BIN)/deadcode ## the program for macOS has no type errors
	GOOS=darwin $(BIN)/deadcode ./cmd/ovnd ./ovnet/... >/dev/null

$(BIN)/deadcode: tools/go.mod
	$(GO) -C tools build -o ../$@ golang.org/x/tools/cmd/deadcode

$(BIN)/golangci-lint: tools/go.mod
	$(GO) -C tools build -o ../$@ github.com/golangci/golangci-lint/v2/cmd/golangci-lint

vulncheck: $(BIN)/govulncheck ## known vulnerabilities, if their database can be reached
	.ci/vulncheck

$(BIN)/govulncheck: tools/go.mod
	$(GO) -C tools build -o ../$@ golang.org/x/vuln/cmd/govulncheck

fuzz: ## every fuzz target, FUZZTIME each
	.ci/fuzz $(FUZZTIME) $(FUZZPKGS)

bench: ## the data path beside kernel VXLAN and wireguard-go, five minutes
	$(GO) run ./cmd/ovnd bench path --link wire --baseline veth,kernel,wireguard

performance: ## the table of docs/performance.md and README's picture, from a run on this machine; with Nebula if it is installed
	@mkdir -p $(BIN)
	$(GO) run ./cmd/ovnd bench path --link wire --baseline kernel,wireguard,nebula,pass-through --socket-buffer 208k --test tcp,tcp-many,rr,rr-paced --flows 8 --rounds 6 --time 2s --out $(BIN)/performance
	$(GO) run ./bench/report/readme $(BIN)/performance/report.json docs/performance.md
	cp $(BIN)/performance/summary.png docs/media/benchmark.png

goals: ## the further figures of docs/performance.md, to bin/goals: a quarter of an hour on an idle machine
	@mkdir -p $(BIN)/goals
	$(GO) build -buildvcs=auto -o $(BIN)/goals/ovnd ./cmd/ovnd
	cd $(BIN)/goals && ./ovnd bench path --baseline veth,kernel,wireguard --test tcp,tcp-many,udp,rtt-idle,rtt-full --rounds 10 --time 1s --out path
	cd $(BIN)/goals && ./ovnd bench path --subject ovnd --baseline kernel --mtu 9000 --test tcp --rounds 10 --time 1s --out jumbo
	cd $(BIN)/goals && ./ovnd bench path --subject ovnd-local --baseline veth --test tcp --rounds 10 --time 1s --out local
	cd $(BIN)/goals && ./ovnd bench path --subject ovnd-egress,ovnd-proxy,ovnd-port,ovnd-proxy-far,ovnd-port-far --baseline slirp4netns,pasta --test tcp,connect,request --rounds 10 --time 1s --out outside
	cd $(BIN)/goals && ./ovnd bench path --subject ovnd-egress-ipv6 --baseline ovnd-egress --test tcp,connect --rounds 10 --time 1s --out ipv6
	cd $(BIN)/goals && ./ovnd bench path --subject ovnd-published --baseline rootlesskit --test tcp,connect --rounds 10 --time 1s --out published
	cd $(BIN)/goals && ./ovnd bench path --link nat --subject ovnd-aes-256-gcm,ovnd-nat,ovnd-relay --test tcp,connect --rounds 10 --time 1s --out nat
	cd $(BIN)/goals && ./ovnd bench vip --rounds 10 --time 1s --out vip
	cd $(BIN)/goals && ./ovnd bench scale --out scale

soak: cross test-modules ## the long forms of the tests: hours, not minutes
	$(GO) -C packaging/check test -vet=off ./...
	OVND_SOAK=1 $(GO) test -count=1 -timeout 4h ./...

vm: ## other kernels and arm64, in emulated machines; VM=6.1 chooses one, JOB=settings other checks
	tools/vm/run $(VM)

first-hour: packages ## a new user's first hour in a clean container; needs Docker and debootstrap
	packaging/firsthour.sh

clean:
	rm -rf $(BIN)
