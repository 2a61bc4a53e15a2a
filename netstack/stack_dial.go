package netstack

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"syscall"
	"time"

	"gvisor.dev/gvisor/pkg/tcpip"
	"gvisor.dev/gvisor/pkg/tcpip/stack"
	"gvisor.dev/gvisor/pkg/tcpip/transport/tcp"
	"gvisor.dev/gvisor/pkg/waiter"

	"github.com/ovnd/ovnd/netstack/stacklink"
)

// A stackDialer opens connections in a stack.
type stackDialer struct {
	stack     *stack.Stack
	link      *stacklink.Link
	timeout   time.Duration   // for a TCP handshake
	keepAlive time.Duration   // silence after which a peer is probed
	done      <-chan struct{} // closed when the stack ends
}

// connectEvents signal the end of a handshake.
const connectEvents = waiter.WritableEvents | waiter.EventErr | waiter.EventHUp

// dialTCP connects from one address to another. Port 0 in from means any port. The
// endpoint's events go to queue. dialTCP returns syscall.ETIMEDOUT if there is no
// answer in time.
func (d *stackDialer) dialTCP(ctx context.Context, queue *waiter.Queue, from, to netip.AddrPort) (tcpip.Endpoint, error) {
	entry, ready := waiter.NewChannelEntry(connectEvents)
	queue.EventRegister(&entry)
	defer queue.EventUnregister(&entry)
	ep, err := d.startTCP(queue, from, to, func(uint16) {})
	if err != nil {
		return nil, err
	}
	if err := d.wait(ctx, ep, ready); err != nil {
		ep.Abort()
		return nil, err
	}
	return ep, nil
}

// startTCP begins a handshake. queue gets one of connectEvents when it ends. bound gets the local port
// before the SYN is sent.
func (d *stackDialer) startTCP(queue *waiter.Queue, from, to netip.AddrPort, bound func(port uint16)) (tcpip.Endpoint, error) {
	ep, terr := d.stack.NewEndpoint(tcp.ProtocolNumber, stacklink.ProtocolOf(to.Addr()), queue)
	if terr != nil {
		return nil, stacklink.ToError(terr)
	}
	stacklink.SetKeepAlive(ep, d.keepAlive)
	if terr = bind(ep, from); terr == nil {
		local, _ := ep.GetLocalAddress() // it does not fail for TCP
		bound(local.Port)
		terr = ep.Connect(stacklink.ToFull(to))
	}
	if _, started := terr.(*tcpip.ErrConnectStarted); !started {
		ep.Abort()
		return nil, stacklink.ToError(terr)
	}
	return stacklink.Budgeted(d.link, ep, queue), nil
}

func (d *stackDialer) wait(ctx context.Context, ep tcpip.Endpoint, ready <-chan struct{}) error {
	timeout := time.NewTimer(d.timeout)
	defer timeout.Stop()
	select {
	case <-ready:
		return stacklink.ToError(ep.LastError())
	case <-timeout.C:
		return syscall.ETIMEDOUT
	case <-ctx.Done():
		if errors.Is(ctx.Err(), context.DeadlineExceeded) {
			return syscall.ETIMEDOUT
		}
		return ctx.Err()
	case <-d.done:
		return net.ErrClosed
	}
}

// bind gives ep a local address. If the port is taken it chooses another one.
func bind(ep tcpip.Endpoint, from netip.AddrPort) tcpip.Error {
	err := ep.Bind(stacklink.ToFull(from))
	if _, taken := err.(*tcpip.ErrPortInUse); taken && from.Port() != 0 {
		err = ep.Bind(stacklink.ToFull(netip.AddrPortFrom(from.Addr(), 0)))
	}
	return err
}
