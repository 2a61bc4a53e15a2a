package roster

import (
	"time"

	"github.com/ovnd/ovnd/crypto"
	"github.com/ovnd/ovnd/internal/model/directory"
)

// doubtTime is how long a node that gossip has lost may take to authenticate itself.
const doubtTime = 3 * time.Second

// A standing says how the sessions with a node are kept, and what shows that it lives.
//
// On encrypted networks a node's addresses are safe from other members while it lives. Sessions
// rest, so they cannot show that all the time. A node that has proven its key counts as alive while
// gossip has it. Any member can make gossip lose it, so then its session is woken and decides.
type standing struct {
	upkeep  crypto.Upkeep
	vouched bool      // gossip has the node on an encrypted network
	doubted time.Time // since when the node is watched
}

// updateStandings computes the standing of each node on the networks.
func (r *Roster) updateStandings(networks []*directory.Snapshot) map[string]standing {
	next := make(map[string]standing)
	for _, snap := range networks {
		var owners map[string]bool // made when first needed
		for id, identity := range snap.Identities {
			st := next[id]
			st.upkeep = max(st.upkeep, crypto.OnDemand)
			member := snap.Peers[identity.VTEP] == identity.Name
			if snap.Encrypted {
				st.upkeep, st.vouched = max(st.upkeep, crypto.ProveOnce), st.vouched || member
			}
			if snap.Encrypted && !member && owners == nil {
				owners = ownersOf(snap)
			}
			if snap.Encrypted && !member && owners[id] {
				st.upkeep, st.doubted = crypto.Watch, r.doubtedSince(id)
			}
			next[id] = st
		}
	}
	r.standing.Store(&next)
	return next
}

// doubtedSince returns since when a node that is watched now has been so.
func (r *Roster) doubtedSince(nodeID string) time.Time {
	if was := r.standingOf(nodeID); was.upkeep == crypto.Watch {
		return was.doubted
	}
	return time.Now()
}

// ownersOf returns the IDs of the nodes that have endpoints on an encrypted network.
func ownersOf(snap *directory.Snapshot) map[string]bool {
	owners := make(map[string]bool)
	for _, ep := range snap.Endpoints.All() {
		owners[ep.Owner] = true
	}
	return owners
}

func (r *Roster) standingOf(nodeID string) standing {
	if all := r.standing.Load(); all != nil {
		return (*all)[nodeID]
	}
	return standing{}
}

// Upkeep returns how the sessions with a node are kept.
func (r *Roster) Upkeep(nodeID string) crypto.Upkeep { return r.standingOf(nodeID).upkeep }

// Alive tells discovery whether a node lives, whatever gossip says at this moment.
func (r *Roster) Alive(nodeID string) bool {
	st := r.standingOf(nodeID)
	switch {
	case st.upkeep == crypto.OnDemand:
		return false // on plain networks gossip decides, and so finds a node's new key after its restart
	case st.upkeep == crypto.ProveOnce && st.vouched, st.upkeep == crypto.Watch && time.Since(st.doubted) < doubtTime:
		_, proven := r.engine.Verified(nodeID)
		return proven
	}
	return r.engine.Alive(nodeID)
}
