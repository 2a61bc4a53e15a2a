package netstack

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"sync/atomic"
	"time"

	"gvisor.dev/gvisor/pkg/waiter"

	"github.com/ovnd/ovnd/dataplane/drops"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/flow/firewall"
	"github.com/ovnd/ovnd/internal/flow/flowlog"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/tcp/clientaddr"
	"github.com/ovnd/ovnd/netstack/stacklink"
)

// HostConfig describes a [Host]. Addr, MTU and Send are required.
type HostConfig struct {
	Addr netip.Prefix // of the endpoint, with the subnet's length
	MTU  int          // of the network, in bytes
	Send func(frames [][]byte)
	// Poll is as in [EgressConfig].
	Poll func(fd int, read func() (bytes int, more bool)) (stop func(), err error)
	// Target returns the address on this machine that serves a port of the endpoint,
	// and false for a closed port. If nil, all ports are closed. It is called from the
	// switch's workers for each new connection and flow.
	Target func(p directory.Protocol, port uint16) (netip.AddrPort, bool)
	// Refused is called with the endpoint's port when the address of Target refuses a
	// connection. It must not block. It may be nil.
	Refused func(port uint16)
	// Clients binds the sockets that lead to Target. It may be nil.
	Clients *clientaddr.Source
	Log     *slog.Logger    // nil discards
	Drops   *drops.Counters // counts dropped packets; may be nil
	// Local connects to sandboxes of this node without packets. It may be nil.
	Local LocalSockets
	// DialedLocal is called with the result of each such connection, which no meter of the switch sees. It
	// returns the counter for its bytes, or nil. It may be nil.
	DialedLocal func(to netip.AddrPort, err error) *flowlog.Conn

	DialTimeout time.Duration // for DialContext, unless its context ends earlier; 0: 10 s
}

// A Host is an endpoint of a network without a TUN device. It forwards connections to its
// ports to sockets of this machine, and opens connections into the network for programs
// of this machine. All methods are safe for concurrent use.
type Host struct {
	e           *Egress // dials Target
	addr        netip.Addr
	dialer      stackDialer
	dialed      atomic.Int64 // open connections of DialContext
	dialedLocal func(to netip.AddrPort, err error) *flowlog.Conn
}

// NewHost returns a host that serves its ports immediately. Its goroutines end with
// Run.
func NewHost(cfg HostConfig) (*Host, error) {
	e, err := newEgress(EgressConfig{Gateway: cfg.Addr, MTU: cfg.MTU, Send: cfg.Send, Poll: cfg.Poll, Log: cfg.Log, Drops: cfg.Drops, Local: cfg.Local})
	if err != nil {
		return nil, fmt.Errorf("host %s: %w", cfg.Addr, err)
	}
	e.source = cfg.Clients
	e.target = func(protocol uint8, to netip.AddrPort) (netip.AddrPort, bool) {
		p, ok := directory.TCP, protocol == encap.ProtocolTCP
		if protocol == encap.ProtocolUDP {
			p, ok = directory.UDP, true
		}
		if !ok || cfg.Target == nil {
			return netip.AddrPort{}, false
		}
		return cfg.Target(p, to.Port())
	}
	if cfg.Refused != nil {
		e.refused = func(to netip.AddrPort) { cfg.Refused(to.Port()) }
	}
	e.handle()
	h := &Host{e: e, addr: cfg.Addr.Addr(), dialer: e.inward, dialedLocal: cfg.DialedLocal}
	h.dialer.timeout = cmp.Or(cfg.DialTimeout, inwardDialTimeout)
	return h, nil
}

// Deliver passes one super-packet, after its virtio metadata, to the host. It does not
// keep frame. packets is the number of wire packets that the super-packet stands for.
func (h *Host) Deliver(frame []byte, packets int) { h.e.Deliver(frame, packets) }

// Enqueue is like [Egress.Enqueue].
func (h *Host) Enqueue(frame []byte, packets int) (flush bool) { return h.e.Enqueue(frame, packets) }

// Flush is like [Egress.Flush].
func (h *Host) Flush() { h.e.Flush() }

// Run enforces timeouts until ctx ends. Then it resets all connections, including those
// of DialContext, and ends every goroutine of the host. Call it once.
func (h *Host) Run(ctx context.Context) error { return h.e.Run(ctx) }

// Stats counts connections and flows to the host.
func (h *Host) Stats() EgressStats { return h.e.Stats() }

// Connections returns the host's TCP connections that pass the switch.
func (h *Host) Connections() []firewall.Flow {
	return stacklink.Connections(h.dialer.stack, func(port uint16) bool {
		_, serves := h.e.target(encap.ProtocolTCP, netip.AddrPortFrom(h.addr, port))
		return serves
	})
}

// Addr returns the endpoint's address.
func (h *Host) Addr() netip.Addr { return h.addr }

// Dialed returns the number of open connections of DialContext.
func (h *Host) Dialed() int { return int(h.dialed.Load()) }

// closed counts the end of a connection of DialContext.
func (h *Host) closed() { h.dialed.Add(-1) }

// DialContext connects from the endpoint's address. network is "tcp" or "udp".
// If the far end cannot be reached, the error wraps the [syscall.Errno]: ECONNREFUSED,
// EHOSTUNREACH, ENETUNREACH, or ETIMEDOUT without an answer.
func (h *Host) DialContext(ctx context.Context, network string, to netip.AddrPort) (net.Conn, error) {
	var c net.Conn
	var err error
	switch network {
	case "tcp":
		c, err = h.dialTCP(ctx, to)
	case "udp":
		c, err = h.dialUDP(to)
	default:
		err = net.UnknownNetworkError(network)
	}
	if err != nil {
		return nil, &net.OpError{Op: "dial", Net: network, Addr: stacklink.NetAddr(network, to), Err: err}
	}
	return c, nil
}

func (h *Host) dialTCP(ctx context.Context, to netip.AddrPort) (net.Conn, error) {
	local, ok, err := h.e.local.dial(ctx, netip.AddrPortFrom(h.addr, 0), to, h.dialer.timeout)
	var flow *flowlog.Conn
	if count := h.dialedLocal; ok && count != nil {
		flow = count(to, err)
	}
	if err != nil {
		return nil, err
	}
	if ok {
		h.dialed.Add(1)
		local.whenClosed(h.closed)
		return Counted(local, flow), nil
	}
	queue := &waiter.Queue{}
	ep, err := h.dialer.dialTCP(ctx, queue, netip.AddrPortFrom(h.addr, 0), to)
	if err != nil {
		return nil, err
	}
	h.dialed.Add(1)
	return newStreamConn(h.e.loop, ep, queue, h.closed), nil
}

func (h *Host) dialUDP(to netip.AddrPort) (net.Conn, error) {
	c, err := h.e.loop.udp.Dial(netip.AddrPortFrom(h.addr, 0), to)
	if err != nil {
		return nil, err
	}
	h.dialed.Add(1)
	c.WhenClosed(h.closed)
	return c, nil
}
