package relay

import (
	"net"
	"net/netip"
	"strconv"
	"testing"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/testutil/claimtest"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

func TestLimitsAreDocumented(t *testing.T) {
	claimtest.Documented(t, "relay-handshakes", maxHandshakes, maxAddrHandshakes, handshakeTime)
	claimtest.Documented(t, "relay-connections", maxConnections, maxNodeConnections, clientRate*8/1e9)
	claimtest.Documented(t, "relay-queue", claimtest.Bytes(queueBudget))
	claimtest.Documented(t, "dial-back", 2*dialBackCopies, NonceLen)
}

func TestIdleHandshakesAreEvicted(t *testing.T) {
	server := newSwarm(t).add("server", server1)
	claimtest.Evicts(t, server.port.String(), nil, maxAddrHandshakes, handshakeTime)
}

// The goroutine of a closed connection removes it later, so the table may still have it when the next one arrives.
func TestBurstOfConnectionsOfOneNode(t *testing.T) {
	r := New(Config{})
	var all []*conn
	for range 3 * maxNodeConnections {
		near, _ := net.Pipe()
		c := &conn{relay: r, stream: newStream(near), node: "bob", addr: encap.NodeAddr("bob"), done: make(chan struct{})}
		if !r.clients.add(c, 0) {
			t.Fatal("a connection was refused")
		}
		all = append(all, c)
	}
	for i, c := range all {
		if old := i < len(all)-maxNodeConnections; c.closed.Load() != old {
			t.Errorf("connection %d of %d: closed is %t", i, len(all), !old)
		}
	}
}

func TestFullRelayRefuses(t *testing.T) {
	r := New(Config{})
	for i := range maxConnections + 1 {
		id := strconv.Itoa(i)
		if added := r.clients.add(&conn{node: id, addr: encap.NodeAddr(id)}, 0); added != (i < maxConnections) {
			t.Fatalf("connection %d: added is %t", i, added)
		}
	}
}

func TestClientsAreRateLimited(t *testing.T) {
	s := newSwarm(t)
	server := s.add("server", server1)
	bob := s.add("bob", netip.Addr{}, server.port)
	bob.connected(t, 1)
	limit := server.clients.of("bob")[0].stream.limit
	if limit == nil || limit.Limit() != clientRate {
		t.Fatalf("the limit is %v", limit)
	}
	limit.SetLimit(1)
	before := limit.Tokens()
	bob.Send(server1, Sealed, make([]byte, 1000))
	eventually.Within(testTimeout).True(t, "the packet counts", func() bool { return limit.Tokens() < before-900 })
}
