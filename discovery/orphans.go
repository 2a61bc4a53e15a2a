package discovery

import (
	"slices"
	"time"

	"github.com/ovnd/ovnd/discovery/internal/netdb"
)

/* Claims without an entry

On an encrypted network a claim stays in force when its entry vanishes, because any member can delete an entry. Such an
orphan ends only with its owner, or with a release that the owner has signed.

The release normally is the value of the deleted entry. But a node that was away for a second may have missed it, and
gossip forgets it as soon as the owner leaves the network. The owner cannot know who has missed it. So the node that has
the orphan asks the owner, until it gets an answer. The owner needs no memory for that: it recognises its own signature
in the question, and signs a new release. Nobody else can, so a member still cannot end the claim of a live owner. */

// A node asks askDelay after it has found an orphan, and then every askInterval. Most releases arrive within the delay.
const askDelay, askInterval = time.Second, 2 * time.Second

// orphaned returns the claims that are in force without a record in gossip, by endpoint ID.
func (n *network) orphaned() map[string]*locationRecord {
	orphans := make(map[string]*locationRecord, n.orphans)
	for id, r := range n.remote {
		if r.inForce != nil && (r.inForce != r.location || r.inForce.cached) {
			orphans[id] = r.inForce
		}
	}
	return orphans
}

// learnDeleted examines the value of an endpoint's deleted entry. It reports whether
// that releases the endpoint.
func (n *network) learnDeleted(id string, value []byte) bool {
	r := n.remote[id]
	if r.inForce == nil {
		return false
	}
	p, err := n.parseLocation(id, value)
	if err != nil || p == nil || !p.claim.Released || p.claim.Owner != r.inForce.claim.Owner ||
		p.claim.Sequence <= r.inForce.claim.Sequence || n.recentOwners().judge(p) != right {
		return false
	}
	n.release(id, p)
	if r.location == r.inForce {
		r.location = nil
	}
	r.inForce = nil
	n.keep(id, r)
	return true
}

// learnReleasesLocked finds released endpoints among the orphans. NetworkDB keeps a deleted entry with its last
// value, but reports the deletion without the value.
func (l *loop) learnReleasesLocked() {
	l.deletions = false
	_ = l.gossip.db.WalkTable(peerTable, func(id, ep string, value []byte, deleted bool) bool {
		if deleted {
			l.learnDeletedLocked(id, ep, value)
		}
		return false
	})
}

func (l *loop) learnDeletedLocked(id, ep string, value []byte) {
	if n := l.networks[id]; n != nil && n.learnDeleted(ep, value) {
		l.dirtyPeers = true
		l.markDirty(id)
	}
}

// askOwnersLocked asks the owners of a network's orphans whether they still have them, if that is due.
func (l *loop) askOwnersLocked(n *network, now time.Time) {
	switch {
	case n.orphans == 0:
		n.askAt = time.Time{}
		return
	case n.askAt.IsZero():
		n.askAt = now.Add(askDelay)
	}
	if now.Before(n.askAt) {
		return
	}
	n.askAt = now.Add(askInterval)
	l.learnReleasesLocked()
	questions := make(map[string][]netdb.Entry)
	for id, p := range n.orphaned() {
		questions[p.claim.Owner] = append(questions[p.claim.Owner], netdb.Entry{Table: peerTable, Network: n.cfg.ID, Key: id, Value: p.raw})
	}
	for owner, claims := range questions {
		for _, name := range l.namesOfLocked(owner) {
			l.gossip.db.Ask(name, n.cfg.ID, claims[:min(len(claims), maxAnswered)])
		}
	}
}

// namesOfLocked returns the gossip names that a node has on the networks. Those on networks that it has left may be old.
func (l *loop) namesOfLocked(nodeID string) (names []string) {
	for _, n := range l.networks {
		if i := n.chosen[nodeID]; i != nil && !slices.Contains(names, i.Name) {
			names = append(names, i.Name)
		}
	}
	return names
}

// maxAnswered limits the claims of one question, because each costs the owner two operations with its key.
const maxAnswered = 256

// learnReport takes the releases from another node's sync, and contradicts what it says wrongly about this node.
func (l *loop) learnReport(r netdb.Report) {
	var releases []netdb.Entry
	l.mu.Lock()
	for _, e := range r.Deleted {
		if e.Table == peerTable {
			l.learnDeletedLocked(e.Network, e.Key, e.Value)
		}
	}
	for i, e := range r.Stale[:min(len(r.Stale), maxAnswered)] {
		if released := l.releaseOfLocked(e); released != nil {
			r.Stale[i].Value = released
			releases = append(releases, r.Stale[i])
		}
	}
	l.mu.Unlock()
	l.gossip.db.Deny(r.From, releases)
	l.gossip.db.Bury(r.Stale)
	for _, id := range r.Networks {
		l.gossip.db.LeaveAgain(id)
	}
}

// releaseOfLocked returns a new release if e is a claim that this node has signed for an endpoint that it no longer has.
func (l *loop) releaseOfLocked(e netdb.Entry) []byte {
	if n := l.networks[e.Network]; e.Table != peerTable || l.trust.sign == nil || n != nil && n.hasLocal(e.Key) {
		return nil
	}
	record, err := unmarshalPeer(e.Value)
	if err != nil {
		return nil
	}
	claim, err := parseClaim(e.Network, e.Key, record)
	if err != nil || claim.Owner != l.trust.own.NodeID || !claim.signedBy(l.trust.own.Record) {
		return nil
	}
	claim.Released = true
	released, _ := l.trust.putSigned(claim.EndpointClaim) // its text has been encoded before
	return released
}

func (n *network) hasLocal(id string) bool {
	_, ok := n.local[id]
	return ok
}
