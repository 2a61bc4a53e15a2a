package config

import (
	"log/slog"
	"net/netip"
	"time"

	"github.com/moby/moby/api/types/swarm"

	"github.com/ovnd/ovnd/internal/disk/statedir"
	"github.com/ovnd/ovnd/internal/guest/sidecar"
	"github.com/ovnd/ovnd/internal/image"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/proc/allowance"
)

// Default ports, those of Docker's swarm mode.
const (
	DefaultSwarmPort    = 2377 // TCP: SwarmKit's remote API
	DefaultGossipPort   = 7946 // TCP and UDP: NetworkDB, the same on every node of a swarm
	DefaultDataPathPort = 4789 // UDP: VXLAN (RFC 7348 §8)
)

// Config configures a node. The zero value uses the default state directory and the
// address of the default route, and starts a swarm if the node is in none.
type Config struct {
	// StateDir holds certificates, the raft log, keys and peers. Empty:
	// DefaultStateDir.
	StateDir string
	// ImageDir is for container images, and for the files that containers write outside
	// of volumes. It has to be on a local disk; home directories are often on NFS. Empty:
	// StateDir.
	ImageDir string
	// Ephemeral nodes leave the swarm and delete their state when they stop.
	Ephemeral bool

	// Hostname is shown by `node ls`; empty: that of the last run, or the host's.
	Hostname string

	// AdvertiseAddr is the address that other nodes use. Zero: the address of the
	// default route, and DefaultSwarmPort.
	AdvertiseAddr netip.AddrPort
	// AdvertiseInterface means that AdvertiseAddr is the current address of a network
	// interface. Without it the node keeps the address even while the machine lacks it.
	AdvertiseInterface bool
	// AdvertiseName is a host name whose current address the node advertises, with the port
	// of AdvertiseAddr.
	AdvertiseName string
	// ListenAddr is the address of the swarm port; zero: AdvertiseAddr.
	ListenAddr netip.AddrPort
	// DataPathAddr carries VXLAN; zero: the address of AdvertiseAddr.
	DataPathAddr netip.Addr
	// DataPathPort is the VXLAN port of the swarm, chosen by its first node;
	// 0: DefaultDataPathPort.
	DataPathPort uint16

	// PublishAddrs are the machine's addresses at which the node serves published
	// ports; empty: all, except on a node with a loopback address.
	PublishAddrs []netip.Addr

	// JoinAddr (host:port) and JoinToken make a node without state join a swarm
	// instead of starting one.
	JoinAddr, JoinToken string

	// Availability is that of a new node: active, pause or drain; empty: active.
	Availability swarm.NodeAvailability

	// DefaultAddrPool has the address ranges from which a new swarm takes subnets,
	// SubnetSize their prefix length. Empty: 10.0.0.0/8, or another range if the
	// machine uses that one itself, and 24.
	DefaultAddrPool []netip.Prefix
	SubnetSize      uint32

	// Labels are engine labels: placement constraints see them as
	// engine.labels. Nil: those of the last run.
	Labels map[string]string
	// Resources are the generic resources that services can reserve on this node:
	// gpu=2, or gpu=ID for each one.
	Resources []string

	// DNSAddr is the address of a DNS server for the machine itself, which knows the
	// names of all the node's networks; zero: none.
	DNSAddr netip.AddrPort
	// MetricsAddr is the loopback address at which Prometheus finds the metrics; zero:
	// none. They are at the API's socket too.
	MetricsAddr netip.AddrPort
	// HostLoopback lets sandboxes reach the machine's 127.0.0.1 at the address of
	// the gateway bridge.
	HostLoopback bool
	// NoIPv6 leaves new sandboxes without IPv6 on the gateway bridge, even if the machine has it. A client of
	// the API can change that while the node runs.
	NoIPv6 bool
	// Seal says with which nodes the packets of plain networks are sealed: "public" (the
	// default), "all" or "none".
	Seal string
	// NoRelay keeps this node from forwarding packets between nodes behind NAT.
	NoRelay bool
	// NoRemoteAccess refuses all requests of managers on other nodes.
	NoRemoteAccess bool
	// NoFlowLog keeps the node from logging connections. FlowRetention is how long the log
	// keeps them; 0: 30 days.
	NoFlowLog     bool
	FlowRetention time.Duration
	// Workers is the number of threads that forward packets; 0: as many as suit the machine.
	Workers int
	// NoPortMapping keeps a node behind NAT from asking its router for a port.
	NoPortMapping bool

	// ProxyAddr is the address of a proxy for the user's programs: ADDR:PORT or the
	// path of a unix socket; empty: none. It connects to ProxyNetworks; empty: the
	// only attachable network.
	ProxyAddr     string
	ProxyNetworks []string
	// Services maps the services whose applications run in the node's own network
	// namespace to the application's port at 127.0.0.1; 0: the service's port.
	Services map[string]uint16
	// Sidecar has further options of `ovnd up` for such applications.
	Sidecar sidecar.Options

	// TUN selects the behaviour on a machine that allows no sandboxes: TUNAuto (the
	// default), TUNRequire or TUNNever.
	TUN string
	// SharedPIDs is for `ovnd up --shared-pids`.
	SharedPIDs allowance.Consent

	// Moved, if not nil, is called when the machine no longer has the node's address.
	// It must start the node again without stopping it first; the sandboxes then
	// continue at the new address. After an error it is called again later.
	Moved func() error

	// Images decides the meaning of a name that both a registry's image and a program
	// have: ImagesFirst (the default) or ProgramsFirst. Only managers use it.
	Images string
	// Registries has the settings for image registries.
	Registries image.Registries

	// Test is set only by `ovnd test`.
	Test model.TestRun

	Log *slog.Logger // nil: slog.Default
}

// Values of Config.Images.
const (
	ImagesFirst   = "images-first"
	ProgramsFirst = "programs-first"
)

// Paths are the files through which clients reach a node: StateDir, RuntimeDir, APISocket,
// SandboxSocket, SwarmSocket and LogFile.
type Paths statedir.Paths

// clusterDir returns the subdirectory that belongs to package cluster.
func clusterDir(stateDir string) string { return statedir.Swarm.In(stateDir) }

// HasSwarm reports whether the node is in a swarm according to its state directory. It
// then stays in that swarm when it starts.
func (p Paths) HasSwarm() bool { return statedir.HasSwarmState(clusterDir(p.StateDir)) }

// ForgetLeft makes a node that has left its swarm start a new one the next time it starts,
// instead of staying outside.
func (p Paths) ForgetLeft() error { return statedir.ForgetSwarmLeft(clusterDir(p.StateDir)) }

// Joined reports whether the node that runs in these directories is in the swarm that cfg
// tells it to join, ephemeral or not.
func (p Paths) Joined(cfg *Config) bool {
	dir := p.StateDir
	if p.hasEphemeral() {
		dir = p.ephemeralDir()
	}
	return statedir.HasJoined(clusterDir(dir), cfg.JoinToken, cfg.JoinAddr)
}

// ephemeralDir holds the state of an ephemeral node while it runs.
func (p Paths) ephemeralDir() string { return statedir.Ephemeral.In(p.StateDir) }

func (p Paths) hasEphemeral() bool {
	own, _ := statedir.Root.Split(p.ephemeralDir())
	return len(own) > 0
}

// runDir returns the directory for the state of one run.
func (cfg *Config) runDir(p Paths) string {
	if cfg.Ephemeral {
		return p.ephemeralDir()
	}
	return p.StateDir
}

// ResolvePaths returns the paths of the node whose state is in stateDir. An empty
// stateDir means the default node: its state is in /var/lib/ovnd for root, or else in
// the XDG state directory, and its sockets are in the XDG runtime directory. If that node
// runs already, the sockets may be elsewhere: cron and su start it without an XDG
// runtime directory. Any other node has its sockets in its state directory.
func ResolvePaths(stateDir string) (Paths, error) {
	p, err := statedir.Resolve(stateDir)
	return Paths(p), err
}

// What a node does on a machine that allows no sandboxes.
const (
	TUNAuto    = "auto"    // run tasks as ordinary processes
	TUNRequire = "require" // refuse to start
	TUNNever   = "never"   // run tasks as ordinary processes on every machine
)
