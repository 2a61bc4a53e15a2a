//go:build linux

package doctor

import (
	"context"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/ovnd/ovnd/internal/diagnose"
	"github.com/ovnd/ovnd/internal/host/netmon"
)

// A Mode says whether a node needs sandboxes, as `up --tun` does.
type Mode string

const (
	// Auto means that missing sandboxes are a warning.
	Auto Mode = "auto"
	// Require means that missing sandboxes are a failure.
	Require Mode = "require"
	// Never means that sandboxes are not checked.
	Never Mode = "never"
)

// Config selects the checks. The zero value checks a host without a node.
type Config struct {
	Mode Mode // empty: Auto
	// Addr is the node's address; zero: that of the default route, else loopback.
	Addr netip.Addr
	// Ports of the node; zero: Docker's.
	Control, Gossip, DataPath uint16
	// StateDir is the node's state directory, which need not exist; empty: not checked.
	StateDir string
	// Built is the build time of this program: an earlier clock is wrong. Zero: unknown.
	Built time.Time
	// NodePID is the process of the running node, or 0 if none runs. That process may
	// use the node's ports.
	NodePID int
	// Roaming is set if the running node is behind NAT or a firewall, and needs no ports.
	Roaming bool
	// Health has the running node's own findings; nil if none runs.
	Health []diagnose.Finding
	Peers  []Peer
}

// A Peer is another node, or a machine that will be one.
type Peer struct {
	Name string // empty: its address
	Addr netip.Addr
	// Control is the swarm port of a manager, else 0.
	Control uint16
	// Node is set if the peer is a node already.
	Node bool
	// Device is set for an external VXLAN device, which has none of the ports of a node.
	Device bool
	// Connected is set if the running node has a way to the peer. Closed ports only slow that down.
	Connected bool
}

const (
	// examineTimeout limits the checks that may wait for other machines.
	examineTimeout = 2500 * time.Millisecond
	// sandboxTimeout limits the checks that start processes, which only a slow or busy machine delays.
	sandboxTimeout = time.Minute
)

// Ports of Docker's swarm mode.
const (
	controlPort  = 2377
	gossipPort   = 7946
	dataPathPort = 4789
)

func (c Config) withDefaults() Config {
	if c.Mode == "" {
		c.Mode = Auto
	}
	for _, p := range []struct {
		port *uint16
		def  uint16
	}{{&c.Control, controlPort}, {&c.Gossip, gossipPort}, {&c.DataPath, dataPathPort}} {
		if *p.port == 0 {
			*p.port = p.def
		}
	}
	// A router may forward the ports of a running node.
	name, _ := interfaceOf(c.Addr)
	forwarded := c.NodePID != 0 && name == ""
	if !c.Addr.IsValid() || forwarded {
		c.Addr = netmon.DefaultAddr()
	}
	return c
}

// Examine runs all checks at the same time, in less than three seconds unless this machine is slow. Checks that ctx
// ends report that the result is unknown.
func Examine(ctx context.Context, cfg Config) diagnose.DoctorReport {
	return newHost(cfg).examine(ctx, examineTimeout)
}

func (h *host) examine(ctx context.Context, timeout time.Duration) diagnose.DoctorReport {
	slow, cancelSlow := context.WithTimeout(ctx, sandboxTimeout)
	defer cancelSlow()
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	sandboxes := func(context.Context) []diagnose.Finding { return h.sandboxes(slow) }
	checks := []func(context.Context) []diagnose.Finding{
		h.system, h.shutdown, sandboxes, h.sockets, h.ports, h.underlay, h.nat, h.neighbours, h.clock,
	}
	found := make([][]diagnose.Finding, len(checks)+len(h.cfg.Peers))
	var wg sync.WaitGroup
	for i, check := range checks {
		wg.Go(func() { found[i] = check(ctx) })
	}
	for i, p := range h.cfg.Peers {
		wg.Go(func() { found[len(checks)+i] = h.peer(ctx, p) })
	}
	wg.Wait()
	return diagnose.NewDoctorReport(append(slices.Concat(found...), h.cfg.Health...))
}
