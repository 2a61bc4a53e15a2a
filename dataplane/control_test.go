package dataplane

import (
	"math"
	"testing"

	"github.com/ovnd/ovnd/crypto"
	"github.com/ovnd/ovnd/internal/model/directory"
)

func TestInitiationTriesAnotherWay(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		r.change(withIdentity)
		r.SetFallback(n2, rigPeers["nat"])
		r.WantSession(n2)
		r.expect("relay: initiation")
		r.after(repeatAfter).expect("nat*: initiation")
	}, withNAT)
	withRig(t, func(t *testing.T, r *rig) { // at once, if the first way fails
		r.change(withIdentity)
		r.SetFallback(n2, rigPeers["nat"])
		r.node.relayDown.Store(true)
		r.WantSession(n2)
		r.after(1).expect("drop no_relay 1", "nat*: initiation")
	}, withNAT)
	withRig(t, func(t *testing.T, r *rig) { // not after an answer
		r.change(withIdentity)
		r.connect()
		r.after(repeatAfter).expect()
	}, withSessions)
}

// initiation returns a new one of n2.
func (n *rigNode) initiation() []byte {
	n.engine.Peer("rig", crypto.Auto).Want()
	return <-n.handshakes
}

func TestRepeatedInitiationIsAnsweredOnce(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		r.change(withEncryption)
		a, initiation := r.port("a", "10.0.0.2", PortConfig{}), r.node.initiation()
		r.arrive("n2", initiation)
		r.expect("n2: response")
		r.ReceiveRelayed(n2, initiation)
		r.expect("relay: response")
		r.ReceiveRelayed(n2, initiation)
		r.arrive("n2", initiation)
		r.expect("drop handshake 1")

		r.ReceiveRelayed(n2, r.node.seal(rigVNI, buildFrame(udpIn)))
		r.expect("a: " + udpIn)
		r.send(a, udpOut) // it follows the handshake
		r.expect("wake", "relay: sealed "+udpOut)
	}, withSessions)
}

func TestLateRepetitionIsNotAnswered(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		r.change(withIdentity)
		initiation := r.node.initiation()
		r.arrive("n2", initiation)
		r.expect("n2: response")
		r.after(replyWindow).arrive("n2", initiation)
		r.expect("drop handshake 1")
	}, withSessions)
}

func TestResponseReturnsThroughNAT(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		r.ReceiveRelayed(n2, r.node.initiation()) // before gossip has named the node
		r.expect("relay: response")
		r.collect()
		r.ReceiveRelayed(n2, r.node.seal(0, []byte("early")))
		r.expect()

		r.change(withIdentity)
		r.arrive("nat", r.node.seal(0, []byte("hello")))
		r.expect("heard nat", "message hello from nat")
		r.node.engine.Peer("rig", crypto.OnlyAES256GCM).Want()
		r.arrive("nat", <-r.node.handshakes)
		r.expect("nat*: response")
		r.after(replyWindow).SendControl(n2, r.node.seal(0, nil))
		r.expect("relay: unreadable")

		r.RemoveNetwork("net")
		_, known := r.heardFrom.Load(rigPeers["nat"])
		equal(t, "the address of a node that has left is known", known, false)
	}, withNAT)
}

func TestWaysOfPathMessages(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		equal(t, "sent without a path", r.SendMessage(n2, rigPeers["n2"], nil), false)
		r.change(func(s *directory.Snapshot) { s.Cipher = directory.AES256GCM }) // its keys wear out
		r.change(withIdentity)
		equal(t, "sent without a session", r.SendMessage(n2, rigPeers["n2"], nil), false)
		r.connect()
		for want, via := range map[string]Via{
			"relay:":         {},
			"nat*:":          {To: rigPeers["nat"]},
			"n7*: relayed":   {To: rigPeers["n7"], Relayed: true},
			"n2:":            {To: rigPeers["n2"], Native: true, DontFragment: true},
			"n2: VXLAN 4097": {To: rigPeers["n2"], Native: true, VXLAN: true},
		} {
			equal(t, "sent to "+want, r.SendVia(n2, via, []byte("ping")), true)
			r.expect(want + " message ping")
		}
		equal(t, "an oversize probe is sent", r.SendVia(n2, Via{To: rigPeers["n2"], DontFragment: true}, make([]byte, 1<<16)), false)
		r.expect() // and is no drop
		r.path(n2).session().Reserve(math.MaxInt)
		equal(t, "sent with a worn key", r.SendMessage(n2, rigPeers["n2"], nil), false)
		r.SetVXLANBlocked(n2, true)
		drops := r.tap(TapConfig{DropsOnly: true})
		r.send(r.port("a", "10.0.0.2", PortConfig{}), udpOut)
		drops("in " + udpOut + " no_session")
		r.collect()
	}, withSessions)
}
