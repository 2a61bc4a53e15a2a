package netstack

import (
	"net"
	"net/netip"
	"testing"

	"gvisor.dev/gvisor/pkg/tcpip"
	"gvisor.dev/gvisor/pkg/tcpip/adapters/gonet"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/netstack/stacklink"
)

// TestBegin: the data plane may handle new flows, but not those that the balancer
// already has.
func TestBegin(t *testing.T) {
	l := newLAN(t)
	h := l.addBackend("10.10.0.11")
	client := l.addHost("10.10.0.20")
	l.publish()
	at := func(port uint16) (client4, service netip.AddrPort) {
		return netip.AddrPortFrom(client.addr, port), netip.AddrPortFrom(vipA, 80)
	}
	begins := func(protocol uint8, port uint16) bool {
		from, to := at(port)
		return l.b.Begin(protocol, from, to) != nil
	}
	if !begins(encap.ProtocolTCP, 4000) || !begins(encap.ProtocolUDP, 4000) {
		t.Error("Begin refused the flow of a client")
	}
	if l.b.Begin(encap.ProtocolTCP, netip.AddrPortFrom(client.addr, 4000), netip.MustParseAddrPort("10.10.0.77:80")) != nil {
		t.Error("Begin accepted a flow to an address that is not a VIP")
	}

	// A pending connection and a flow of the balancer stay there.
	l.cut(h.addr)
	dialed := make(chan struct{})
	go func() {
		defer close(dialed)
		local := tcpip.FullAddress{Addr: stacklink.ToAddr(client.addr), Port: 4001}
		if c, err := gonet.DialTCPWithBind(t.Context(), client.Stack, local, tcpip.FullAddress{Addr: stacklink.ToAddr(vipA), Port: 80}, client.protocol()); err == nil {
			c.Close()
		}
	}()
	eventually.Within(testTimeout).True(t, "the connection is pending", func() bool { return !begins(encap.ProtocolTCP, 4001) })
	if !begins(encap.ProtocolTCP, 4002) {
		t.Error("Begin refused another connection")
	}
	u, err := gonet.DialUDP(client.Stack, &tcpip.FullAddress{Addr: stacklink.ToAddr(client.addr), Port: 4003}, &tcpip.FullAddress{Addr: stacklink.ToAddr(vipA), Port: 80}, client.protocol())
	if err != nil {
		t.Fatal(err)
	}
	defer u.Close()
	u.Write([]byte("?"))
	eventually.Within(testTimeout).True(t, "the balancer has the flow", func() bool { return !begins(encap.ProtocolUDP, 4003) })
	client.Close()
	<-dialed

	for way, want := range map[directory.Way]bool{directory.Proxied: false, directory.Direct: true, directory.DefaultWay: true} {
		l.eps[h.addr].Way = way
		l.publish()
		if begins(encap.ProtocolTCP, 4005) != want {
			t.Errorf("service with way %q: Begin accepted the flow: %v", way, !want)
		}
	}
	l.drain(h)
	l.publish()
	if begins(encap.ProtocolTCP, 4006) {
		t.Error("Begin accepted a flow although there is no backend")
	}
}

// TestDirectCounts: flows of the data plane are counted like proxied ones.
func TestDirectCounts(t *testing.T) {
	l := newLAN(t)
	h := l.addBackend("10.10.0.11")
	serveTCP(t, h, 80, func(net.Conn) {})
	l.publish()
	from, to := netip.MustParseAddrPort("10.10.0.20:4000"), netip.AddrPortFrom(vipA, 80)
	b, _ := l.b.Begin(encap.ProtocolTCP, from, to).Next()
	b.Opened()
	prints(t, "connections and flows", "1 0", l.b.Stats().DirectConnections, l.b.Stats().DirectFlows)
	u, _ := l.b.Begin(encap.ProtocolUDP, from, to).Next()
	u.Opened()
	u.Failed(false)
	if st := backendStats(t, l, h); st.Active != 2 || st.Direct != 2 || st.Connections != 2 || st.Failures != 1 {
		t.Errorf("backend counters %+v, want 2 active flows and 1 failure", st)
	}
	if st := l.b.Stats(); st.Connections != 1 || st.Flows != 1 || st.DirectConnections != 1 || st.DirectFlows != 1 || st.DirectActive != 2 || st.Active != 0 {
		t.Errorf("balancer counters %+v, want 1 direct connection and 1 direct flow", st)
	}
	prints(t, "measured, guest, releases", "true false false", backendStats(t, l, h).RoundTrip > 0, b.(*directBackend).IsGuest(), u.(*directBackend).Releases(false))
	b.Closed()
	u.Closed()
	if st := l.b.Stats(); st.DirectActive != 0 || backendStats(t, l, h).Active != 0 {
		t.Errorf("balancer counters %+v, want no active flows", st)
	}
	if b.Addr() != h.addr || b.EndpointID() != "ep-10.10.0.11" || !b.Serving() {
		t.Errorf("backend has address %s and endpoint ID %s", b.Addr(), b.EndpointID())
	}
	l.remove(h)
	l.publish()
	if b.Serving() {
		t.Error("Serving = true for a removed backend")
	}
	prints(t, "a removed backend releases an answered flow", "true", u.(*directBackend).Releases(true))
}

func TestDirectAttemptRunsOutOfBackends(t *testing.T) {
	l := newLAN(t)
	l.addBackend("10.10.0.11")
	l.publish()
	for _, protocol := range []uint8{encap.ProtocolTCP, encap.ProtocolUDP, encap.ProtocolUDP} {
		a := l.b.Begin(protocol, netip.MustParseAddrPort("10.10.0.20:1"), netip.AddrPortFrom(vipA, 80))
		a.Next()
		next, own := a.Next()
		prints(t, "second backend", "<nil> false", next, own)
		a.Exhausted()
	}
	prints(t, "counters", "1 2", l.b.Stats().NoBackend, l.b.Stats().FlowsNoBackend)
}

func TestResumedFlowIsActiveButNotNew(t *testing.T) {
	l := newLAN(t)
	h := l.addBackend("10.10.0.11")
	l.publish()
	prints(t, "unknown service and backend", "<nil> <nil>", l.b.Resume(h.addr, h.addr), l.b.Resume(vipA, vipA))
	l.b.Resume(vipA, h.addr).Opened()
	st := backendStats(t, l, h)
	prints(t, "counters", "1 1 1 0", l.b.Stats().DirectActive, st.Active, st.Direct, st.Connections)
}
