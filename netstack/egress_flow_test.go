package netstack

import (
	"bytes"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
	"gvisor.dev/gvisor/pkg/tcpip/adapters/gonet"

	"github.com/ovnd/ovnd/dataplane/drops"
	"github.com/ovnd/ovnd/dataplane/pkt"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/tcp/clientaddr"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/udp/datagram"
	"github.com/ovnd/ovnd/internal/udp/udpflow"
)

// echoUDP starts a server on the host's loopback that echoes datagrams.
func echoUDP(t *testing.T) netip.AddrPort {
	t.Helper()
	c, err := net.ListenPacket("udp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	go func() {
		b := make([]byte, 65536)
		for {
			n, from, err := c.ReadFrom(b)
			if err != nil {
				return
			}
			_, _ = c.WriteTo(b[:n], from)
		}
	}()
	return netip.AddrPortFrom(gateway.Addr(), uint16(c.LocalAddr().(*net.UDPAddr).Port))
}

// TestEgressUDP: datagrams of all sizes are answered, including fragmented ones,
// and idle flows end.
func TestEgressUDP(t *testing.T) {
	o := newOutlet(t, EgressConfig{HostLoopback: true})
	c := o.datagrams(echoUDP(t))
	for _, size := range []int{100, 0, 1472, 9000, 1} {
		want := bytes.Repeat([]byte{byte(size)}, size)
		if _, err := c.Write(want); err != nil {
			t.Fatal(err)
		}
		got := make([]byte, 10000)
		n, err := c.Read(got)
		if err != nil || !bytes.Equal(got[:n], want) {
			t.Fatalf("datagram of %d bytes: received %d bytes, error %v", size, n, err)
		}
	}
	if st := o.Stats(); st.Flows != 1 || st.ActiveFlows != 1 {
		t.Errorf("egress counters %+v, want 1 flow", st)
	}
	o.flows.Expire(time.Now().Add(2 * time.Minute))
	if n := o.Stats().ActiveFlows; n != 1 {
		t.Errorf("%d flows after two idle minutes, want 1", n)
	}
	o.flows.Expire(time.Now().Add(4 * time.Minute))
	if n := o.Stats().ActiveFlows; n != 0 {
		t.Errorf("%d flows after four idle minutes, want none", n)
	}
}

// TestEgressUDPRefused: the sender gets an ICMP error for a closed port, and for an address
// that sandboxes may not reach.
func TestEgressUDPRefused(t *testing.T) {
	far := netip.MustParseAddrPort("192.168.7.7:53")
	for _, test := range []struct {
		loopback bool
		to       netip.AddrPort
	}{{true, closedPort(t)}, {false, closedPort(t)}, {true, far}, {false, netip.MustParseAddrPort("192.0.2.1:4789")}} {
		o := newOutlet(t, EgressConfig{HostLoopback: test.loopback, Refuse: func(a netip.Addr) bool { return a == far.Addr() }})
		_, _ = o.datagrams(test.to).Write([]byte("x"))
		unreachable := o.sandbox.Stats().ICMP.V4.PacketsReceived.DstUnreachable
		eventually.Within(testTimeout).True(t, fmt.Sprintf("%+v: an ICMP error", test), func() bool { return unreachable.Value() == 1 })
		if ours := !test.loopback || test.to == far; (o.Stats().Refused == 1) != ours {
			t.Errorf("%+v: counters %+v, want a refusal only if sandboxes may not reach the address", test, o.Stats())
		}
	}
}

// TestEgressFlowCap: when a sandbox has reached its limit of flows, new ones
// replace those that were idle for longest.
func TestEgressFlowCap(t *testing.T) {
	o := newOutlet(t, EgressConfig{HostLoopback: true, MaxFlows: 6})
	at := echoUDP(t)
	b := make([]byte, 8)
	var conns []*gonet.UDPConn
	for range 6 {
		c := o.datagrams(at)
		conns = append(conns, c)
		_, _ = c.Write([]byte("x"))
		if _, err := c.Read(b); err != nil {
			t.Fatal(err)
		}
	}
	if st := o.Stats(); st.ActiveFlows != udpflow.Share(6) || st.Evicted != uint64(6-udpflow.Share(6)) {
		t.Errorf("egress counters %+v, want the sandbox's share of flows and the rest evicted", st)
	}
	_, _ = conns[0].Write([]byte("x")) // opens its flow again and evicts another
	if _, err := conns[0].Read(b); err != nil {
		t.Error(err)
	}
}

// TestEgressPing: a sandbox gets an ICMP error if the host allows no ping sockets, and for an
// address that it may not reach. The gateway answers itself.
func TestEgressPing(t *testing.T) {
	needsNoWayOut(t)
	o := newOutlet(t, EgressConfig{})
	o.open = func(uint8, *clientaddr.Source, netip.AddrPort) (*datagramSocket, error) {
		return nil, os.NewSyscallError("socket", syscall.EACCES)
	}
	received := o.sandbox.Stats().ICMP.V4.PacketsReceived
	for i, to := range []string{"192.0.2.1", "169.254.1.1"} {
		o.link.Deliver(pingFrom(o.sandbox.addr, netip.MustParseAddr(to)), 1)
		eventually.Within(testTimeout).True(t, "an error about "+to, func() bool { return received.DstUnreachable.Value() == uint64(i+1) })
	}
	o.link.Deliver(pingFrom(o.sandbox.addr, gateway.Addr()), 1)
	eventually.Within(testTimeout).True(t, "the gateway's reply", func() bool { return received.EchoReply.Value() == 1 })
	if st := o.Stats(); st.PingsDenied != 1 || st.Refused != 1 || st.Pings != 0 || st.ActiveFlows != 0 {
		t.Errorf("egress counters %+v, want 1 ping denied, 1 refused and no flows", st)
	}
}

// TestEgressErrorsAreLimited: after a burst, ICMP errors are limited to a rate.
func TestEgressErrorsAreLimited(t *testing.T) {
	sent := 0
	e, err := NewEgress(EgressConfig{Gateway: gateway, MTU: 1500, Send: func(f [][]byte) { sent += len(f) }})
	if err != nil {
		t.Fatal(err)
	}
	defer run(t, e.Run)()
	sent = 0
	client, to := netip.MustParseAddrPort("172.18.0.2:4000"), netip.MustParseAddrPort("192.0.2.1:53")
	began := time.Now()
	for range 10000 {
		e.unreachableUDP(client, to, encap.HostUnreachable)
	}
	if most := errorBurst + 1 + int(time.Since(began)/errorInterval); sent < errorBurst || sent > most {
		t.Errorf("%d ICMP errors, want %d to %d", sent, errorBurst, most)
	}
}

// pingFrom returns an echo request with its metadata.
func pingFrom(from, to netip.Addr) []byte {
	b := make([]byte, pkt.MetaLen+encap.IPv4HeaderLen+icmpHeaderLen)
	msg := encap.PutIPv4(b[pkt.MetaLen:], from, to, encap.ProtocolICMP, icmpHeaderLen).Payload()
	msg[0], msg[5] = 8, 1
	sum := encap.Checksum(msg, 0)
	msg[2], msg[3] = byte(sum>>8), byte(sum)
	return b
}

// The test's namespace has no route, so no packet leaves it.
func TestEgressWithoutRoute(t *testing.T) {
	e := newRawEgress(t, EgressConfig{})
	far4, far6 := netip.MustParseAddr("203.0.113.1"), netip.MustParseAddr("2001:db8::1")
	syn, six := synFrom(netip.AddrPortFrom(sandbox4, 7), netip.AddrPortFrom(far4, 9)), probe("udp", sandbox6, far6, 64, 0)
	syn[pkt.MetaLen+encap.IPv4HeaderLen+4] = 42 // the sequence number
	e.ask(probe("udp", sandbox4, far4, 64, 0), "3/0 gateway")
	e.ask(probe("ping", sandbox4, far4, 64, 0), "3/0 gateway")
	e.ask(six, "1/0 gateway")
	e.expect(six, "1/4 2001:db8::1")
	e.ask(syn, "3/0 gateway")
	e.expect(syn, "reset")
	wantError(t, second(dialHost(nil, netip.AddrPortFrom(far6, 9))), "network is unreachable")
	for kind, want := range map[int]string{unix.RTN_UNREACHABLE: "3/1 gateway", unix.RTN_PROHIBIT: "3/13 gateway"} {
		route := &netlink.Route{Dst: netlink.NewIPNet(far4.AsSlice()), Type: kind}
		prints(t, "new route", "<nil>", netlink.RouteAdd(route))
		e.ask(syn, want)
		netlink.RouteDel(route)
	}
	prints(t, "counters", "3 3 0", e.Stats().Unreachable, e.cfg.Drops.Count(drops.SendFailed), e.Stats().Dialing)
}

func TestEgressCountsLostDatagrams(t *testing.T) {
	var logged strings.Builder
	e := newRawEgress(t, EgressConfig{Log: slog.New(slog.NewTextHandler(&logged, nil))})
	f, two := &egressFlow{e: e.Egress, key: egressFlowKey{protocol: encap.ProtocolUDP}}, datagram.Run{Data: []byte("ab"), Size: 1}
	for err, why := range map[error]drops.Reason{
		net.ErrClosed: drops.PortClosed, udpflow.ErrFull: drops.FlowsFull, unix.EAGAIN: drops.SocketFull, unix.EMSGSIZE: drops.TooBig, unix.EMFILE: drops.NoSocket,
	} {
		f.lost(two, err)
		prints(t, why.String(), "2", e.cfg.Drops.Count(why))
	}
	f.answerLost(two, unix.EMSGSIZE)
	f.answerLost(two, net.ErrClosed)
	prints(t, "answers", "2 4", e.cfg.Drops.Count(drops.Oversize), e.cfg.Drops.Count(drops.PortClosed))
	f.key.protocol = encap.ProtocolICMP
	f.lost(two, unix.EAGAIN)
	prints(t, "lost, failed and logged", "5 1 1", e.Stats().DatagramsLost, e.Stats().Failed, strings.Count(logged.String(), "cannot open a socket"))
}

func TestSocketsOfHostFail(t *testing.T) {
	to := netip.AddrPortFrom(loopback, freePort(t))
	for call, errno := range map[uint32]unix.Errno{unix.SYS_SOCKET: unix.EMFILE, unix.SYS_BIND: unix.EADDRINUSE} {
		failing(t, call, errno, func(t *testing.T) {
			wantError(t, second(dialHost(clientaddr.Gateway, to)), errno.Error())
			wantError(t, second(openDatagram(encap.ProtocolUDP, clientaddr.Gateway, to)), errno.Error())
		})
	}
	failing(t, unix.SYS_SETSOCKOPT, unix.EPERM, func(t *testing.T) { wantError(t, second(dialHost(nil, to)), "setsockopt") })
	six := netip.AddrPortFrom(netip.IPv6Loopback(), to.Port())
	failing(t, unix.SYS_CONNECT, unix.EADDRNOTAVAIL, func(t *testing.T) { // IPv6 is turned off
		wantError(t, second(dialHost(nil, six)), "network is unreachable")
		wantError(t, second(openDatagram(encap.ProtocolUDP, nil, six)), "network is unreachable")
	})
	prints(t, "no source while all ports are in use", "false", noSource6(-1, six, unix.EADDRNOTAVAIL))
}

func TestFullEgressEvictsForAnotherSandbox(t *testing.T) {
	e, to := newRawEgress(t, EgressConfig{HostLoopback: true, MaxFlows: 3}), echoUDP(t)
	for i, from := 0, sandbox4; i < 5; i, from = i+1, from.Next() {
		must(e.flow(egressFlowKey{encap.ProtocolUDP, netip.AddrPortFrom(from, 7), to}))
	}
	prints(t, "open and evicted", "3 2", e.Stats().ActiveFlows, e.Stats().Evicted)
}

// Streams to one server cannot keep a sandbox from another, such as its resolver.
func TestStreamsLeaveRoomForAnotherServer(t *testing.T) {
	t.Parallel()
	const maxFlows = 60
	e, busy := newRawEgress(t, EgressConfig{HostLoopback: true, MaxFlows: maxFlows}), echoUDP(t)
	open := func(port int, to netip.AddrPort) (*egressFlow, error) {
		return e.flow(egressFlowKey{encap.ProtocolUDP, netip.AddrPortFrom(sandbox4, uint16(1000+port)), to})
	}
	var streams []*egressFlow
	for port := range udpflow.Share(maxFlows) {
		streams = append(streams, must(open(port, busy)))
	}
	for _, pause := range []time.Duration{0, 5500 * time.Millisecond} { // a stream has lasted for 5 s
		time.Sleep(pause)
		for _, f := range streams {
			f.Sent()
		}
	}
	prints(t, "the same server is refused, and another", "true <nil>", errors.Is(second(open(maxFlows, busy)), udpflow.ErrFull), second(open(maxFlows, echoUDP(t))))
}
