package proxy

import (
	"context"
	"errors"
	"io"
	"net"
	"net/netip"
	"sync/atomic"
	"time"

	"github.com/ovnd/ovnd/internal/budget"
	"github.com/ovnd/ovnd/internal/netutil"
	"github.com/ovnd/ovnd/internal/netutil/drops"
	"github.com/ovnd/ovnd/netstack/udpflow"
)

// maxFlows is the number of destinations of an association.
const maxFlows = 256

// An association forwards datagrams for one client, for as long as its TCP
// connection lasts (RFC 1928 §7).
type association struct {
	s      *Server
	dialer Dialer
	relay  *net.UDPConn
	sender sender
	client atomic.Pointer[netip.AddrPort] // the client's source address; nil: not known yet
	flows  *flows[string]                 // by destination
}

// associate serves UDP ASSOCIATE. want is the address from which the client will send
// its datagrams; port 0 means that the client does not know it.
func (s *Server) associate(ctx context.Context, c *client, dialer Dialer, want string) {
	at, ok := c.LocalAddr().(*net.TCPAddr)
	if !ok { // a unix socket: the client has no address to send to
		c.reply(replyNoCommand)
		return
	}
	relay, err := net.ListenUDP("udp", &net.UDPAddr{IP: at.IP, Zone: at.Zone})
	if err != nil {
		s.cfg.Log.Warn("proxy cannot open a socket", "error", err)
		c.reply(replyFailure)
		return
	}
	defer func() { _ = relay.Close() }()
	if budget.Proxy.Admit(relay) != nil {
		c.reply(replyFailure)
		return
	}
	netutil.AllowLargeDatagrams(relay)
	sender, err := senderOf(c.Conn, relay, want)
	if err != nil {
		s.cfg.Log.Warn("SOCKS client may not use UDP", "client", c.RemoteAddr(), "error", err)
		c.reply(replyNotAllowed)
		return
	}
	ctx, cancel := context.WithCancel(ctx)
	a := &association{
		s: s, dialer: dialer, relay: relay, sender: sender,
		flows: newFlows(udpflow.Config[string]{Limit: maxFlows}, s.cfg.Drops),
	}
	unwatch := s.cfg.Drops.WatchSocket(drops.SocketOverflow, relay)
	a.flows.work.Go(func() { a.receive(ctx) })
	a.flows.work.Go(func() { a.flows.ExpireUntil(ctx.Done()) })
	if _, err := c.Write(appendReply(nil, replySucceeded, netutil.AddrPort(relay.LocalAddr()))); err == nil {
		_ = c.SetDeadline(time.Time{})
		_, _ = io.Copy(io.Discard, c.in) // until the client closes the connection
	}
	cancel()
	unwatch()
	_ = relay.Close()
	a.flows.work.Wait()
}

// receive forwards the client's datagrams until the socket is closed.
func (a *association) receive(ctx context.Context) {
	defer a.flows.Close()
	buf := make([]byte, maxDatagram)
	for {
		n, from, err := a.relay.ReadFromUDPAddrPort(buf)
		if errors.Is(err, net.ErrClosed) {
			return
		}
		from = netip.AddrPortFrom(from.Addr().Unmap(), from.Port())
		if err != nil {
			continue
		}
		if !a.sender.sent(from) {
			a.flows.drops.Add(drops.ProxyForeignSender, 1)
			continue
		}
		if a.client.Load() == nil {
			a.client.Store(&from)
		}
		addr, payload, err := parseDatagram(buf[:n])
		if err != nil {
			a.flows.drops.Add(drops.ProxyMalformed, 1)
			continue
		}
		f, err := a.flows.get(ctx, addr, func(f *flow) { a.run(f, addr) })
		if err == nil {
			f.send(payload)
		}
	}
}

// run forwards the datagrams of one flow until it is closed.
func (a *association) run(f *flow, addr string) {
	far, err := a.dialer.DialContext(f.ctx, "udp", addr)
	if err != nil {
		a.s.cfg.Log.Debug("proxy forwards no datagrams", "to", addr, "error", err)
		return // SOCKS has no message for this
	}
	head := appendDatagramHead(make([]byte, 0, datagramHead), netutil.AddrPort(far.RemoteAddr()))
	f.relay(far, head, func(datagram []byte) error {
		_, err := a.relay.WriteToUDPAddrPort(datagram, *a.client.Load()) // the flow's first datagram has set it
		return err
	})
}
