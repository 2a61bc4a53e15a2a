package dataplane

import (
	"encoding/binary"
	"net/netip"
	"slices"
	"sync/atomic"

	"github.com/ovnd/ovnd/crypto"
	"github.com/ovnd/ovnd/crypto/swarmtest"
	"github.com/ovnd/ovnd/internal/model/directory"
)

// A rigNode is n2 with sessions, and also the rig's [Traversal]. Its engine gets the switch's datagrams when the rig
// collects events. Its own handshake messages wait until the test delivers them.
type rigNode struct {
	r            *rig
	engine       *crypto.Engine
	behindNAT    bool
	relayDown    atomic.Bool
	pathsChanged atomic.Int32
	relayed      chan []byte // from the switch
	handshakes   chan []byte // to the switch
}

// withSessions is an option of a rig.
func withSessions(r *rig, cfg *Config) {
	n := &rigNode{r: r, relayed: make(chan []byte, 64), handshakes: make(chan []byte, 64)}
	ca := must(swarmtest.New("cluster"))
	identify := func(name string) *crypto.Identity {
		return must(must(crypto.NewKeys()).Identify(must(ca.Worker(name))))
	}
	start := func(own, peer *crypto.Identity, at netip.Addr, cfg crypto.Config) *crypto.Engine {
		cfg.Identity = func() *crypto.Identity { return own }
		e, who := must(crypto.New(cfg)), peer.Statement()
		e.SetEpochs([]crypto.Epoch{{Tag: 7, Key: []byte("sixteen byte key")}})
		e.SetPeers([]crypto.PeerInfo{{NodeID: who.NodeID, Static: who.Static, Addr: at, Policies: []crypto.Policy{crypto.Auto}, Upkeep: crypto.OnDemand}})
		go e.Run(r.t.Context())
		return e
	}
	ours, theirs := identify("rig"), identify("n2")
	n.engine = start(theirs, ours, rigAddr.Addr(), crypto.Config{Send: func(_ netip.Addr, b []byte) {
		if kind, _ := crypto.ParseType(b); kind != crypto.Transport {
			n.handshakes <- slices.Clone(b)
		}
	}})
	cfg.Sessions = start(ours, theirs, n2, crypto.Config{
		Send: func(to netip.Addr, b []byte) { r.SendControl(to, b) }, Changed: func(string) { r.SessionsChanged() },
	})
	r.node, cfg.Traversal = n, n
}

// withNAT is like withSessions, with n2 behind NAT.
func withNAT(r *rig, cfg *Config) {
	withSessions(r, cfg)
	r.node.behindNAT = true
}

// withIdentity tells a network about the identity of n2.
func withIdentity(s *directory.Snapshot) {
	const features = directory.OwnFeatures | directory.FeatureSeal
	s.Identities = map[string]directory.Identity{"n2": {NodeID: "n2", Name: "ovnd2", VTEP: n2, Features: features}}
}

func withEncryption(s *directory.Snapshot) {
	withIdentity(s)
	s.Encrypted = true
}

// connect makes a session with n2, whose identity the network has.
func (r *rig) connect() {
	r.WantSession(n2)
	r.collect()
	if r.node.behindNAT {
		r.ReceiveRelayed(n2, <-r.node.handshakes)
	} else {
		r.arrive("n2", <-r.node.handshakes)
	}
	r.expect()
}

func (n *rigNode) Crosses(vtep netip.Addr) bool            { return n.behindNAT && vtep == n2 }
func (n *rigNode) Heard(_ netip.Addr, from netip.AddrPort) { n.r.note("heard", keyOf(rigPeers, from)) }
func (n *rigNode) PathsChanged()                           { n.pathsChanged.Add(1) }
func (n *rigNode) Wake(netip.Addr)                         { n.r.note("wake") }

func (n *rigNode) Message(_ netip.Addr, from netip.AddrPort, b []byte) {
	if from.IsValid() {
		n.r.note("message", string(b), "from", keyOf(rigPeers, from))
	} else {
		n.r.note("message", string(b), "via a relay")
	}
}

func (n *rigNode) Relay(_ netip.Addr, b []byte) bool {
	if n.relayDown.Load() {
		return false
	}
	n.relayed <- slices.Clone(b)
	return true
}

// readRelayed notes and counts the datagrams that Relay has taken. n may be nil.
func (n *rigNode) readRelayed() (count int) {
	for ; n != nil && len(n.relayed) > 0; count++ {
		n.r.note("relay:", n.read(<-n.relayed))
	}
	return count
}

// read passes a datagram of the switch to the engine, and describes it.
func (n *rigNode) read(b []byte) string {
	if isRelayed(b) {
		b[0] = byte(crypto.Transport)
		return "relayed " + n.read(b)
	}
	if kind, _ := crypto.ParseType(b); kind != crypto.Transport {
		n.engine.HandleHandshake(rigAddr.Addr(), b)
		return map[crypto.MessageType]string{crypto.Initiation: "initiation", crypto.Response: "response"}[kind]
	}
	session, opened := n.engine.Receiving(crypto.Index(b)), new(crypto.Opened)
	if session == nil || session.Open(b, len(b), opened) == 0 {
		return "unreadable"
	}
	session.Opened(rigAddr.Addr())
	switch vni, frame, _, ok := parseSealed(opened.Plaintexts[0]); {
	case !ok:
		return "keepalive"
	case vni == 0:
		return "message " + string(frame)
	default:
		return "sealed " + describeFrame(frame)
	}
}

// seal returns a datagram of n2 with a frame, or for VNI 0 with a message about paths.
func (n *rigNode) seal(vni uint32, content []byte) []byte {
	b := slices.Concat(binary.BigEndian.AppendUint32(make([]byte, crypto.HeaderLen), vni<<8), content, make([]byte, crypto.TagLen))
	session := n.engine.Peer("rig", crypto.Auto).Sending()
	counter, _ := session.Reserve(1)
	session.Seal(b, len(b), counter)
	return b
}
