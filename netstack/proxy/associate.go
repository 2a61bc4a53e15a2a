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

	"github.com/ovnd/ovnd/dataplane/drops"
	"github.com/ovnd/ovnd/internal/proc/budget"
	"github.com/ovnd/ovnd/internal/tcp/serving"
	"github.com/ovnd/ovnd/internal/udp/datagram"
	"github.com/ovnd/ovnd/internal/udp/udpflow"
)

const maxFlows = 256 // destinations of an association

// An association forwards datagrams for one client, for as long as its TCP
// connection lasts (RFC 1928 §7).
type association struct {
	s      *Server
	dialer Dialer
	socket *datagram.Socket
	sender sender
	client atomic.Pointer[netip.AddrPort]             // the client's source address; nil: not known yet
	flows  *udpflow.Relay[string, *udpflow.RelayFlow] // by destination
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
	serving.AllowLargeDatagrams(relay)
	sender, err := senderOf(c.Conn, relay, want)
	if err != nil {
		s.cfg.Log.Warn("SOCKS client may not use UDP", "client", c.RemoteAddr(), "error", err)
		c.reply(replyNotAllowed)
		return
	}
	a := &association{
		s: s, dialer: dialer, socket: datagram.Adopt(relay), sender: sender,
		flows: udpflow.NewRelay[string, *udpflow.RelayFlow](ctx, udpflow.Config[string]{Limit: maxFlows}, s.cfg.Drops),
	}
	unwatch := s.cfg.Drops.WatchSocket(drops.SocketOverflow, relay)
	var receiving sync.WaitGroup
	receiving.Go(a.receive)
	if _, err := c.Write(appendReply(nil, replySucceeded, serving.AddrPort(relay.LocalAddr()))); err == nil {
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
	_ = a.socket.Serve(func(out *datagram.Batch, from datagram.Route, run datagram.Run) { // it fails when the socket is closed
		for r := range run.Split(1) {
			a.forward(out, netip.AddrPortFrom(from.Peer.Addr().Unmap(), from.Peer.Port()), r)
		}
	})
}

func (a *association) forward(out *datagram.Batch, from netip.AddrPort, r datagram.Run) {
	if !a.sender.sent(from) {
		a.s.cfg.Drops.Add(drops.ProxyForeignSender, 1)
		return
	}
	if a.client.Load() == nil {
		a.client.Store(new(from))
	}
	addr, payload, err := parseDatagram(r.Data)
	if err != nil {
		a.s.cfg.Drops.Add(drops.ProxyMalformed, 1)
		return
	}
	r.Data, r.Size = payload, len(payload)
	if f, err := a.flows.Flow(addr, func() (*udpflow.RelayFlow, error) { return a.newFlow(addr), nil }); err == nil {
		f.Receive(out, r)
	} else {
		a.lost(r, err)
	}
}

// newFlow returns a flow to a destination.
func (a *association) newFlow(addr string) *udpflow.RelayFlow {
	answers := &socksAnswers{association: a}
	dial := func(ctx context.Context) (udpflow.Conn, error) {
		far, err := a.dialer.DialContext(ctx, "udp", addr)
		if err != nil {
			a.s.cfg.Log.Debug("proxy cannot forward datagrams to a destination", "to", addr, "error", err) // SOCKS has no message for this
			return nil, err
		}
		answers.head = appendDatagramHead(make([]byte, 0, datagramHead), serving.AddrPort(far.RemoteAddr()))
		return far, nil
	}
	return &udpflow.RelayFlow{
		Dial: dial, Client: answers, Lost: a.lost,
		AnswerLost: func(r datagram.Run, _ error) { a.s.cfg.Drops.Add(drops.ProxyAnswer, r.Count()) },
	}
}

// socksAnswers sends the answers of one destination to the client.
type socksAnswers struct {
	*association
	head []byte // of each answer
}

// SendRuns implements [datagram.Sender].
func (s *socksAnswers) SendRuns(list []datagram.Queued) int {
	client := datagram.Route{Peer: *s.client.Load()} // the flow's first datagram has set it
	var out datagram.Batch
	to := s.socket.To(client)
	for r := range list[0].Split(1) {
		r.Data = slices.Concat(s.head, r.Data)
		r.Size = len(r.Data)
		out.Add(to, r, list[0].Lost)
	}
	out.Flush()
	return 1
}

func (a *association) lost(r datagram.Run, err error) {
	a.s.cfg.Drops.Add(dropReason(r, err), r.Count())
}

// dropReason returns the reason to count for datagrams that a relay could not send.
func dropReason(r datagram.Run, err error) drops.Reason {
	switch {
	case errors.Is(err, udpflow.ErrFull):
		return drops.ProxyFlowsFull
	case errors.Is(err, udpflow.ErrQueueFull):
		return drops.ProxyQueueFull
	case r.Size > datagram.MaxSize4:
		return drops.Oversize
	}
	return drops.ProxyUnreachable
}
