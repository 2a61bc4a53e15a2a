package cluster

import (
	"errors"
	"net/netip"

	"github.com/ovnd/ovnd/internal/netutil/netmon"
)

var loopback = netip.AddrFrom4([4]byte{127, 0, 0, 1})

var errNoRoute = errors.New("no route to the manager")

// resume updates the addresses of a member that starts again, as follow does. If the machine has no
// network yet, the member keeps its addresses and is marked offline.
func (s *startConfig) resume(cfg *Config, towards string) error {
	had := s.AdvertiseAddr.Addr()
	next := *s
	next.offline = false
	if had.IsValid() && !isLocal(had) && len(netmon.Addrs()) == 0 && !cfg.AdvertiseAddr.Addr().IsLoopback() {
		s.offline = true
		return nil
	}
	err := next.follow(cfg, towards)
	noDefaultRoute := err == nil && had.IsValid() && !had.IsLoopback() && next.AdvertiseAddr.Addr().IsLoopback() && !cfg.AdvertiseAddr.Addr().IsValid()
	if noDefaultRoute || errors.Is(err, errNoRoute) {
		s.offline = true
		return nil
	}
	*s = next
	return err
}

// bound returns the configuration with the addresses that the node uses in this run. An offline node
// listens on loopback.
func (s startConfig) bound() startConfig {
	if s.offline {
		s.ListenAddr = netip.AddrPortFrom(loopback, s.ListenAddr.Port())
	}
	return s
}

// Offline reports whether the node started while the machine lacked a network. Its addresses are
// then those of its last run, and [Cluster.Moved] reports when it has others.
func (l *localNode) Offline() bool {
	r, _ := l.current()
	return r.config().offline
}
