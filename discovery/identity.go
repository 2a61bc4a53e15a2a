package discovery

import (
	"bytes"
	"cmp"
	"crypto/ed25519"
	"errors"
	"fmt"
	"hash/maphash"
	"maps"
	"net/netip"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/ovnd/ovnd/crypto"
	"github.com/ovnd/ovnd/discovery/records"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/wakeup"
)

/* Which keys speak for a node

An identity is an entry in gossip that links a gossip name to a node ID, a VTEP and two public keys. The static key is
for handshakes, and the record key signs claims of endpoints (owner.go). Certificates do not fit into gossip, so
parseIdentity can check only that the entry is signed with its own record key. Any member can therefore publish an
identity with another node's ID. Only a handshake proves that the keys are that node's.

Several identities may thus have one node ID: forged ones, and those of the node's earlier runs. If the newest counted,
a forger could displace a node at any time. If only the oldest counted, a forger who came first could keep the real node
from ever proving itself. So owners.consider makes two choices for each node ID:

	                is used for      prefers, in this order
	chosen          judging claims   proven keys; a gossip name that is on the network; the oldest
	handshakeWith   handshakes       the keys of a live session; a gossip name that is on the network; a random order

The random order changes every lotInterval, so each identity gets its chance. Once a handshake has proven a record key,
owners.of uses that key, whatever gossip says. Any member can also delete an entry, so network.proven keeps a copy of
each proven identity, which can take the entry's place while the session lasts. */

// identityTable is the NetworkDB table of records.IdentityRecord. On each network each
// ovnd node has one entry, under its gossip name. On plain networks it is for nodes
// behind NAT or on public paths, whose packets are encrypted on the way.
const identityTable = "ovnd_identity_table"

// trust has this node's identity, and the results of handshakes with other nodes.
// Discovery's lock guards it.
type trust struct {
	own      directory.Identity
	sign     func(crypto.EndpointClaim) []byte // nil: this node has no identity yet
	sequence uint64                            // of the last claim signed

	sessions Sessions
	removed  func(nodeID string) bool

	now func() time.Time
}

// An identity is an entry of identityTable.
type identity struct {
	directory.Identity

	raw    []byte // the record as it came
	cached bool   // remembered from the last run, not confirmed by gossip yet
	order  uint64 // grows: which came first
}

// parseIdentity parses and checks the entry called name. It does not check who owns the
// keys; the handshake does that. The result refers to b.
func parseIdentity(networkID, name string, b []byte) (*identity, error) {
	if len(b) > maxRecord {
		return nil, fmt.Errorf("identity record is too large: %d bytes", len(b))
	}
	var r records.IdentityRecord
	if err := proto.Unmarshal(b, &r); err != nil {
		return nil, fmt.Errorf("identity record: %w", err)
	}
	if err := checkNodeID(r.NodeId); err != nil {
		return nil, fmt.Errorf("identity record: node: %w", err)
	}
	if len(r.StaticKey) != 32 || len(r.RecordKey) != ed25519.PublicKeySize {
		return nil, fmt.Errorf("identity record has keys of %d and %d bytes, want 32", len(r.StaticKey), len(r.RecordKey))
	}
	if n := len(r.StatementSignature); n == 0 || n > crypto.MaxSignatureLen {
		return nil, fmt.Errorf("identity record: signature of the statement has %d bytes, want 1 to %d", n, crypto.MaxSignatureLen)
	}
	vtep, err := netip.ParseAddr(r.Vtep)
	if err != nil || !isHost(vtep.Unmap()) {
		return nil, fmt.Errorf("identity record: VTEP %q is not the address of one node", r.Vtep)
	}
	i := &identity{
		raw:       b,
		NodeID:    r.NodeId,
		Static:    [32]byte(r.StaticKey),
		Record:    [32]byte(r.RecordKey),
		Signature: r.StatementSignature,
		VTEP:      vtep.Unmap(),
		Name:      name,
		Hostname:  directory.CleanHostname(string(r.Hostname)),
		Features:  directory.Features(r.Features),
	}
	if !crypto.VerifyEndpoint(i.Record, entryClaim(networkID, name, r.NodeId, r.Vtep), r.Signature) {
		return nil, errors.New("identity record has a wrong signature")
	}
	return i, nil
}

// entryClaim returns the claim that binds an entry of identityTable to its name, VTEP
// and network. It has no address, so that nobody can use it as the claim of an
// endpoint.
func entryClaim(networkID, name, nodeID, vtep string) crypto.EndpointClaim {
	return crypto.EndpointClaim{NetworkID: networkID, EndpointID: name, VTEP: vtep, Owner: nodeID}
}

// marshalIdentity encodes this node's entry on a network.
func marshalIdentity(networkID string, i *directory.Identity, sign func(crypto.EndpointClaim) []byte) ([]byte, error) {
	vtep := i.VTEP.String()
	return proto.Marshal(&records.IdentityRecord{
		NodeId:             i.NodeID,
		StaticKey:          i.Static[:],
		RecordKey:          i.Record[:],
		StatementSignature: i.Signature,
		Vtep:               vtep,
		Signature:          sign(entryClaim(networkID, i.Name, i.NodeID, vtep)),
		Hostname:           []byte(i.Hostname),
		Features:           uint64(i.Features),
	})
}

// identityEntry returns this node's entry in identityTable, nil if it has none.
func (n *network) identityEntry() []byte {
	t := n.self.trust
	if t.sign == nil {
		return nil
	}
	if n.ownIdentity == nil {
		own := t.own
		own.Name, own.VTEP = n.self.name, n.self.vtep
		if n.cfg.Ingress && own.Features.Has(directory.FeatureSeal) { // only this bit makes 0.12 seal there too
			own.Features |= directory.FeatureSealAll
		}
		// Cannot fail: SetIdentity has checked the text in it.
		n.ownIdentity, _ = marshalIdentity(n.cfg.ID, &own, t.sign)
	}
	return n.ownIdentity
}

// learnIdentity stores the entry called name; value is nil if it was deleted.
func (n *network) learnIdentity(name string, value []byte) (changed bool, err error) {
	old, known := n.identities[name]
	if known && bytes.Equal(old.raw, value) {
		changed, old.cached = old.cached, false
		return changed, nil
	}
	if known && n.self.trust.isAuthenticated(old) {
		n.proven[old.NodeID] = old // the handshake may be newer than the last tick
	}
	delete(n.identities, name)
	n.work.changed = true
	if value == nil {
		return known, nil
	}
	if len(n.identities) >= maxNodes && !n.forgetStrangers() {
		return known, fmt.Errorf("identity record: more than %d nodes", maxNodes)
	}
	i, err := parseIdentity(n.cfg.ID, name, value)
	if err != nil {
		return known, err
	}
	n.addIdentity(i)
	return true, nil
}

// forgetStrangers makes room for another identity. It removes identities whose gossip
// name is not on the network and that no handshake has confirmed. It reports whether
// there is room, and runs at most once per second.
func (n *network) forgetStrangers() bool {
	now := n.self.trust.now()
	if now.Sub(n.roomSought) < time.Second {
		return false
	}
	n.roomSought = now
	on := make(map[string]bool, len(n.members))
	for _, name := range n.members {
		on[name] = true
	}
	maps.DeleteFunc(n.identities, func(name string, i *identity) bool {
		return !on[name] && !n.self.trust.isAuthenticated(i)
	})
	return len(n.identities) < maxNodes
}

func (n *network) addIdentity(i *identity) {
	n.arrivals++
	i.order = n.arrivals
	n.identities[i.Name] = i
}

// An owner describes a node that signs endpoint records.
type owner struct {
	key     [32]byte // its record key
	known   bool     // there is one
	proven  bool     // by a handshake
	manager bool     // in that handshake
	alive   bool     // on the network in gossip, or in session with this node
}

// rank orders owners by the priority of their claims.
func (o owner) rank() int {
	switch {
	case o.alive && o.proven:
		return 2
	case o.alive:
		return 1
	}
	return 0
}

// owners looks up the owners of endpoints on one network at one moment.
type owners struct {
	n             *network
	chosen        map[string]*identity // by node ID, without this node: whose claims count
	handshakeWith map[string]*identity // by node ID: the next identity to try a handshake with
	members       map[string]bool      // gossip names on the network
	known         map[string]owner
	lotRound      uint64
}

func (n *network) owners() *owners {
	o := &owners{
		n:             n,
		chosen:        make(map[string]*identity, len(n.identities)),
		handshakeWith: make(map[string]*identity, len(n.identities)),
		members:       make(map[string]bool, len(n.members)),
		known:         make(map[string]owner, len(n.identities)),
		lotRound:      uint64(n.self.trust.now().Unix() / lotInterval),
	}
	n.work.spend(len(n.identities)+len(n.members), n.self.trust.now())
	for _, name := range n.members {
		o.members[name] = true
	}
	for _, i := range n.identities {
		o.consider(i)
	}
	// A session outlives its node's entry in gossip, which any member can delete. A node
	// without entry and endpoints has left, and its session serves other networks.
	for id, i := range n.proven {
		was := o.chosen[id]
		switch {
		case !n.self.trust.sessions.Alive(id):
		case was != nil && !n.opts.Encrypted && o.members[was.Name] && was.VTEP == i.VTEP:
			// Probably its next run, which a handshake will show. The session would need 15 s to end.
		case was == nil && n.holdsAddress(id), was != nil && !n.self.trust.isAuthenticated(was):
			o.consider(i)
		}
	}
	return o
}

// holdsAddress reports whether a node owned an endpoint in the last snapshot.
func (n *network) holdsAddress(nodeID string) bool {
	for _, h := range n.holders {
		if h.owner == nodeID {
			return true
		}
	}
	return false
}

// lotInterval is the number of seconds for which one of several identities that claim a
// node ID is preferred. It is long enough for a second handshake message if the first
// is lost, with each key that the sessions know of the node.
const lotInterval = 6

// consider makes i the identity of its node if it is better than the present one. The
// best is the identity of the session, then that of a node on the network, then the
// older one. For handshakes the last criterion is not age but chance, because any
// member may have claimed the ID of a node without a session first: so each identity
// gets a chance to prove itself.
func (o *owners) consider(i *identity) {
	if i.NodeID == o.n.self.trust.own.NodeID {
		return
	}
	was := o.chosen[i.NodeID]
	if was == nil || cmp.Or(
		compareTrue(o.n.self.trust.isAuthenticated(i), o.n.self.trust.isAuthenticated(was)),
		compareTrue(o.members[i.Name], o.members[was.Name]),
		cmp.Compare(i.order, was.order),
	) < 0 {
		o.chosen[i.NodeID] = i
	}
	was = o.handshakeWith[i.NodeID]
	if was == nil || cmp.Or(
		compareTrue(o.inSession(i), o.inSession(was)),
		compareTrue(o.members[i.Name], o.members[was.Name]),
		o.compareDeparted(i, was),
		cmp.Compare(o.lotOf(i), o.lotOf(was)),
	) < 0 {
		o.handshakeWith[i.NodeID] = i
	}
}

// compareDeparted puts the later of two runs that have left a plain network first. The earlier one may
// have accepted clear text, which the node no longer does.
func (o *owners) compareDeparted(a, b *identity) int {
	if o.n.opts.Encrypted || o.members[a.Name] || o.members[b.Name] {
		return 0
	}
	return cmp.Compare(b.order, a.order)
}

// inSession reports whether the node of identity i has a session under this identity.
func (o *owners) inSession(i *identity) bool {
	return o.n.self.trust.sessions.Alive(i.NodeID) && o.n.self.trust.isAuthenticated(i)
}

// lotOf returns a random number for an identity that changes every lotInterval. Other nodes
// cannot predict it.
func (o *owners) lotOf(i *identity) uint64 {
	return maphash.Comparable(o.n.handshakeSeed, [2]uint64{i.order, o.lotRound})
}

// of returns the owner with this node ID.
func (o *owners) of(nodeID string) owner {
	w, ok := o.known[nodeID]
	if ok {
		return w
	}
	t := o.n.self.trust
	i := o.chosen[nodeID]
	if i != nil {
		w.key, w.known = i.Record, true
	}
	if _, record, ok := t.sessions.Verified(nodeID); ok {
		w.key, w.known, w.proven, w.manager = record, true, true, t.sessions.IsManager(nodeID)
	}
	inGossip := i != nil && i.Record == w.key && o.members[i.Name]
	w.alive = t.sessions.Alive(nodeID) || inGossip
	o.known[nodeID] = w
	return w
}

// A verdict is the result of checking a claim.
type verdict uint8

const (
	wrong   verdict = iota // its owner has not signed it, or is not known
	unknown                // not verified yet
	right
)

// judge checks whether the owner of a claim has signed it. Claims in this node's name
// are wrong, because the node knows its own endpoints.
func (o *owners) judge(p *locationRecord) verdict {
	id := p.claim.Owner
	if id == "" || id == o.n.self.trust.own.NodeID {
		return wrong
	}
	w := o.of(id)
	switch {
	case !w.known:
		return wrong
	case w.key != p.claim.key && !o.n.work.mayVerify(id, w.proven, o.n.self.trust.now()):
		return unknown
	case p.claim.signedBy(w.key):
		if w.proven {
			p.claim.provenKey = w.key
		}
		return right
	}
	return wrong
}

// isAuthenticated reports whether a handshake has proven the identity i.
func (t *trust) isAuthenticated(i *identity) bool {
	static, record, ok := t.sessions.Verified(i.NodeID)
	return ok && static == i.Static && record == i.Record
}

// SetIdentity sets the identity of this node in the swarm. It ignores VTEP, Name, Hostname
// and Features of id. sign signs with the node's record key; it is called under a lock and
// must not call Discovery. Before the first call, no endpoint of this node on an encrypted
// network is announced. Call SetIdentity again after the node's certificate was renewed.
func (d *Discovery) SetIdentity(id directory.Identity, sign func(crypto.EndpointClaim) []byte) error {
	if err := checkNodeID(id.NodeID); err != nil {
		return fmt.Errorf("identity of this node: %w", err)
	}
	if n := len(id.Signature); n == 0 || n > crypto.MaxSignatureLen {
		return fmt.Errorf("identity of this node: signature of %d bytes, want 1 to %d", n, crypto.MaxSignatureLen)
	}
	id.Hostname, id.Features = directory.CleanHostname(d.cfg.Hostname), directory.OwnFeatures|d.cfg.Seal.Features()
	if d.cfg.FlowLog {
		id.Features |= directory.FeatureFlowLog
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	d.trust.own, d.trust.sign = id, sign
	for _, n := range d.networks {
		if !n.opts.Encrypted {
			n.ownIdentity = nil
			continue
		}
		if err := n.resign(); err != nil {
			return err
		}
		d.publishLocked(n)
	}
	wakeup.Signal(d.wake)
	return nil
}
