package relay

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"runtime/debug"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

// closedPort returns an address on which nothing listens.
func closedPort(t *testing.T, addr netip.Addr) netip.AddrPort {
	t.Helper()
	ln, err := net.Listen("tcp", netip.AddrPortFrom(addr, 0).String())
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	return addrPort(ln.Addr())
}

// A manager whose advertised address leads nowhere is reached by the address of the join command.
func TestEntry(t *testing.T) {
	s := newSwarm(t)
	manager := s.addManager("manager", server1)
	public := newPipe(t, server2, manager.port)
	advertised := closedPort(t, server1)
	alice := s.add("alice", netip.Addr{}, advertised)
	alice.SetManagers(Managers{SwarmPorts: []netip.AddrPort{advertised}, Entry: public.Addr().String()})
	alice.connected(t, 1)

	alice.Send(server1, Gossip, []byte("there"))
	manager.expect(t)
	manager.Send(encap.NodeAddr("alice"), Gossip, []byte("back"))
	if p := alice.expect(t); p.from != server1 {
		t.Errorf("the answer came from %s, want the manager's address in gossip", p.from)
	}
	if l := alice.Links()[0]; !l.Connected || l.Server != server1 || l.Remote.Addr() != server2 {
		t.Errorf("the first link is %+v", l)
	}
	eventually.Within(testTimeout).True(t, "the advertised address is left alone", func() bool { return len(alice.Links()) == 1 })
}

// A worker at the entry cannot pass for a manager with any address that it likes.
func TestEntryIsManager(t *testing.T) {
	s := newSwarm(t)
	worker := s.add("worker", server1)
	alice := s.add("alice", netip.Addr{})
	alice.SetManagers(Managers{Entry: worker.port.String()})
	eventually.Within(testTimeout).True(t, "the attempt fails", func() bool {
		return slices.ContainsFunc(alice.Links(), func(l Link) bool { return l.Err != nil && !l.Connected })
	})
}

// Two nodes that reach different managers, and nothing else, reach each other.
func TestMesh(t *testing.T) {
	s := newSwarm(t)
	one, two := s.addManager("one", server1), s.addManager("two", server2)
	bob := s.add("bob", netip.Addr{}, two.port) // before the mesh, and alice after it
	bob.connected(t, 1)
	for self, other := range map[*node]*node{one: two, two: one} {
		self.SetRelays([]netip.AddrPort{other.port})
		self.SetManagers(Managers{SwarmPorts: []netip.AddrPort{other.port}, Self: true})
	}
	alice := s.add("alice", netip.Addr{}, one.port)
	knows := func(manager *node, id string) func() bool {
		return func() bool { return manager.clients.managerOf(encap.NodeAddr(id), manager.now()) != nil }
	}
	eventually.Within(testTimeout).True(t, "bob is announced", knows(one, "bob"))
	eventually.Within(testTimeout).True(t, "alice is announced", knows(two, "alice"))
	for from, to := range map[*node]*node{alice: bob, bob: alice} {
		from.Send(to.cfg.Addr, Sealed, []byte("hello"))
		if p := to.expect(t); p.from != from.cfg.Addr || p.kind != Sealed || string(p.b) != "hello" {
			t.Errorf("%s received %v", to.id, p)
		}
	}
	bob.stop()
	eventually.Within(testTimeout).True(t, "bob is withdrawn", func() bool { return !knows(one, "bob")() })
}

// Gossip to a reachable worker goes via the manager, to which that worker stays connected.
func TestGossipOpensNoConnections(t *testing.T) {
	s := newSwarm(t)
	manager := s.addManager("manager", server1)
	managers := Managers{SwarmPorts: []netip.AddrPort{manager.port}}
	worker, alice := s.add("worker", server2, manager.port), s.add("alice", netip.Addr{}, manager.port)
	for _, n := range []*node{worker, alice} {
		n.SetManagers(managers)
		n.connected(t, 1)
	}
	alice.Send(server2, Gossip, []byte("ping"))
	worker.expect(t)
	alice.mu.Lock()
	defer alice.mu.Unlock()
	if len(alice.links) != 1 || alice.active.Load() != 0 {
		t.Errorf("gossip made %d links, and the time of the last packet %d", len(alice.links), alice.active.Load())
	}
}

func TestClone(t *testing.T) {
	s := newSwarm(t)
	server := s.add("server", server1)
	original := s.add("alice", netip.Addr{}, server.port)
	original.connected(t, 1)
	clone := s.add("alice", netip.Addr{}, server.port)
	told := func(n *node) bool { return slices.ContainsFunc(n.Links(), func(l Link) bool { return l.Duplicate }) }
	eventually.Within(testTimeout).True(t, "both are told", func() bool { return told(original) && told(clone) })
	if got := server.Clones(); !slices.Equal(got, []string{"alice"}) {
		t.Errorf("the relay knows the clones %v", got)
	}
	server.Send(encap.NodeAddr("alice"), Sealed, []byte("for the original"))
	original.expect(t)
	clone.Send(server1, Sealed, []byte("from the clone"))
	eventually.Within(testTimeout).True(t, "the clone's packet is dropped", func() bool { return server.Stats().Dropped.Clone == 1 })

	original.stop()
	eventually.Within(testTimeout).True(t, "the other one is the node now", func() bool { return !told(clone) })
	server.Send(encap.NodeAddr("alice"), Sealed, []byte("for the one that is left"))
	clone.expect(t)
}

// A machine that died leaves a silent connection behind. Its next run is no clone.
func TestRestartIsNoClone(t *testing.T) {
	s := newSwarm(t)
	server := s.add("server", server1)
	router := newPipe(t, server2, server.port)
	s.add("alice", netip.Addr{}, addrPort(router.Addr())).connected(t, 1)
	router.forgotten.Store(1 << 60)
	next := s.add("alice", netip.Addr{}, server.port)
	next.connected(t, 1)
	server.Send(encap.NodeAddr("alice"), Sealed, []byte("hello"))
	next.expect(t)
	if got := server.Clones(); len(got) > 0 {
		t.Errorf("clones: %v", got)
	}
}

func TestDialBackDestinations(t *testing.T) {
	remote := netip.MustParseAddr("198.51.100.7")
	for _, tc := range []struct {
		to   string
		seen netip.Addr
		want bool
	}{
		{"192.0.2.1:7946", remote, true},
		{"127.0.0.2:7946", server1, true},
		{"127.0.0.1:7946", remote, false},
		{"169.254.0.1:7946", remote, false},
		{"224.0.0.1:7946", remote, false},
		{"0.0.0.0:7946", remote, false},
		{"192.0.2.1:80", remote, false},
	} {
		to := netip.MustParseAddrPort(tc.to)
		if d := (DialBack{Addr: to.Addr(), GossipPort: to.Port(), DataPort: 4789}); d.allowed(tc.seen) != tc.want {
			t.Errorf("a dial-back to %s for a node at %s: allowed is not %t", tc.to, tc.seen, tc.want)
		}
	}
}

func FuzzHello(f *testing.F) {
	f.Add(helloMessage{instance: 1}.encode())
	f.Add(helloMessage{instance: 2, dialBack: &DialBack{Addr: server1, GossipPort: 7946, DataPort: 4789}}.encode())
	f.Fuzz(func(t *testing.T, b []byte) {
		if again := parseHello(b).encode(); len(b) >= instanceLen && string(again) != string(b[:len(again)]) {
			t.Errorf("%x is written as %x", b, again)
		}
	})
}

func TestDialBack(t *testing.T) {
	s := newSwarm(t)
	server := s.add("server", server2)
	cred, _ := s.ca.Worker("alice")
	var tcp *net.TCPListener
	var udp [2]*net.UDPConn
	eventually.NoError(t, "a port for TCP and UDP, and one for UDP", func() (err error) {
		if tcp, err = net.ListenTCP("tcp", &net.TCPAddr{IP: server1.AsSlice()}); err != nil {
			return err
		}
		t.Cleanup(closer(tcp))
		for i, port := range []uint16{addrPort(tcp.Addr()).Port(), 0} {
			if udp[i], err = net.ListenUDP("udp", &net.UDPAddr{IP: server1.AsSlice(), Port: int(port)}); err != nil {
				return err
			}
			t.Cleanup(closer(udp[i]))
		}
		return nil
	})
	d := &DialBack{Addr: server1, GossipPort: addrPort(tcp.Addr()).Port(), DataPort: addrPort(udp[1].LocalAddr()).Port(), Nonce: [NonceLen]byte{1, 2}}
	eventually.Within(testTimeout).True(t, "the nonce comes by TCP", func() bool { // the relay gives up after a second
		Ask(t.Context(), []string{server.port.String()}, cred, d)
		tcp.SetDeadline(time.Now().Add(time.Second))
		c, err := tcp.Accept()
		if err != nil {
			return false
		}
		defer c.Close()
		c.SetDeadline(time.Now().Add(testTimeout))
		b, err := io.ReadAll(c)
		return err == nil && bytes.Equal(b, d.Nonce[:]) && addrPort(c.RemoteAddr()).Addr() == server2
	})
	for i, port := range udp {
		var nonce [NonceLen]byte
		port.SetDeadline(time.Now().Add(testTimeout))
		if _, from, err := port.ReadFromUDPAddrPort(nonce[:]); nonce != d.Nonce || from.Addr() != server2 {
			t.Errorf("UDP port %d: %x from %v, %v", i, nonce, from, err)
		}
	}
}

func closer(c io.Closer) func() { return func() { c.Close() } }

// A server of the swarm that is no relay gives an error, and its connection is closed.
func TestAskOtherServers(t *testing.T) {
	defer debug.SetGCPercent(debug.SetGCPercent(-1)) // a finalizer would close the connection
	s := newSwarm(t)
	cred, _ := s.ca.Manager("manager")
	for _, c := range []struct {
		protocols []string
		answer    []byte // nil: the caller gives up
		want      string
	}{
		{[]string{"h2"}, nil, ErrUnsupported.Error()},
		{nil, nil, ErrUnsupported.Error()},
		{[]string{Protocol}, appendFrame(nil, welcome, server1, nil), "malformed"},
		{[]string{Protocol}, nil, context.Canceled.Error()},
		{[]string{Protocol}, appendFrame(nil, welcome, server1, make([]byte, welcomeLen)), "<nil>"}, // the first version
	} {
		cfg := cred.TLS(s.isRemoved)
		cfg.NextProtos = c.protocols
		ln, err := tls.Listen("tcp", "127.0.0.1:0", cfg)
		if err != nil {
			t.Fatal(err)
		}
		ctx, cancel := context.WithCancel(t.Context())
		var server sync.WaitGroup
		server.Go(func() {
			defer ln.Close()
			conn, _ := ln.Accept()
			defer conn.Close()
			conn.SetDeadline(time.Now().Add(testTimeout))
			if _, err := conn.Read(make([]byte, 1)); err == nil && c.answer == nil {
				cancel()
			}
			conn.Write(c.answer)
			if _, err := io.ReadAll(conn); errors.Is(err, os.ErrDeadlineExceeded) {
				t.Errorf("%s: the connection stays open", c.want)
			}
		})
		if _, err := Ask(ctx, []string{ln.Addr().String()}, cred, nil); !strings.Contains(fmt.Sprint(err), c.want) {
			t.Errorf("error %v, want %s", err, c.want)
		}
		server.Wait()
		cancel()
	}
}

func TestWays(t *testing.T) {
	if got := fmt.Sprint(Ways("manager:2377"), Ways("")); got != "[manager:2377 manager:7946] []" {
		t.Error(got)
	}
}

func TestUnknownFrameOfARelayIsCounted(t *testing.T) {
	s := newSwarm(t)
	server := s.add("server", server1)
	bob := s.add("bob", netip.Addr{}, server.port)
	bob.connected(t, 1)
	server.clients.find(bobAddr).sendControl(onward, aliceAddr, nil, nil) // only managers may
	eventually.Within(testTimeout).True(t, "the frame is dropped", func() bool { return bob.Stats().Dropped.Invalid == 1 })
}

func TestNoDialBackToLoopbackForARemoteNode(t *testing.T) {
	udp, err := net.ListenUDP("udp", &net.UDPAddr{IP: server1.AsSlice()})
	if err != nil {
		t.Fatal(err)
	}
	defer udp.Close()
	port := addrPort(udp.LocalAddr()).Port()
	d := &DialBack{Addr: server1, GossipPort: port, DataPort: port}
	d.run(t.Context(), netip.MustParseAddr("198.51.100.7"), server1)
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	d.run(ended, server1, server1) // nor while the relay stops
	udp.WriteTo([]byte("last"), udp.LocalAddr())
	if n, _ := udp.Read(make([]byte, NonceLen)); n == NonceLen {
		t.Error("a nonce has arrived")
	}
}
