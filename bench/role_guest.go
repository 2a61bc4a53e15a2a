package bench

import (
	"context"
	"crypto/ed25519"
	"crypto/tls"
	"errors"
	"net"
	"net/netip"
	"sync/atomic"

	"golang.org/x/sync/errgroup"

	"github.com/ovnd/ovnd/dataplane"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/guest"
	"github.com/ovnd/ovnd/internal/guest/wire"
	"github.com/ovnd/ovnd/internal/model/directory"
)

// A guestSpec makes a data plane that of a guest: its uplink leads to a manager.
type guestSpec struct {
	Token string `json:"token"`
}

// run joins, and runs the data plane.
func (g *guestSpec) run(ctx context.Context, sw *dataplane.Switch, snap *directory.Snapshot, ready func()) error {
	client, err := guest.Join(ctx, guest.Config{Token: g.Token})
	if err != nil {
		sw.Close()
		return err
	}
	defer func() { _ = client.Close() }()
	endpoint, err := client.Attach(ctx, snap.Name)
	if err != nil {
		sw.Close()
		return err
	}
	client.SetPoller(sw)
	var wire stackWire
	endpoint.SetDeliver(wire.deliver)
	untilEnd := func(ctx context.Context) error {
		<-ctx.Done()
		return nil
	}
	return wire.run(ctx, sw, untilEnd, ready, dataplane.StackPortConfig{
		NetworkID: snap.ID, EndpointID: "uplink", Name: "uplink", Hub: true, MTU: snap.MTU,
		Deliver: func(frame []byte, _ int) { client.Send([][]byte{frame}) }, Batch: client,
	})
}

// deliver passes a frame from a guest's link to the switch.
func (w *stackWire) deliver(frame []byte, _ int) { w.send([][]byte{frame}) }

// A managerSpec adds a port for one guest at a time to a data plane. Link and switch are the real
// ones. The control plane is replaced by fixed answers, as gossip is in the other planes.
type managerSpec struct {
	Listen netip.AddrPort     `json:"listen"`
	Key    ed25519.PrivateKey `json:"key"`   // of the invitation
	Guest  netip.Addr         `json:"guest"` // the address that each guest gets
}

// A manager serves the guests of a managerSpec.
type manager struct {
	spec     *managerSpec
	snap     *directory.Snapshot
	wire     stackWire
	socket   *wire.Socket
	counters wire.Counters
	link     atomic.Pointer[wire.Link] // of the latest guest
}

// run runs the data plane, and serves guests.
func (s *managerSpec) run(ctx context.Context, sw *dataplane.Switch, snap *directory.Snapshot, ready func()) error {
	m := &manager{spec: s, snap: snap}
	ln, err := m.listen()
	if err != nil {
		sw.Close()
		return err
	}
	defer m.socket.Close()
	if err := m.socket.SetPoller(sw); err != nil {
		sw.Close()
		return errors.Join(err, ln.Close())
	}
	serve := func(ctx context.Context) error { return m.accept(ctx, ln) }
	return m.wire.run(ctx, sw, serve, ready, dataplane.StackPortConfig{
		NetworkID: snap.ID, EndpointID: s.Guest.String(), Name: "guest", MAC: encap.EndpointMAC(s.Guest),
		Addrs: []netip.Addr{s.Guest}, MTU: snap.MTU,
		Deliver: m.deliver, Batch: m,
	})
}

func (m *manager) deliver(frame []byte, packets int) {
	m.Enqueue(frame, packets)
	m.Flush()
}

// Enqueue implements [dataplane.BatchReceiver].
func (m *manager) Enqueue(frame []byte, _ int) (flush bool) {
	link := m.link.Load()
	return link != nil && link.Hold(frame)
}

// Flush implements [dataplane.BatchReceiver].
func (m *manager) Flush() {
	if link := m.link.Load(); link != nil {
		link.Release()
	}
}

func (m *manager) listen() (net.Listener, error) {
	cert, err := wire.Certificate(m.spec.Key)
	if err != nil {
		return nil, err
	}
	ln, err := tls.Listen("tcp", m.spec.Listen.String(), wire.ServerTLS(func(string) *tls.Certificate { return cert }))
	if err != nil {
		return nil, err
	}
	udp, err := net.ListenUDP("udp", net.UDPAddrFromAddrPort(m.spec.Listen))
	if err == nil {
		m.socket, err = wire.NewSocket(udp, &m.counters)
	}
	if err != nil {
		_ = ln.Close()
		return nil, err
	}
	return ln, nil
}

// accept serves guests until ctx ends.
func (m *manager) accept(ctx context.Context, ln net.Listener) error {
	defer context.AfterFunc(ctx, func() { _ = ln.Close() })()
	var guests errgroup.Group
	for index := uint32(1); ; index++ {
		conn, err := ln.Accept()
		if ctx.Err() != nil {
			return guests.Wait()
		}
		if err != nil {
			return err
		}
		guests.Go(func() error { return m.serve(ctx, conn.(*tls.Conn), index) })
	}
}

// serve answers a guest until its connection ends.
func (m *manager) serve(ctx context.Context, conn *tls.Conn, index uint32) error {
	link := wire.New(wire.Config{Conn: conn, Manager: true, Deliver: m.wire.deliver, Counters: &m.counters})
	defer link.Close()
	defer context.AfterFunc(ctx, link.Abort)()
	for request, err := link.Read(); err == nil; request, err = link.Read() {
		answers := []*wire.Message{{ID: request.ID}}
		switch {
		case request.Hello != nil:
			if err := link.UseUDP(m.socket, index, request.Hello.AES); err != nil {
				return err
			}
			m.link.Store(link)
			answers[0].Welcome = &wire.Welcome{
				GuestID: "bench", Networks: []string{m.snap.Name}, Index: index, AES: request.Hello.AES, Rekey: true, Revision: wire.Revision,
			}
			answers = append(answers, m.directory()...)
		case request.Attach != nil:
			answers[0].Attached = &wire.Attached{Addr: netip.PrefixFrom(m.spec.Guest, m.snap.Subnets[0].Prefix.Bits())}
		}
		_ = link.Write(answers...) // Read fails too
	}
	return nil
}

func (m *manager) directory() []*wire.Message {
	network := &wire.Network{Name: m.snap.Name, Subnets: []netip.Prefix{m.snap.Subnets[0].Prefix}, MTU: m.snap.MTU}
	return []*wire.Message{
		{Directory: &wire.Directory{ID: m.snap.ID, Network: network}},
		{Overview: &wire.Overview{Networks: []string{m.snap.ID}}},
	}
}
