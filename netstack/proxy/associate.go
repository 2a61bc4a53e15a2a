package proxy

import (
	"context"
	"errors"
	"io"
	"net"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ovnd/ovnd/internal/netutil"
	"github.com/ovnd/ovnd/internal/netutil/drops"
	"github.com/ovnd/ovnd/internal/netutil/udpflow"
	"github.com/ovnd/ovnd/internal/netutil/udprelay"
	"github.com/ovnd/ovnd/internal/util/budget"
)

const (
	maxFlows    = 256   // destinations of an association
	maxDatagram = 65535 // bytes
)

// An association forwards datagrams for one client, for as long as its TCP
// connection lasts (RFC 1928 §7).
type association struct {
	s      *Server
	dialer Dialer
	relay  *net.UDPConn
	sender sender
	client atomic.Pointer[netip.AddrPort]          // the client's source address; nil: not known yet
	flows  *udprelay.Relay[string, *udprelay.Flow] // by destination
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
	a := &association{
		s: s, dialer: dialer, relay: relay, sender: sender,
		flows: udprelay.New[string, *udprelay.Flow](ctx, udpflow.Config[string]{Limit: maxFlows}, s.cfg.Drops),
	}
	unwatch := s.cfg.Drops.WatchSocket(drops.SocketOverflow, relay)
	var receiving sync.WaitGroup
	receiving.Go(a.receive)
	if _, err := c.Write(appendReply(nil, replySucceeded, netutil.AddrPort(relay.LocalAddr()))); err == nil {
		_ = c.SetDeadline(time.Time{})
		_, _ = io.Copy(io.Discard, c.in) // until the client closes the connection
	}
	unwatch()
	_ = relay.Close()
	receiving.Wait()
}

// receive forwards the client's datagrams until the socket is closed.
func (a *association) receive() {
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
			a.s.cfg.Drops.Add(drops.ProxyForeignSender, 1)
			continue
		}
		if a.client.Load() == nil {
			a.client.Store(&from)
		}
		addr, payload, err := parseDatagram(buf[:n])
		if err != nil {
			a.s.cfg.Drops.Add(drops.ProxyMalformed, 1)
			continue
		}
		f, err := a.flows.Flow(addr, func() (*udprelay.Flow, error) { return a.newFlow(addr), nil })
		if err == nil {
			err = f.Send(payload)
		}
		if err != nil {
			a.lost(payload, err)
		}
	}
}

// newFlow returns a flow to a destination.
func (a *association) newFlow(addr string) *udprelay.Flow {
	var head []byte // of each answer
	dial := func(ctx context.Context) (udprelay.Conn, error) {
		far, err := a.dialer.DialContext(ctx, "udp", addr)
		if err != nil {
			a.s.cfg.Log.Debug("proxy forwards no datagrams", "to", addr, "error", err) // SOCKS has no message for this
			return nil, err
		}
		head = appendDatagramHead(make([]byte, 0, datagramHead), netutil.AddrPort(far.RemoteAddr()))
		return far, nil
	}
	answer := func(datagram []byte) {
		client := *a.client.Load() // the flow's first datagram has set it
		if _, err := a.relay.WriteToUDPAddrPort(slices.Concat(head, datagram), client); err != nil {
			a.s.cfg.Drops.Add(drops.ProxyAnswer, 1)
		}
	}
	return &udprelay.Flow{Dial: dial, Answer: answer, Lost: a.lost}
}

func (a *association) lost(datagram []byte, err error) {
	a.s.cfg.Drops.Add(dropReason(datagram, err), 1)
}

// dropReason returns the reason to count for a datagram that a relay could not send.
func dropReason(datagram []byte, err error) drops.Reason {
	switch {
	case errors.Is(err, udpflow.ErrFull):
		return drops.ProxyFlowsFull
	case errors.Is(err, udprelay.ErrQueueFull):
		return drops.ProxyQueueFull
	case len(datagram) > udprelay.MaxDatagram4:
		return drops.Oversize
	}
	return drops.ProxyUnreachable
}
