package netstack

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/netutil"
	"github.com/ovnd/ovnd/internal/netutil/drops"
	"github.com/ovnd/ovnd/internal/netutil/handover"
	"github.com/ovnd/ovnd/internal/netutil/splice"
	"github.com/ovnd/ovnd/internal/packet/firewall"
	"github.com/ovnd/ovnd/internal/traffic/flowlog"
	"github.com/ovnd/ovnd/internal/util/backoff"
	"github.com/ovnd/ovnd/internal/util/budget"
)

// maxHostConns is the number of connections that one published port serves at the same
// time. Others wait in the kernel's backlog.
const maxHostConns = 16 << 10

// resumeInterval is the time between two attempts to find a backend just after an upgrade.
const resumeInterval = 50 * time.Millisecond

// A hostPortConfig describes a [hostPort].
type hostPortConfig struct {
	listenAddrs
	port directory.Port
	// number is the port to open: Published, or a fallback port for it; 0: Published.
	number uint16
	// wake is called when a fallback port was closed, see [HostPorts]. It must not block.
	wake  func()
	log   *slog.Logger
	drops *Drops // may be nil
	// releaseUDP makes the node's own sockets release a port. It reports whether one of
	// them had used it. It may be nil.
	releaseUDP func(port uint16) bool
	// dial connects a client to the service or task behind the port.
	dial func(ctx context.Context, client netip.AddrPort) (net.Conn, error)
	// flows may be nil. server returns that service or task for it, and the port there.
	flows  *flowlog.Log
	server func() (flowlog.Party, uint16)
	// rules may be nil. service returns the ID and the target port to check. The ID is empty without a service.
	rules   firewall.PublishedRules
	service func() (id string, target uint16)
}

// connect dials for a client, and counts that in the flow log. The caller must close both results, unless
// there is an error.
func (c *hostPortConfig) connect(ctx context.Context, client netip.AddrPort) (net.Conn, *flowlog.Conn, error) {
	far, err := c.dialAllowed(ctx, client)
	for errors.Is(err, errNoBackend) && handover.Resuming() && backoff.Sleep(ctx, resumeInterval) {
		far, err = c.dialAllowed(ctx, client)
	}
	if c.flows == nil {
		return far, nil, err
	}
	e := flowlog.Edge{From: flowlog.Party{Name: client.Addr().Unmap().String()}, Protocol: c.port.Protocol.Number()}
	e.To, e.Port = c.server()
	verdict := flowlog.VerdictOf(err)
	if errors.Is(err, errDenied) {
		verdict = flowlog.Denied
	}
	return far, c.flows.Dialed(e, verdict), err
}

// listenAddrs are the addresses of the host on which a port listens.
type listenAddrs struct {
	// addrs begins with the node's own address. Failing to open a port there is an
	// error. At the other addresses, such as 127.0.0.1, it is not.
	addrs []netip.Addr
	// all selects every address of the machine, including future ones. If another
	// program uses the port at one of them, addrs apply.
	all bool
	// machineOnly means that tasks must not reach the port through their gateway.
	machineOnly bool
}

// first returns the address to open first.
func (l listenAddrs) first() (netip.Addr, error) {
	if len(l.addrs) == 0 {
		return netip.Addr{}, errors.New("no address to listen on")
	}
	if l.all {
		return unspecified(l.addrs[0]), nil
	}
	return l.addrs[0], nil
}

// unspecified returns the address that stands for all of the same IP version as a.
func unspecified(a netip.Addr) netip.Addr {
	if a.Is4() {
		return netip.IPv4Unspecified()
	}
	return netip.IPv6Unspecified()
}

// A hostPort is a port of the host that the node has opened for a service or a task.
type hostPort struct {
	hostPortConfig
	slots     chan struct{} // one for each connection
	displaced atomic.Bool   // closed because a service needs its number

	at        []netip.Addr // where it listens
	listeners []*net.TCPListener
	packets   []*net.UDPConn
	unwatch   []func() // end the counting of their drops

	ctx    context.Context // for connections and flows
	cancel context.CancelFunc
	work   sync.WaitGroup

	mu    sync.Mutex
	conns map[*net.TCPConn]struct{}
}

// newHostPort opens a port. It accepts no connections before start is called.
func newHostPort(cfg hostPortConfig) (*hostPort, error) {
	if cfg.port.Published == 0 {
		return nil, errors.New("port 0 cannot be published: name one")
	}
	cfg.number = cmp.Or(cfg.number, cfg.port.Published)
	cfg.log = cfg.log.With("port", cfg.port.Published, "protocol", cfg.port.Protocol.String())
	h := &hostPort{hostPortConfig: cfg, slots: make(chan struct{}, maxHostConns), conns: make(map[*net.TCPConn]struct{})}
	h.ctx, h.cancel = context.WithCancel(context.Background())
	if err := h.listenAll(); err != nil {
		h.cancel()
		h.close()
		return nil, err
	}
	return h, nil
}

// listenAll opens the port at its addresses. It fails if the first one fails.
func (h *hostPort) listenAll() error {
	if _, err := h.first(); err != nil {
		return err
	}
	if h.all {
		for _, every := range []netip.Addr{netip.IPv4Unspecified(), netip.IPv6Unspecified()} {
			if err := h.listen(every); err != nil {
				h.log.Debug("published port not open at every address", "family", every, "error", err)
			}
		}
	}
	for i, addr := range h.addrs {
		if slices.Contains(h.at, unspecified(addr)) {
			continue
		}
		err := h.listen(addr)
		if err != nil && i == 0 {
			return err
		}
		if err != nil {
			h.log.Debug("published port not open at a further address", "addr", addr, "error", err)
		}
	}
	return nil
}

// listen listens on one address.
func (h *hostPort) listen(addr netip.Addr) error {
	at, family := netip.AddrPortFrom(addr, h.number), "4"
	if addr.Is6() {
		family = "6" // without IPv4's connections
	}
	switch h.port.Protocol {
	case directory.TCP:
		l, err := ListenTCP("tcp"+family, at)
		if err != nil {
			return err
		}
		h.listeners = append(h.listeners, l)
	case directory.UDP:
		c, err := handover.ListenUDP("udp"+family, at)
		if errors.Is(err, syscall.EADDRINUSE) && h.releaseUDP != nil && h.releaseUDP(at.Port()) {
			c, err = handover.ListenUDP("udp"+family, at)
		}
		if err != nil {
			return err
		}
		if err := enablePacketInfo(c, addr.Is6()); err != nil {
			return errors.Join(err, c.Close())
		}
		h.packets = append(h.packets, c)
	default:
		return fmt.Errorf("protocol %s is not supported: publish tcp or udp", h.port.Protocol)
	}
	h.at = append(h.at, addr)
	return nil
}

// ListenTCP listens on an address of the machine; network is "tcp4" or "tcp6". Connections of
// the listener use keepalives. They inherit the setting, which saves system calls for each. The listener
// outlives an upgrade of the node.
func ListenTCP(network string, at netip.AddrPort) (*net.TCPListener, error) {
	lc := net.ListenConfig{
		KeepAlive: -1, // not for each connection
		Control: func(_, _ string, c syscall.RawConn) error {
			return c.Control(func(fd uintptr) { probeSilent(fd, keepAliveIdle) })
		},
	}
	lc.SetMultipathTCP(false) // whose sockets cost more
	return handover.ListenTCP(lc, network, at)
}

// start serves the port. Its goroutines end after close and reset.
func (h *hostPort) start() {
	relays := make([]*udpRelay, len(h.packets))
	for i, c := range h.packets {
		relays[i] = newUDPRelay(h, c)
	}
	if h.rules != nil {
		changed := h.rules.NextChange() // before the first client
		h.work.Go(func() { h.followRules(changed, relays) })
	}
	for _, l := range h.listeners {
		h.work.Go(func() { h.accept(l) })
	}
	for _, r := range relays {
		h.unwatch = append(h.unwatch, h.drops.WatchSocket(drops.SocketOverflow, r.conn))
		h.work.Go(r.run)
	}
}

// close stops listening. Connections continue; UDP flows end.
func (h *hostPort) close() {
	for _, l := range h.listeners {
		_ = l.Close()
	}
	for _, unwatch := range h.unwatch {
		unwatch()
	}
	for _, c := range h.packets {
		_ = c.Close()
	}
}

// reset resets the connections and waits for all goroutines. Call close first.
func (h *hostPort) reset() {
	h.cancel()
	h.mu.Lock()
	for c := range h.conns {
		splice.Reset(c)
	}
	h.mu.Unlock()
	h.work.Wait()
}

// idle reports whether no connection is open.
func (h *hostPort) idle() bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return len(h.conns) == 0
}

// accept accepts connections until the listener is closed.
func (h *hostPort) accept(l *net.TCPListener) {
	for {
		select {
		case h.slots <- struct{}{}:
		case <-h.ctx.Done():
			return
		}
		c, err := netutil.Accept(h.ctx, budget.Published, l.AcceptTCP, h.log)
		if err != nil {
			<-h.slots
			return
		}
		h.work.Go(func() {
			defer func() { <-h.slots }()
			h.serve(c)
		})
	}
}

// serve connects one client, or resets its connection if the service cannot be reached.
func (h *hostPort) serve(c *net.TCPConn) {
	if !h.enter(c) {
		splice.Reset(c)
		return
	}
	defer h.leave(c)
	far, flow, err := h.connect(h.ctx, c.RemoteAddr().(*net.TCPAddr).AddrPort())
	if err != nil {
		why := drops.PublishedUnserved
		if errors.Is(err, errDenied) {
			why = drops.PublishedDenied
		}
		h.drops.Add(why, 1)
		h.log.Debug("connection to a published port refused", "client", c.RemoteAddr(), "error", err)
		splice.Reset(c)
		return
	}
	Splice(Counted(c, flow), far)
}

func (h *hostPort) enter(c *net.TCPConn) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.ctx.Err() != nil {
		return false
	}
	h.conns[c] = struct{}{}
	return true
}

func (h *hostPort) leave(c *net.TCPConn) {
	h.mu.Lock()
	defer h.mu.Unlock()
	delete(h.conns, c)
}
