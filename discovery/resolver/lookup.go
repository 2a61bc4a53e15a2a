package resolver

import (
	"cmp"
	"net/netip"
	"slices"
	"strings"

	"github.com/ovnd/ovnd/internal/model/directory"
)

// A Meaning is what a name means on a client's networks.
type Meaning struct {
	Network *directory.Snapshot // that has the name; nil: none
	Addrs   []netip.Addr        // in random order; empty if no task of the name accepts new connections
	// Learning is set if a network that was just joined may still learn the name or its address. The
	// caller should ask again.
	Learning bool
	// Contested is set if only a guest has the name, and it may exist outside. A caller that can connect
	// outside must prefer that; see [Server.Outranked].
	Contested bool
	// Others are the other networks on which the name means another service or container.
	Others []*directory.Snapshot
	// Starting is a task whose own name this is, if the name has no address until that task is ready.
	Starting *directory.Endpoint
	// Away is set instead of Network if a guest's name is missing on its own network, and exists on another. It says so.
	Away string
}

// Meaning looks a name up on scope's networks, as a DNS question does. It does not use upstreams.
func (s *Server) Meaning(scope Scope, name string) Meaning {
	c := &client{s: s, scope: scope}
	var room [8]*index
	name, networks := directory.CanonicalName(name), c.networks(room[:0])
	r, on, learning := c.meaning(networks, name)
	m := Meaning{Learning: learning}
	if r == nil {
		g, ok := c.guestName(name, networks)
		if !ok {
			return m
		}
		r, on, m.Contested = g.record, g.on, g.contested
	}
	if r.home != "" {
		return Meaning{Learning: learning, Away: directory.AwayFromHome(name, r.home, on.snap.Name)}
	}
	m.Network, m.Addrs, m.Others = on.snap, shuffled(r.addresses()), others(networks, name, r, on)
	for _, ep := range r.owners() {
		if r.empty() && ep.Pending && !ep.Disabled {
			m.Starting = ep
		}
	}
	return m
}

// others returns the networks on which name has another owner than that of r, which is on network on.
func others(networks []*index, name string, r *record, on *index) (list []*directory.Snapshot) {
	for _, ix := range networks {
		other := ix.lookupAny(name)
		if ix != on && other != nil && other != &vacantSlot && (r.ranksLow() || !other.ranksLow()) && other.owner(name) != r.owner(name) {
			list = append(list, ix.snap)
		}
	}
	return list
}

// owner returns the name of a service or container that has the record of name. Nothing is known about a
// service without tasks, so name is taken for its own.
func (r *record) owner(name string) string {
	if services := slices.Concat(r.services, r.tasks); len(services) > 0 {
		return strings.ToLower(services[0].Name)
	}
	if endpoints := slices.Concat(r.endpoints, r.aliased, r.members, r.notReady); len(endpoints) > 0 {
		return strings.ToLower(cmp.Or(endpoints[0].ServiceName, endpoints[0].Name))
	}
	return serviceOf(name)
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
// name's record and its network, or nil. learning is true if a network that was just joined may still
// change the result. name must be in lower case and without the final dot.
func (c *client) meaning(networks []*index, name string) (r *record, on *index, learning bool) {
	if r, on, learning = firstMeaning(networks, name); !learning {
		r, on = c.atHome(networks, name, r, on)
	}
	return r, on, learning
}

// firstMeaning is meaning by the order of the networks alone.
func firstMeaning(networks []*index, name string) (r *record, on *index, learning bool) {
	if isLocalhost(name) {
		return nil, nil, false
	}
	r, on = find(networks, name)
	if r != nil && !r.empty() {
		return r, on, mayLearn(networks[:slices.Index(networks, on)], name) // an earlier network would win
	}
	// A service's name can arrive before its tasks.
	young := r != nil && on.snap.Young()
	return r, on, young || mayLearn(networks, name)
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
//
// ALIAS.SLOT and the names of vacant slots rank below all other meanings, also those on later networks. Otherwise they
// would take names from running tasks, and db.2 could not mean db on a network named 2.
func find(networks []*index, name string) (*record, *index) {
	r, on := findIn(networks, name, (*index).lookup)
	if r.ranksLow() {
		if other, its := findIn(networks, name, (*index).lookupHigh); other != nil {
			return other, its
		}
	}
	return r, on
}

// ranksLow reports whether a record, which may be nil, is only that of ALIAS.SLOT or of a vacant slot.
func (r *record) ranksLow() bool {
	return r == &vacantSlot || r != nil && len(r.aliased) > 0 && len(r.endpoints)+len(r.services) == 0
}

// lookupHigh is like lookup, without the records that rank low.
func (ix *index) lookupHigh(name string) *record {
	if r := ix.lookup(name); !r.ranksLow() {
		return r
	}
	return nil
}

// findIn is find among the names that lookup knows.
func findIn(networks []*index, name string, lookup func(*index, string) *record) (*record, *index) {
	for _, ix := range networks {
		if r := lookup(ix, name); r != nil {
			return r, ix
		}
	}
	for i := strings.LastIndexByte(name, '.'); i > 0; i = strings.LastIndexByte(name[:i], '.') {
		for _, ix := range networks {
			if ix.name != name[i+1:] {
				continue
			}
			if r := lookup(ix, name[:i]); r != nil {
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
		host, _ = cutSlot(host)
		return ix.snap.Young() && !ix.snap.Ingress && !strings.Contains(host, ".")
	})
}
