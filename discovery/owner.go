package discovery

import (
	"bytes"
	"hash/maphash"
	"maps"
	"net/netip"
	"time"

	"github.com/ovnd/ovnd/internal/model/directory"
)

/* Who owns an endpoint on an encrypted network

NetworkDB lets any member overwrite, delete or repeat any entry. If a node believed the latest entry, a member could
take over another node's endpoint and receive its traffic. Signatures alone do not prevent that: a member can sign a
claim of its own for the same endpoint, repeat an old claim of the owner, or delete the entry.

So a node keeps two records for each endpoint ID. remote.location is the entry that gossip has now. remote.inForce is
the claim that this node has accepted, and snapshots use only that one. A claim is a peer record that its owner has
signed, with a sequence number. A release is a claim which says that the endpoint has ended. An owner is proven once a
handshake has confirmed its key, and alive while it is on the network in gossip or has a session with this node.

No other member may end or replace the claim of an owner that is alive and proven. signedClaimInForce applies these
rules:

	gossip now has                             the claim in force
	no entry                                   stays, as an orphan (orphans.go)
	a record that is not verified yet          stays until there is CPU time for the record (budget.go)
	a record without a valid signature         stays
	an older claim of the owner                stays: the record is a replay
	a claim that was released afterwards       stays: this is a replay too
	a newer claim of the owner                 is replaced
	a newer release by the owner               ends, and the release is remembered
	a release by another owner                 stays
	a claim of another owner                   stays, unless it is not protected and the other owner ranks higher

A claim is protected while its owner is alive and proven. A new claim of a live owner is also protected for
provingTimeout, so that a handshake has time to prove that owner. After that a real owner wins against a node that a
member has invented: an owner that is alive and proven ranks highest, and one that is only alive comes next.

A claim also ends when gossip no longer has it and its owner is not alive, when the managers remove its owner
(removed.go), and when its owner's key changes. Restarts need two exceptions. A restarted owner proves a new key before
it has signed its claims again, so its old claims hold for resignTimeout. And the claims that this node remembers from
its own last run are protected until gossip confirms them, or forgetUnconfirmed drops them.

These rules do not protect an address that has no live owner. A member can claim such an address and keep it, either as
itself, or as an invented node that signs a new claim within each provingTimeout.

The outcome depends on handshakes and on time, which cause no event in gossip. Each tick calls needsSnapshot to
notice such changes.

This file decides between claims of one endpoint ID. conflict.go then decides between endpoints that claim one address,
and identity.go decides which key speaks for a node. A plain network has identities but no claims. */

const (
	// provingTimeout is how long a newly accepted claim is protected before its
	// owner has completed a handshake. After that it loses to the claim of a node that
	// has. It is longer than a handshake takes.
	provingTimeout = 15 * time.Second
	// resignTimeout is how long the claims of a restarted node hold without a signature by its new key. Its tasks
	// reconnect within a second, and gossip takes another one.
	resignTimeout = 5 * time.Second
	// maxReleases limits the released endpoints of one network that are remembered. If
	// a release was forgotten, the endpoint's owner still contradicts old claims of it.
	maxReleases = 1 << 12
	// maxReplayed limits the repeated old claims of this node that it contradicts at
	// one time.
	maxReplayed = 64
)

// A release is the newest signed record in which an owner releases an endpoint.
type release struct {
	key      [32]byte // that signed it
	sequence uint64
}

// A holder is the endpoint that has an address, and its owner.
type holder struct{ id, owner string }

// ownership has the identities of a network's nodes, and the owners of an encrypted
// network's endpoints. It persists from one snapshot to the next.
type ownership struct {
	identities    map[string]*identity       // by gossip name, as gossiped or remembered
	proven        map[string]*identity       // by node ID, those confirmed by a handshake
	arrivals      uint64                     // number of identities so far
	handshakeSeed maphash.Seed               // orders the identities that claim one node ID
	roomSought    time.Time                  // when forgetStrangers last ran
	holders       map[netip.Addr]holder      // by address, as of the last snapshot
	releases      map[string]release         // by endpoint ID
	replayed      map[string]*locationRecord // by endpoint ID, old claims of this node that were repeated

	chosen        map[string]*identity // by node ID
	handshakeWith map[string]*identity // by node ID, for the snapshot: the next identity to try
	lastOwners    map[string]owner     // by node ID, as of the last update
	unsigned      int                  // replays, and records without a valid signature
	unsignedSince time.Time            // since when unsigned is not 0; zero: it is 0
	disputes      int                  // endpoints whose address belongs to another one
	waiting       int                  // claims of endpoint IDs that belong to another owner
	unrenewed     int                  // claims in force that wait for a signature by a new key
	orphans       int                  // claims in force without a record in gossip
	askAt         time.Time            // when to ask the owners of the orphans; zero without orphans

	ownIdentity []byte // this node's record; nil: has to be made
	work        workBudget
}

func newOwnership() ownership {
	return ownership{
		identities:    make(map[string]*identity),
		proven:        make(map[string]*identity),
		releases:      make(map[string]release),
		replayed:      make(map[string]*locationRecord),
		handshakeSeed: maphash.MakeSeed(),
		work:          newWorkBudget(),
	}
}

// updateClaims determines the claims in force on an encrypted network. It returns the owners by which it has judged
// them, and reports whether a claim or an identity has changed. On a plain network o is nil.
func (n *network) updateClaims() (o *owners, changed bool) {
	if !n.opts.Encrypted {
		return nil, false
	}
	o = n.owners()
	// The loop and the functions that it calls count these again.
	n.unsigned, n.waiting, n.orphans, n.unrenewed, n.work.deferred = 0, 0, 0, 0, 0
	n.work.spend(len(n.remote), n.self.trust.now())
	for id, r := range n.remote {
		inForce := n.claimInForce(o, id, r)
		if inForce != nil && inForce != r.location {
			n.orphans++
		}
		if inForce != r.inForce {
			r.inForce, changed = inForce, true
			n.keep(id, r)
		}
	}
	changed = n.setOwners(o) || changed
	n.lastOwners = make(map[string]owner, len(n.chosen))
	for id := range n.chosen {
		n.lastOwners[id] = o.of(id)
	}
	// recentOwners may reuse o.
	n.work.last, n.work.lastAt, n.work.changed = o, n.self.trust.now(), false
	n.work.forget(o)
	return o, changed
}

// setOwners makes the identities that o has chosen those of the network. It reports whether they have changed.
func (n *network) setOwners(o *owners) (changed bool) {
	if !o.isUnchanged() {
		n.chosen, n.handshakeWith, changed = o.chosen, o.handshakeWith, true
	}
	clear(n.proven)
	for id, i := range n.chosen {
		if n.self.trust.isAuthenticated(i) {
			n.proven[id] = i
		}
	}
	return changed
}

// updateIdentities updates the identities of a plain network if records have arrived,
// or if they depend on handshakes. It reports whether they have changed.
func (n *network) updateIdentities() (changed bool) {
	if !n.work.changed && !n.identitiesInDoubt() {
		return false
	}
	n.work.changed = false
	return n.setOwners(n.owners())
}

// identitiesInDoubt reports whether the choice of identities can change without a new record. That is so if several
// identities claim one node ID, or if gossip has lost a chosen identity and only its session keeps it.
func (n *network) identitiesInDoubt() bool {
	for _, i := range n.chosen {
		if n.identities[i.Name] != i {
			return true
		}
	}
	return len(n.identities) != len(n.chosen)
}

// recordHolders records the owner of each address in the snapshot that is being built.
func (n *network) recordHolders(chosen map[netip.Addr]claim) {
	n.holders = make(map[netip.Addr]holder, len(chosen))
	for addr, c := range chosen {
		n.holders[addr] = holder{c.ep.ID, c.ep.Owner}
	}
}

// announced returns the identities for a snapshot, by node ID.
func (n *network) announced() map[string]directory.Identity {
	ids := make(map[string]directory.Identity, len(n.handshakeWith))
	for id, i := range n.handshakeWith {
		ids[id] = i.Identity
	}
	return ids
}

// examineBeforeReplace determines the claim in force of an endpoint whose record is
// about to be replaced. Otherwise a record that was not examined yet could be lost,
// although it is the first claim or its owner's newest one.
func (n *network) examineBeforeReplace(id string, r *remote) {
	if n.opts.Encrypted && r.location != nil && r.location != r.inForce {
		r.inForce = n.claimInForce(n.recentOwners(), id, *r)
	}
}

// claimInForce returns the claim that now counts for an endpoint, or nil. That is the result of signedClaimInForce,
// with one exception: if a proven owner has restarted with a new key, its old claim holds until the owner signs a new
// claim or a release, for resignTimeout at most.
func (n *network) claimInForce(o *owners, id string, r remote) *locationRecord {
	old, next := r.inForce, n.signedClaimInForce(o, id, r)
	wasProven := old != nil && old.claim.provenKey != [32]byte{}
	if !wasProven {
		return next
	}
	sameOwner := next != nil && next.claim.Owner == old.claim.Owner
	if sameOwner {
		return next
	}
	w, now := o.of(old.claim.Owner), n.self.trust.now()
	restarted := w.proven && w.alive && w.key != old.claim.provenKey // a removed node has no proven key
	releasedByNewRun := n.releases[id].key == w.key
	if !restarted || releasedByNewRun {
		return next
	}
	if old.claim.rekeyed.IsZero() {
		old.claim.rekeyed = now
	}
	if now.Sub(old.claim.rekeyed) >= resignTimeout {
		return next
	}
	n.unrenewed++
	return old
}

// signedClaimInForce chooses between an endpoint's claim in force and its record in gossip, by the table at the top of
// this file. It returns nil if neither counts. It also remembers releases, and counts the records that it refuses.
func (n *network) signedClaimInForce(o *owners, id string, r remote) *locationRecord {
	inForce, p := r.inForce, r.location
	if p != nil && n.isExcluded(p) {
		p = nil
	}
	if inForce != nil && o.judge(inForce) == wrong {
		inForce = nil // its owner has changed keys
	}
	// A claim from this node's last run is exempt: forgetUnconfirmed ends it if gossip does not confirm it.
	orphaned := inForce != nil && inForce != p && !inForce.cached
	if orphaned && !o.of(inForce.claim.Owner).alive {
		inForce = nil
	}
	if p == nil || p == inForce {
		return inForce
	}
	switch o.judge(p) {
	case unknown:
		return inForce
	case wrong:
		n.unsigned++
		return inForce
	}
	sameOwner := inForce != nil && inForce.claim.Owner == p.claim.Owner
	otherOwner := inForce != nil && !sameOwner
	switch {
	case inForce != nil && bytes.Equal(inForce.raw, p.raw):
		// The accepted record is back in gossip. Its provingTimeout does not start again.
		p.claim.since = inForce.claim.since
		return p
	case sameOwner && inForce.claim.Sequence >= p.claim.Sequence:
		n.unsigned++ // a replay
		return inForce
	case p.claim.Released:
		n.release(id, p)
		if sameOwner {
			return nil
		}
		return inForce
	case n.outdated(id, p):
		n.unsigned++
		return inForce
	case otherOwner && n.outranks(o, inForce, p):
		n.waiting++
		return inForce
	}
	p.claim.since = n.self.trust.now()
	return p
}

// outranks reports whether a claim in force wins against the claim of another owner.
func (n *network) outranks(o *owners, inForce, rival *locationRecord) bool {
	return n.protected(o, inForce) || o.of(inForce.claim.Owner).rank() >= o.of(rival.claim.Owner).rank()
}

// protected reports whether a claim in force wins against any other. That is so if its
// owner is alive and has completed a handshake or may still do so, or if the claim is
// remembered from the last run and gossip has not confirmed it yet.
func (n *network) protected(o *owners, inForce *locationRecord) bool {
	w := o.of(inForce.claim.Owner)
	young := n.self.trust.now().Sub(inForce.claim.since) < provingTimeout
	credible := w.proven || young
	held := w.alive && credible
	return inForce.cached || held
}

// release remembers the release p, so that outdated recognizes replays of the claims before it. At maxReleases it
// forgets an arbitrary other release. An endpoint has one entry, so another member's release can displace the owner's.
// In both cases a replay counts until the owner contradicts it (noteReplay).
func (n *network) release(id string, p *locationRecord) {
	if was, ok := n.releases[id]; ok && was.key == p.claim.key && was.sequence >= p.claim.Sequence {
		return
	}
	if _, ok := n.releases[id]; !ok && len(n.releases) >= maxReleases {
		for other := range n.releases {
			delete(n.releases, other)
			break
		}
	}
	n.releases[id] = release{key: p.claim.key, sequence: p.claim.Sequence}
}

// outdated reports whether the key that signed the claim p has released the endpoint since.
func (n *network) outdated(id string, p *locationRecord) bool {
	r, ok := n.releases[id]
	return ok && r.key == p.claim.key && r.sequence >= p.claim.Sequence
}

// needsSnapshot reports whether the last snapshot is out of date, because the state of
// an owner has changed or because time has passed.
func (n *network) needsSnapshot() bool {
	if !n.opts.Encrypted {
		return n.updateIdentities()
	}
	if n.isThrottled() {
		return false
	}
	dependsOnTime := n.waiting+n.unrenewed+n.disputes+n.work.deferred != 0
	if !dependsOnTime && !n.ownersChanged() {
		return false
	}
	o, changed := n.updateClaims()
	// An address can go to another endpoint although all claims stay in force.
	chosen, _ := n.elect(o)
	for addr, c := range chosen {
		if n.holders[addr] != (holder{c.ep.ID, c.ep.Owner}) {
			changed = true
		}
	}
	return changed
}

// ownersChanged reports whether a node has completed a handshake, joined or left since
// the last update.
func (n *network) ownersChanged() bool {
	o := n.owners()
	for id, was := range n.lastOwners {
		if o.of(id) != was {
			return true
		}
	}
	return !o.isUnchanged()
}

// isUnchanged reports whether the identities are the same as at the last update.
func (o *owners) isUnchanged() bool {
	return maps.Equal(o.n.chosen, o.chosen) && maps.Equal(o.n.handshakeWith, o.handshakeWith)
}

// noteReplay records p if it is this node's own claim of an endpoint that has ended. Nodes that do not know the release
// would accept the claim, so loop.reannounce contradicts it with a new release.
func (n *network) noteReplay(id string, p *locationRecord) {
	t := n.self.trust
	if n.hasLocal(id) || p.claim.Released {
		return
	}
	namesThisNode := p.claim.Owner != "" && p.claim.Owner == t.own.NodeID
	if !namesThisNode || len(n.replayed) >= maxReplayed || t.sign == nil {
		return
	}
	// Any member can send such records, so the costly check of the signature comes last, and has a rate limit.
	if !n.work.allow(n.work.own, t.now()) || !p.claim.signedBy(t.own.Record) {
		return
	}
	n.replayed[id] = p
}
