package netdb

import "github.com/hashicorp/memberlist"

/* Confirmation of this node's entries

Each answer to a probe has digests, and a node probes another one at least every five seconds. So it soon notices what
it has missed on a network that all nodes are on. But two idle nodes that share a smaller network may not probe each
other for minutes, and a node cannot tell that it has missed a message.

So on such a network the owner of entries probes each other node, until their digests have been compared. It does so
once after each change of its entries, and once for each node that joins or returns. Without changes that costs nothing. */

const (
	// confirmed is the count of a node that needs no further probe. A node also reaches it by so many answers without
	// a digest, because its gossip never pauses. Then verifyAll takes over.
	confirmed = 5
	// maxConfirmations limits the probes of one tick.
	maxConfirmations = 8
)

// confirmEntries probes some of the nodes that may lack this node's entries.
func (db *DB) confirmEntries() {
	if db.currentDigests() == nil {
		return
	}
	all, due := len(db.ClusterPeers()), make(map[string]bool)
	for _, id := range db.syncedNetworks() {
		peers := db.Peers(id)
		db.mu.Lock()
		for _, p := range peers {
			if n := db.networks[id]; n != nil && len(peers) < all && n.answers[p.Name] < confirmed && p.Name != db.self {
				due[p.Name] = true
			}
		}
		db.mu.Unlock()
	}
	nodes := db.liveNodesWith(func(n *nodeState) bool { return due[n.Name] && n.State == memberlist.StateAlive && !n.isLegacy() })
	for _, n := range nodes[:min(len(nodes), maxConfirmations)] {
		go db.probe(&n)
	}
}

// countAnswer counts a node's answer to a probe on each network.
func (db *DB) countAnswer(node string) {
	db.mu.Lock()
	defer db.mu.Unlock()
	for _, n := range db.networks {
		n.answers[node] = min(n.answers[node]+1, confirmed)
	}
}

// forgetAnswers makes a node that has left need a confirmation when it returns.
func (db *DB) forgetAnswers(node string) {
	db.mu.Lock()
	defer db.mu.Unlock()
	for _, n := range db.networks {
		delete(n.answers, node)
	}
}
