package relay

import (
	"net/netip"
	"testing"

	"github.com/ovnd/ovnd/encap"
)

// A worker that could announce another node as its client would get that node's packets.
func TestWorkerAnnouncesNoClients(t *testing.T) {
	s := newSwarm(t)
	manager := s.addManager("one", server1)
	alice, bob := s.add("alice", netip.Addr{}, manager.port), s.add("bob", netip.Addr{}, manager.port)
	alice.connected(t, 1)
	bob.connected(t, 1)
	victim := encap.NodeAddr("carol")
	alice.mu.Lock()
	for _, l := range alice.links {
		l.conn.sendControl(present, netip.Addr{}, nil, victim.AsSlice())
	}
	alice.mu.Unlock()
	alice.Send(bob.cfg.Addr, Sealed, []byte("after the announcement"))
	bob.expect(t)
	if manager.clients.managerOf(victim, manager.now()) != nil {
		t.Error("the relay has believed a worker")
	}
}
