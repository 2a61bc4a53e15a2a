package netdb

import (
	"bytes"
	"time"

	"github.com/hashicorp/memberlist"
	"github.com/moby/moby/v2/daemon/libnetwork/networkdb"
)

const (
	// introductionMark precedes the compound messages of an introduction. It is field 15 of
	// GossipMessage with the value 1, which NetworkDB skips: other nodes pass the messages on as usual.
	introductionMark = "\x78\x01"
	// minQuietNodes is the size of the smallest swarm that does not pass on a new node's alive message.
	// It is above minIntroduceNodes because nodes that join together count differently.
	minQuietNodes = 16
	// passTime is what a pass of an introduction may take.
	passTime = 2 * time.Second
)

// dropAliveLocked keeps memberlist from passing on the alive message that it has just queued for a node, if
// that node is new and introduces itself. Memberlist holds its node lock, so it queues nothing else.
func (db *DB) dropAliveLocked(n *memberlist.Node) {
	flags, _ := (&nodeState{Node: *n}).flags()
	if flags&flagIdle == 0 || flags&flagIntroduces == 0 || len(*db.lib.nodes) < minQuietNodes || db.hasFailed(n.Name) {
		return
	}
	db.noteIntroduction(len(*db.lib.nodes))
	if db.lib.broadcasts.NumQueued() == 1 { // the queue cannot remove one of several
		db.lib.broadcasts.Reset()
	}
}

func (db *DB) hasFailed(node string) bool {
	db.RLock()
	defer db.RUnlock()
	return db.lib.failedNodes[node] != nil
}

// noteIntroduction delays the digests until all other nodes have had a part of an introduction too.
func (db *DB) noteIntroduction(nodes int) {
	until := time.Now().Add(passInterval(nodes) + passTime)
	db.noDigestsUntil.Store(&until)
}

func isIntroduction(b []byte) bool { return bytes.HasPrefix(b, []byte(introductionMark)) }

// applyIntroduction gives NetworkDB a compound message so that it passes nothing on. It does not pass on
// the networks of a push/pull, messages that it has had, and entries of a network that is not in sync.
func (db *DB) applyIntroduction(lib memberlist.Delegate, b []byte) {
	db.noteIntroduction(db.knownNodes())
	joins := joinsIn(b)
	lib.MergeRemoteState(encodeMessage(networkdb.MessageTypePushPull, &networkdb.NetworkPushPull{Networks: joins}), false)
	for _, join := range joins {
		db.setInSync(join.NetworkID, false)
	}
	lib.NotifyMsg(b)
	db.mu.Lock()
	defer db.mu.Unlock()
	for _, join := range joins {
		n := db.networks[join.NetworkID]
		db.setInSync(join.NetworkID, n != nil && n.synced)
	}
}

// joinsIn returns the joins of networks in a compound message.
func joinsIn(b []byte) (joins []*networkdb.NetworkEntry) {
	var compound networkdb.CompoundMessage
	if !decodeMessage(b, networkdb.MessageTypeCompound, &compound) {
		return nil
	}
	for _, part := range compound.Messages {
		if ev, ok := parseJoin(part.Payload); ok {
			joins = append(joins, &networkdb.NetworkEntry{LTime: ev.LTime, NodeName: ev.NodeName, NetworkID: ev.NetworkID})
		}
	}
	return joins
}

// parseJoin parses a message of NetworkDB. ok is false unless it says that a node joins a network.
func parseJoin(b []byte) (ev networkdb.NetworkEvent, ok bool) {
	ok = decodeMessage(b, networkdb.MessageTypeNetworkEvent, &ev)
	return ev, ok && ev.Type == networkdb.NetworkEventTypeJoin
}
