package gateway_test

import (
	"encoding/binary"
	"net/netip"
	"syscall"
	"testing"
	"time"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/dataplane/pkt"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/guest/guesttest"
	"github.com/ovnd/ovnd/internal/guest/wire"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/netstack/userstack"
)

// The instance has an address on "prod", to which its guest is not invited.
func TestDirectInstanceOnlyAnswers(t *testing.T) {
	m := guesttest.Start(t)
	m.Swarm.AddService(model.ServiceOutline{Name: "shop", Sidecar: true}, "staging", "prod")
	task, c := m.Swarm.Task("prod", "task", m), m.Join(types.InviteRequest{Services: []string{"shop"}})
	const port = guesttest.EchoPort
	_, addrs, err := c.Serve(t.Context(), &wire.Target{Service: "shop"}, wire.Ports{TCP: []uint16{port}, UDP: []uint16{port}})
	guesttest.Check(t, err)
	pod := guesttest.GuestHost(t, c, addrs[1])
	guesttest.Echo(t, task.Dial(pod.Addr()))
	_, err = pod.Listen(port + 1)
	guesttest.Check(t, err)
	_, err = task.DialContext(t.Context(), "tcp", netip.AddrPortFrom(pod.Addr(), port+1))
	guesttest.WantError(t, err, syscall.ECONNREFUSED, "")

	segment := func(from, flags uint16) []byte {
		return append(make([]byte, pkt.MetaLen), encap.NewTCPSegment(netip.AddrPortFrom(pod.Addr(), from), netip.AddrPortFrom(task.Addr(), port), flags, 1, 0, 1000)...)
	}
	c.Send([][]byte{segment(port, encap.TCPFlagSYN), segment(port+1, encap.TCPFlagACK), guesttest.Datagram(pod.Addr(), task.Addr(), 100)})
	eventually.Within(guesttest.Patience).True(t, "the manager drops all three", func() bool { return m.Counters().Total.Drops["guest_address"] == 3 })

	listen := func(h *guesttest.Host, port uint16) *userstack.UDPConn {
		socket, err := h.ListenPacket(port)
		guesttest.Check(t, err)
		guesttest.Check(t, socket.SetDeadline(time.Now().Add(guesttest.Patience)))
		return socket
	}
	server, client, b := listen(pod, port), listen(task, 5000), make([]byte, 10)
	_, _ = client.WriteTo([]byte("question"), server.LocalAddr())
	_, from, err := server.ReadFrom(b)
	guesttest.Check(t, err)
	_, _ = server.WriteToUDPAddrPort([]byte("unasked"), netip.AddrPortFrom(task.Addr(), 5001))
	_, _ = server.WriteTo([]byte("answer"), from)
	_, _, err = client.ReadFrom(b)
	guesttest.Check(t, err)
	if task.Drops()["port_closed"] > 0 {
		t.Error("the guest has begun a UDP flow")
	}
}

// A guest may refuse the datagrams to its instance, so that load balancers move their flows, but no others.
func TestDirectInstanceRefusesItsOwnDatagrams(t *testing.T) {
	m := guesttest.Start(t)
	m.Swarm.AddService(model.ServiceOutline{Name: "shop", Sidecar: true}, "staging", "prod")
	task, stranger, c := m.Swarm.Task("prod", "task", m), m.Swarm.Task("prod", "stranger", m), m.Join(types.InviteRequest{Services: []string{"shop"}})
	const port = guesttest.EchoPort
	_, addrs, err := c.Serve(t.Context(), &wire.Target{Service: "shop"}, wire.Ports{UDP: []uint16{port}})
	guesttest.Check(t, err)
	pod := guesttest.GuestHost(t, c, addrs[1])
	instance, client := netip.AddrPortFrom(pod.Addr(), port), netip.AddrPortFrom(task.Addr(), 5000)
	refusal := func(from, to netip.AddrPort) []byte {
		about, _ := encap.ParseIP(guesttest.Datagram(from.Addr(), to.Addr(), 28)[pkt.MetaLen:])
		binary.BigEndian.PutUint32(about.Payload(), uint32(from.Port())<<16|uint32(to.Port()))
		frame := make([]byte, 200)
		return frame[:pkt.MetaLen+encap.PutUnreachable(frame[pkt.MetaLen:], about, encap.PortUnreachable, pod.Addr())]
	}
	c.Send([][]byte{refusal(client, netip.AddrPortFrom(pod.Addr(), port+1)), refusal(client, netip.AddrPortFrom(stranger.Addr(), port))})
	eventually.Within(guesttest.Patience).True(t, "the manager drops both", func() bool { return m.Counters().Total.Drops["guest_address"] == 2 })

	refusals := make(chan netip.AddrPort, 2)
	listen := func(h *guesttest.Host) *userstack.UDPConn {
		socket, err := h.ListenPacket(client.Port())
		guesttest.Check(t, err)
		socket.WhenRefused(func(netip.AddrPort) { refusals <- netip.AddrPortFrom(h.Addr(), client.Port()) })
		return socket
	}
	listen(stranger)
	c.Send([][]byte{refusal(netip.AddrPortFrom(stranger.Addr(), client.Port()), instance)}) // it has sent nothing
	_, _ = listen(task).WriteToUDPAddrPort([]byte("question"), instance)
	eventually.Within(guesttest.Patience).True(t, "a refusal arrives", func() bool { return len(refusals) > 0 })
	if got := <-refusals; got != client {
		t.Errorf("%s was refused, want %s", got, client)
	}
}
