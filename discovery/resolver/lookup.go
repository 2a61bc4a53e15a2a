package resolver

import (
	"net/netip"
	"slices"
	"strings"

	"github.com/ovnd/ovnd/internal/model/directory"
)

// A Meaning is what a name means on a client's networks.
type Meaning struct {
	Network *directory.Snapshot // that has the name; nil: none
	Addrs   []netip.Addr        // in random order; empty if no task of the name accepts new connections
	// Learning is set if there is no address yet, but a network that was just joined may still learn
	// one. The caller should ask again.
	Learning bool
}

// Meaning looks a name up on scope's networks, as a DNS question does. It does not use upstreams.
func (s *Server) Meaning(scope Scope, name string) Meaning {
	c := &client{s: s, scope: scope}
	var room [8]*index
	r, on, learning := meaning(c.networks(room[:0]), strings.ToLower(strings.TrimSuffix(name, ".")))
	if r == nil {
		return Meaning{Learning: learning}
	}
	return Meaning{Network: on.snap, Addrs: shuffled(append(slices.Clip(r.v4), r.v6...)), Learning: learning}
}

// Lookup is [Server.Meaning] with the ID of the network. known says whether a network has the name.
func (s *Server) Lookup(scope Scope, name string) (addrs []netip.Addr, networkID string, known bool) {
	m := s.Meaning(scope, name)
	if m.Network == nil {
		return nil, "", false
	}
	return m.Addrs, m.Network.ID, true
}

// meaning decides what a name means, for DNS and for every other way to a service. It returns the
// name's record and its network, or nil. learning is true if there is no address yet, but one may still
// become known. name must be in lower case and without the final dot.
func meaning(networks []*index, name string) (r *record, on *index, learning bool) {
	if isLocalhost(name) {
		return nil, nil, false
	}
	r, on = find(networks, name)
	if r != nil && !r.empty() {
		return r, on, false
	}
	// A service's name can arrive before its tasks.
	return r, on, r != nil && on.snap.Young() || mayLearn(networks, name)
}

const localhost = "localhost"

// isLocalhost reports whether name means the client's own machine (RFC 6761 §6.3).
func isLocalhost(name string) bool {
	return name == localhost || strings.HasSuffix(name, "."+localhost)
}

// find returns the record of name and its network. It searches the networks in order, first for the
// whole name, then for HOST.NETWORK. A name ends at the first network that has it, even without a task:
// while staging's database is down, its clients must not reach production's. name must be in lower case
// and without the final dot.
func find(networks []*index, name string) (*record, *index) {
	for _, ix := range networks {
		if r := ix.lookup(name); r != nil {
			return r, ix
		}
	}
	for i := strings.LastIndexByte(name, '.'); i > 0; i = strings.LastIndexByte(name[:i], '.') {
		for _, ix := range networks {
			if ix.name != name[i+1:] {
				continue
			}
			if r := ix.lookup(name[:i]); r != nil {
				return r, ix
			}
		}
	}
	return nil, nil
}

// mayLearn reports whether name could be one that becomes known while one of the networks is
// young.
func mayLearn(networks []*index, name string) bool {
	if _, _, service, ok := splitSRV(name); ok {
		name = service
	}
	return slices.ContainsFunc(networks, func(ix *index) bool {
		host, _ := strings.CutSuffix(serviceOf(name), "."+ix.name)
		return ix.snap.Young() && !ix.snap.Ingress && !strings.Contains(host, ".")
	})
}
