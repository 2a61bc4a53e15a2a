package proxy

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"sync"
	"time"

	"github.com/ovnd/ovnd/internal/netutil/drops"
	"github.com/ovnd/ovnd/netstack/udpflow"
)

const (
	// maxForwardFlows is the number of client ports that one forwarded UDP port serves at a time.
	maxForwardFlows = 1024
	// userCheckInterval is how long a flow relies on the last lookup of its client's user. Another user
	// may get the port after the client has closed its socket.
	userCheckInterval = 250 * time.Millisecond
	// reportInterval is the least time between two reports of dropped datagrams for one reason.
	reportInterval = 5 * time.Second
)

// Reasons for which a forward drops a datagram.
const (
	dropUser      = "its socket does not belong to a process of this user, or was closed before that was known"
	dropTableFull = "too many UDP flows"
	dropQueueFull = "the flow's queue is full"
	dropNoDial    = "the destination cannot be reached"
)

// A udpForward is one call of [Forward.ServeUDP].
type udpForward struct {
	*Forward
	socket *net.UDPConn
	flows  *flows[netip.AddrPort] // by client

	mu       sync.Mutex
	dropped  map[string]uint64    // by reason
	reported map[string]time.Time // by reason
}

// ServeUDP forwards the datagrams that arrive at socket, and their answers, until ctx ends. It calls
// Dial for each port of a client. Then it closes socket, and returns nil when its goroutines have ended.
// Refused learns of dropped datagrams, at most once in five seconds for each reason.
func (f *Forward) ServeUDP(ctx context.Context, socket *net.UDPConn) error {
	f.init()
	ctx, cancel := context.WithCancel(ctx)
	u := &udpForward{
		Forward: f, socket: socket, flows: newFlows(udpflow.Config[netip.AddrPort]{Limit: maxForwardFlows}, f.Drops),
		dropped: make(map[string]uint64), reported: make(map[string]time.Time),
	}
	unwatch := f.Drops.WatchSocket(drops.SocketOverflow, socket)
	u.flows.work.Go(func() {
		u.flows.ExpireUntil(ctx.Done())
		unwatch()
		_ = socket.Close() // nothing is buffered
	})
	defer u.logDrops()
	defer u.flows.work.Wait()
	defer u.flows.Close()
	defer cancel()
	buf := make([]byte, maxDatagram)
	for {
		n, from, err := socket.ReadFromUDPAddrPort(buf)
		switch {
		case ctx.Err() != nil:
			return nil
		case errors.Is(err, net.ErrClosed):
			return err
		case err == nil:
			u.forward(ctx, from, buf[:n])
		}
	}
}

func (u *udpForward) forward(ctx context.Context, from netip.AddrPort, payload []byte) {
	now := time.Now().UnixNano()
	f, known := u.flows.Get(from)
	check := !known || time.Duration(now-f.checked.Load()).Abs() > userCheckInterval
	if check && !u.admits(from) {
		u.Drops.Add(drops.ProxyForeignSender, 1)
		u.drop(dropUser, 1, nil)
		return
	}
	f, err := u.flows.get(ctx, from, func(f *flow) { u.run(f, from) })
	if err != nil {
		u.drop(dropTableFull, 1, nil)
		return
	}
	if check {
		f.checked.Store(now)
	}
	if !f.send(payload) {
		u.drop(dropQueueFull, 1, nil)
	}
}

func (u *udpForward) admits(from netip.AddrPort) bool {
	if u.Anybody {
		return true
	}
	return from.Addr().Unmap().IsLoopback() && isOwnSocket(u.socket.LocalAddr(), net.UDPAddrFromAddrPort(from))
}

// run forwards the datagrams of one client port until the flow is closed.
func (u *udpForward) run(f *flow, client netip.AddrPort) {
	u.conns.active.Add(1)
	defer u.conns.active.Add(-1)
	far, err := u.Dial(f.ctx)
	if err != nil {
		u.drop(dropNoDial, max(len(f.out), 1), err)
		return
	}
	f.relay(far, nil, func(datagram []byte) error {
		_, err := u.socket.WriteToUDPAddrPort(datagram, client)
		return err
	})
}

// drop tells the user about dropped datagrams. cause, if not nil, says more than reason.
func (u *udpForward) drop(reason string, n int, cause error) {
	u.mu.Lock()
	u.dropped[reason] += uint64(n)
	total := u.dropped[reason]
	due := time.Since(u.reported[reason]) >= reportInterval
	if due {
		u.reported[reason] = time.Now()
	}
	u.mu.Unlock()
	if !due {
		return
	}
	if cause == nil {
		cause = errors.New(reason)
	}
	u.Log.Warn("datagram dropped", "listen", u.socket.LocalAddr(), "total", total, "error", cause)
	u.Refused(fmt.Errorf("%w (%d so far)", cause, total))
}

func (u *udpForward) logDrops() {
	u.mu.Lock()
	defer u.mu.Unlock()
	if len(u.dropped) > 0 {
		u.Log.Info("forward ended", "listen", u.socket.LocalAddr(), "dropped", maps.Clone(u.dropped))
	}
}
