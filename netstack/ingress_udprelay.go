package netstack

import (
	"context"
	"errors"
	"net/netip"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/ovnd/ovnd/dataplane/drops"
	"github.com/ovnd/ovnd/internal/flow/flowlog"
	"github.com/ovnd/ovnd/internal/proc/budget"
	"github.com/ovnd/ovnd/internal/udp/datagram"
	"github.com/ovnd/ovnd/internal/udp/udpflow"
)

const relayDialTimeout = time.Second

// A udpRelay forwards the datagrams that arrive at one UDP socket of the host. It has
// one flow per client port.
type udpRelay struct {
	port    *hostPort
	socket  *datagram.Socket
	at      []netip.Addr // where it listens: two addresses for both families
	flows   *udpflow.Relay[datagram.Route, *relayFlow]
	unwatch func() // ends the counting of the socket's drops

	mu    sync.RWMutex
	calls map[netip.AddrPort]*call // by peer
}

// A relayFlow is one flow, with its counter in the flow log.
type relayFlow struct {
	udpflow.RelayFlow
	relay   *udpRelay
	route   datagram.Route
	counter atomic.Pointer[flowlog.Conn] // may be nil
}

func newUDPRelay(h *hostPort, socket *datagram.Socket, at ...netip.Addr) *udpRelay {
	limits := udpflow.Config[datagram.Route]{ClientOf: func(r datagram.Route) netip.Addr { return r.Peer.Addr() }}
	return &udpRelay{
		port: h, socket: socket, at: at, flows: udpflow.NewRelay[datagram.Route, *relayFlow](context.Background(), limits, h.drops),
		unwatch: h.drops.WatchSocket(drops.SocketOverflow, socket),
	}
}

// start forwards datagrams until close.
func (r *udpRelay) start() {
	if err := r.socket.Poll(r.forward); err != nil {
		r.port.logger().Error("cannot receive datagrams on a published port", "error", err)
	}
}

// close closes the socket, and ends its flows. It does not wait for their dials.
func (r *udpRelay) close() {
	r.unwatch()
	_ = r.socket.Close()
	r.flows.Stop()
	r.endCalls(func(netip.AddrPort) bool { return true })
}

// forward passes on a client's datagrams.
func (r *udpRelay) forward(out *datagram.Batch, from datagram.Route, run datagram.Run) {
	if run.Size > datagram.MaxSize4 {
		r.port.drops.Add(drops.Oversize, run.Count())
		return
	}
	if f, ok := r.flows.Get(from); ok {
		f.Receive(out, run)
	} else if c := r.callTo(from.Peer); c != nil {
		c.receive(out, from, run)
	} else if f, err := r.open(from); err == nil {
		f.Receive(out, run)
	} else {
		r.lost(from, run, err)
	}
}

// open returns the flow of a client. It starts a missing one.
func (r *udpRelay) open(client datagram.Route) (*relayFlow, error) {
	return r.flows.Flow(client, func() (*relayFlow, error) {
		f := &relayFlow{relay: r, route: client}
		f.Dial, f.Client, f.Fragile = f.dial, r.socket.To(client), true
		f.Lost = func(run datagram.Run, err error) { r.lost(client, run, err) }
		f.AnswerLost = func(run datagram.Run, _ error) { r.port.drops.Add(drops.PublishedAnswer, run.Count()) }
		if r.port.flows != nil {
			f.Count = func(bytes int) { f.counter.Load().Count(bytes) }
			f.Ended = func() { f.counter.Load().Close() }
		}
		return f, budget.Published.AdmitMemory()
	})
}

// dial connects the client to a backend. That waits only just after an upgrade, when no client has one.
func (f *relayFlow) dial(ctx context.Context) (udpflow.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, relayDialTimeout)
	defer cancel()
	far, counter, err := f.relay.port.connect(ctx, outsider{addr: f.route.Peer, to: f.route.Local.Addr})
	f.counter.Swap(counter).Close()
	return far, err
}

// lost counts a client's datagrams that have reached no backend.
func (r *udpRelay) lost(client datagram.Route, run datagram.Run, err error) {
	why := drops.PublishedUnserved
	switch {
	case errors.Is(err, errDenied):
		why = drops.PublishedDenied
	case errors.Is(err, udpflow.ErrFull):
		why = drops.PublishedFlowsFull
	case budget.IsShortage(err), errors.Is(err, udpflow.ErrQueueFull), errors.Is(err, syscall.EAGAIN):
		why = drops.PublishedShortage
	default:
		r.port.log.Debug("datagram to a published port dropped", "port", r.port.port.Published, "client", client.Peer, "error", err)
	}
	r.port.drops.Add(why, run.Count())
}
