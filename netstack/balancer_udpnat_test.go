package netstack

import (
	"bytes"
	"context"
	"encoding/binary"
	"fmt"
	"io"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"gvisor.dev/gvisor/pkg/tcpip"
	"gvisor.dev/gvisor/pkg/tcpip/adapters/gonet"
	"gvisor.dev/gvisor/pkg/tcpip/stack"

	"github.com/ovnd/ovnd/dataplane/drops"
	"github.com/ovnd/ovnd/dataplane/pkt"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/flow/flowfile"
	"github.com/ovnd/ovnd/internal/flow/flowtrack"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/udp/datagram"
	"github.com/ovnd/ovnd/internal/udp/udpflow"
	"github.com/ovnd/ovnd/netstack/stacklink"
)

// serveUDP answers datagrams at a port of h with the result of answer.
func serveUDP(t *testing.T, h *host, port uint16, answer func([]byte) []byte) {
	t.Helper()
	local := h.full(port)
	c, err := gonet.DialUDP(h.Stack, &local, nil, h.protocol())
	if err != nil {
		t.Fatal(err)
	}
	var work sync.WaitGroup
	work.Go(func() {
		buf := make([]byte, 65535)
		for {
			n, from, err := c.ReadFrom(buf)
			if err != nil {
				return
			}
			c.WriteTo(answer(buf[:n]), from)
		}
	})
	t.Cleanup(func() {
		c.Close()
		work.Wait()
	})
}

// named returns a function that adds the last byte of the host's address before a
// datagram.
func named(h *host) func([]byte) []byte {
	return func(b []byte) []byte { return fmt.Appendf(nil, "%d %s", h.addr.As4()[3], b) }
}

// dialUDP opens a flow from h to the VIP.
func dialUDP(t *testing.T, h *host, port uint16) net.Conn {
	t.Helper()
	c, err := gonet.DialUDP(h.Stack, nil, &tcpip.FullAddress{Addr: stacklink.ToAddr(vipA), Port: port}, h.protocol())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	return c
}

// exchange sends a datagram and returns the answer, or "" if none arrives within
// limit. gonet reports an ICMP error on the next call.
func exchange(t *testing.T, c net.Conn, b []byte, limit time.Duration) string {
	t.Helper()
	if _, err := c.Write(b); err != nil {
		return "error: " + err.Error()
	}
	c.SetReadDeadline(time.Now().Add(limit))
	buf := make([]byte, 65535)
	n, err := c.Read(buf)
	if err != nil {
		return ""
	}
	return string(buf[:n])
}

func TestUDPFlows(t *testing.T) {
	l := newLAN(t)
	for _, addr := range []string{"10.10.0.11", "10.10.0.12", "10.10.0.13"} {
		h := l.addBackend(addr)
		serveUDP(t, h, 53, named(h))
	}
	client := l.addHost("10.10.0.20")
	l.publish()
	got := make(map[string]int)
	for range 6 {
		c := dialUDP(t, client, 53)
		first := exchange(t, c, []byte("a"), testTimeout)
		for range 3 {
			if again := exchange(t, c, []byte("a"), testTimeout); again != first {
				t.Errorf("flow moved from %q to %q", first, again)
			}
		}
		got[first]++
	}
	if len(got) != 3 || got["11 a"] != 2 || got["12 a"] != 2 || got["13 a"] != 2 {
		t.Errorf("answers by backend %v, want 2 each", got)
	}
	if st := l.b.Stats(); st.ActiveFlows != 6 || st.Flows != 6 {
		t.Errorf("balancer counters %+v, want 6 flows", st)
	}
	// A datagram far above the MTU is sent in fragments.
	big := bytes.Repeat([]byte("x"), 20000)
	if got := exchange(t, dialUDP(t, client, 53), big, testTimeout); len(got) != len(big)+3 || !strings.HasSuffix(got, string(big)) {
		t.Errorf("datagram of %d bytes was answered with %d bytes", len(big), len(got))
	}
}

// TestUDPRefused: after a refusal the next datagram goes to the next backend. When
// all have refused, the client gets an error.
func TestUDPRefused(t *testing.T) {
	l := newLAN(t)
	l.addBackend("10.10.0.11")
	l.addBackend("10.10.0.12")
	alive := l.addBackend("10.10.0.13")
	serveUDP(t, alive, 53, named(alive))
	client := l.addHost("10.10.0.20")
	l.publish()
	for range 3 { // the first turn may be any backend's
		c := dialUDP(t, client, 53)
		eventually.Within(testTimeout).True(t, "the backend that is alive answers", func() bool {
			return exchange(t, c, []byte("a"), 50*time.Millisecond) == "13 a"
		})
	}
	c := dialUDP(t, client, 54)
	eventually.Within(testTimeout).True(t, "a port that all refuse is refused", func() bool {
		return strings.Contains(exchange(t, c, []byte("a"), 50*time.Millisecond), "refused")
	})
	eventually.Within(testTimeout).True(t, "failures are counted", func() bool {
		var n uint64
		for _, b := range l.b.Stats().Services[0].Backends {
			n += b.Failures
		}
		return n >= 3
	})
}

// TestUDPFlowsEnd: flows end at once when their backend is removed, but an answered flow does not while
// it drains.
func TestUDPFlowsEnd(t *testing.T) {
	l := newLAN(t)
	old := l.addBackend("10.10.0.11")
	serveUDP(t, old, 53, named(old))
	client := l.addHost("10.10.0.20")
	l.publish()
	c := dialUDP(t, client, 53)
	exchange(t, c, []byte("a"), testTimeout)
	fresh := l.addBackend("10.10.0.12")
	serveUDP(t, fresh, 53, named(fresh))
	l.drain(old)
	l.publish()
	if got := exchange(t, c, []byte("b"), testTimeout); got != "11 b" {
		t.Errorf("flow with a draining backend: answer %q, want \"11 b\"", got)
	}
	if got := exchange(t, dialUDP(t, client, 53), []byte("b"), testTimeout); got != "12 b" {
		t.Errorf("new flow: answer %q, want \"12 b\"", got)
	}
	l.remove(old)
	l.publish()
	if n := l.b.Stats().ActiveFlows; n != 1 {
		t.Errorf("%d flows after the backend was removed, want 1", n)
	}
	if got := exchange(t, c, []byte("c"), testTimeout); got != "12 c" {
		t.Errorf("flow of a removed backend: answer %q, want \"12 c\"", got)
	}
}

// TestUDPFlowsExpire: flows without an answer expire sooner.
func TestUDPFlowsExpire(t *testing.T) {
	l := newLAN(t)
	h := l.addBackend("10.10.0.11")
	serveUDP(t, h, 53, named(h))
	client := l.addHost("10.10.0.20")
	l.publish()
	answered := dialUDP(t, client, 53)
	exchange(t, answered, []byte("a"), testTimeout)
	l.cut(h.addr)
	exchange(t, dialUDP(t, client, 53), []byte("a"), time.Millisecond)
	eventually.Within(testTimeout).True(t, "both flows are there", func() bool { return l.b.udp.Len() == 2 })
	now := time.Now()
	l.b.udp.Expire(now.Add(115 * time.Second))
	if n := l.b.udp.Len(); n != 2 {
		t.Errorf("%d flows before any timeout, want 2", n)
	}
	l.b.udp.Expire(now.Add(121 * time.Second))
	if n := l.b.udp.Len(); n != 1 {
		t.Errorf("%d flows after the timeout of unanswered flows, want 1", n)
	}
	if n := l.b.Stats().Services[0].Backends[0].Active; n != 1 {
		t.Errorf("the backend has %d active flows, want 1", n)
	}
	l.b.udp.Expire(now.Add(181 * time.Second))
	if n := l.b.udp.Len(); n != 0 {
		t.Errorf("%d flows after the timeout of all flows, want none", n)
	}
}

// TestUDPFlowsAreLimited: a client's new queries evict its older ones, but not its
// streams.
func TestUDPFlowsAreLimited(t *testing.T) {
	t.Parallel()
	drops := &drops.Counters{}
	l := newLAN(t, func(c *BalancerConfig) { c.maxFlows, c.Drops = 6, drops })
	h := l.addBackend("10.10.0.11")
	serveUDP(t, h, 53, func(b []byte) []byte { return slices.Clone(b) })
	greedy, other := l.addHost("10.10.0.20"), l.addHost("10.10.0.21")
	l.publish()
	for i := range 10 {
		if got := exchange(t, dialUDP(t, greedy, 53), []byte("a"), testTimeout); got != "a" {
			t.Fatalf("query %d: answer %q, want \"a\"", i, got)
		}
	}
	if st := l.b.Stats(); st.ActiveFlows != 4 || st.Flows != 10 {
		t.Errorf("balancer counters %+v, want 4 of 10 flows active", st)
	}
	var streams []net.Conn
	useStreams := func() {
		for _, c := range streams {
			exchange(t, c, []byte("a"), testTimeout)
		}
	}
	for range 4 {
		c := dialUDP(t, greedy, 53)
		streams = append(streams, c)
	}
	for began := time.Now(); time.Since(began) < 5500*time.Millisecond; time.Sleep(100 * time.Millisecond) { // the age of a stream
		useStreams()
	}
	eventually.Within(testTimeout).True(t, "a query beside four streams in use is refused, and counted", func() bool {
		useStreams()
		exchange(t, dialUDP(t, greedy, 53), []byte("a"), 20*time.Millisecond)
		by, _ := drops.Counts()
		return by["udp_flows_full"] > 0 && l.b.Stats().FlowsOverCap == by["udp_flows_full"]
	})
	if got := exchange(t, dialUDP(t, other, 53), []byte("a"), testTimeout); got != "a" {
		t.Errorf("another client: answer %q, want \"a\"", got)
	}
}

// TestTranslateUDP: after NAT, a super-packet has right checksums, complete or
// partial, and none if it had none.
func TestTranslateUDP(t *testing.T) {
	for _, addrs := range [][4]string{
		{"10.10.0.20:4000", "10.10.0.3:53", "10.10.0.2:1024", "10.10.0.11:5353"},
		{"[fd00::20]:4000", "[fd00::3]:53", "[fd00::2]:1024", "[fd00::11]:5353"},
	} {
		var at [4]netip.AddrPort
		for i, a := range addrs {
			at[i] = netip.MustParseAddrPort(a)
		}
		for _, kind := range []string{"complete", "partial", "none"} {
			frame := datagramFrame(at[0], at[1], kind, []byte("odd payload"))
			want := datagramFrame(at[2], at[3], kind, []byte("odd payload"))
			change := flowtrack.NewFullRewrite(at[0], at[1], at[2], at[3])
			ip, err := encap.ParseIP(frame[pkt.MetaLen:])
			if err != nil {
				t.Fatal(err)
			}
			applyNAT(&change, frame, ip.Transport)
			if !bytes.Equal(frame, want) {
				t.Errorf("%s, %s checksum:\n%x, want\n%x", addrs[2], kind, frame, want)
			}
		}
	}
}

// datagramFrame returns a datagram with its metadata. Its checksum is complete,
// partial or missing.
func datagramFrame(from, to netip.AddrPort, checksum string, payload []byte) []byte {
	size := encap.UDPHeaderLen + len(payload)
	b := make([]byte, pkt.MetaLen+encap.IPv6HeaderLen+size)
	var at int
	if from.Addr().Is4() {
		at = encap.IPv4HeaderLen
		encap.PutIPv4(b[pkt.MetaLen:], from.Addr(), to.Addr(), encap.ProtocolUDP, size)
	} else {
		at = encap.IPv6HeaderLen
		encap.PutIPv6(b[pkt.MetaLen:], from.Addr(), to.Addr(), encap.ProtocolUDP, 64, size)
	}
	b = b[:pkt.MetaLen+at+size]
	udp := encap.UDP(b[pkt.MetaLen+at:])
	binary.BigEndian.PutUint16(udp, from.Port())
	binary.BigEndian.PutUint16(udp[2:], to.Port())
	udp.SetLength(size)
	copy(udp[encap.UDPHeaderLen:], payload)
	ip, _ := encap.ParseIP(b[pkt.MetaLen:])
	switch checksum {
	case "complete":
		udp.SetChecksum(encap.Checksum(udp, ip.PseudoSum(size)))
	case "partial":
		pkt.Meta{Flags: pkt.NeedsChecksum, CsumStart: uint16(at), CsumOffset: encap.UDPChecksumOffset}.Put(b)
		binary.BigEndian.PutUint16(udp[encap.UDPChecksumOffset:], uint16(ip.PseudoSum(size)))
	}
	return b
}

// TestUDPDialService: a UDP connection of the ingress ends when its backend is
// removed.
func TestUDPDialService(t *testing.T) {
	l := newLAN(t)
	h := l.addBackend("10.10.0.11")
	serveUDP(t, h, 53, named(h))
	l.publish()
	c, err := l.b.DialService(t.Context(), "id-web", directory.Port{Protocol: directory.UDP, Target: 53, Published: 5353}, nil)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	if got := exchange(t, c, []byte("a"), testTimeout); got != "11 a" {
		t.Errorf("answer %q, want \"11 a\"", got)
	}
	l.remove(h)
	l.publish()
	if _, err := c.Read(make([]byte, 1)); err == nil {
		t.Error("flow of a removed backend still works")
	}
	if st := l.b.Stats(); st.Active != 0 {
		t.Errorf("balancer counters %+v, want none active", st)
	}
}

func TestRewriteInPlace(t *testing.T) {
	l := newLAN(t)
	h := l.addBackend("10.10.0.11")
	server := listenUDP(t, h, 53)
	l.publish()
	from, to := netip.MustParseAddrPort("10.10.0.20:4000"), netip.AddrPortFrom(vipA, 53)
	frame, large := datagramFrame(from, to, "complete", []byte("x")), datagramFrame(from, to, "partial", make([]byte, 2000))
	prints(t, "without a flow", "false", l.b.Rewrite(frame, 1))
	l.b.Deliver(frame, 1)
	own, before := netip.MustParseAddrPort(expectFrom(t, server, "x").String()), l.b.Stats().Link.In
	if !l.b.Rewrite(frame, 1) || !bytes.Equal(frame, datagramFrame(own, h.at(53), "complete", []byte("x"))) {
		t.Errorf("translated to %x", frame)
	}
	prints(t, "larger than the MTU", "false", l.b.Rewrite(large, 1))
	meta := pkt.ParseMeta(large)
	meta.GSO, meta.GSOSize = pkt.GSOUDP, 1000
	meta.Put(large)
	prints(t, "as two datagrams", "true 3", l.b.Rewrite(large, 2), l.b.Stats().Link.In-before)

	l.addHost("10.10.0.20") // whose port is closed
	server.WriteTo([]byte("answer"), net.UDPAddrFromAddrPort(own))
	awaitText(t, "flows after the client's refusal", "0", func() any { return l.b.Stats().ActiveFlows + backendStats(t, l, h).Active })
}

func TestUDPWithoutFreePort(t *testing.T) {
	counted := new(drops.Counters)
	l := newLAN(t, func(c *BalancerConfig) { c.Drops = counted })
	h := l.addBackend("10.10.0.11")
	l.publish()
	for port := uint16(firstNATPort); port <= lastNATPort; port++ {
		l.b.udp.byBackend[backendKey{port, h.at(53)}] = nil
	}
	frame := datagramFrame(h.at(4000), netip.AddrPortFrom(vipA, 53), "complete", nil)
	l.b.Deliver(frame, 1)
	clear(l.b.udp.byBackend)
	l.b.udp.Close() // as during the shutdown
	l.b.Deliver(frame, 1)
	l.b.sendUDP(netip.AddrPortFrom(vipA.Next(), 53), h.at(4000), datagram.One([]byte("from a VIP that was removed")))
	prints(t, "drops", "1 1 2", l.b.Stats().FlowsOverCap, counted.Count(drops.FlowsFull), counted.Count(drops.PortClosed))
}

func TestUDPFlowKeepsFewPreviousBackends(t *testing.T) {
	l := newLAN(t)
	var hosts []*host
	for i := range udpflow.MaxPrevious + 2 {
		hosts = append(hosts, l.addBackend(fmt.Sprint("10.10.0.", 11+i)))
		l.publish()
		must(l.b.openFlow(flowKey{hosts[0].at(1), netip.AddrPortFrom(vipA, 53)}))
		l.drain(hosts[i])
	}
	prints(t, "flows of the two oldest", "0 1", backendStats(t, l, hosts[0]).Active, backendStats(t, l, hosts[1]).Active)
}

func TestSavedFlowsExpire(t *testing.T) {
	s := savedFlows{previous: map[uint16]map[flowKey]flowfile.Flow{53: {{}: {}}}}
	s.expire(s.loaded.Add(savedLife))
	prints(t, "in time", "1", len(s.routes(53)))
	s.expire(s.loaded.Add(savedLife + 1))
	prints(t, "later", "0", len(s.routes(53)))
}

func TestDialedFlowsGetFragments(t *testing.T) {
	l, o := newLAN(t), newOutlet(t, EgressConfig{})
	h := l.addBackend("10.10.0.11")
	l.publish()
	for server, c := range map[*host]net.Conn{
		h: must(l.b.DialService(t.Context(), "id-web", webUDP, nil)), o.sandbox: must(o.DialContext(t.Context(), "udp", "172.18.0.2:53")),
	} {
		serveUDP(t, server, 53, func([]byte) []byte { return make([]byte, 4000) })
		prints(t, "size", "4000", len(exchange(t, c, []byte("?"), testTimeout)))
	}
	o.stop()
	wantError(t, second(o.DialContext(t.Context(), "udp", "172.18.0.2:53")), "closed")
}

func TestServiceIsRemovedDuringDial(t *testing.T) {
	l := newLAN(t)
	h := l.addBackend("10.10.0.11")
	l.eps[h.addr].Balance = directory.BalanceLocal
	l.publish()
	c := must(l.b.dialPublished(t.Context(), "id-web", webUDP, viaGateway("198.51.100.9:1",
		func(context.Context, directory.Protocol, uint16, netip.AddrPort) (net.Conn, error) {
			l.remove(h)
			l.publish()
			return nil, io.EOF
		})))
	wantError(t, readError(c), "closed")
	wantError(t, second(l.b.openFlow(flowKey{h.at(1), netip.AddrPortFrom(vipA, 53)})), "no backend")
	r := l.b.newRace(l.b.selectionFor(stack.TransportEndpointID{LocalAddress: stacklink.ToAddr(vipA)}))
	prints(t, "connection", "<nil> "+errNoBackend.Error(), r.dialLocal(), second(r.run(t.Context())))
}
