package discovery

import (
	"bytes"
	"slices"

	"github.com/ovnd/ovnd/crypto"
	"github.com/ovnd/ovnd/internal/model/directory"
)

// An entry has the records that this node publishes under one key, for a local
// endpoint, the node itself, a removed node or a service. A nil record is not
// published.
type entry struct {
	location []byte // where an endpoint is
	naming   []byte // its names; nil for load balancers and pending endpoints
	starting []byte // the names of a pending endpoint
	part     []byte // a part of the names, under a key of its own

	applied, identity, revocation, service []byte

	parts [][]byte // all parts of the names, if they are too long for gossip

	// On an encrypted network: released replaces the location record before that is
	// deleted. claim is the claim in the location record without its sequence number,
	// and key the key that signed it.
	released []byte
	claim    crypto.EndpointClaim
	key      [32]byte
}

// A tableEntry is the record that an entry has in one table, nil if it has none.
type tableEntry struct {
	table string
	value []byte
}

// tables returns the records of an entry by table. The location comes first, because
// names are useless without it.
func (e entry) tables() [8]tableEntry {
	return [...]tableEntry{
		{peerTable, e.location},
		{endpointTable, e.naming},
		{partTable, e.part},
		{startingTable, e.starting},
		{appliedTable, e.applied},
		{identityTable, e.identity},
		{revocationTable, e.revocation},
		{serviceTable, e.service},
	}
}

// tableNames returns the names of all tables.
func tableNames() (names []string) {
	for _, t := range (entry{}).tables() {
		names = append(names, t.table)
	}
	return names
}

// publish replaces this node's entries on a network by want. ok is false if any of the
// changes failed.
func (g *gossip) publish(id string, m *membership, want map[string]entry) (ok bool) {
	ok = true
	sync := false
	for ep, old := range m.entries {
		if _, ok := want[ep]; !ok {
			g.replace(id, ep, old, entry{})
			delete(m.entries, ep)
		}
	}
	for ep, e := range want {
		sync = sync || needsSync(e.naming) && !bytes.Equal(e.naming, m.entries[ep].naming)
		if g.replace(id, ep, m.entries[ep], e) {
			m.entries[ep] = e
		} else {
			ok = false
		}
	}
	if sync {
		// Only a few syncs run at once. The other nodes notice by their digests that they lack the record.
		for _, node := range m.nodes {
			g.db.SyncWith(node, id)
		}
	}
	return ok
}

// replace replaces the records of old by those of e. ok is false if any of the changes
// failed.
func (g *gossip) replace(id, ep string, old, e entry) (ok bool) {
	ok = true
	was := old.tables()
	if e.location == nil && old.released != nil {
		ok = g.set(peerTable, id, ep, old.location, old.released)
	}
	for i, now := range e.tables() {
		if now.value == nil && needsSync(was[i].value) {
			// A tombstone has the last value. It has to fit into gossip, and is part of each sync for half an hour.
			short := withoutPorts(was[i].value)
			ok = g.set(now.table, id, ep, was[i].value, short) && ok
			was[i].value = short
		}
		ok = g.set(now.table, id, ep, was[i].value, now.value) && ok
	}
	return ok
}

// set changes the value of one record; nil means no record. It reports whether that
// succeeded.
func (g *gossip) set(table, id, ep string, old, value []byte) bool {
	var err error
	switch {
	case bytes.Equal(old, value):
		return true
	case value == nil:
		_ = g.db.DeleteEntry(table, id, ep) // fails only if another node has deleted it already
	default:
		// The entry may exist although this run has not created it: other nodes may not
		// have noticed yet that this one was restarted.
		if err = g.db.CreateEntry(table, id, ep, value); err != nil {
			err = g.update(table, id, ep, value)
		}
	}
	if err != nil {
		g.log.Warn("cannot gossip an endpoint", "network", id, "endpoint", ep, "table", table, "error", err)
		return false
	}
	// A deletion carries the old value. This node's own record replaces itself in the queue.
	// A record above maxRecord travels by syncs, so its whole length would make drains wait for nothing.
	if m := g.networks[id]; m != nil && table != appliedTable {
		m.queued += min(max(len(old), len(value)), maxRecord) + recordOverhead
	}
	return true
}

func (g *gossip) repeatAll(id string, m *membership) {
	for ep, e := range m.entries {
		for _, r := range e.tables() {
			g.repeat(r.table, id, ep, r.value)
		}
	}
}

func (g *gossip) repeat(table, id, ep string, value []byte) {
	if value == nil {
		return
	}
	if err := g.update(table, id, ep, value); err != nil {
		g.log.Debug("cannot gossip an endpoint again", "network", id, "endpoint", ep, "table", table, "error", err)
	}
}

// update sets the value of an existing entry, even to the same value, so that all nodes
// receive it. Some entries have to be deleted and created again. Normally the new entry
// replaces the deletion in the gossip queue. Only if a round of gossip comes between
// the two do the other nodes lack the endpoint until the next round.
func (g *gossip) update(table, id, ep string, value []byte) error {
	if g.needsNewEntry(table, id, value) {
		_ = g.db.DeleteEntry(table, id, ep) // fails if there is no entry
		return g.db.CreateEntry(table, id, ep, value)
	}
	return g.db.UpdateEntry(table, id, ep, value)
}

// needsNewEntry reports whether a network has nodes that misunderstand an update of the
// entry. Docker's nodes before version 29 treat an updated peer record as deleted, and
// of an updated endpoint record they notice only that the endpoint drains. Signed
// records are on encrypted networks, which Docker's nodes cannot reach anyway.
func (g *gossip) needsNewEntry(table, id string, value []byte) bool {
	if !slices.ContainsFunc(g.networks[id].nodes, directory.IsDocker) {
		return false
	}
	switch table {
	case peerTable:
		r, err := unmarshalPeer(value)
		return err == nil && r.Signature == nil
	case endpointTable:
		n, err := parseNameRecord(value)
		return err == nil && !n.ep.Disabled
	}
	return false
}
