package endpoint

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/ovnd/ovnd/discovery/resolver"
	"github.com/ovnd/ovnd/internal/host/neterr"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/netstack/stacklink"
)

// nameTimeout limits the wait for a name to appear in the directory, or to be withdrawn.
const nameTimeout = 2 * time.Second

type nameKey struct{ networkID, name string }

// A namedHost is the address of a name. All listeners of the name share it.
type namedHost struct {
	*host
	listeners int // guarded by Stacks.naming
}

// Listen accepts TCP connections at [NAME][.NETWORK]:PORT. Each name has its own address, and
// resolves until its last listener is closed. Without a name, the listener is on the address from
// which programs dial. The default network is the first that the user named, or the only one.
// The error is a *net.OpError.
func (n Selection) Listen(addr string) (net.Listener, error) {
	var l net.Listener
	release, err := n.bind("tcp", addr, func(h *host, port uint16) (err error) {
		l, err = h.stack.Listen(port)
		return err
	})
	if err != nil {
		return nil, err
	}
	return &listener{l, release}, nil
}

type listener struct {
	net.Listener
	release func()
}

// Close implements [net.Listener]. Accepted connections stay open.
func (l *listener) Close() error {
	defer l.release()
	return l.Listener.Close()
}

// ListenPacket is like Listen, for UDP. The socket can also send to VIPs of its network.
func (n Selection) ListenPacket(addr string) (net.PacketConn, error) {
	c := &packetConn{stacks: n.stacks, flows: make(map[netip.AddrPort]vipFlow), vips: make(map[netip.AddrPort]netip.AddrPort)}
	release, err := n.bind("udp", addr, func(h *host, port uint16) (err error) {
		c.networkID, c.addr = h.port.NetworkID(), h.Addr()
		c.udp, err = h.stack.ListenPacket(port)
		return err
	})
	if err != nil {
		return nil, err
	}
	c.PacketConn, c.release = c.udp, release
	c.udp.WhenRefused(func(peer netip.AddrPort) { c.hear(peer, stacklink.Refusal) })
	return c, nil
}

// bind calls open with the host and the port of addr. The caller calls release after it has closed the socket. Further
// calls of release do nothing.
func (n Selection) bind(network, addr string, open func(h *host, port uint16) error) (release func(), err error) {
	ctx, cancel := context.WithTimeout(n.stacks.ctx, requestTimeout)
	defer cancel()
	name, port, err := splitHostPort(network, addr)
	if err == nil {
		release, err = n.bindName(ctx, name, func(h *host) error { return open(h, port) })
	}
	if err == nil {
		return sync.OnceFunc(release), nil
	}
	return nil, opError("listen", network, addr, cmp.Or(n.stacks.err(), err))
}

func (n Selection) bindName(ctx context.Context, name string, open func(*host) error) (release func(), err error) {
	s, err := n.Snapshots(ctx)
	if err != nil {
		return nil, err
	}
	if ip, err := netip.ParseAddr(name); err == nil {
		if !ip.IsUnspecified() {
			return func() {}, n.bindOwnAddr(s, ip.Unmap(), open)
		}
		name = ""
	}
	name, snap, err := scope(s).splitName(name, len(n.terms) > 0)
	if err != nil {
		return nil, err
	}
	if name != "" {
		return n.stacks.bindNamed(ctx, nameKey{snap.ID, strings.ToLower(name)}, open)
	}
	h, err := n.stacks.sharedHost(ctx, snap.ID)
	if err != nil {
		return nil, err
	}
	return func() {}, open(h)
}

// bindOwnAddr calls open with the shared host that has addr.
func (n Selection) bindOwnAddr(s scope, addr netip.Addr, open func(*host) error) error {
	for _, snap := range s {
		if h := n.stacks.attached(snap.ID); h.usable() && h.stack.Addr() == addr {
			return open(h)
		}
	}
	return fmt.Errorf("%w: a guest cannot choose its address: listen on NAME:PORT or :PORT", neterr.Errno(syscall.EADDRNOTAVAIL))
}

// splitName parses [NAME][.NETWORK]. If ordered is set, the first network is the default.
func (s scope) splitName(text string, ordered bool) (name string, snap *directory.Snapshot, err error) {
	name, network, qualified := strings.Cut(strings.TrimSuffix(text, "."), ".")
	switch {
	case qualified:
		i := slices.IndexFunc(s, func(snap *directory.Snapshot) bool { return strings.EqualFold(snap.Name, network) })
		if i < 0 {
			return "", nil, fmt.Errorf("a name has no dots, except before its network: write NAME or NAME.NETWORK, and choose from %s", s)
		}
		return name, s[i], nil
	case len(s) > 1 && !ordered:
		return "", nil, fmt.Errorf("the invitation has several networks (%s): add one to the name, as in %s.%s",
			strings.Join(NetworkNames(s), ", "), name, s[0].Name)
	}
	return name, s[0], nil
}

// bindNamed calls open with the host of a name. A new name is announced only after open has returned, so that no
// client finds the port closed.
func (s *Stacks) bindNamed(ctx context.Context, key nameKey, open func(*host) error) (release func(), err error) {
	s.naming.Lock()
	defer s.naming.Unlock()
	named := s.named[key]
	if named != nil && named.usable() {
		err = open(named.host)
	} else {
		named, err = s.attachNamed(ctx, key, open)
	}
	if err != nil {
		return nil, err
	}
	named.listeners++
	s.named[key] = named
	return func() { s.releaseName(key, named) }, nil
}

func (s *Stacks) attachNamed(ctx context.Context, key nameKey, open func(*host) error) (*namedHost, error) {
	h, err := s.attach(ctx, key.networkID)
	if err != nil {
		return nil, err
	}
	err = open(h)
	if err == nil {
		err = s.announce(ctx, h, key.name)
	}
	if err != nil {
		h.close()
		return nil, err
	}
	return &namedHost{host: h}, nil
}

// announce gives h a name, and waits until the manager has sent the name to its guests, so that the caller can dial the
// name at once.
func (s *Stacks) announce(ctx context.Context, h *host, name string) error {
	if err := h.port.Announce(ctx, name); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, nameTimeout)
	defer cancel()
	changes, stop := s.link.Store().Subscribe()
	defer stop()
	for {
		addrs, _, _ := s.names.Lookup(resolver.Scope{Networks: []string{h.port.NetworkID()}}, name)
		if slices.Contains(addrs, h.stack.Addr()) {
			return nil
		}
		select {
		case <-changes:
		case <-ctx.Done():
			s.log.Warn("the manager has accepted a listener's name, but the name does not resolve yet", "name", name)
			return nil
		}
	}
}

// releaseName withdraws a name after its last listener. The address stays as long as it has
// connections.
func (s *Stacks) releaseName(key nameKey, named *namedHost) {
	s.naming.Lock()
	defer s.naming.Unlock()
	named.listeners--
	if named.listeners > 0 {
		return
	}
	if s.named[key] == named {
		delete(s.named, key)
	}
	if !named.usable() {
		return
	}
	ctx, cancel := context.WithTimeout(named.ctx, nameTimeout)
	defer cancel()
	if err := named.port.Announce(ctx); err != nil && named.usable() {
		s.log.Warn("cannot withdraw a listener's name: it resolves until its connections have ended", "name", key.name, "error", err)
	}
	close(named.retired)
}
