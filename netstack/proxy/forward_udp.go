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

	"github.com/ovnd/ovnd/internal/netutil/drops"
	"github.com/ovnd/ovnd/internal/netutil/udpflow"
	"github.com/ovnd/ovnd/internal/netutil/udprelay"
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

// dropUser explains [drops.ProxyForeignSender] to the user.
const dropUser = "its socket does not belong to a process of this user, or was closed before that was known"

// A forwardFlow is the flow of one client port.
type forwardFlow struct {
	udprelay.Flow
	checked atomic.Int64 // when the client's user was last looked up, in Unix nanoseconds
}

// A udpForward is one call of [Forward.ServeUDP].
type udpForward struct {
	*Forward
	socket *net.UDPConn
	flows  *udprelay.Relay[netip.AddrPort, *forwardFlow] // by client

	mu       sync.Mutex
	dropped  map[string]uint64    // by reason
	reported map[string]time.Time // by reason
}

// ServeUDP forwards the datagrams that arrive at socket, and their answers, until ctx ends. It calls
// Dial for each port of a client. Then it closes socket, and returns nil when its goroutines have ended.
// Refused learns of dropped datagrams, at most once in five seconds for each reason.
func (f *Forward) ServeUDP(ctx context.Context, socket *net.UDPConn) error {
	f.init()
	u := &udpForward{Forward: f, socket: socket, dropped: make(map[string]uint64), reported: make(map[string]time.Time)}
	u.flows = udprelay.New[netip.AddrPort, *forwardFlow](ctx, udpflow.Config[netip.AddrPort]{Limit: maxForwardFlows}, f.Drops)
	defer u.logDrops()
	defer u.flows.Close()
	unwatch := f.Drops.WatchSocket(drops.SocketOverflow, socket)
	closeSocket := func() {
		unwatch()
		_ = socket.Close() // nothing is buffered
	}
	defer closeSocket()
	defer context.AfterFunc(ctx, closeSocket)()
	buf := make([]byte, maxDatagram)
	for {
		n, from, err := socket.ReadFromUDPAddrPort(buf)
		switch {
		case ctx.Err() != nil:
			return nil
		case errors.Is(err, net.ErrClosed):
			return err
		case err == nil:
			u.forward(from, buf[:n])
		}
	}
}

func (u *udpForward) forward(from netip.AddrPort, payload []byte) {
	now := time.Now().UnixNano()
	f, known := u.flows.Get(from)
	check := !known || time.Duration(now-f.checked.Load()).Abs() > userCheckInterval
	if check && !u.admits(from) {
		u.drop(drops.ProxyForeignSender, errors.New(dropUser))
		return
	}
	f, err := u.flows.Flow(from, func() (*forwardFlow, error) { return u.newFlow(from), nil })
	if err == nil {
		if check {
			f.checked.Store(now)
		}
		err = f.Send(payload)
	}
	if err != nil {
		u.lost(payload, err)
	}
}

func (u *udpForward) admits(from netip.AddrPort) bool {
	if u.Anybody {
		return true
	}
	return from.Addr().Unmap().IsLoopback() && isOwnSocket(u.socket.LocalAddr(), net.UDPAddrFromAddrPort(from))
}

// newFlow returns the flow of one client port.
func (u *udpForward) newFlow(client netip.AddrPort) *forwardFlow {
	u.conns.active.Add(1)
	return &forwardFlow{Flow: udprelay.Flow{
		Dial: func(ctx context.Context) (udprelay.Conn, error) { return u.Dial(ctx) },
		Lost: u.lost,
		Answer: func(datagram []byte) {
			if _, err := u.socket.WriteToUDPAddrPort(datagram, client); err != nil {
				u.Drops.Add(drops.ProxyAnswer, 1)
			}
		},
		Ended: func() { u.conns.active.Add(-1) },
	}}
}

func (u *udpForward) lost(datagram []byte, err error) { u.drop(dropReason(datagram, err), err) }

// drop counts a dropped datagram, and now and then tells the user its cause.
func (u *udpForward) drop(why drops.Reason, cause error) {
	u.Drops.Add(why, 1)
	reason := why.String()
	u.mu.Lock()
	u.dropped[reason]++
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
