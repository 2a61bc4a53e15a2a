package endpoint

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/ovnd/ovnd/discovery/resolver"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/netutil/neterr"
)

// nameTimeout limits the wait for a name to appear in the directory, or to be withdrawn.
const nameTimeout = 2 * time.Second

type nameKey struct{ networkID, name string }

// A namedHost is the address of a name. All listeners of the name share it.
type namedHost struct {
	*host
	listeners int // guarded by Net.naming
}

// Listen accepts TCP connections at [NAME][.NETWORK]:PORT. Each name has its own address, and
// resolves until its last listener is closed. Without a name, the listener is on the address from
// which the guest dials. The default network is the first of networks, or the only invited one.
// The error is a *net.OpError.
func (n *Net) Listen(networks []string, addr string) (net.Listener, error) {
	var l net.Listener
	release, err := n.bind(networks, "tcp", addr, func(h *host, port uint16) (err error) {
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
func (n *Net) ListenPacket(networks []string, addr string) (net.PacketConn, error) {
	c := &packetConn{net: n, backends: make(map[netip.AddrPort]netip.AddrPort), vips: make(map[netip.AddrPort]netip.AddrPort)}
	release, err := n.bind(networks, "udp", addr, func(h *host, port uint16) (err error) {
		c.networkID = h.endpoint.NetworkID()
		c.udp, err = h.stack.ListenPacket(port)
		return err
	})
	if err != nil {
		return nil, err
	}
	c.PacketConn, c.release = c.udp, release
	return c, nil
}

// bind calls open with the host and the port of addr. The caller calls release when it has closed
// the socket, any number of times.
func (n *Net) bind(networks []string, network, addr string, open func(h *host, port uint16) error) (release func(), err error) {
	ctx, cancel := context.WithTimeout(n.ctx, requestTimeout)
	defer cancel()
	name, port, err := splitHostPort(network, addr)
	if err == nil {
		release, err = n.bindName(ctx, networks, name, func(h *host) error { return open(h, port) })
	}
	if err == nil {
		return sync.OnceFunc(release), nil
	}
	if op, ok := errors.AsType[*net.OpError](err); ok && op.Op == "listen" {
		err = op.Err
	}
	return nil, &net.OpError{Op: "listen", Net: network, Addr: hostPort{network, addr}, Err: n.explain(err)}
}

func (n *Net) bindName(ctx context.Context, networks []string, name string, open func(*host) error) (release func(), err error) {
	s, err := n.scope(ctx, networks)
	if err != nil {
		return nil, err
	}
	if ip, err := netip.ParseAddr(name); err == nil {
		if !ip.IsUnspecified() {
			return func() {}, n.bindOwnAddr(s, ip.Unmap(), open)
		}
		name = ""
	}
	name, snap, err := s.splitName(name, len(networks) > 0)
	if err != nil {
		return nil, err
	}
	if name != "" {
		return n.bindNamed(ctx, nameKey{snap.ID, strings.ToLower(name)}, open)
	}
	h, err := n.sharedHost(ctx, snap.ID)
	if err != nil {
		return nil, err
	}
	return func() {}, open(h)
}

// bindOwnAddr calls open with the shared host that has addr.
func (n *Net) bindOwnAddr(s scope, addr netip.Addr, open func(*host) error) error {
	for _, snap := range s {
		if h := n.attached(snap.ID); h.usable() && h.stack.Addr() == addr {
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
			return "", nil, fmt.Errorf("a name has no dots, except before its network: choose from %s", s)
		}
		return name, s[i], nil
	case len(s) > 1 && !ordered:
		return "", nil, fmt.Errorf("the invitation has several networks (%s): add one to the name, as in %s.%s",
			strings.Join(s.names(), ", "), name, s[0].Name)
	}
	return name, s[0], nil
}

// bindNamed calls open with the host of a name. A new name is announced only after that, so that no
// client finds the port closed.
func (n *Net) bindNamed(ctx context.Context, key nameKey, open func(*host) error) (release func(), err error) {
	n.naming.Lock()
	defer n.naming.Unlock()
	named := n.named[key]
	if named != nil && named.usable() {
		err = open(named.host)
	} else {
		named, err = n.attachNamed(ctx, key, open)
	}
	if err != nil {
		return nil, err
	}
	named.listeners++
	n.named[key] = named
	return func() { n.releaseName(key, named) }, nil
}

func (n *Net) attachNamed(ctx context.Context, key nameKey, open func(*host) error) (*namedHost, error) {
	h, err := n.attach(ctx, key.networkID)
	if err != nil {
		return nil, err
	}
	err = open(h)
	if err == nil {
		err = n.announce(ctx, h, key.name)
	}
	if err != nil {
		h.close()
		return nil, err
	}
	return &namedHost{host: h}, nil
}

// announce gives h a name, and waits until the manager has sent it to its guests, so that the
// caller can dial it at once.
func (n *Net) announce(ctx context.Context, h *host, name string) error {
	if err := h.endpoint.Announce(ctx, name); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, nameTimeout)
	defer cancel()
	changes, stop := n.client.Store().Subscribe()
	defer stop()
	for {
		addrs, _, _ := n.names.Lookup(resolver.Scope{Networks: []string{h.endpoint.NetworkID()}}, name)
		if slices.Contains(addrs, h.stack.Addr()) {
			return nil
		}
		select {
		case <-changes:
		case <-ctx.Done():
			n.log.Warn("the name is accepted, but not in the directory yet", "name", name)
			return nil
		}
	}
}

// releaseName withdraws a name after its last listener. The address stays as long as it has
// connections.
func (n *Net) releaseName(key nameKey, named *namedHost) {
	n.naming.Lock()
	defer n.naming.Unlock()
	named.listeners--
	if named.listeners > 0 {
		return
	}
	if n.named[key] == named {
		delete(n.named, key)
	}
	if !named.usable() {
		return
	}
	ctx, cancel := context.WithTimeout(named.ctx, nameTimeout)
	defer cancel()
	if err := named.endpoint.Announce(ctx); err != nil && named.usable() {
		n.log.Warn("the name stays until its connections have ended", "name", key.name, "error", err)
	}
	close(named.retired)
}
