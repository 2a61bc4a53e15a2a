package netdb

import "slices"

const (
	// gossipFanout is the number of nodes to which NetworkDB sends a round.
	gossipFanout = 3
	// maxDirectNodes and maxDirectPackets limit what sendToBusyNodes sends.
	maxDirectNodes, maxDirectPackets = 8, 2
	// The bytes that NetworkDB allows for a compound message, and for each message in it.
	compoundHeaderOverhead, compoundOverhead = 5, 4
)

// takeNews returns the networks on which this node has changed entries since the last call.
func (db *DB) takeNews() (ids []string) {
	db.mu.Lock()
	defer db.mu.Unlock()
	for id, n := range db.networks {
		if n.news {
			ids = append(ids, id)
		}
		n.news = false
	}
	return ids
}

// sendToBusyNodes sends one round of this node's own entries to the nodes on a network that are not
// idle, if these are few. They have the tasks, which drop the packets of an endpoint that they do not
// know. Among many idle nodes, rounds to random nodes need up to a second to find them.
func (db *DB) sendToBusyNodes(id string) {
	nodes := db.liveNodesOn(id)
	if len(nodes) <= gossipFanout {
		return
	}
	nodes = slices.DeleteFunc(nodes, func(n nodeState) bool { return n.isIdle() })
	if len(nodes) == 0 || len(nodes) > maxDirectNodes {
		return
	}
	for _, packet := range db.ownPackets(id) {
		for i := range nodes {
			_ = db.lib.members.SendBestEffort(&nodes[i].Node, packet) // the rounds follow
		}
	}
}

// compoundSize returns the bytes that NetworkDB allows for a compound message of msgs.
func compoundSize(msgs [][]byte) int {
	size := compoundHeaderOverhead
	for _, m := range msgs {
		size += len(m) + compoundOverhead
	}
	return size
}

// ownPackets returns packets with this node's newest entries on a network. Each begins with the news
// that this node is on the network, without which the entries would be dropped.
func (db *DB) ownPackets(id string) (packets [][]byte) {
	db.RLock()
	defer db.RUnlock()
	n := db.lib.networks[id]
	if n == nil || n.network.leaving {
		return nil
	}
	for left := n.tableBroadcasts.NumQueued(); left > 0 && len(packets) < maxDirectPackets; {
		msgs := appendNetworkEventMsg(nil, db.self, id, n.network)
		entries := n.tableBroadcasts.GetBroadcasts(compoundOverhead, db.cfg.NetworkDB.PacketBufferSize-compoundSize(msgs))
		if len(entries) == 0 {
			break
		}
		packets = append(packets, makeCompoundMessage(append(msgs, entries...)))
		left -= len(entries)
	}
	return packets
}
