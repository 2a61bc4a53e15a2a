package node

import (
	"fmt"
	"net/netip"

	"github.com/ovnd/ovnd/cluster"
	"github.com/ovnd/ovnd/node/config"
)

// Callers of New need only this package. Package config documents these names.
type (
	// Config configures a node.
	Config = config.Config
	// Paths are the files through which clients reach a node.
	Paths = config.Paths
)

// Default ports, and values of Config.Images and Config.TUN.
const (
	DefaultSwarmPort    = config.DefaultSwarmPort
	DefaultGossipPort   = config.DefaultGossipPort
	DefaultDataPathPort = config.DefaultDataPathPort

	ImagesFirst   = config.ImagesFirst
	ProgramsFirst = config.ProgramsFirst

	TUNAuto    = config.TUNAuto
	TUNRequire = config.TUNRequire
	TUNNever   = config.TUNNever
)

// ErrRunning reports that another process runs the node of this state directory.
var ErrRunning = config.ErrRunning

// ResolvePaths returns the paths of the node whose state is in stateDir, or of the default
// node if stateDir is empty.
func ResolvePaths(stateDir string) (Paths, error) { return config.ResolvePaths(stateDir) }

// DefaultStateDir returns the state directory of this user's default node.
func DefaultStateDir() string { return config.DefaultStateDir() }

// IsAddress reports whether the value of an address flag is an IP address, with or without
// a port, rather than the name of a network interface.
func IsAddress(s string) bool { return cluster.IsAddress(s) }

// ManagerAddr returns the address at which a node joins, with the default port if
// hostport has none.
func ManagerAddr(hostport string) string { return cluster.ManagerAddr(hostport) }

// ParseAddr parses the value of an address flag: an IP address or the name of an
// interface, each with an optional port. A missing port is 0.
func ParseAddr(flag, s string) (netip.AddrPort, error) {
	ap, err := cluster.ResolveAddr(s, 0)
	if err != nil {
		return netip.AddrPort{}, fmt.Errorf("%s: %w", flag, err)
	}
	return ap, nil
}

// SplitHostName splits the value of --advertise-addr into a host name and a port, which is 0 if it
// is missing. It reports false if the value names no host.
func SplitHostName(s string) (name string, port uint16, ok bool) { return cluster.SplitHostName(s) }
