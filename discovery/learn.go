package discovery

import (
	"bytes"
	"fmt"
	"net/netip"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/model/directory"
)

// maxEndpoints limits the endpoints of one network that are learned from other nodes:
// four times the size of a /16.
const maxEndpoints = 1 << 18

// A remote is another node's endpoint, as received by gossip. Any record may be
// missing, because they arrive separately.
type remote struct {
	location *locationRecord // the present entry in gossip
	naming   *nameRecord
	joined   *nameRecord // from the parts of a long record
	parts    *partSet
	starting *nameRecord     // the names of a pending endpoint
	inForce  *locationRecord // on an encrypted network, the claim in force
}

// names returns the names of the endpoint, or nil if there are none, and whether it is
// pending. The parts of a record arrive before the record itself, so they take
// precedence.
func (r *remote) names() (names *nameRecord, pending bool) {
	switch {
	case r.joined != nil:
		return r.joined, false
	case r.naming != nil:
		return r.naming, false
	}
	return r.starting, r.starting != nil
}

// learn stores an entry of a table; value is nil if it was deleted. It reports whether
// the network has changed. After an error the entry counts as deleted, because its
// owner has replaced the earlier value.
func (n *network) learn(table, id string, value []byte) (changed bool, err error) {
	if err := checkID(id); err != nil {
		return false, err
	}
	switch table {
	case appliedTable:
		return n.learnApplied(id, value)
	case identityTable:
		changed, err = n.learnIdentity(id, value)
		// The endpoints of a plain network do not depend on identities, so these wait for
		// the next snapshot or tick; see [network.needsSnapshot].
		return changed && n.opts.Encrypted, err
	case partTable:
		return n.learnPart(id, value)
	}
	r, known := n.remote[id]
	if !known && len(n.remote) >= maxEndpoints {
		return false, fmt.Errorf("network %s: more than %d endpoints", n.cfg.Name, maxEndpoints)
	}

	switch table {
	case peerTable:
		if value != nil && r.location != nil && bytes.Equal(value, r.location.raw) {
			changed, r.location.cached = r.location.cached, false
			n.noteChange(id)
			return changed, nil
		}
		n.examineBeforeReplace(id, &r)
		changed = r.location != nil
		r.location, err = n.parseLocation(id, value)
		if r.location != nil {
			changed = true
		}
	case endpointTable:
		if value != nil && r.naming != nil && bytes.Equal(value, r.naming.raw) {
			changed, r.naming.cached = r.naming.cached, false
			return changed, nil
		}
		changed, err = replaceNames(&r.naming, value)
		if _, delayed := n.delayedDeletes[id]; delayed && r.naming != nil {
			r.starting = nil // see keepEarlyNames
		}
	case startingTable:
		changed, err = replaceNames(&r.starting, value)
	default:
		return false, nil // a table that is not ovnd's
	}
	n.keep(id, r)
	return changed, err
}

// replaceNames parses a record, which may be nil, into p. It reports whether p has
// changed.
func replaceNames(p **nameRecord, value []byte) (changed bool, err error) {
	if *p != nil && value != nil && bytes.Equal(value, (*p).raw) {
		return false, nil
	}
	changed = *p != nil
	*p = nil
	if value != nil {
		*p, err = parseNameRecord(value)
	}
	return changed || *p != nil, err
}

// keep stores r, or removes it if no record is left.
func (n *network) keep(id string, r remote) {
	n.noteChange(id)
	if r == (remote{}) {
		delete(n.remote, id)
		return
	}
	n.remote[id] = r
}

// parseLocation parses and checks the peer record of an endpoint. It returns nil for a
// record with this node's own VTEP: the local endpoints are already known, so such
// a record is from before a restart, or an old one that another node repeats.
func (n *network) parseLocation(id string, value []byte) (*locationRecord, error) {
	if value == nil {
		return nil, nil
	}
	r, err := unmarshalPeer(value)
	if err != nil {
		return nil, err
	}
	p, err := parseLocationRecord(r, value)
	if err != nil {
		return nil, err
	}
	if n.opts.Encrypted {
		if p.claim, err = parseClaim(n.cfg.ID, id, r); err != nil {
			return nil, err
		}
		n.noteReplay(id, p)
	}
	switch {
	case p.vtep == n.self.vtep:
		return nil, nil
	case n.bits(p.addr) < 0:
		return nil, fmt.Errorf("peer record: %s lies in no subnet of network %s", p.addr, n.cfg.Name)
	case p.vtep.Is4() != n.self.vtep.Is4() && !encap.IsNodeAddr(p.vtep) && !encap.IsNodeAddr(n.self.vtep):
		return nil, fmt.Errorf("peer record: VTEP %s is of another address family than this node's, %s", p.vtep, n.self.vtep)
	case p.vtep.IsLoopback() && !n.self.vtep.IsLoopback():
		return nil, fmt.Errorf("peer record: VTEP %s is a loopback address, which would lead to this machine", p.vtep)
	}
	return p, nil
}

// remember loads the records of an endpoint from the last run. They are valid until
// gossip delivers newer ones.
func (n *network) remember(id string, rawLocation, rawNaming []byte) {
	if checkID(id) != nil || len(n.remote) >= maxEndpoints {
		return
	}
	r := n.remote[id]
	if p, err := n.parseLocation(id, rawLocation); err == nil && p != nil && r.location == nil {
		p.cached = true
		r.location = p
	}
	if rawNaming != nil && r.naming == nil {
		if nm, err := parseNameRecord(rawNaming); err == nil {
			nm.cached = true
			r.naming = nm
		}
	}
	n.keep(id, r)
}

// forgetUnconfirmed removes the records of the last run that gossip has not confirmed.
// It reports whether there were any.
func (n *network) forgetUnconfirmed() (changed bool) {
	n.remembers = false
	for id, r := range n.remote {
		if p := n.locationInForce(r); p != nil && p.cached && n.members[p.vtep] == "" {
			n.noteLost(id, p) // its node is not there to confirm it, so the task may still run
		}
		stale := r
		if r.location != nil && r.location.cached {
			r.location = nil
		}
		if r.naming != nil && r.naming.cached {
			r.naming = nil
		}
		if r.inForce != nil && r.inForce.cached {
			r.inForce = nil
		}
		if r != stale {
			n.keep(id, r)
			changed = true
		}
	}
	for name, i := range n.identities {
		if i.cached {
			delete(n.identities, name)
			changed, n.work.changed = true, true
		}
	}
	return changed
}

// unconfirmed returns the number of endpoints that are known only from the last run.
func (n *network) unconfirmed() (count int) {
	for _, r := range n.remote {
		if p := n.locationInForce(r); p != nil && p.cached {
			count++
		}
	}
	return count
}

// isLearned reports whether all other nodes on the network have announced their
// endpoints there.
func (n *network) isLearned() bool {
	for vtep, name := range n.members {
		if name != n.self.name && !n.hasTold(vtep, name) {
			return false
		}
	}
	return true
}

// hasTold reports whether a node has announced its endpoints on the network. In an
// exchange, an ovnd node's records about itself come last. Docker's nodes have no such
// records, but each has an endpoint on a plain network.
func (n *network) hasTold(vtep netip.Addr, name string) bool {
	if directory.IsDocker(name) {
		return n.opts.Encrypted || n.builder.VTEPs()[vtep] > 0
	}
	_, speaks := n.acks.others[name]
	identified := !n.opts.Encrypted || n.identities[name] != nil
	return speaks && identified
}
