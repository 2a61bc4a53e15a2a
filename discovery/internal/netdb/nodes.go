package netdb

import (
	"bytes"
	"math/rand/v2"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/ovnd/ovnd/internal/wakeup"
)

// A node's metadata is NetworkDB's, then metaMarker and a byte of flags. NetworkDB reads only
// the first byte.
const (
	metaMarker     = "ovnd"
	flagIdle       = 1 << 0
	flagIntroduces = 1 << 1 // the node introduces itself if it joins a large swarm while it is idle
	flagSettles    = 1 << 2 // the node finds the current run among several at one address
)

func appendMeta(meta []byte, idle bool) []byte {
	flags := byte(flagIntroduces | flagSettles)
	if idle {
		flags |= flagIdle
	}
	return append(append(meta, metaMarker...), flags)
}

// flags returns the flags in a node's metadata. ok is false for a legacy node.
func (n *nodeState) flags() (flags byte, ok bool) {
	_, rest, _ := bytes.Cut(n.Meta, []byte(metaMarker))
	if len(rest) == 0 {
		return 0, false
	}
	return rest[0], true
}

func (n *nodeState) isLegacy() bool {
	_, ok := n.flags()
	return !ok
}

func (n *nodeState) isIdle() bool {
	flags, _ := n.flags()
	return flags&flagIdle != 0
}

// isLive reports whether a node is alive or only suspected.
func (n *nodeState) isLive() bool {
	return n.State == memberlist.StateAlive || n.State == memberlist.StateSuspect
}

// SetIdle announces whether this node is idle: nothing depends on a quick notice of its failure.
func (db *DB) SetIdle(idle bool) {
	if db.idle.Swap(idle) != idle {
		db.endIntroduction()
		db.announceMeta()
	}
}

func (db *DB) announceMeta() {
	// The only error is that the message was not sent yet. Without a timeout the call would wait.
	_ = db.lib.members.UpdateNode(time.Nanosecond)
	wakeup.Signal(db.wakeRounds)
}

// liveNodes returns copies of the other live nodes, in random order.
func (db *DB) liveNodes() []nodeState {
	return db.liveNodesWith(func(*nodeState) bool { return true })
}

// liveNodesWith returns those of liveNodes that match. match is called under memberlist's lock.
func (db *DB) liveNodesWith(match func(*nodeState) bool) (nodes []nodeState) {
	db.lib.nodeLock.RLock()
	defer db.lib.nodeLock.RUnlock()
	for _, n := range *db.lib.nodes {
		if n.isLive() && n.Name != db.self && match(n) {
			nodes = append(nodes, *n)
		}
	}
	rand.Shuffle(len(nodes), func(i, j int) { nodes[i], nodes[j] = nodes[j], nodes[i] })
	return nodes
}

// busyNodes returns the other live nodes that are not idle.
func (db *DB) busyNodes() []nodeState {
	return db.liveNodesWith(func(n *nodeState) bool { return !n.isIdle() })
}

// liveNodesOn returns the other live nodes on a network, in random order.
func (db *DB) liveNodesOn(id string) []nodeState {
	on := make(map[string]bool)
	for _, p := range db.Peers(id) {
		on[p.Name] = true
	}
	return db.liveNodesWith(func(n *nodeState) bool { return on[n.Name] })
}

// LegacyNodes returns the names of the live nodes that lack this package's extensions: Docker's.
func (db *DB) LegacyNodes() map[string]bool {
	names := make(map[string]bool)
	for _, n := range db.liveNodesWith((*nodeState).isLegacy) {
		names[n.Name] = true
	}
	return names
}

// knownNodes returns the number of nodes in memberlist, with this one and those that died lately.
func (db *DB) knownNodes() int {
	db.lib.nodeLock.RLock()
	defer db.lib.nodeLock.RUnlock()
	return len(*db.lib.nodes)
}
