package discovery

import (
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"iter"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/ovnd/ovnd/discovery/records"
	"github.com/ovnd/ovnd/internal/model/directory"
)

// appliedTable is the NetworkDB table of records.AppliedRecord. Each ovnd node has one
// entry on each network, under its gossip name.
const appliedTable = "ovnd_applied_table"

const (
	// maxDraining limits the endpoints in a record of another node. So many fit into a
	// gossip packet of 1,400 bytes.
	maxDraining = 128
	// maxListed limits the endpoints in this node's record. A network's gossip is one
	// packet in 200 ms, and the records of the draining endpoints need room in it too. If
	// more endpoints drain, they take turns in the record. AppliedRecord.Cached has a bit for each.
	maxListed = 64
	// turnDuration is the time of one turn: two rounds of gossip.
	turnDuration = 400 * time.Millisecond
	// maxMarks limits the snapshot versions that this node has published but not
	// applied yet.
	maxMarks = 32
	// maxNodes limits the nodes of one network whose records are kept.
	maxNodes = 1 << 14
)

// acks are the acknowledgements for draining endpoints on one network. Discovery's lock
// guards it.
type acks struct {
	marks   []mark   // published and not applied yet, oldest first
	applied []uint64 // draining endpoints that this node has applied, sorted
	version uint64   // that this node has applied; 0: none yet

	listed    []uint64             // the part of applied that is in this node's record, sorted
	lastTurn  map[uint64]time.Time // when each of applied was last listed
	turnBegan time.Time

	others   map[string][]uint64  // the records of other nodes, by gossip name
	drains   map[*drain]struct{}  // calls of Drain in progress
	progress map[string]time.Time // when each of others last acknowledged one of drains

	queueEmpty time.Time // when gossip will have sent all records of this node, by estimate
}

// A mark is the set of other nodes' draining endpoints in one snapshot.
type mark struct {
	version  uint64
	draining []uint64
}

// drainID returns the number that identifies an endpoint in records.AppliedRecord.
func drainID(endpointID string) uint64 {
	sum := sha256.Sum256([]byte(endpointID))
	return binary.BigEndian.Uint64(sum[:8])
}

// note records the version of a snapshot that was just published, and its draining
// endpoints.
func (a *acks) note(version uint64, disabled iter.Seq[*directory.Endpoint], self string) {
	var draining []uint64
	for ep := range disabled {
		if ep.NodeID != self {
			draining = append(draining, drainID(ep.ID))
		}
	}
	slices.Sort(draining)
	last := a.applied
	if len(a.marks) > 0 {
		last = a.marks[len(a.marks)-1].draining
	}
	if slices.Equal(last, draining) {
		return
	}
	if len(a.marks) == maxMarks {
		a.marks = slices.Delete(a.marks, 0, 1)
	}
	a.marks = append(a.marks, mark{version: version, draining: draining})
}

// apply records that this node uses version. It reports whether that changes the
// draining endpoints.
func (a *acks) apply(version uint64) (changed bool) {
	a.version = max(a.version, version)
	for len(a.marks) > 0 && a.marks[0].version <= version {
		a.applied, changed = a.marks[0].draining, true
		a.marks = slices.Delete(a.marks, 0, 1)
	}
	return changed
}

// list selects the endpoints for this node's record, and reports whether they have changed.
// If not all fit, those that have waited longest get the next turn.
func (a *acks) list(now time.Time) (changed bool) {
	next := a.applied
	if len(next) > maxListed {
		if now.Sub(a.turnBegan) < turnDuration {
			return false
		}
		next = slices.Clone(next)
		slices.SortFunc(next, func(x, y uint64) int { return cmp.Or(a.lastTurn[x].Compare(a.lastTurn[y]), cmp.Compare(x, y)) })
		next = next[:maxListed]
		slices.Sort(next)
	}
	if slices.Equal(next, a.listed) {
		return false
	}
	turns := make(map[uint64]time.Time, len(a.applied))
	for _, id := range a.applied {
		turns[id] = a.lastTurn[id]
	}
	for _, id := range next {
		turns[id] = now
	}
	a.listed, a.lastTurn, a.turnBegan = next, turns, now
	return true
}

// learnApplied stores the record of a node; value is nil if it was deleted. It reports whether the
// snapshot has changed.
func (n *network) learnApplied(node string, value []byte) (changed bool, err error) {
	var r *records.AppliedRecord
	switch _, known := n.acks.others[node]; {
	case value == nil:
	case !known && len(n.acks.others) >= maxNodes:
		err = fmt.Errorf("applied record: more than %d nodes", maxNodes)
	default:
		r, err = parseApplied(value)
	}
	n.acks.learn(node, r)
	return n.opts.Multicast && node != n.self.name && n.groups.learn(node, r), err
}

// learn stores the record of a node, or deletes it if r is nil.
func (a *acks) learn(node string, r *records.AppliedRecord) {
	if r == nil {
		delete(a.others, node)
		delete(a.progress, node)
		return
	}
	if a.others == nil {
		a.others, a.progress = make(map[string][]uint64), make(map[string]time.Time)
	}
	a.others[node] = r.Draining
	for w := range a.drains {
		if w.note(node, r.Draining) {
			a.progress[node] = time.Now()
			w.cached = w.cached || r.Cached>>slices.Index(r.Draining, w.id)&1 != 0
		}
	}
}

// parseApplied reads and checks an entry of appliedTable.
func parseApplied(b []byte) (*records.AppliedRecord, error) {
	var r records.AppliedRecord
	if len(b) > maxRecord {
		return nil, fmt.Errorf("applied record is too large: %d bytes", len(b))
	}
	if err := proto.Unmarshal(b, &r); err != nil {
		return nil, fmt.Errorf("applied record: %w", err)
	}
	if !r.Present || len(r.Draining) > maxDraining {
		return nil, fmt.Errorf("applied record is invalid: %d draining endpoints, present=%t", len(r.Draining), r.Present)
	}
	if err := checkGroups(r.Groups); err != nil {
		return nil, fmt.Errorf("applied record: %w", err)
	}
	return &r, nil
}

// marshalApplied encodes this node's entry.
func (n *network) marshalApplied() ([]byte, error) {
	r := &records.AppliedRecord{Draining: n.acks.listed, Cached: n.cachedBits(), Present: true}
	if n.opts.Multicast {
		n.groups.list(r)
	}
	return proto.Marshal(r)
}

// cachedBits returns AppliedRecord.Cached for this node's record.
func (n *network) cachedBits() (bits uint64) {
	if len(n.acks.listed) == 0 {
		return 0
	}
	for ep := range n.builder.Disabled() {
		if !n.answers.IsCached(ep.ID) {
			continue
		}
		if i, isListed := slices.BinarySearch(n.acks.listed, drainID(ep.ID)); isListed {
			bits |= 1 << i
		}
	}
	return bits
}
