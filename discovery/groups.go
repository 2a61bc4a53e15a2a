package discovery

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"

	"github.com/ovnd/ovnd/discovery/records"
	"github.com/ovnd/ovnd/internal/wakeup"
)

// maxGroups limits the multicast groups in a node's record, which has to fit a packet of gossip. A node with more
// lists none, and gets all.
const maxGroups = 128

// groups are the multicast groups of the nodes on one network. They travel in the record of appliedTable, so a
// network with multicast has no more entries than another one, and a join changes one entry. Discovery's lock guards it.
type groups struct {
	own    []netip.Addr
	others map[string][]netip.Addr // see directory.Snapshot.Groups; snapshots share it
}

// SetGroups announces the multicast groups that this node's endpoints have joined on a network. They are IPv4
// addresses in ascending order, and must not change afterwards. It ignores a network that was not joined.
func (d *Discovery) SetGroups(networkID string, joined []netip.Addr) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if n, ok := d.networks[networkID]; ok && !slices.Equal(n.groups.own, joined) {
		n.groups.own = joined
		wakeup.Signal(d.wake)
	}
}

// list adds this node's groups to its record.
func (g *groups) list(r *records.AppliedRecord) {
	if len(g.own) > maxGroups {
		return
	}
	r.ListsGroups = true
	for _, addr := range g.own {
		r.Groups = append(r.Groups, addr.AsSlice()...)
	}
}

// learn stores the groups in a node's record, which may be nil. It reports whether they have changed.
func (g *groups) learn(node string, r *records.AppliedRecord) (changed bool) {
	var joined []netip.Addr
	for b := range slices.Chunk(r.GetGroups(), 4) {
		joined = append(joined, netip.AddrFrom4([4]byte(b)))
	}
	was, listed := g.others[node]
	if listed == r.GetListsGroups() && (!listed || slices.Equal(was, joined)) {
		return false
	}
	next := make(map[string][]netip.Addr, len(g.others)+1)
	maps.Copy(next, g.others)
	delete(next, node)
	if r.GetListsGroups() {
		next[node] = joined
	}
	g.others = next
	return true
}

// checkGroups checks the groups of a record. A repeated one would make its node get each packet twice.
func checkGroups(b []byte) error {
	if len(b)%4 != 0 || len(b) > 4*maxGroups {
		return fmt.Errorf("the list of multicast groups has an invalid length of %d bytes", len(b))
	}
	for at := 4; at < len(b); at += 4 {
		if string(b[at-4:at]) >= string(b[at:at+4]) {
			return fmt.Errorf("multicast group %s is out of order", netip.AddrFrom4([4]byte(b[at:])))
		}
	}
	return nil
}
