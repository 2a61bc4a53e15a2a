package config

import (
	"fmt"
	"log/slog"
	"net/netip"
	"os"
	"path/filepath"
	"strconv"

	"github.com/moby/moby/api/types/swarm"
	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/image"
	"github.com/ovnd/ovnd/internal/disk/swarmdir"
	"github.com/ovnd/ovnd/internal/netutil/localsock"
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
	// NoRelay keeps this node from forwarding packets between nodes behind NAT.
	NoRelay bool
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

	// TUN selects the behaviour on a machine that allows no sandboxes: TUNAuto (the
	// default), TUNRequire or TUNNever.
	TUN string

	// Moved, if not nil, is called when the machine no longer has the node's address.
	// It must start the node again without stopping it first; the sandboxes then
	// continue at the new address. After an error it is called again later.
	Moved func() error

	// Images decides the meaning of a name that both a registry's image and a program
	// have: ImagesFirst (the default) or ProgramsFirst. Only managers use it.
	Images string
	// Registries has the settings for image registries.
	Registries image.Registries

	Log *slog.Logger // nil: slog.Default
}

// Values of Config.Images.
const (
	ImagesFirst   = "images-first"
	ProgramsFirst = "programs-first"
)

// Paths are the files through which clients reach a node.
type Paths struct {
	StateDir      string // 0700
	RuntimeDir    string // 0700: sockets
	APISocket     string // Docker Engine API and ovnd's own calls
	SandboxSocket string // for the inits of sandboxes
	SwarmSocket   string // SwarmKit's control API, not for users
	LogFile       string // of a node in the background
}

// clusterDir returns the subdirectory that belongs to package cluster.
func clusterDir(stateDir string) string { return filepath.Join(stateDir, "swarm") }

// HasSwarm reports whether the node is in a swarm according to its state directory. It
// then stays in that swarm when it starts.
func (p Paths) HasSwarm() bool { return swarmdir.HasState(clusterDir(p.StateDir)) }

// ForgetLeft makes a node that has left its swarm start a new one the next time it starts,
// instead of staying outside.
func (p Paths) ForgetLeft() error { return swarmdir.ForgetLeft(clusterDir(p.StateDir)) }

// Joined reports whether the node that runs in these directories is in the swarm that cfg
// tells it to join, ephemeral or not.
func (p Paths) Joined(cfg *Config) bool {
	dir := p.StateDir
	if ephemeral := p.ephemeralDir(); isOwn(ephemeral) {
		dir = ephemeral
	}
	return swarmdir.HasJoined(clusterDir(dir), cfg.JoinToken, cfg.JoinAddr)
}

// ephemeralDir holds the state of an ephemeral node while it runs.
func (p Paths) ephemeralDir() string { return filepath.Join(p.StateDir, "ephemeral") }

// runDir returns the directory for the state of one run.
func (cfg *Config) runDir(p Paths) string {
	if cfg.Ephemeral {
		return p.ephemeralDir()
	}
	return p.StateDir
}

// Prepare creates the directories with mode 0700. It returns an error if one exists and
// other users own or may enter it, because it will hold keys.
func (p Paths) Prepare() error {
	for _, dir := range []string{p.StateDir, p.RuntimeDir} {
		if err := localsock.PrivateDir(dir); err != nil {
			return err
		}
	}
	return nil
}

// maxSocketPath is the size of sun_path without the final NUL (unix(7)).
const maxSocketPath = len(unix.RawSockaddrUnix{}.Path) - 1

// ResolvePaths returns the paths of the node whose state is in stateDir. An empty
// stateDir means the default node: its state is in /var/lib/ovnd for root, or else in
// the XDG state directory, and its sockets are in the XDG runtime directory. If that node
// runs already, the sockets may be elsewhere: cron and su start it without an XDG
// runtime directory. Any other node has its sockets in its state directory.
func ResolvePaths(stateDir string) (Paths, error) {
	runtimeDir := ""
	if stateDir == "" {
		stateDir = DefaultStateDir()
		_, runtimeDir = lockHolder(stateDir)
		if !isOwn(runtimeDir) {
			runtimeDir = defaultRuntimeDir()
		}
	}
	stateDir, err := filepath.Abs(stateDir)
	if err != nil {
		return Paths{}, fmt.Errorf("--state-dir: %w", err)
	}
	if runtimeDir == "" {
		runtimeDir = filepath.Join(stateDir, "run")
	}
	p := Paths{
		StateDir:      stateDir,
		RuntimeDir:    runtimeDir,
		APISocket:     filepath.Join(runtimeDir, "ovnd.sock"),
		SandboxSocket: filepath.Join(runtimeDir, "sandbox.sock"),
		SwarmSocket:   filepath.Join(runtimeDir, "swarm.sock"),
		LogFile:       filepath.Join(stateDir, "ovnd.log"),
	}
	if n := len(p.SandboxSocket); n > maxSocketPath {
		return Paths{}, fmt.Errorf("--state-dir: socket path %s has %d bytes, a unix socket's may have %d: choose a shorter directory", p.SandboxSocket, n, maxSocketPath)
	}
	return p, nil
}

// DefaultStateDir returns the state directory of this user's default node (XDG Base
// Directory Specification; root: /var/lib/ovnd).
func DefaultStateDir() string {
	if os.Geteuid() == 0 {
		return "/var/lib/ovnd"
	}
	if dir := os.Getenv("XDG_STATE_HOME"); filepath.IsAbs(dir) {
		return filepath.Join(dir, "ovnd")
	}
	home, err := os.UserHomeDir()
	if err != nil {
		return filepath.Join(os.TempDir(), "ovnd-state-"+strconv.Itoa(os.Getuid()))
	}
	return filepath.Join(home, ".local", "state", "ovnd")
}

// defaultRuntimeDir returns the runtime directory of this user, or "" if the system has
// none.
func defaultRuntimeDir() string {
	if os.Geteuid() == 0 {
		return "/run/ovnd"
	}
	// After su the variable may name another user's directory, or one that is gone.
	if dir := os.Getenv("XDG_RUNTIME_DIR"); filepath.IsAbs(dir) && isOwn(dir) {
		return filepath.Join(dir, "ovnd")
	}
	return ""
}

// What a node does on a machine that allows no sandboxes.
const (
	TUNAuto    = "auto"    // run tasks as ordinary processes
	TUNRequire = "require" // refuse to start
	TUNNever   = "never"   // run tasks as ordinary processes on every machine
)
