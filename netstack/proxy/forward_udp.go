package proxy

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ovnd/ovnd/dataplane/drops"
	"github.com/ovnd/ovnd/internal/udp/datagram"
	"github.com/ovnd/ovnd/internal/udp/udpflow"
)

const (
	// userCheckInterval is how long a flow relies on the last lookup of its client's user. Another user
	// may get the port after the client has closed its socket.
	userCheckInterval = 250 * time.Millisecond
	// reportInterval is the least time between two reports of dropped datagrams for one reason.
	reportInterval = 5 * time.Second
)

// dropUser explains [drops.ProxyForeignSender] to the user.
const dropUser = "the sender's socket does not belong to a process of this user, or was closed before ovnd could check its owner"

// A forwardFlow is the flow of one client port.
type forwardFlow struct {
	udpflow.RelayFlow
	checked atomic.Int64 // when the client's user was last looked up, in Unix nanoseconds
}

// A udpForward is one call of [Forward.ServeUDP].
type udpForward struct {
	*Forward
	socket *net.UDPConn
	relay  *datagram.Socket                             // of socket
	flows  *udpflow.Relay[netip.AddrPort, *forwardFlow] // by client

	mu       sync.Mutex
	dropped  map[string]uint64    // by reason
	reported map[string]time.Time // by reason
}

// ServeUDP forwards the datagrams that arrive at socket, and their answers, until ctx ends. It calls
// Dial for each port of a client. Then it closes socket, and returns nil when its goroutines have ended.
// Refused learns of dropped datagrams, at most once in five seconds for each reason.
func (f *Forward) ServeUDP(ctx context.Context, socket *net.UDPConn) error {
	f.init()
	u := &udpForward{Forward: f, socket: socket, relay: datagram.Adopt(socket), dropped: make(map[string]uint64), reported: make(map[string]time.Time)}
	u.flows = udpflow.NewRelay[netip.AddrPort, *forwardFlow](ctx, udpflow.Config[netip.AddrPort]{}, f.Drops)
	defer u.logDrops()
	defer u.flows.Close()
	unwatch := f.Drops.WatchSocket(drops.SocketOverflow, socket)
	closeSocket := func() {
		unwatch()
		_ = socket.Close() // nothing is buffered
	}
	defer closeSocket()
	defer context.AfterFunc(ctx, closeSocket)()
	if err := u.relay.Serve(u.forward); ctx.Err() == nil {
		return err
	}
	return nil
}

func (u *udpForward) forward(out *datagram.Batch, from datagram.Route, r datagram.Run) {
	now := time.Now().UnixNano()
	f, known := u.flows.Get(from.Peer)
	check := !known || time.Duration(now-f.checked.Load()).Abs() > userCheckInterval
	if check && !u.admits(from.Peer) {
		u.drop(drops.ProxyForeignSender, r.Count(), errors.New(dropUser))
		return
	}
	f, err := u.flows.Flow(from.Peer, func() (*forwardFlow, error) { return u.newFlow(from), nil })
	if err != nil {
		u.lost(r, err)
		return
	}
	if check {
		f.checked.Store(now)
	}
	f.Receive(out, r)
}

func (u *udpForward) admits(from netip.AddrPort) bool {
	if u.Anybody {
		return true
	}
	return from.Addr().Unmap().IsLoopback() && isOwnSocket(u.socket.LocalAddr(), net.UDPAddrFromAddrPort(from))
}

// newFlow returns the flow of one client port.
func (u *udpForward) newFlow(client datagram.Route) *forwardFlow {
	u.conns.active.Add(1)
	return &forwardFlow{
		Dial:   func(ctx context.Context) (udpflow.Conn, error) { return u.Dial(ctx) },
		Lost:   u.lost,
		Client: u.relay.To(client), AnswerLost: func(r datagram.Run, _ error) { u.Drops.Add(drops.ProxyAnswer, r.Count()) },
		Ended: func() { u.conns.active.Add(-1) },
	}
}

func (u *udpForward) lost(r datagram.Run, err error) { u.drop(dropReason(r, err), r.Count(), err) }

// drop counts dropped datagrams, and now and then tells the user their cause.
func (u *udpForward) drop(why drops.Reason, datagrams int, cause error) {
	u.Drops.Add(why, datagrams)
	reason := why.String()
	u.mu.Lock()
	u.dropped[reason] += uint64(datagrams)
	total := u.dropped[reason]
	due := time.Since(u.reported[reason]) >= reportInterval
	if due {
		u.reported[reason] = time.Now()
	}
	u.mu.Unlock()
	if !due {
		return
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
