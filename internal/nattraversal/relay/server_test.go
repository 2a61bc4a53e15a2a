package relay

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// piped runs a test in virtual time, with a relay and a client that has done the TLS handshake.
func piped(t *testing.T, test func(t *testing.T, server *node, client *opened)) {
	synctest.Test(t, func(t *testing.T) {
		s := newSwarm(t)
		server := s.add("server", netip.Addr{})
		cred, _ := s.ca.Worker("bob")
		near, far := net.Pipe()
		defer near.Close()
		server.Accept(far)
		client, err := dialer{own: cred, removed: s.isRemoved}.handshake(t.Context(), near)
		if err != nil {
			t.Fatal(err)
		}
		test(t, server, client)
	})
}

func sayHello(t *testing.T, client *opened) {
	t.Helper()
	if err := (dialer{addr: bobAddr}).greet(client); err != nil || !client.accepted {
		t.Fatalf("%+v, %v", client.welcomeMessage, err)
	}
}

func TestBadClientsAreClosed(t *testing.T) {
	greeting := appendFrame(nil, hello, bobAddr, nil)
	for name, c := range map[string]struct {
		sends []byte
		after time.Duration
	}{
		"no hello":       {nil, handshakeTime},
		"a packet first": {appendFrame(nil, Sealed, bobAddr, nil), 0},
		"a wrong length": {slices.Concat(greeting, make([]byte, headerLen)), 0},
		"no pong":        {appendFrame(greeting, pong, bobAddr, nil), idlePing + deadAfter},
	} {
		piped(t, func(t *testing.T, server *node, client *opened) {
			began := time.Now()
			client.tls.SetDeadline(began.Add(time.Hour))
			client.tls.Write(c.sends)
			io.ReadAll(client.tls)
			if synctest.Wait(); time.Since(began) != c.after || server.Stats().Connections != 0 {
				t.Errorf("%s: closed after %v, want %v; %+v", name, time.Since(began), c.after, server.Stats())
			}
		})
	}
}

func TestClientThatDoesNotRead(t *testing.T) {
	piped(t, func(t *testing.T, server *node, client *opened) {
		sayHello(t, client)
		server.Send(bobAddr, Gossip, nil)
		if time.Sleep(2 * suspectAfter); !server.clients.find(bobAddr).suspect(server.now()) {
			t.Error("a blocked connection is no suspect")
		}
		if time.Sleep(deadAfter); server.Stats() != (Stats{Dropped: Dropped{Closed: 1}}) {
			t.Errorf("%+v", server.Stats())
		}
	})
}

func TestPingsFollowTraffic(t *testing.T) {
	piped(t, func(t *testing.T, server *node, client *opened) {
		sayHello(t, client)
		c := server.clients.find(bobAddr)
		// answer waits for the next ping, and answers it after rtt.
		answer := func(what string, want, rtt time.Duration) {
			t.Helper()
			for began := time.Now(); ; {
				kind, _, b, err := readFrame(client.reader)
				if client.reader.Discard(len(b)); err == nil && kind != ping {
					continue
				}
				if err != nil || time.Since(began) != want {
					t.Fatalf("%s: a ping after %v, want %v; %v", what, time.Since(began), want, err)
				}
				time.Sleep(rtt)
				client.tls.Write(appendFrame(nil, pong, netip.Addr{}, b))
				synctest.Wait()
				return
			}
		}
		answer("idle", idlePing, 100*time.Millisecond)
		server.Send(bobAddr, Gossip, nil)
		answer("after gossip", upkeepPing, 500*time.Millisecond)
		if _, rtt, _ := server.Reaches(bobAddr); rtt != 200*time.Millisecond {
			t.Errorf("the smoothed round trip is %v", rtt)
		}
		c.check()
		answer("on request", 0, time.Millisecond)
		answer("idle again", idlePing, time.Millisecond)
		if time.Sleep(5 * time.Second); c.suspect(server.now()) {
			t.Error("an idle connection is a suspect")
		}
		client.tls.Write(appendFrame(nil, Sealed, server.cfg.Addr, nil))
		answer("after data", 0, time.Millisecond)
		server.Send(bobAddr, Gossip, nil)
		answer("while data flows", activePing-time.Millisecond, 0)
		if got := server.Stats(); got != (Stats{Sent: 2, Received: 1, Connections: 1}) {
			t.Errorf("%+v", got)
		}
		client.tls.Write(appendFrame(nil, ping, netip.Addr{}, []byte("12345678")))
		if kind, _, b, _ := readFrame(client.reader); kind != pong || string(b) != "12345678" {
			t.Errorf("the answer to a ping is of kind %#x: %q", kind, b)
		}
	})
}

func TestConnectionEndsWithItsCertificate(t *testing.T) {
	stepped(t, func(t *testing.T, r *Relay) {
		c := stubConn(r, "bob")
		c.expires, c.reader = time.Now().Add(time.Second), bufio.NewReader(c.stream)
		if err := c.run(nil); !strings.Contains(fmt.Sprint(err), "expired") {
			t.Errorf("the connection ends with %v", err)
		}
	})
}

// Several nodes behind one router may announce the same real address.
func TestOwnerOfARealAddress(t *testing.T) {
	stepped(t, func(t *testing.T, r *Relay) {
		expect := func(what string, owner, other *conn) {
			t.Helper()
			if r.clients.find(server2) != owner || owner.source() != server2 || other.source() != other.addr {
				t.Errorf("%s: %s does not have the address alone", what, owner.node)
			}
		}
		alice := stubClient(r, "alice", server2)
		time.Sleep(time.Second)
		bob := stubClient(r, "bob", server2)
		expect("the first answers", alice, bob)
		silence(alice)
		carol := stubClient(r, "carol", server2)
		expect("it is silent", carol, alice)
		r.clients.remove(carol)
		expect("the owner has left", bob, alice)

		clone := stubClient(r, "bob", server2)
		bob.instance, clone.instance = 1, 2
		bob.provenAt.Store(r.now())
		r.clients.findClones("bob")
		expect("beside a clone", bob, alice)
	})
}

func TestForwardedPacketIsCounted(t *testing.T) {
	stepped(t, func(t *testing.T, r *Relay) {
		bob := stubClient(r, "bob", netip.Addr{})
		r.forward(stubClient(r, "alice", netip.Addr{}), Sealed, bobAddr, nil)
		_, chunk := bob.take(r.now())
		if bob.release(chunk, true); r.Stats() != (Stats{Forwarded: 1, Connections: 2}) {
			t.Errorf("%+v", r.Stats())
		}
	})
}

func TestClientIsRefusedAfterItsHandshake(t *testing.T) {
	for want, change := range map[string]func(*Relay){
		"removed":  func(r *Relay) { r.cfg.Removed = func(string) bool { return true } },
		"too many": func(r *Relay) { r.clients.count = maxConnections },
	} {
		r := New(Config{})
		change(r)
		if err := r.register(stubConn(r, "bob"), bobAddr, netip.AddrPort{}); !strings.Contains(fmt.Sprint(err), want) || r.clients.find(bobAddr) != nil {
			t.Errorf("%s: error %v, clients %v", want, err, r.clients.addrs)
		}
	}
}

func TestServerWithoutCredentials(t *testing.T) {
	stepped(t, func(t *testing.T, r *Relay) {
		near, far := net.Pipe()
		r.ctx = t.Context()
		if r.serve(near); far.SetDeadline(time.Time{}) == nil {
			t.Error("the connection stays open")
		}
	})
}

func TestWritesToAClosedConnectionFail(t *testing.T) {
	piped(t, func(t *testing.T, _ *node, client *opened) {
		client.Close()
		c := &conn{stream: client.stream, tls: client.tls}
		if greeting, sending := (dialer{}).greet(client), c.send([]byte{1}, nil); !errors.Is(greeting, io.ErrClosedPipe) || !errors.Is(sending, io.ErrClosedPipe) {
			t.Errorf("hello: %v; a frame: %v", greeting, sending)
		}
	})
}
