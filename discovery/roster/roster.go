// Package roster connects a node's view of its networks with its sessions. It tells the engine of package
// crypto with which nodes it may need sessions, and tells package discovery which of these nodes are alive.
package roster

import (
	"maps"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/ovnd/ovnd/crypto"
	"github.com/ovnd/ovnd/dataplane"
	"github.com/ovnd/ovnd/internal/model/directory"
)

// A Roster is the list of the nodes with which this one may have sessions. It is safe for concurrent use.
type Roster struct {
	engine   *crypto.Engine
	store    *directory.Store
	standing atomic.Pointer[map[string]standing] // of the other nodes, by ID; nil: none yet

	updating sync.Mutex // makes Update atomic

	mu      sync.Mutex
	removed map[string]bool // IDs of nodes that were removed from the swarm
}

// New returns an empty roster for the networks in store.
func New(engine *crypto.Engine, store *directory.Store) *Roster {
	return &Roster{engine: engine, store: store, removed: make(map[string]bool)}
}

// Update tells the engine with which nodes it may need sessions: those on the networks
// of this node. Call it after a snapshot has changed.
func (r *Roster) Update() {
	r.updating.Lock()
	defer r.updating.Unlock()
	peers := make(map[string]*crypto.PeerInfo)
	networks := r.store.Networks()
	for _, snap := range networks {
		for id, identity := range snap.Identities {
			r.want(peers, id, identity, dataplane.PolicyOf(snap.Cipher))
		}
	}
	standings := r.updateStandings(networks)
	list := make([]crypto.PeerInfo, 0, len(peers))
	for _, id := range slices.Sorted(maps.Keys(peers)) {
		if !r.IsRemoved(id) {
			peers[id].Upkeep = standings[id].upkeep
			list = append(list, *peers[id])
		}
	}
	r.engine.SetPeers(list)
}

// want adds a node, as one network announces it, to the wanted peers. After a
// restart of that node the networks announce its new key one after the other. Then
// the key that the node has not proven yet is the newer one.
func (r *Roster) want(peers map[string]*crypto.PeerInfo, id string, announced directory.Identity, policy crypto.Policy) {
	p := peers[id]
	if p == nil {
		p = &crypto.PeerInfo{NodeID: id, Static: announced.Static, Addr: announced.VTEP}
		peers[id] = p
	}
	if !slices.Contains(p.Policies, policy) {
		p.Policies = append(p.Policies, policy)
	}
	if p.Static == announced.Static {
		return
	}
	if proven, ok := r.engine.Verified(id); ok && proven.Static == p.Static {
		p.Static, p.Addr = announced.Static, announced.VTEP
	}
}

// Verified returns the keys that a node has proven in its last handshake.
func (r *Roster) Verified(nodeID string) (static, record [32]byte, ok bool) {
	st, ok := r.engine.Verified(nodeID)
	return st.Static, st.Record, ok
}

// IsManager reports whether a node has proven in its last handshake that it is a manager.
func (r *Roster) IsManager(nodeID string) bool { return r.engine.IsManager(nodeID) }

// Remove closes the sessions with nodes that were removed from the swarm, and allows no new ones. It returns
// those that it did not know to be removed.
func (r *Roster) Remove(nodeIDs []string) (news []string) {
	r.mu.Lock()
	news = slices.DeleteFunc(slices.Clone(nodeIDs), func(id string) bool { return r.removed[id] })
	for _, id := range news {
		r.removed[id] = true
	}
	r.mu.Unlock()
	if len(news) > 0 {
		r.engine.Revoke(news...)
		r.Update()
	}
	return news
}

// IsRemoved reports whether a node was removed from the swarm.
func (r *Roster) IsRemoved(nodeID string) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.removed[nodeID]
}

// Removed returns the IDs of the removed nodes, sorted.
func (r *Roster) Removed() []string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Sorted(maps.Keys(r.removed))
}
