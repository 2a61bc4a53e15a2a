package discovery

import (
	"cmp"
	"net/netip"
	"slices"

	"github.com/ovnd/ovnd/internal/model/directory"
)

// A claim is a remote endpoint that claims an address, with the properties that decide
// conflicts.
type claim struct {
	ep        *directory.Endpoint
	confirmed bool // by gossip in this run
	live      bool // its VTEP is a member of the network
	ended     bool // its task, according to the leader, which may have given the address to a successor

	// On an encrypted network:
	protected bool // has the address and wins against any other claim
	rank      int  // of its owner
	holder    bool // had the address in the last snapshot
}

// locationInForce returns the valid record of an endpoint's location, nil if there is
// none.
func (n *network) locationInForce(r remote) *locationRecord {
	if n.opts.Encrypted {
		return r.inForce
	}
	if r.location != nil && n.isExcluded(r.location) {
		return nil
	}
	return r.location
}

// elect chooses one of the remote endpoints that claim each address. conflicts is the
// number of endpoints that were not chosen. o is nil on a plain network.
func (n *network) elect(o *owners) (chosen map[netip.Addr]claim, conflicts int) {
	chosen = make(map[netip.Addr]claim, len(n.remote))
	for id, r := range n.remote {
		p := n.locationInForce(r)
		if _, ours := n.local[id]; ours || p == nil {
			continue
		}
		c := n.claim(id, p, &r)
		if o != nil {
			n.own(o, &c, p)
		}
		if rival, taken := chosen[c.ep.Addr]; taken {
			conflicts++
			if rival.beats(c) {
				continue
			}
		}
		chosen[c.ep.Addr] = c
	}
	return chosen, conflicts
}

// moves counts the conflicts that are only a guest's endpoint at two managers.
func (n *network) moves() (count int) {
	for id, r := range n.remote {
		if p := n.locationInForce(r); p != nil {
			if ep := n.builder.Get(p.addr); ep != nil && ep.ID != id && directory.StableID(ep.ID) == directory.StableID(id) {
				count++
			}
		}
	}
	return count
}

// own sets the fields of a claim that only encrypted networks have.
func (n *network) own(o *owners, c *claim, p *locationRecord) {
	c.ep.Owner = p.claim.Owner
	if i := o.chosen[c.ep.Owner]; i != nil && o.members[i.Name] {
		c.ep.NodeID = i.Name
	}
	c.rank = o.of(c.ep.Owner).rank()
	// A guest's endpoint holds its address at every manager, so the latest one gets it, by its ID. Otherwise a manager that
	// was killed would keep its guests from the network until its sessions time out.
	was := n.holders[p.addr]
	isSameEndpoint := o.of(c.ep.Owner).manager && directory.StableID(was.id) == directory.StableID(c.ep.ID)
	c.holder = was == holder{c.ep.ID, c.ep.Owner} || isSameEndpoint
	c.protected = c.holder && n.protected(o, p)
}

func (n *network) claim(id string, p *locationRecord, r *remote) claim {
	nm, pending := r.names()
	ep := &directory.Endpoint{Name: "lb-" + n.cfg.Name, Kind: directory.LoadBalancer}
	// Names with another address than the location belong to the previous or the next
	// endpoint of this ID.
	if nm != nil && nm.ep.Addr == p.addr {
		named := nm.ep
		if !n.isLoadBalancer(named.Name) {
			ep = &named
			ep.Pending = pending
		}
		if n.bits(ep.VIP) < 0 {
			ep.VIP = netip.Addr{}
		}
		if !n.cfg.Ingress {
			ep.Ports = nil
		}
	}
	name, live := n.members[p.vtep]
	ep.ID = id
	ep.Addr, ep.MAC, ep.VTEP = p.addr, p.mac, p.vtep
	ep.NodeID, ep.NamesClients = name, p.namesClients
	return claim{ep: ep, confirmed: !p.cached, live: live, ended: n.endedTasks[taskID(ep.Name)]}
}

// isLoadBalancer reports whether name belongs to a node's load balancer. Docker has not
// gossiped names for load balancers since version 25.
func (n *network) isLoadBalancer(name string) bool {
	return slices.Contains([]string{"lb-" + n.cfg.Name, n.cfg.Name + "-endpoint", n.cfg.Name + "-sbox"}, name)
}

// beats reports whether c gets the address that c and o both claim, by the order in the
// package comment. It depends only on the two claims, so that all nodes agree.
func (c claim) beats(o claim) bool {
	return cmp.Or(
		compareTrue(c.protected, o.protected),
		cmp.Compare(o.rank, c.rank),
		compareTrue(c.holder, o.holder),
		compareTrue(!c.ended, !o.ended),
		compareTrue(c.confirmed, o.confirmed),
		compareTrue(c.live, o.live),
		compareTrue(!c.ep.Disabled, !o.ep.Disabled),
		cmp.Compare(c.ep.ID, o.ep.ID),
	) < 0
}

func compareTrue(a, b bool) int {
	switch {
	case a == b:
		return 0
	case a:
		return -1
	default:
		return 1
	}
}
