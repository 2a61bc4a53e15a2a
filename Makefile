# Development targets. The README's commands need none of them.
GO ?= go
BIN := bin
FUZZTIME ?= 30s
FUZZPKGS ?= ./...
LDFLAGS := -s -w
# .ci/run puts .ci/gotest here. Nothing is vetted: that takes minutes for all dependencies, and lint does it.
GOTEST ?= $(GO) test -vet=off
RACEPKGS ?= $(filter-out $(addprefix %/,e2e image containerfs mirror doctor lab netplugin),\
	$(shell $(GO) list ./api/... ./crypto/... ./dataplane/... ./discovery/... ./internal/... ./netstack/... ./node/... | grep -v /sandbox)) $(RACEMORE)
RACEMORE ?= ./ovnet ./internal/sandbox/...
RACEGUESTS := TestGuestNode|TestGuestDaemon|TestOvnet$$
RACENODES ?= OnOneMachine|Crash|RoundRobin|TasksOutlive
# The directories that carry packets, whose tests draw and cover measure.
CORE := dataplane encap crypto netstack discovery internal/nattraversal node/internal/overlay
# Each drawn fault that survives the tests of its own package costs a run of these. DRAWNODES= saves that time.
DRAWNODES ?= ./node/e2e
# The released commits, oldest first. node/e2e reads this line.
RELEASES := 5a7e056 a5526c0 69bd0b2 3d3029a eb41d1d 2993e20d e057da1c 2223e8f5 c510f8b8 61ba51c1 47bbf25c a5cecb77

.PHONY: build build-guest cross packages packages-guest check test stress test-modules race race-packages race-flow race-nodes lint golangci-lint locks deadcode test-tools test-packaging mutants draw cover darwin-types vulncheck fuzz bench performance goals timings soak vm first-hour clean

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

check: lint test race ## most of .ci/run, without root

test: test-modules ## the tests of CI, or of the tier in OVND_TIER
	.ci/release $(lastword $(RELEASES))
	OVND_TIER=$(or $(OVND_TIER),ci) $(GOTEST) -p 4 -timeout 2h ./node/e2e ./...

stress: $(BIN)/stress ## the tests that a change touches, many times and with pauses; bin/stress -h lists the flags for STRESS
	$(BIN)/stress $(STRESS)

$(BIN)/cover $(BIN)/lockcheck $(BIN)/mutants $(BIN)/stress $(BIN)/testreport: tools/go.mod $(wildcard tools/*/*.go)
	$(GO) -C tools build -o ../$@ ./$(@F)

$(BIN)/gotestsum: tools/go.mod
	$(GO) -C tools build -o ../$@ gotest.tools/gotestsum

test-modules: ## downloads what tests build: the lab has no way out
	$(GO) -C node/e2e/testdata/testcontainers list -deps . >/dev/null
	GOOS=windows $(GO) list -deps ./cmd/ovnd >/dev/null

race: race-packages race-flow race-nodes ## the race detector

race-packages: ## the packages that share memory between goroutines
	CGO_ENABLED=1 $(GOTEST) -race -p 4 -timeout 20m $(RACEPKGS)

race-flow: ## every byte of a flow
	CGO_ENABLED=1 OVND_TIER=full $(GOTEST) -race -run '^TestVerify$$' ./bench

race-nodes: ## whole nodes and guests
	OVND_RACE=1 OVND_TIER=ci $(GOTEST) -timeout 20m -run '$(RACENODES)|$(RACEGUESTS)' ./node/e2e

lint: golangci-lint locks deadcode test-tools test-packaging

golangci-lint: $(BIN)/golangci-lint ## it vets too, but says nothing of assembly and of generated code
	$(GO) vet ./discovery/records $$($(GO) list -f '{{if .SFiles}}{{.ImportPath}}{{end}}' ./...)
	$(BIN)/golangci-lint run --allow-parallel-runners ./...

test-tools: $(BIN)/gotestsum
	$(GO) -C tools test -vet=off ./...

# It compiles for minutes, so it runs only if one of the files or the check has changed since the last release.
test-packaging: ## the files for Kubernetes, goreleaser and nfpm fit those programs' types
	git diff --quiet $(lastword $(RELEASES)) -- .goreleaser.yaml packaging/check 'packaging/*.yaml' || $(GO) -C packaging/check test -vet=off ./...

locks: $(BIN)/lockcheck ## mutexes guard the fields below them, and functions that need one end in Locked
	$(BIN)/lockcheck -test=false ./...

deadcode: $(BIN)/deadcode ## no function that only tests call
	.ci/deadcode

mutants: $(BIN)/mutants ## a test finds each planted fault; MUTANTS=REGEXP selects some
	CGO_ENABLED=0 $(BIN)/mutants -run '$(MUTANTS)' tools/mutants/faults/*.txt

draw: $(BIN)/mutants ## the share of 100 random faults that the tests find; SEED=N draws others
	CGO_ENABLED=0 OVND_TIER=$(or $(OVND_TIER),ci) $(BIN)/mutants -draw 100 -seed $(or $(SEED),1) -run '$(MUTANTS)' -then '$(DRAWNODES)' $(CORE)

# It skips the two tests that would find the counters in the program.
cover: $(BIN)/cover ## the functions and blocks that no test of the full tier runs, to bin/cover.txt
	CGO_ENABLED=0 $(BIN)/cover -in '$(CORE) .' $(MAKE) test OVND_TIER=$(or $(OVND_TIER),full) \
		GOTEST='$(GOTEST) -count=1 -skip "^Test(Imports|SmallProgramSize)\b"' >$(BIN)/cover.txt; \
		status=$$?; sed -n '/^directory/,$$p' $(BIN)/cover.txt; exit $$status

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

performance: ## the first table of docs/reference/performance.md, and README's sentence and chart; needs pasta, slirp4netns, rootlesskit and Nebula
	@mkdir -p $(BIN)
	$(GO) run ./cmd/ovnd bench path --link wire --baseline kernel,pass-through,vxlan-pasta,vxlan-slirp4netns,wireguard,nebula --test tcp,rr,rr-paced --rounds 6 --time 600ms --out $(BIN)/performance
	$(GO) run ./bench/report/readme $(BIN)/performance/report.json docs/reference/performance.md README.md
	cp $(BIN)/performance/plot-path-tcp1-mtu-1500.png docs/media/benchmark.png

goals: ## the further figures of docs/reference/performance.md, to bin/goals: a quarter of an hour on an idle machine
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

timings: ## the table of docs/reference/timings.md: three minutes on an idle machine, beside the Docker of OVND_DOCKER
	OVND_TIER=soak OVND_TIMINGS=$(abspath docs/reference/timings.md) $(GOTEST) -count=1 -v -timeout 1h -run '^TestTimings$$' ./node/e2e

soak: cross test-modules ## all tests in their long forms: hours, on an idle machine
	$(GO) -C packaging/check test -vet=off ./...
	.ci/release $(RELEASES)
	OVND_TIER=soak $(GO) test -count=1 -timeout 6h ./...

vm: ## other kernels and arm64, in emulated machines; VM=6.1 chooses one, JOB=settings other checks
	tools/vm/run $(VM)

first-hour: packages ## a new user's first hour in a clean container; needs Docker and debootstrap
	packaging/firsthour.sh

clean:
	rm -rf $(BIN)
