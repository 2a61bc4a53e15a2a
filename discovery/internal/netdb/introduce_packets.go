package netdb

import (
	"math"
	"slices"

	"github.com/hashicorp/memberlist"
)

// An ownMessage is an entry of this node on a network, or without entry the news that it has joined.
type ownMessage struct {
	network string
	entry   []byte
}

// drain empties a queue, and returns each of its messages once.
func drain(q *memberlist.TransmitLimitedQueue) (msgs [][]byte) {
	for q.NumQueued() > 0 {
		for _, m := range q.GetBroadcasts(0, math.MaxInt32) {
			if !slices.ContainsFunc(msgs, func(other []byte) bool { return slices.Equal(m, other) }) {
				msgs = append(msgs, m)
			}
		}
	}
	return msgs
}

// introductionPackets packs messages for a node. Only nodes on a network get its entries. In each
// packet they follow the news that this node is on the network, without which they would be dropped.
func (db *DB) introductionPackets(node string, due []ownMessage) (packets [][]byte) {
	db.RLock()
	defer db.RUnlock()
	var parts [][]byte
	var joined []string // the networks that parts has announced
	for len(due) > 0 {
		m, next := due[0], parts
		if !slices.Contains(joined, m.network) && db.lib.networks[m.network] != nil {
			next = append(next, encodeNetworkEvent(db.self, m.network, db.lib.networks[m.network].network))
		}
		if m.entry != nil && slices.Contains(db.lib.networkNodes[m.network], node) {
			next = append(next, m.entry)
		}
		if len(parts) > 0 && len(introductionMark)+compoundSize(next) > db.cfg.NetworkDB.PacketBufferSize {
			packets, parts, joined = append(packets, markedCompound(parts)), nil, nil
			continue
		}
		parts, joined, due = next, append(joined, m.network), due[1:]
	}
	if len(parts) > 0 {
		packets = append(packets, markedCompound(parts))
	}
	return packets
}

func markedCompound(parts [][]byte) []byte {
	return append([]byte(introductionMark), encodeCompound(parts)...)
}

// An aliveMessage is memberlist's message that this node is alive, to be queued again.
type aliveMessage []byte

// Name implements [memberlist.NamedBroadcast]. No node has it, so only another copy replaces this one.
func (aliveMessage) Name() string { return " introduction" }

// Invalidates implements [memberlist.Broadcast].
func (aliveMessage) Invalidates(memberlist.Broadcast) bool { return false }

// Message implements [memberlist.Broadcast].
func (m aliveMessage) Message() []byte { return m }

// Finished implements [memberlist.Broadcast].
func (aliveMessage) Finished() {}
