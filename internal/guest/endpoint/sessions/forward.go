package sessions

import (
	"cmp"
	"context"
	"net"
	"net/netip"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/apiserver/apicore"
	"github.com/ovnd/ovnd/netstack/proxy"
)

// OpenForward implements [apicore.ProxyBackend].
func (h *Hub) OpenForward(ctx context.Context, req types.ForwardRequest) (types.ProxySession, apicore.ProxySession, error) {
	protocol := cmp.Or(req.Protocol, "tcp")
	if err := checkForward(req, protocol); err != nil {
		return types.ProxySession{}, nil, err
	}
	networks, err := h.attached(ctx, req.Networks)
	if err != nil {
		return types.ProxySession{}, nil, err
	}
	s := &Session{
		notices: make(notices, maxNotices),
		state:   types.ProxyState{Kind: "forward", Target: req.Target},
	}
	to := &target{all: h.namedDialer(networks, h.warnOnce(s.notices)), addr: req.Target, notify: s.notices.Notify}
	on, outside := to.open(ctx, networks.Names())
	s.state.Networks = on
	refusal := "a connection was reset: "
	if protocol == "udp" {
		refusal = "a datagram was dropped: "
		s.state.Protocol = protocol
	}
	f := &proxy.Forward{
		Dial:    func(ctx context.Context) (net.Conn, error) { return to.dial(ctx, protocol) },
		Refused: func(err error) { s.notices.Notify(refusal + err.Error()) },
		Anybody: req.AllUsers, Log: h.cfg.Log, Drops: h.cfg.Drops,
	}
	at, serve, err := listenForward(f, protocol, req.Listen)
	if err != nil {
		networks.Close()
		return types.ProxySession{}, nil, err
	}
	s.state.Listen = at.String()
	s.active = f.Active
	h.start(s, func(ctx context.Context) error {
		defer networks.Close()
		return serve(ctx)
	})
	answer := s.answer()
	answer.Outside = outside
	return answer, s, nil
}

func checkForward(req types.ForwardRequest, protocol string) error {
	if protocol != "tcp" && protocol != "udp" {
		return invalid("invalid protocol %q: tcp and udp can be forwarded", protocol)
	}
	if _, _, err := splitTarget(req.Target); err != nil {
		return invalid("invalid target %q: %v", req.Target, err)
	}
	if at, err := netip.ParseAddrPort(req.Listen); err == nil && !at.Addr().IsLoopback() && !req.AllUsers {
		return invalid("%s is not a loopback address, so ovnd could not tell who connects: --all-users allows everybody", at)
	}
	return nil
}

// listenForward opens the socket of a forward. The caller must call serve, which closes it.
func listenForward(f *proxy.Forward, protocol, listen string) (at net.Addr, serve func(context.Context) error, err error) {
	if protocol == "udp" {
		sockets, err := listenUDP(listen)
		if err != nil {
			return nil, nil, err
		}
		return sockets[0].LocalAddr(), func(ctx context.Context) error { return serveUDP(ctx, f, sockets) }, nil
	}
	ln, err := listenLocal(listen)
	if err != nil {
		return nil, nil, err
	}
	return ln.Addr(), func(ctx context.Context) error { return f.Serve(ctx, ln) }, nil
}
