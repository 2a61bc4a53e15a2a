package netdb

import "slices"

const (
	// gossipFanout is the number of nodes to which NetworkDB sends a round.
	gossipFanout = 3
	// roundEntries is the number of usual entries that fit into the one packet of a round.
	roundEntries = 3
	// maxDirectNodes and maxDirectPackets limit what sendDirectly sends.
	maxDirectNodes, maxDirectPackets = 8, 8
	// The bytes that NetworkDB allows for a compound message, and for each message in it.
	compoundHeaderOverhead, compoundOverhead = 5, 4
)

// takeNews returns how many entries this node has changed since the last call, by network.
func (db *DB) takeNews() map[string]int {
	news := make(map[string]int)
	db.mu.Lock()
	defer db.mu.Unlock()
	for id, n := range db.networks {
		if n.news > 0 {
			news[id], n.news = n.news, 0
		}
	}
	return news
}

// sendDirectly sends this node's newest entries to the nodes on a network that are not
// idle, if these are few. They have the tasks, which drop the packets of an endpoint that they do not
// know. Among many idle nodes, rounds to random nodes need up to a second to find them.
//
// On a small network each round reaches all nodes. There it only sends a burst, as of a scale-down, which would need
// several rounds.
func (db *DB) sendDirectly(id string, news int) {
	nodes := db.liveNodesOn(id)
	if len(nodes) > gossipFanout {
		nodes = slices.DeleteFunc(nodes, func(n nodeState) bool { return n.isIdle() })
	} else if news <= roundEntries {
		return
	}
	if len(nodes) == 0 || len(nodes) > maxDirectNodes {
		return
	}
	for _, packet := range db.ownPackets(id, news) {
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

// ownPackets returns packets with at least count of this node's newest entries on a network, if they fit. Each begins
// with the news that this node is on the network, without which the entries would be dropped.
func (db *DB) ownPackets(id string, count int) (packets [][]byte) {
	db.RLock()
	defer db.RUnlock()
	n := db.lib.networks[id]
	if n == nil || n.network.leaving {
		return nil
	}
	for left := min(count, n.tableBroadcasts.NumQueued()); left > 0 && len(packets) < maxDirectPackets; {
		joined := [][]byte{encodeNetworkEvent(db.self, id, n.network)}
		entries := n.tableBroadcasts.GetBroadcasts(compoundOverhead, db.cfg.NetworkDB.PacketBufferSize-compoundSize(joined))
		if len(entries) == 0 {
			break
		}
		packets = append(packets, encodeCompound(slices.Concat(joined, entries)))
		left -= len(entries)
	}
	return packets
}
