package discovery

import (
	"bytes"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/moby/moby/v2/daemon/libnetwork/networkdb"

	"github.com/ovnd/ovnd/crypto"
	"github.com/ovnd/ovnd/internal/wakeup"
)

// revocationTable is the NetworkDB table of revocations, which package crypto encodes.
// The keys are <ID of the removed node>.<ID of the node that publishes it>.
const revocationTable = "ovnd_revocation_table"

// swarmNetwork is the network of revocationTable and serviceTable. It exists only in
// gossip and has all ovnd nodes. No other network would do: two nodes with a session
// may share none with a manager, and a swarm may have no ingress network.
const swarmNetwork = "ovnd_swarm"

const (
	// maxRevocations limits the number of removed nodes that are remembered.
	maxRevocations = 1 << 12
	// maxPending limits the number of revocations that cannot be verified yet.
	maxPending = 256
	// maxRevocation limits the size of an encoded revocation in bytes.
	maxRevocation = crypto.MaxChainLen + crypto.MaxSignatureLen + crypto.MaxIDLen + 16
)

// revocations are the nodes that managers have removed from the swarm. Discovery's
// lock guards it.
type revocations struct {
	verify  func(crypto.Revocation) (signer string, err error) // nil: there are no roots yet
	revoked func(nodeIDs []string)

	readAt  time.Time         // when gossip's entries were last read
	reread  bool              // verify has changed: gossip's entries have to be read again
	known   map[string][]byte // encoded and verified, by removed node
	pending map[string][]byte // encoded and not verified yet, by key of the table
	mine    map[string][]byte // encoded, by removed node: published by this node
	echoed  map[string][]byte // likewise; see [loop.echoRevocations]
}

func (d *Discovery) restoreRevocationsLocked() {
	known := make(map[string][]byte)
	if err := load(d.path(revocationsFile), &known); err != nil {
		d.cfg.Log.Warn("the list of removed nodes is lost until a manager sends it again", "error", err)
		clear(known)
	}
	// They were verified when they arrived. Their certificates may have expired since.
	maps.DeleteFunc(known, func(id string, b []byte) bool {
		r, err := crypto.ParseRevocation(b)
		return err != nil || r.NodeID != id
	})
	d.revoked.known, d.revoked.pending = known, make(map[string][]byte)
}

// OnRevocations sets two functions: verify verifies a revocation, and revoked receives
// the IDs of removed nodes. revoked is called at once with the nodes known from earlier
// runs, and later with each new one. Call OnRevocations again after a change of the
// swarm's roots: it then retries the revocations that could not be verified. verify is
// called under a lock, revoked is not. Neither may wait for Discovery.
func (d *Discovery) OnRevocations(verify func(crypto.Revocation) (signer string, err error), revoked func(nodeIDs []string)) {
	d.mu.Lock()
	d.revoked.verify, d.revoked.revoked = verify, revoked
	for key, b := range maps.Clone(d.revoked.pending) {
		if _, err := d.takeRevocationLocked(key, b); err == nil {
			delete(d.revoked.pending, key)
		}
	}
	ids := slices.Sorted(maps.Keys(d.revoked.known))
	d.saveRevocationsLocked()
	d.revoked.reread = true
	wakeup.Signal(d.wake)
	d.mu.Unlock()
	if len(ids) > 0 {
		revoked(ids)
	}
}

// PublishRevocations announces the removed nodes to all nodes. Managers call it. The
// list replaces the previous one; only its first 4,096 entries are used. It is not
// verified.
func (d *Discovery) PublishRevocations(list []crypto.Revocation) error {
	list = list[:min(len(list), maxRevocations)]
	mine := make(map[string][]byte, len(list))
	for _, r := range list {
		b, err := r.AppendBinary(nil)
		if err == nil {
			err = checkNodeID(r.NodeID)
		}
		if err != nil {
			return fmt.Errorf("revocation of node %s: %w", r.NodeID, err)
		}
		mine[r.NodeID] = b
	}
	d.mu.Lock()
	d.revoked.mine = mine
	var news []string
	for id, b := range mine {
		if !d.revoked.has(id) {
			d.revoked.know(id, b)
			news = append(news, id)
		}
	}
	revoked := d.revoked.revoked
	if len(news) > 0 {
		d.saveRevocationsLocked()
	}
	wakeup.Signal(d.wake)
	d.mu.Unlock()
	if len(news) > 0 && revoked != nil {
		revoked(news)
	}
	return nil
}

// Revoked returns the swarm's IDs of the removed nodes, sorted.
func (d *Discovery) Revoked() []string {
	d.mu.Lock()
	defer d.mu.Unlock()
	return slices.Sorted(maps.Keys(d.revoked.known))
}

// revocationEntriesLocked returns the revocations that this node publishes.
func (d *Discovery) revocationEntriesLocked() map[string]entry {
	entries := make(map[string]entry, len(d.revoked.mine))
	if signer := d.trust.own.NodeID; signer != "" {
		for _, published := range []map[string][]byte{d.revoked.echoed, d.revoked.mine} {
			for id, b := range published {
				entries[id+"."+signer] = entry{revocation: b}
			}
		}
	}
	return entries
}

// takeRevocationLocked stores an entry of revocationTable. It returns the ID of the removed
// node, or "" if it was known already.
func (d *Discovery) takeRevocationLocked(key string, b []byte) (nodeID string, err error) {
	r, err := parseRevocation(key, b)
	if err != nil {
		return "", err
	}
	v := &d.revoked
	if v.has(r.NodeID) {
		return "", nil
	}
	err = errNoVerifier
	if v.verify != nil {
		var signer string
		if signer, err = v.verify(r); err == nil {
			if v.has(signer) {
				return "", fmt.Errorf("revocation of node %s is signed by node %s, which was itself removed", r.NodeID, signer)
			}
			v.know(r.NodeID, b)
			return r.NodeID, nil
		}
	}
	// Roots and certificates change, so it may become valid later.
	if len(v.pending) < maxPending {
		v.pending[key] = b
	}
	return "", err
}

func (v *revocations) has(nodeID string) bool {
	_, known := v.known[nodeID]
	return known
}

// know stores a verified revocation. If there are too many it replaces the oldest: the
// certificate of a node that was removed so long ago has expired, or will be the next
// to expire.
func (v *revocations) know(nodeID string, b []byte) {
	if len(v.known) >= maxRevocations {
		var oldest string
		var since time.Time
		for id, b := range v.known {
			if r, err := crypto.ParseRevocation(b); err != nil || oldest == "" || r.Time.Before(since) {
				oldest, since = id, r.Time
			}
		}
		delete(v.known, oldest)
	}
	v.known[nodeID] = b
}

var errNoVerifier = errors.New("cannot verify a revocation: the swarm's root certificates are not known yet")

// parseRevocation parses an entry of revocationTable and checks everything except its
// signature. The result refers to b.
func parseRevocation(key string, b []byte) (crypto.Revocation, error) {
	if len(b) > maxRevocation {
		return crypto.Revocation{}, fmt.Errorf("revocation is too large: %d bytes", len(b))
	}
	r, err := crypto.ParseRevocation(b)
	if err != nil {
		return r, err
	}
	if err := checkNodeID(r.NodeID); err != nil {
		return r, fmt.Errorf("revocation: node: %w", err)
	}
	if removed, _, _ := strings.Cut(key, "."); removed != r.NodeID {
		return r, fmt.Errorf("revocation of node %s is stored under the wrong key %q", r.NodeID, key)
	}
	return r, nil
}

// saveRevocationsLocked writes the known revocations to disk.
func (d *Discovery) saveRevocationsLocked() {
	// A power cut must not let a removed node back in. An empty list has nothing to lose, and needs no fsync.
	if err := save(d.path(revocationsFile), d.revoked.known, len(d.revoked.known) > 0); err != nil {
		d.cfg.Log.Warn("cannot save the list of removed nodes for the next start", "error", err)
	}
}

// learnRevocation handles an event of revocationTable. A deleted entry changes nothing:
// a removed node stays removed.
func (l *loop) learnRevocation(ev networkdb.WatchEvent) {
	if ev.NetworkID != swarmNetwork {
		return
	}
	l.gossip.noteContested(ev)
	if ev.Value == nil {
		return
	}
	l.mu.Lock()
	id, err := l.takeRevocationLocked(ev.Key, ev.Value)
	l.mu.Unlock()
	if err != nil && !errors.Is(err, errNoVerifier) {
		l.refused(swarmNetwork, ev.Key, err)
	}
	if id != "" {
		l.tellRevoked(id)
	}
}

// tellRevoked saves and reports removed nodes.
func (l *loop) tellRevoked(ids ...string) {
	l.mu.Lock()
	l.saveRevocationsLocked()
	revoked := l.revoked.revoked
	l.mu.Unlock()
	l.cfg.Log.Info("nodes removed from the swarm: their sessions and endpoints end", "nodes", ids)
	if revoked != nil {
		revoked(ids)
	}
}

// rereadRevocations reads gossip's entries again after verify has changed, because only
// some of the entries that could not be verified were kept.
func (l *loop) rereadRevocations() {
	l.mu.Lock()
	// A wrong clock may have made a signer's certificate seem invalid. Round(0) leaves only the wall clock.
	mayVerifyNow := len(l.revoked.pending) > 0 && time.Since(l.revoked.readAt.Round(0)).Abs() > time.Hour
	if !l.revoked.reread && !mayVerifyNow {
		l.mu.Unlock()
		return
	}
	l.revoked.reread, l.revoked.readAt = false, time.Now()
	var ids []string
	_ = l.gossip.db.WalkTable(revocationTable, func(network, key string, value []byte, _ bool) bool {
		if network == swarmNetwork {
			if id, err := l.takeRevocationLocked(key, value); err == nil && id != "" {
				ids = append(ids, id)
			}
		}
		return false
	})
	l.mu.Unlock()
	if len(ids) > 0 {
		l.tellRevoked(ids...)
	}
}

// echoRevocations publishes the revocations of removed nodes that are in gossip, unless another node does. Managers
// normally do. But one that was restored from a backup may not know of a removal, and would give the node tasks
// that no member reaches.
func (l *loop) echoRevocations() {
	l.mu.Lock()
	defer l.mu.Unlock()
	echoed := make(map[string][]byte)
	for _, n := range l.networks {
		for _, name := range n.gossiped {
			if run := n.removedRuns[name]; run != nil && l.revoked.has(run.NodeID) {
				echoed[run.NodeID] = l.revoked.known[run.NodeID]
			}
		}
	}
	if m := l.gossip.networks[swarmNetwork]; m == nil || !m.synced {
		return
	}
	if len(echoed) > 0 {
		for key := range l.gossip.db.GetTableByNetwork(revocationTable, swarmNetwork) {
			if id, _, _ := strings.Cut(key, "."); l.revoked.echoed[id] == nil {
				delete(echoed, id)
			}
		}
	}
	if !maps.EqualFunc(echoed, l.revoked.echoed, bytes.Equal) {
		l.revoked.echoed = echoed
		wakeup.Signal(l.wake)
	}
}
