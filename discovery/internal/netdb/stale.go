package netdb

import (
	"bytes"

	"github.com/moby/moby/v2/daemon/libnetwork/networkdb"
)

/* Stale entries

NetworkDB forgets a deletion after half an hour, and at once if the owner leaves the network. A node that has slept
for longer still has the entry, and its next sync gives it back to all others. Only the owner knows better, but NetworkDB
ignores what others say in its name. The same holds for the record that a node is on a network.

So the DB reads each sync too, and reports what is stale. The owner deletes that again ([DB.Bury]).
Its digests differ until it has, so a sync soon reaches it.

A node can also ask an owner about entries that gossip has lost ([DB.Ask]). The question is a bulk sync, which every
version of NetworkDB answers with its entries, deleted ones included, even if it has left the network. */

// maxReports limits the reports that wait for their reader. The sender of a dropped one syncs or asks again.
const maxReports = 16

// An Entry is an entry of a table.
type Entry struct {
	Table, Network, Key string
	Value               []byte
}

// A Report has the parts of another node's sync that NetworkDB may ignore.
type Report struct {
	From     string
	Stale    []Entry  // in this node's name, but this node does not have them
	Networks []string // that the sender believes this node to be on, and that this node has forgotten
	Deleted  []Entry  // by the sender
}

// Reports returns the channel of the reports.
func (db *DB) Reports() <-chan Report { return db.reports }

func (db *DB) report(r Report) {
	if len(r.Stale)+len(r.Networks)+len(r.Deleted) == 0 {
		return
	}
	select {
	case db.reports <- r:
	default:
	}
}

// examineBulkSync reports the stale and the deleted entries of a bulk sync.
func (db *DB) examineBulkSync(bulk *networkdb.BulkSyncMessage) {
	var compound networkdb.CompoundMessage
	if !decodeMessage(bulk.Payload, networkdb.MessageTypeCompound, &compound) {
		return
	}
	r := Report{From: bulk.NodeName}
	for _, part := range compound.Messages {
		var ev networkdb.TableEvent
		if !decodeMessage(part.Payload, networkdb.MessageTypeTableEvent, &ev) {
			continue
		}
		e, deleted := Entry{ev.TableName, ev.NetworkID, ev.Key, ev.Value}, ev.Type == networkdb.TableEventTypeDelete
		switch {
		case deleted && ev.NodeName == bulk.NodeName:
			r.Deleted = append(r.Deleted, e)
		case !deleted && ev.NodeName == db.self:
			if value, _ := db.GetEntry(e.Table, e.Network, e.Key); !bytes.Equal(value, e.Value) {
				r.Stale = append(r.Stale, e)
			}
		}
	}
	db.report(r)
}

// examinePushPull reports the networks that this node has left so long ago that it has no record of it.
func (db *DB) examinePushPull(b []byte) {
	var state networkdb.NetworkPushPull
	if !decodeMessage(b, networkdb.MessageTypePushPull, &state) {
		return
	}
	r := Report{From: state.NodeName}
	db.RLock()
	for _, n := range state.Networks {
		if n.NodeName == db.self && !n.Leaving && db.lib.networks[n.NetworkID] == nil {
			r.Networks = append(r.Networks, n.NetworkID)
		}
	}
	db.RUnlock()
	db.report(r)
}

// Bury gossips the deletion of stale entries, with the given values. It skips those that this node has, or whose
// deletion it still remembers: syncs spread these anyway.
func (db *DB) Bury(entries []Entry) {
	for _, table := range db.cfg.Tables {
		forgotten := make(map[[2]string][]byte)
		for _, e := range entries {
			if e.Table == table && db.isJoined(e.Network) {
				forgotten[[2]string{e.Network, e.Key}] = e.Value
			}
		}
		if len(forgotten) == 0 {
			continue
		}
		_ = db.WalkTable(table, func(id, key string, _ []byte, _ bool) bool {
			delete(forgotten, [2]string{id, key})
			return false
		})
		for at, value := range forgotten {
			// Only an entry that exists can be deleted. The deletion replaces the creation in gossip's queue.
			if db.NetworkDB.CreateEntry(table, at[0], at[1], value) == nil {
				_ = db.DeleteEntry(table, at[0], at[1])
			}
		}
	}
}

func (db *DB) isJoined(id string) bool {
	db.mu.Lock()
	defer db.mu.Unlock()
	return db.networks[id] != nil
}

// LeaveAgain gossips that this node is not on a network, unless it is.
func (db *DB) LeaveAgain(id string) {
	if db.JoinNetwork(id) == nil {
		_ = db.LeaveNetwork(id) // it fails only for a network that was not joined
	}
}

// Ask shows a live node entries of a network that seem to be its own. Its answer becomes a report.
func (db *DB) Ask(node, id string, entries []Entry) {
	db.sendBulkSync(node, &networkdb.BulkSyncMessage{Unsolicited: true, Networks: []string{id}}, networkdb.TableEventTypeCreate, node, entries)
}

// Deny tells one live node that this one has deleted entries. It works on networks that this node has left.
func (db *DB) Deny(node string, entries []Entry) {
	db.sendBulkSync(node, new(networkdb.BulkSyncMessage), networkdb.TableEventTypeDelete, db.self, entries)
}

// sendBulkSync sends entries of an owner in the background. Their Lamport time is 0, so they replace nothing.
func (db *DB) sendBulkSync(node string, bulk *networkdb.BulkSyncMessage, kind networkdb.TableEvent_Type, owner string, entries []Entry) {
	to := db.liveNodesWith(func(n *nodeState) bool { return n.Name == node })
	if len(to) == 0 || len(entries) == 0 {
		return
	}
	var events [][]byte
	for _, e := range entries {
		events = append(events, encodeMessage(networkdb.MessageTypeTableEvent, &networkdb.TableEvent{
			Type: kind, NodeName: owner, NetworkID: e.Network, TableName: e.Table, Key: e.Key, Value: e.Value, ResidualReapTime: 1,
		}))
	}
	bulk.NodeName, bulk.Payload = db.self, encodeCompound(events)
	goLimited(db.syncSlots, func() {
		_ = db.lib.members.SendReliable(&to[0].Node, encodeMessage(networkdb.MessageTypeBulkSync, bulk)) // the asker repeats its question
	})
}
