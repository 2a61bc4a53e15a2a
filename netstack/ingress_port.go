package netstack

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/ovnd/ovnd/dataplane/drops"
	"github.com/ovnd/ovnd/internal/backoff"
	"github.com/ovnd/ovnd/internal/flow/firewall"
	"github.com/ovnd/ovnd/internal/flow/flowlog"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/proc/budget"
	"github.com/ovnd/ovnd/internal/tcp/clientaddr"
	"github.com/ovnd/ovnd/internal/tcp/handover"
	"github.com/ovnd/ovnd/internal/tcp/serving"
	"github.com/ovnd/ovnd/internal/tcp/splice"
	"github.com/ovnd/ovnd/internal/udp/datagram"
)

// maxHostConns is the number of connections that one published port serves at the same
// time. Others wait in the kernel's backlog.
const maxHostConns = 16 << 10

// resumeInterval is the time between two attempts to find a backend just after an upgrade.
const resumeInterval = 50 * time.Millisecond

// A hostPortConfig describes a [hostPort].
type hostPortConfig struct {
	listenAddrs
	owner *HostPorts // set by its open
	port  directory.Port
	// number is the port to open: Published, or a fallback port for it; 0: Published.
	number uint16
	// wake is called when a fallback port was closed, see [HostPorts]. It must not block.
	wake  func()
	log   *slog.Logger
	drops *drops.Counters // may be nil
	// releaseUDP makes the node's own sockets release a port. It reports whether one of
	// them had used it. It may be nil.
	releaseUDP func(port uint16) bool
	// dial connects a client to the service or task behind the port, and writes the PROXY header.
	dial func(ctx context.Context, client outsider) (net.Conn, error)
	// sandbox returns the address on the gateway bridge of the task behind a port in host mode. It may be nil.
	sandbox func() netip.Addr
	// flows may be nil. server returns that service or task for it, and the port there.
	flows  *flowlog.Log
	server func() (flowlog.Party, uint16)
	// rules may be nil. service returns the ID and the target port to check. The ID is empty without a service.
	rules   firewall.PublishedRules
	service func() (id string, target uint16)
}

// connect dials for a client, and counts that in the flow log. The caller must close both results, unless
// there is an error.
func (c *hostPortConfig) connect(ctx context.Context, client outsider) (net.Conn, *flowlog.Conn, error) {
	far, err := c.dialAllowed(ctx, client)
	for errors.Is(err, errNoBackend) && handover.Resuming() && backoff.Sleep(ctx, resumeInterval) {
		far, err = c.dialAllowed(ctx, client)
	}
	if c.flows == nil {
		return far, nil, err
	}
	e := flowlog.Edge{From: flowlog.Party{Name: client.addr.Addr().Unmap().String()}, Protocol: c.port.Protocol.Number()}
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
	relays    []*udpRelay
	closing   sync.Once

	ctx    context.Context // for connections
	cancel context.CancelFunc
	work   sync.WaitGroup

	mu    sync.Mutex
	conns map[net.Conn]net.Conn // each client with its server, which is nil during the dial
}

// newHostPort opens a port. It accepts no connections before start is called.
func newHostPort(cfg hostPortConfig) (*hostPort, error) {
	if cfg.port.Published == 0 {
		return nil, errors.New("port 0 cannot be published: choose a port from 1 to 65535")
	}
	cfg.number = cmp.Or(cfg.number, cfg.port.Published)
	h := &hostPort{hostPortConfig: cfg}
	if cfg.port.Protocol == directory.TCP {
		h.slots, h.conns = make(chan struct{}, maxHostConns), make(map[net.Conn]net.Conn)
	}
	h.ctx, h.cancel = context.WithCancel(context.Background())
	if err := h.listenAll(); err != nil {
		h.cancel()
		h.close()
		return nil, err
	}
	return h, nil
}

func (h *hostPort) logger() *slog.Logger {
	return h.log.With("port", h.port.Published, "protocol", h.port.Protocol.String())
}

// listenAll opens the port at its addresses. It fails if the first one fails.
func (h *hostPort) listenAll() error {
	if _, err := h.first(); err != nil {
		return err
	}
	if h.all {
		for _, every := range []netip.Addr{netip.IPv6Unspecified(), netip.IPv4Unspecified()} {
			if slices.Contains(h.at, every) { // the UDP socket of IPv6 has both
				continue
			}
			if err := h.listen(every); errors.Is(err, errTooManyPorts) {
				return err
			} else if err != nil {
				h.logger().Debug("cannot open a published port on all addresses", "family", every, "error", err)
			}
		}
		slices.SortFunc(h.at, netip.Addr.Compare)
	}
	for i, addr := range h.addrs {
		if slices.Contains(h.at, unspecified(addr)) {
			continue
		}
		err := h.listen(addr)
		if err != nil && i == 0 || errors.Is(err, errTooManyPorts) {
			return err
		}
		if err != nil {
			h.logger().Debug("cannot open a published port on one of its addresses", "addr", addr, "error", err)
		}
	}
	return nil
}

// listen listens on one address.
func (h *hostPort) listen(addr netip.Addr) (err error) {
	if err := h.owner.takeSocket(); err != nil {
		return err
	}
	at := netip.AddrPortFrom(addr, h.number)
	switch h.port.Protocol {
	case directory.TCP:
		err = h.listenTCP(at)
	case directory.UDP:
		err = h.listenUDP(at)
	default:
		err = fmt.Errorf("protocol %s is not supported: publish tcp or udp", h.port.Protocol)
	}
	if err != nil {
		h.owner.addSockets(-1)
	}
	return err
}

func (h *hostPort) listenTCP(at netip.AddrPort) error {
	network := "tcp4"
	if at.Addr().Is6() {
		network = "tcp6" // without IPv4's connections
	}
	l, err := ListenTCP(network, at)
	if err == nil {
		h.listeners, h.at = append(h.listeners, l), append(h.at, at.Addr())
	}
	return err
}

// listenUDP opens one socket for both families if it can, because ranges of UDP have thousands of ports.
func (h *hostPort) listenUDP(at netip.AddrPort) error {
	dual := h.all && at.Addr() == netip.IPv6Unspecified()
	s, err := handover.ListenUDP(at, dual)
	if errors.Is(err, syscall.EADDRINUSE) && h.releaseOwnSockets() {
		s, err = handover.ListenUDP(at, dual)
	}
	if dual && errors.Is(err, syscall.EADDRINUSE) { // another program may have the port only for IPv4
		s, err = handover.ListenUDP(at, false)
	}
	if err != nil {
		return err
	}
	addrs := []netip.Addr{at.Addr()}
	if dual && s.IsDualStack() {
		addrs = append(addrs, netip.IPv4Unspecified())
	}
	h.relays, h.at = append(h.relays, newUDPRelay(h, s, addrs...)), append(h.at, addrs...)
	return nil
}

// releaseOwnSockets makes the node's flows and its data plane give up the port's number. It reports whether one had it.
func (h *hostPort) releaseOwnSockets() bool {
	if h.number != h.port.Published { // a fallback port is not worth it
		return false
	}
	released := datagram.ReleasePort(h.number)
	return h.releaseUDP != nil && h.releaseUDP(h.number) || released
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
	h.owner.served.add(h)
	for _, l := range h.listeners {
		h.work.Go(func() { h.accept(l) })
	}
	for _, r := range h.relays {
		r.start()
	}
}

// resume opens the UDP flows from before an upgrade, because their servers may send first.
func (h *hostPort) resume(clients []datagram.Route) {
	for _, client := range clients {
		local := client.Local.Addr
		for _, r := range h.relays {
			if slices.Contains(r.at, local) || slices.Contains(r.at, unspecified(local)) {
				_, _ = r.open(client) // the client's next datagram tries again
			}
		}
	}
}

// close stops listening. Connections continue; UDP flows end. Further calls do nothing.
func (h *hostPort) close() {
	h.closing.Do(func() {
		for _, l := range h.listeners {
			_ = l.Close()
		}
		for _, r := range h.relays {
			r.close()
		}
		h.owner.addSockets(-len(h.listeners) - len(h.relays))
		h.owner.served.closed(h)
	})
}

// reset cuts the connections and waits for all goroutines. Call close first.
func (h *hostPort) reset() {
	h.cancel()
	h.cut(func(net.Conn) bool { return true })
	h.work.Wait()
	for _, r := range h.relays {
		r.flows.Close()
	}
	h.owner.served.remove(h)
}

// resetUnfinished is reset for a port whose task has ended. Connections that have all of the task's data get
// lastDataTime to deliver it, in the background.
func (h *hostPort) resetUnfinished() {
	h.cancel()
	if spared := h.cut(func(server net.Conn) bool { return !serverHasEnded(server) }); spared == 0 {
		h.reset()
		return
	}
	limit := time.AfterFunc(lastDataTime, h.reset)
	go func() {
		h.work.Wait()
		if limit.Stop() {
			h.reset()
		}
	}()
}

// cut cuts the connections whose server which selects, and counts the others. It closes both ends, because after a
// half-close nothing reads from one of them.
func (h *hostPort) cut(which func(server net.Conn) bool) (spared int) {
	h.mu.Lock()
	conns := maps.Clone(h.conns)
	h.mu.Unlock()
	for client, server := range conns {
		if !which(server) {
			spared++
			continue
		}
		splice.Cut(client)
		if server != nil {
			splice.Cut(server)
		}
	}
	return spared
}

// idle reports whether no connection is open.
func (h *hostPort) idle() bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return len(h.conns) == 0
}

// accept accepts connections until the listener is closed.
func (h *hostPort) accept(l *net.TCPListener) {
	log := h.logger()
	for {
		select {
		case h.slots <- struct{}{}:
		case <-h.ctx.Done():
			return
		}
		c, err := serving.Accept(h.ctx, budget.Published, l.AcceptTCP, log)
		if err != nil {
			<-h.slots
			return
		}
		splice.SetAbortive(c, true)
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
	far, flow, err := h.connect(h.ctx, h.outsiderOf(c))
	if err != nil {
		defer h.leave(c)
		why := drops.PublishedUnserved
		if errors.Is(err, errDenied) {
			why = drops.PublishedDenied
		}
		h.drops.Add(why, 1)
		h.logger().Debug("connection to a published port refused", "client", c.RemoteAddr(), "error", err)
		splice.Reset(c)
		return
	}
	splice.SetAbortive(far, true)
	client := h.join(c, far)
	defer h.leave(client)
	spliceAbortive(Counted(client, flow), far)
}

// outsiderOf describes the client of a connection.
func (h *hostPort) outsiderOf(c *net.TCPConn) outsider {
	client, server := c.RemoteAddr().(*net.TCPAddr).AddrPort(), c.LocalAddr().(*net.TCPAddr).AddrPort()
	if h.rules == nil {
		return outsider{addr: client}
	}
	return outsider{addr: client, header: func(to clientaddr.Backend) []byte { return h.rules.HeaderFor(to, client, server) }}
}

// enter records a client. It returns false if the port has been reset.
func (h *hostPort) enter(c net.Conn) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.ctx.Err() != nil {
		return false
	}
	h.conns[c] = nil
	return true
}

// join records a client's server, and returns the end that replaces c. It holds the mutex meanwhile, so that a reset
// cannot miss the new end.
func (h *hostPort) join(c *net.TCPConn, server net.Conn) (client net.Conn) {
	h.mu.Lock()
	defer h.mu.Unlock()
	delete(h.conns, c)
	client = forLoop(c, server)
	h.conns[client] = server
	if h.ctx.Err() != nil {
		splice.Reset(client) // which ends the copying at once
	}
	return client
}

func (h *hostPort) leave(c net.Conn) {
	h.mu.Lock()
	defer h.mu.Unlock()
	delete(h.conns, c)
}
