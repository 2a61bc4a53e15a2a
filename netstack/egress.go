package netstack

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/time/rate"
	"gvisor.dev/gvisor/pkg/tcpip/stack"
	"gvisor.dev/gvisor/pkg/tcpip/transport/icmp"
	"gvisor.dev/gvisor/pkg/tcpip/transport/tcp"
	"gvisor.dev/gvisor/pkg/tcpip/transport/udp"
	"gvisor.dev/gvisor/pkg/waiter"

	"github.com/ovnd/ovnd/dataplane/drops"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/packet/ip6"
	"github.com/ovnd/ovnd/internal/policy/allowlist"
	"github.com/ovnd/ovnd/internal/proc/budget"
	"github.com/ovnd/ovnd/internal/tcp/clientaddr"
	"github.com/ovnd/ovnd/internal/udp/udpflow"
	"github.com/ovnd/ovnd/internal/wakeup"
	"github.com/ovnd/ovnd/netstack/stacklink"
)

// EgressConfig describes an [Egress]. Gateway, MTU and Send are required. One sandbox
// gets at most two thirds of each limit.
type EgressConfig struct {
	Gateway netip.Prefix          // the hub's address and the sandboxes' subnet: 172.18.0.1/16
	MTU     int                   // of the network, in bytes: 1500
	Send    func(frames [][]byte) // as in [stacklink.NewLink]
	// Poll is the method Poll of the switch to which Send leads. Its workers then handle the events of the stack's sockets
	// too. With nil a goroutine does so, which costs each request a wake-up.
	Poll func(fd int, read func() (bytes int, more bool)) (stop func(), err error)

	// HostLoopback makes the host's loopback address reachable at the gateway's.
	HostLoopback bool
	// Machine returns the host's address to which a port of the gateway leads without HostLoopback. If it is nil or
	// returns the zero Addr, the gateway refuses the connection. It is called like Refuse.
	Machine func(protocol uint8, port uint16) netip.Addr
	// IsMachine reports whether an address outside the subnet leads to the host, as the gateway's does. It may be nil,
	// and is called like Refuse.
	IsMachine func(netip.Addr) bool
	// Refuse reports whether sandboxes must not reach an address. Nil refuses none, but
	// some addresses are always refused, see [Egress.Permits]. It is called from the
	// switch's workers for each new connection and flow.
	Refuse func(netip.Addr) bool
	// VXLANPort is the port of the overlay's data path; 0: 4789. Sandboxes must not
	// send to it: their datagrams leave from this node's address, so other nodes would
	// accept them as packets of its switch.
	VXLANPort uint16
	// IsVTEP reports whether another UDP port receives VXLAN from this node. It may be nil, and is called like Refuse.
	IsVTEP func(netip.AddrPort) bool
	Log    *slog.Logger    // nil discards
	Drops  *drops.Counters // counts dropped packets; may be nil
	// Local connects to sandboxes without packets. It may be nil.
	Local LocalSockets
	// Guards limit sandboxes to their allowed hosts. It may be nil.
	Guards *allowlist.Table
	// HostPorts has the ports in host mode, from which the datagrams of their servers leave. It may be nil.
	HostPorts *HostPorts

	MaxConnections int           // TCP connections; 0: 8,192
	MaxDials       int           // TCP connections that are not established yet; 0: 1,024
	MaxFlows       int           // UDP and ping flows; a new one beyond the limit ends an old one; 0: 16,384, or a quarter of the descriptors
	DialTimeout    time.Duration // for connections to the outside; 0: 30 s
	FlowTimeout    time.Duration // end a UDP flow that had an answer after this silence; 0: 3 min
}

const (
	// inwardDialTimeout is the timeout for connections to sandboxes. It is longer than
	// a balancer needs to skip unresponsive backends.
	inwardDialTimeout = 10 * time.Second
	// shortageInterval is the time between two warnings that the host lacks a resource.
	shortageInterval = 10 * time.Second
	// refusalInterval is the time between two log entries about refused addresses. Some
	// programs look for a cloud's metadata server at each start.
	refusalInterval = time.Minute
)

func (c *EgressConfig) setDefaults() {
	c.MaxConnections = cmp.Or(c.MaxConnections, 8<<10)
	c.MaxDials = cmp.Or(c.MaxDials, 1<<10)
	c.MaxFlows = cmp.Or(c.MaxFlows, min(udpflow.MaxPartFlows, budget.MaxDescriptors()/4)) // idle flows keep theirs for minutes
	c.VXLANPort = cmp.Or(c.VXLANPort, encap.VXLANPort)
	c.DialTimeout = cmp.Or(c.DialTimeout, 30*time.Second)
	c.FlowTimeout = cmp.Or(c.FlowTimeout, udpflow.IdleTimeout)
	c.Log = cmp.Or(c.Log, slog.New(slog.DiscardHandler))
	if c.Refuse == nil {
		c.Refuse = func(netip.Addr) bool { return false }
	}
}

func (c *EgressConfig) check() error {
	if !c.Gateway.IsValid() || c.Gateway.Addr() == c.Gateway.Masked().Addr() {
		return fmt.Errorf("EgressConfig.Gateway: %s: give the gateway's address in the sandboxes' subnet, such as 172.18.0.1/16", c.Gateway)
	}
	if c.MTU < encap.MinMTU4 || c.MTU > encap.MaxMTU {
		return fmt.Errorf("EgressConfig.MTU: %d is not from %d to %d", c.MTU, encap.MinMTU4, encap.MaxMTU)
	}
	if c.Send == nil {
		return errors.New("EgressConfig.Send: a function is required")
	}
	return nil
}

// An Egress is the gateway through which sandboxes reach addresses outside their
// networks. It terminates their connections and opens others from sockets of the host,
// as the user who runs the node. All methods are safe for concurrent use.
type Egress struct {
	cfg     EgressConfig
	log     *slog.Logger
	gateway netip.Addr
	link    *stacklink.Link
	stack   *stack.Stack
	loop    *eventLoop
	inward  stackDialer // to sandboxes
	local   localDialer // to sandboxes that support it
	conns   *connTable[*egressConn]
	flows   *udpflow.Relay[egressFlowKey, *egressFlow] // UDP and ping
	calls   *udpflow.Relay[egressFlowKey, *egressFlow] // UDP from published ports, which needs no socket
	open    func(protocol uint8, from *clientaddr.Source, to netip.AddrPort) (*datagramSocket, error)
	source  *clientaddr.Source // of a [Host]; else nil
	// isRouter is false for a [Host], which traceroute does not see as a hop.
	isRouter bool
	// target returns the address to dial from the host for the address that a sandbox
	// uses, and false if the sandbox must not reach it.
	target  func(protocol uint8, to netip.AddrPort) (netip.AddrPort, bool)
	refused func(to netip.AddrPort) // called for each connection that target's address refuses; may be nil
	errors  *rate.Limiter           // for ICMP errors
	warning rate.Sometimes          // for missing resources of the host
	refusal rate.Sometimes          // for addresses that sandboxes must not reach

	usesRoutes chan struct{} // has an element once a flow's socket depends on a route

	ctx    context.Context // ends dials
	cancel context.CancelFunc
	work   sync.WaitGroup // connections and idle workers
	pool   *pool

	counters egressCounters
}

type egressCounters struct {
	connections, refused, unreachable, timeouts, failed, overCap atomic.Uint64
	flows, pings, pingsDenied, datagramsLost                     atomic.Uint64
}

// EgressStats are the counters of an egress since its start.
type EgressStats struct {
	Connections uint64 `json:"connections"` // established TCP connections, total
	Active      int    `json:"active"`      // open TCP connections
	Dialing     int    `json:"dialing"`
	Refused     uint64 `json:"refused"`     // connections, datagrams and pings to forbidden addresses
	Unreachable uint64 `json:"unreachable"` // connections that the far end or the host's network refused
	Timeouts    uint64 `json:"timeouts"`    // connections without an answer
	Failed      uint64 `json:"failed"`      // connections and flows for which the host lacked a resource, descriptors for example
	OverCap     uint64 `json:"over_cap"`    // connections beyond a limit

	Flows         uint64 `json:"flows"` // UDP and ping flows, total
	ActiveFlows   int    `json:"active_flows"`
	Evicted       uint64 `json:"evicted"`        // flows that were ended to make room for others
	Pings         uint64 `json:"pings"`          // echo requests forwarded
	PingsDenied   uint64 `json:"pings_denied"`   // echo requests that this user may not send
	DatagramsLost uint64 `json:"datagrams_lost"` // the host's socket buffer was full, or the datagram malformed

	Link stacklink.LinkStats `json:"link"`
}

// NewEgress returns an egress that serves sandboxes immediately. Its goroutines end
// with Run.
func NewEgress(cfg EgressConfig) (*Egress, error) {
	e, err := newEgress(cfg)
	if err != nil {
		return nil, err
	}
	e.target, e.isRouter = e.Permits, true
	e.link.ExpectNearPeers()
	e.refused = func(to netip.AddrPort) {
		if e.isMachine(to.Addr()) && !cfg.HostLoopback { // the server may listen on 127.0.0.1 alone
			e.logRefusal(to)
		}
	}
	if err := e.answerForAll(); err != nil {
		e.loop.stop()
		return nil, fmt.Errorf("egress: %w", err)
	}
	cfg.Guards.OnChange(e.review)
	e.handle()
	return e, nil
}

// review ends the connections and flows that the lists of their sandboxes no longer allow.
func (e *Egress) review() {
	e.conns.reset(func(c *egressConn) bool { return !c.pass.Valid() })
	isForbidden := func(f *egressFlow) bool { return !f.pass.Valid() || e.cfg.Guards.IsInherited(&f.pass) }
	e.flows.CloseFunc(isForbidden)
	e.calls.CloseFunc(isForbidden)
}

// newEgress returns an egress that handles no packets until handle is called.
func newEgress(cfg EgressConfig) (*Egress, error) {
	cfg.setDefaults()
	if err := cfg.check(); err != nil {
		return nil, err
	}
	e := &Egress{
		cfg: cfg, log: cfg.Log, gateway: cfg.Gateway.Addr(),
		open:       openDatagram,
		usesRoutes: make(chan struct{}, 1),
		errors:     rate.NewLimiter(rate.Every(errorInterval), errorBurst),
		warning:    rate.Sometimes{Interval: shortageInterval},
		refusal:    rate.Sometimes{Interval: refusalInterval},
	}
	e.pool = newPool(&e.work)
	e.ctx, e.cancel = context.WithCancel(context.Background())
	e.local.open = cfg.Local
	e.inward = stackDialer{timeout: inwardDialTimeout, keepAlive: keepAliveIdle, done: e.ctx.Done()}
	e.conns = newConnTable[*egressConn](cfg.MaxDials, cfg.MaxConnections)
	limits := udpflow.Config[egressFlowKey]{ClientOf: egressFlowKey.sandbox, PortOf: egressFlowKey.server, IdleTimeout: cfg.FlowTimeout}
	e.calls = udpflow.NewRelay[egressFlowKey, *egressFlow](e.ctx, limits, cfg.Drops)
	limits.Limit = cfg.MaxFlows
	e.flows = udpflow.NewRelay[egressFlowKey, *egressFlow](e.ctx, limits, cfg.Drops)
	var err error
	if e.loop, err = startLoop(cfg.MTU, cfg.Send, cfg.Poll, e.openFlowOf); err != nil {
		return nil, fmt.Errorf("egress: %w", err)
	}
	e.stack, e.link = e.loop.stack, e.loop.out.link
	e.link.ControlCongestion()
	e.inward.stack, e.inward.link = e.stack, e.link
	if err := stacklink.AddAddr(e.stack, e.gateway, true); err != nil {
		e.loop.stop()
		return nil, fmt.Errorf("egress: %w", err)
	}
	return e, nil
}

// answerForAll makes the stack accept packets to any address, and send from any
// address. It answers pings to the gateway's ULA.
func (e *Egress) answerForAll() error {
	if e.gateway.Is4() {
		if err := stacklink.AddAddr(e.stack, ip6.OnBridge(e.gateway), true); err != nil {
			return err
		}
	}
	return stacklink.AcceptAll(e.stack, e.link)
}

// handle starts serving connections, datagrams and pings.
func (e *Egress) handle() {
	e.stack.SetTransportProtocolHandler(tcp.ProtocolNumber, e.handleTCP)
	e.stack.SetTransportProtocolHandler(udp.ProtocolNumber, e.handleUDP)
	e.stack.SetTransportProtocolHandler(icmp.ProtocolNumber4, e.handlePing)
	e.stack.SetTransportProtocolHandler(icmp.ProtocolNumber6, e.handlePing)
}

// Deliver passes one super-packet, after its virtio metadata, to the egress. It does
// not keep frame. packets is the number of wire packets that the super-packet stands
// for.
func (e *Egress) Deliver(frame []byte, packets int) {
	if e.Enqueue(frame, packets) {
		e.Flush()
	}
}

// Enqueue is Deliver for a caller that has more frames. If it returns true, the caller must call
// Flush after the last one.
func (e *Egress) Enqueue(frame []byte, packets int) (flush bool) {
	return e.loop.enqueue(frame, packets)
}

// Flush processes the frames of Enqueue. Call it once each time that Enqueue has returned true.
func (e *Egress) Flush() { e.loop.endBatch() }

// Run enforces timeouts until ctx ends. Then it resets all connections and ends every
// goroutine of the egress. Call it once.
func (e *Egress) Run(ctx context.Context) error {
	defer watchStack(e.cfg.Drops, e.loop)()
	if e.cfg.HostPorts != nil {
		e.work.Go(e.followRoutes)
	}
	for range wakeup.AlignedTicks(ctx.Done(), time.Second) {
		e.local.count()
		e.probe()
		e.resetUnreachableClients()
		e.loop.waits.tick()
	}
	e.shutdown()
	return nil
}

func (e *Egress) shutdown() {
	e.cancel()
	e.pool.close()
	e.conns.close()
	e.local.close()
	e.flows.Close()
	e.calls.Close()
	e.loop.interrupt()
	e.work.Wait()
	e.loop.stop()
}

// Stats returns the egress's counters.
func (e *Egress) Stats() EgressStats {
	c := &e.counters
	active, dialing := e.conns.count()
	return EgressStats{
		Connections: c.connections.Load(), Active: active, Dialing: dialing,
		Refused: c.refused.Load(), Unreachable: c.unreachable.Load(), Timeouts: c.timeouts.Load(),
		Failed: c.failed.Load(), OverCap: c.overCap.Load(),
		Flows: c.flows.Load(), ActiveFlows: e.flows.Len() + e.calls.Len(), Evicted: e.flows.Evicted() + e.calls.Evicted(),
		Pings: c.pings.Load(), PingsDenied: c.pingsDenied.Load(), DatagramsLost: c.datagramsLost.Load(),
		Link: e.link.Stats(),
	}
}

// DialContext connects from the gateway to a sandbox: network is "tcp" or "udp",
// addr a sandbox's address and port.
func (e *Egress) DialContext(ctx context.Context, network, addr string) (net.Conn, error) {
	to, err := netip.ParseAddrPort(addr)
	if err != nil {
		return nil, fmt.Errorf("egress: dial %s: %w", addr, err)
	}
	return e.DialFrom(ctx, network, netip.AddrPort{}, to)
}

// DialFrom connects to a sandbox on behalf of a client outside. The sandbox sees the
// client's address, so that its answers come back through the gateway. It sees the
// gateway's address instead if answers would not come back, as for loopback addresses
// and those of overlay networks.
//
// An IPv6 client keeps its address if to is the sandbox's ULA. If to is its IPv4 address, or the server
// refuses the ULA, the sandbox sees its stand-in. A client that is a stand-in appears as it is.
func (e *Egress) DialFrom(ctx context.Context, network string, client, to netip.AddrPort) (c net.Conn, err error) {
	if !e.inSubnet(to.Addr()) || e.isGateway(to.Addr()) {
		return nil, fmt.Errorf("egress: dial %s: not a sandbox's address in %s", to, e.cfg.Gateway.Masked())
	}
	for _, way := range e.inwardConnections(client, to) {
		if network == "udp" { // so the client is the same at all ports of the sandbox, and after an upgrade
			way.local = netip.AddrPortFrom(way.local.Addr(), client.Port())
		}
		if c, err = e.dialInward(ctx, network, way.local, way.remote); !errors.Is(err, syscall.ECONNREFUSED) {
			break
		}
	}
	return c, err
}

func (e *Egress) dialInward(ctx context.Context, network string, from, to netip.AddrPort) (net.Conn, error) {
	queue := &waiter.Queue{}
	switch network {
	case "tcp":
		c, ok, err := e.local.dial(ctx, from, to, e.inward.timeout)
		if err != nil {
			return nil, fmt.Errorf("egress: dial %s: %w", to, err)
		}
		if ok {
			return c, nil
		}
		ep, err := e.inward.dialTCP(ctx, queue, from, to)
		if err != nil {
			return nil, err
		}
		return newStreamConn(e.loop, ep, queue, nil), nil
	case "udp":
		c, err := e.loop.udp.Dial(from, to)
		if err != nil {
			return nil, err
		}
		return c, nil
	}
	return nil, net.UnknownNetworkError(network)
}

// shortage counts a socket that the host could not open, for example for lack of
// descriptors, and logs a warning now and then.
func (e *Egress) shortage(to netip.AddrPort, err error) {
	e.counters.failed.Add(1)
	e.warning.Do(func() {
		e.log.Warn("cannot open a socket for a task's connection to the outside", "to", to, "error", err)
	})
}

// refuse counts a connection to an address that sandboxes must not reach, and logs the reason
// now and then.
func (e *Egress) refuse(to netip.AddrPort) {
	e.counters.refused.Add(1)
	e.logRefusal(to)
}

func (e *Egress) logRefusal(to netip.AddrPort) {
	e.refusal.Do(func() {
		reason := "tasks cannot reach loopback, multicast or reserved addresses, or networks that they have not joined"
		switch {
		case e.isMachine(to.Addr()):
			reason = "\"ovnd up --host-loopback\" opens the machine's 127.0.0.1 to tasks"
		case ip6.MayBeMetadata(to.Addr()):
			reason = "tasks cannot reach link-local addresses, because cloud metadata servers use them: give your server an address that is not link-local"
		}
		e.log.Warn("refused a connection of a task to the outside", "to", to, "reason", reason)
	})
}

// Permits returns the address to dial from the host for the address that a sandbox
// uses, and false if sandboxes must not reach it. Forbidden are loopback, link-local,
// multicast and reserved addresses, those of other sandboxes, and those that the
// configuration refuses, also in their mapped and NAT64 forms. protocol is an IP protocol number.
func (e *Egress) Permits(protocol uint8, to netip.AddrPort) (netip.AddrPort, bool) {
	a := to.Addr().Unmap()
	if protocol == encap.ProtocolUDP && e.takesVXLAN(netip.AddrPortFrom(a, to.Port())) {
		return to, false
	}
	isMachine := e.isMachine(a)
	if isMachine && !e.cfg.HostLoopback && e.cfg.Machine != nil {
		machine := e.cfg.Machine(protocol, to.Port())
		return netip.AddrPortFrom(machine, to.Port()), machine.IsValid()
	}
	if isMachine {
		loopback := netip.AddrFrom4([4]byte{127, 0, 0, 1})
		if a.Is6() {
			loopback = netip.IPv6Loopback()
		}
		return netip.AddrPortFrom(loopback, to.Port()), e.cfg.HostLoopback
	}
	ok := e.isOutside(a)
	if ok && a.Is6() {
		ok = e.isOutside(ip6.Embedded(a))
	}
	return netip.AddrPortFrom(a, to.Port()), ok
}

func (e *Egress) takesVXLAN(to netip.AddrPort) bool {
	if e.cfg.IsVTEP != nil && e.cfg.IsVTEP(to) {
		return true
	}
	return to.Port() == e.cfg.VXLANPort
}

// sourceFor returns the source address of the host's socket to a target. nil leaves the choice to the system.
func (e *Egress) sourceFor(target netip.AddrPort) *clientaddr.Source {
	if e.isRouter && !e.cfg.HostLoopback && target.Addr().IsLoopback() {
		return clientaddr.Gateway
	}
	return e.source
}

// isOutside reports whether a is an ordinary unicast address that belongs to no sandbox and is not refused.
func (e *Egress) isOutside(a netip.Addr) bool {
	const class, reserved = 0, 240 // 0/8 is this network, 240/4 for future use
	if a.Is4() {
		if a.As4()[0] == class || a.As4()[0] >= reserved {
			return false
		}
	}
	return a.IsValid() && a.Zone() == "" && !a.IsUnspecified() && !a.IsLoopback() && !a.IsMulticast() && !ip6.MayBeMetadata(a) &&
		!e.inSubnet(a) && !e.cfg.Refuse(ip6.BridgeAddr(a))
}
