package dataplane_test

import (
	"maps"
	"net"
	"net/netip"
	"testing"
	"time"

	"github.com/ovnd/ovnd/dataplane"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/model/directory"
)

// publicPlain makes the network a plain one, between nodes that announce their mode.
func publicPlain(w *sealedWorld) {
	w.snap.Encrypted, w.snap.MTU = false, encap.DefaultMTU
	for _, n := range w.nodes {
		id := w.snap.Identities[n.id]
		id.Name, id.Features = "ovnd"+n.id, directory.SealPublic.Features()
		w.snap.Identities[n.id], w.snap.Peers[n.vtep] = id, id.Name
	}
}

// Between public addresses a plain network is sealed and keeps its MTU. Its first datagram waits for the other
// node's identity, and for a session.
func TestSealedOnPublicPath(t *testing.T) {
	var identities map[string]directory.Identity
	w := sealed(t, 2, false, publicPlain, func(w *sealedWorld) { identities, w.snap.Identities = w.snap.Identities, nil })
	a, b := w.task(w.nodes[0], "10.0.0.1"), w.task(w.nodes[1], "10.0.0.2")
	var server net.PacketConn
	var client net.Conn
	if err := b.Do(func() (err error) { server, err = net.ListenPacket("udp", ":9"); return err }); err != nil {
		t.Fatal(err)
	}
	defer server.Close()
	if err := a.Do(func() (err error) { client, err = net.Dial("udp", "10.0.0.2:9"); return err }); err != nil {
		t.Fatal(err)
	}
	defer client.Close()

	canary := noise(encap.DefaultMTU-encap.IPv4HeaderLen-encap.UDPHeaderLen, 5)
	client.Write(canary)
	w.until("the datagram waits", func() bool { return w.nodes[0].sw.Stats().Total.Held == 1 })
	w.publish(func(s *directory.Snapshot) { s.Identities = identities })
	server.SetDeadline(time.Now().Add(testTimeout))
	if n, _, err := server.ReadFrom(make([]byte, 2000)); err != nil || n != len(canary) {
		t.Fatalf("the first datagram arrived with %d of %d bytes: %v", n, len(canary), err)
	}
	if err := ping(t, a, "10.0.0.2", lab.Ping{Size: encap.DefaultMTU, DF: true}, testTimeout); err != nil {
		t.Errorf("ping of the network's MTU: %v", err)
	}
	transfer(t, a, b, netip.MustParseAddr("10.0.0.2"), 1<<20)
	w.nothingClear(canary[:32])
	for _, n := range w.nodes {
		checkLedger(t, n.sw)
		if lost := drops(n.sw)[dataplane.DropTooBig.String()]; lost > 0 {
			t.Errorf("%s has dropped %d packets as too big", n.id, lost)
		}
	}
}

// A node that has announced sealing gets no VXLAN through. With one that cannot seal, VXLAN stays.
func TestClearTextOnPublicPath(t *testing.T) {
	w := sealed(t, 2, false, publicPlain)
	a, _ := w.task(w.nodes[0], "10.0.0.1"), w.task(w.nodes[1], "10.0.0.2")
	withOld := func(s directory.Snapshot, old ...string) *directory.Snapshot {
		s.Identities = maps.Clone(s.Identities)
		for _, name := range old {
			id := s.Identities[name]
			id.Features = directory.OwnFeatures
			s.Identities[name] = id
		}
		return &s
	}
	w.nodes[0].sw.SetNetwork(withOld(*w.snap, "n2"))
	if ping(t, a, "10.0.0.2", lab.Ping{}, 100*time.Millisecond) == nil {
		t.Error("clear text was accepted")
	}
	w.dropped(w.nodes[1], dataplane.DropClearText, 1)

	w.nodes[1].sw.SetNetwork(withOld(*w.snap, "n1"))
	if err := ping(t, a, "10.0.0.2", lab.Ping{}, testTimeout); err != nil || w.nodes[0].sw.Seals(w.snap.ID, w.nodes[1].vtep) {
		t.Errorf("between nodes that take each other for old ones: %v, or packets count as sealed", err)
	}
}
