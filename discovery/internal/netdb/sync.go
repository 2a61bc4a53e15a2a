package netdb

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"slices"
	"time"

	"github.com/hashicorp/memberlist"
	"github.com/moby/moby/v2/daemon/libnetwork/networkdb"

	"github.com/ovnd/ovnd/internal/backoff"
	"github.com/ovnd/ovnd/internal/wakeup"
)

/* Syncs, and the first sync of a network

Gossip carries only news. A node gets older state by a sync with one other node, which has two parts. memberlist's
push/pull exchanges the membership (syncMembership). NetworkDB's bulk sync exchanges the entries of some networks
(syncTables). The membership comes first, because a node cannot answer the bulk sync of a node that it does not know.

A node that joins a network needs all its entries. NetworkDB's own JoinNetwork syncs with every node on the network in
turn, which costs O(n²) bytes, and blocks for 10 s for each dead node. One live partner is enough, because digests find
what that partner has missed (repair.go). So a join takes these steps:

	JoinNetwork       hides the network's nodes while NetworkDB joins, so that NetworkDB syncs with none of them
	startFirstSyncs   starts firstSync in the background, as soon as the network has another node
	firstToAnswer     pings the candidates pingStagger apart, and takes the first that answers as the partner
	tryFirstSync      syncs with the partner, and marks the network as synced
	firstSync         starts another attempt after hedgeDelay, with exponential backoff, until one succeeds; earlier
	                  attempts continue

A network must not count as synced before an answer with its entries has been applied. Package discovery relies on
[DB.Synced] before it drops remembered endpoints. And once NetworkDB's flag inSync is set, NetworkDB gossips each entry
that is new to it, so the node would send the whole network's entries back to the swarm.

The end of syncTables does not prove that the answer has come. NetworkDB matches answers by node and not by network, and
a node often joins several networks at once. So noteBulkSync looks at the networks in each answer, and tryFirstSync
waits for its own.

Two locks appear here. db.Lock is NetworkDB's, and guards NetworkDB's maps in db.lib. db.mu guards this package's state,
and is taken first where this file needs both. */

const (
	// bulkSyncTimeout is how long NetworkDB waits for the answer to a bulk sync.
	bulkSyncTimeout = 30 * time.Second
	// pingStagger is the time between the pings of two candidates for a first sync, and so the
	// delay that a dead node causes. maxCandidates limits the pings of one attempt.
	pingStagger, maxCandidates = 50 * time.Millisecond, 16
	// hedgeDelay is the time after which a first sync is also tried with another node. It doubles
	// with each attempt, up to syncInterval.
	hedgeDelay = time.Second
)

// Join joins the nodes at addrs, which are hosts with ports, all at once. It returns when the first
// one has answered, and an error if none does. That takes up to 10 s.
func (db *DB) Join(addrs []string) error {
	results := make(chan error, len(addrs))
	for _, addr := range addrs {
		go func() { results <- db.join(addr) }()
	}
	var errs []error
	for range addrs {
		err := <-results
		if err == nil {
			return nil
		}
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}

// join exchanges the membership with the node at addr. Networks that were in sync before are then
// synced with it in the background, because the two nodes have been apart.
func (db *DB) join(addr string) error {
	synced, before := db.syncedNetworks(), db.knownNodes()
	if _, err := db.lib.members.Join([]string{addr}); err != nil {
		return err
	}
	db.mu.Lock()
	first := db.joinedVia == ""
	db.joinedVia = addr
	db.mu.Unlock()
	name := db.nameAt(addr)
	now := db.knownNodes()
	// After the first join, or one that has at least doubled the known nodes, many nodes may not know this one.
	// An introduction tells them directly, with fewer messages than gossip (introduce.go).
	grown := first || now >= 2*before
	if now >= minIntroduceNodes && grown {
		db.introduce(name)
	}
	ids := slices.DeleteFunc(db.commonNetworks(name), func(id string) bool { return !slices.Contains(synced, id) })
	if len(ids) > 0 {
		goLimited(db.syncSlots, func() { _ = db.syncTables(name, ids) })
	}
	return nil
}

// nameAt returns the name of the live or failed node at addr, "" if there is none.
func (db *DB) nameAt(addr string) string {
	for _, n := range db.liveNodes() {
		if n.Address() == addr {
			return n.Name
		}
	}
	for name, at := range db.failedNodes() {
		if at == addr {
			return name
		}
	}
	return ""
}

// JoinNetwork joins a network, and returns when entries can be created there. The first sync follows
// in the background, as soon as the network has another node; see [DB.Synced].
func (db *DB) JoinNetwork(id string) error {
	db.Lock()
	if n := db.lib.networks[id]; n != nil && !n.network.leaving {
		db.Unlock()
		return fmt.Errorf("network %s is already joined", id)
	}
	delete(db.lib.networkNodes, id) // NetworkDB would sync with each of these nodes
	db.Unlock()
	err := db.joinUnsynced(id)
	// Put the hidden nodes back, also after an error. NetworkDB still knows which networks each node has joined.
	peers := db.ClusterPeers()
	db.Lock()
	for _, p := range peers {
		if db.lib.failedNodes[p.Name] == nil {
			restoreNodeInNetworks(db.NetworkDB, p.Name)
		}
	}
	db.Unlock()
	if err != nil {
		return err
	}
	db.setInSync(id, false) // NetworkDB has set the flag after its sync with no node
	db.mu.Lock()
	db.networks[id] = &joinedNetwork{answer: make(chan struct{}), answers: make(map[string]int)}
	db.mu.Unlock()
	db.noteChange()
	return nil
}

// joinUnsynced calls NetworkDB's JoinNetwork. A node may have appeared on the network since the others were hidden, and
// NetworkDB then blocks in a sync with it. joinUnsynced does not wait for that sync: it returns once this node is among
// the network's peers.
func (db *DB) joinUnsynced(id string) error {
	done := make(chan error, 1)
	go func() { done <- db.NetworkDB.JoinNetwork(id) }()
	for {
		select {
		case err := <-done:
			return err
		case <-time.After(pingStagger):
			if slices.ContainsFunc(db.Peers(id), func(p networkdb.PeerInfo) bool { return p.Name == db.self }) {
				return nil
			}
		}
	}
}

// setInSync sets whether NetworkDB passes on the entries that it receives for a network.
func (db *DB) setInSync(id string, inSync bool) {
	db.Lock()
	defer db.Unlock()
	if n := db.lib.networks[id]; n != nil {
		n.inSync = inSync
	}
}

// LeaveNetwork is NetworkDB's, and gossips the leave at once.
func (db *DB) LeaveNetwork(id string) error {
	db.endIntroduction()
	db.mu.Lock()
	if n := db.networks[id]; n != nil && n.cancel != nil {
		n.cancel()
	}
	delete(db.networks, id)
	db.mu.Unlock()
	defer db.noteChange()
	return db.NetworkDB.LeaveNetwork(id)
}

// Synced reports whether this node has exchanged a network's entries with another node since it
// joined the network.
func (db *DB) Synced(id string) bool {
	db.mu.Lock()
	defer db.mu.Unlock()
	return db.networks[id] != nil && db.networks[id].synced
}

// syncedNetworks returns the IDs of the networks whose first sync has ended, in random order.
func (db *DB) syncedNetworks() (ids []string) {
	db.mu.Lock()
	defer db.mu.Unlock()
	for id, n := range db.networks {
		if n.synced {
			ids = append(ids, id)
		}
	}
	rand.Shuffle(len(ids), func(i, j int) { ids[i], ids[j] = ids[j], ids[i] })
	return ids
}

// commonNetworks returns the IDs of the synced networks that another node is on too.
func (db *DB) commonNetworks(node string) []string {
	return slices.DeleteFunc(findCommonNetworks(db.NetworkDB, node), func(id string) bool { return !db.Synced(id) })
}

// startFirstSyncs starts the first sync of each network that needs one and has another node.
func (db *DB) startFirstSyncs() {
	db.mu.Lock()
	defer db.mu.Unlock()
	for id, n := range db.networks {
		running := n.cancel != nil
		if n.synced || running || len(db.Peers(id)) < 2 {
			continue
		}
		ctx, cancel := context.WithCancel(db.ctx)
		n.cancel = cancel
		go db.firstSync(ctx, id, n)
	}
}

// firstSync starts attempts to sync a network until ctx ends, or this node is alone on the network. A successful
// attempt cancels ctx, and so does LeaveNetwork.
func (db *DB) firstSync(ctx context.Context, id string, n *joinedNetwork) {
	tried := make(map[string]bool)
	for delay := backoff.New(hedgeDelay, syncInterval); ; {
		partner, ok := db.firstToAnswer(ctx, db.candidates(id, tried))
		if !ok {
			break
		}
		db.mu.Lock()
		knowsUs := len(tried) == 0 && partner.Address() == db.joinedVia
		db.mu.Unlock()
		tried[partner.Name] = true
		go db.tryFirstSync(id, n, partner, knowsUs)
		if !delay.Wait(ctx) {
			break
		}
	}
	db.mu.Lock()
	defer db.mu.Unlock()
	n.cancel()
	n.cancel = nil // startFirstSyncs may start again if no attempt has succeeded
}

// tryFirstSync is one attempt of firstSync. knowsUs skips the push/pull, for a partner with which Join has already
// exchanged the membership.
func (db *DB) tryFirstSync(id string, n *joinedNetwork, partner memberlist.Node, knowsUs bool) {
	begin := time.Now()
	if !knowsUs && db.syncMembership(partner) != nil {
		return
	}
	if db.syncTables(partner.Name, []string{id}) != nil {
		return
	}
	// syncTables may have returned because of the partner's answer about another network.
	select {
	case <-n.answer:
	case <-time.After(bulkSyncTimeout):
		return
	}
	db.cfg.Log.Debug("gossip synced", "network", id, "node", partner.Name, "took", time.Since(begin))
	db.mu.Lock()
	defer db.mu.Unlock()
	if db.networks[id] != n {
		return // the network was left, and perhaps joined again
	}
	n.synced = true
	if n.cancel != nil {
		n.cancel()
	}
	db.setInSync(id, true)
	db.noteChange()
}

// noteBulkSync wakes the first syncs of the networks that a bulk sync answers. Call it after NetworkDB has applied the
// message.
func (db *DB) noteBulkSync(bulk *networkdb.BulkSyncMessage) {
	if bulk.Unsolicited {
		return
	}
	db.mu.Lock()
	defer db.mu.Unlock()
	for _, id := range bulk.Networks {
		if n := db.networks[id]; n != nil && !wakeup.Closed(n.answer) {
			close(n.answer)
		}
	}
}

// candidates returns the nodes for a network's first sync, the best first. Nodes that are not idle
// have the tasks that this node will talk to: they should hear of it first.
func (db *DB) candidates(id string, tried map[string]bool) []nodeState {
	rank := func(n *nodeState) int {
		switch {
		case tried[n.Name] || n.State == memberlist.StateSuspect:
			return 2
		case n.isIdle():
			return 1
		}
		return 0
	}
	nodes := db.liveNodesOn(id)
	slices.SortStableFunc(nodes, func(a, b nodeState) int { return rank(&a) - rank(&b) })
	return nodes[:min(len(nodes), maxCandidates)]
}

// firstToAnswer pings nodes in order, without waiting for silent ones, and returns the first that
// answers. If none does, UDP may be blocked, and it returns the first one. ok is false if there are
// no nodes or ctx has ended.
func (db *DB) firstToAnswer(ctx context.Context, nodes []nodeState) (n memberlist.Node, ok bool) {
	if len(nodes) == 0 {
		return n, false
	}
	if len(nodes) == 1 {
		return nodes[0].Node, true
	}
	answered := make(chan memberlist.Node, len(nodes))
	for i, n := range nodes {
		go func() {
			if db.ping(&n) {
				answered <- n.Node
			}
		}()
		wait := pingStagger
		if i == len(nodes)-1 {
			wait = db.lib.config.ProbeTimeout
		}
		select {
		case n := <-answered:
			return n, true
		case <-time.After(wait):
		case <-ctx.Done():
			return n.Node, false
		}
	}
	return nodes[0].Node, true
}

// ping reports whether a node answers in time. Unlike a probe, it never makes the node a suspect.
func (db *DB) ping(n *nodeState) bool {
	_, err := db.lib.members.Ping(n.Name, &net.UDPAddr{IP: n.Addr, Port: int(n.Port)})
	return err == nil
}

// SyncWith syncs the membership and the given networks with a live node, in the background. It does
// nothing if too many syncs are in progress.
func (db *DB) SyncWith(node string, ids ...string) {
	for _, n := range db.liveNodesWith(func(n *nodeState) bool { return n.Name == node }) {
		goLimited(db.syncSlots, func() { _ = db.sync(n.Node, ids) })
	}
}

// syncAll syncs the membership with a node, and then all networks that both turn out to be on.
func (db *DB) syncAll(with memberlist.Node) {
	if db.syncMembership(with) != nil {
		return
	}
	if ids := db.commonNetworks(with.Name); len(ids) > 0 {
		_ = db.syncTables(with.Name, ids)
	}
}

// Greet syncs the membership with up to limit legacy nodes, one after the other.
func (db *DB) Greet(ctx context.Context, limit int) {
	legacy := db.liveNodesWith((*nodeState).isLegacy)
	for _, n := range legacy[:min(len(legacy), limit)] {
		if ctx.Err() == nil {
			_ = db.syncMembership(n.Node)
		}
	}
}

// sync syncs the membership with a node, and then the given networks. A node cannot answer a bulk
// sync of a node that it does not know.
func (db *DB) sync(with memberlist.Node, ids []string) error {
	if err := db.syncMembership(with); err != nil || len(ids) == 0 {
		return err
	}
	return db.syncTables(with.Name, ids)
}

// syncMembership runs memberlist's push/pull.
func (db *DB) syncMembership(with memberlist.Node) error {
	if err := pushPullNode(db.lib.members, with.FullAddress(), false); err != nil {
		db.cfg.Log.Debug("gossip: push/pull failed", "node", with.Name, "error", err)
		return err
	}
	db.mu.Lock()
	defer db.mu.Unlock()
	db.agreed = time.Now()
	return nil
}

// syncTables runs NetworkDB's bulk sync, and waits for the answer.
func (db *DB) syncTables(node string, ids []string) error {
	begin := time.Now()
	err := bulkSyncNode(db.NetworkDB, ids, node, true)
	if err == nil && time.Since(begin) >= bulkSyncTimeout {
		err = errors.New("no answer") // NetworkDB only logs that
	}
	if err != nil {
		db.cfg.Log.Debug("gossip: bulk sync failed", "node", node, "error", err)
		return err
	}
	db.mu.Lock()
	defer db.mu.Unlock()
	for _, id := range ids {
		if n := db.networks[id]; n != nil {
			n.agreed, n.answers[node] = time.Now(), confirmed
		}
	}
	return nil
}
