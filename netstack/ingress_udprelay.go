package netstack

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"os"
	"sync"
	"time"

	"github.com/ovnd/ovnd/internal/budget"
	"github.com/ovnd/ovnd/internal/flowlog"
	"github.com/ovnd/ovnd/internal/netutil/drops"
	"github.com/ovnd/ovnd/netstack/udpflow"
)

const (
	maxRelayFlows    = 4096 // per published port and address
	relayDialTimeout = time.Second
	// handoverPause is the time between reads while a deadline has stopped them for an upgrade.
	handoverPause = 10 * time.Millisecond
	// relayBuffer is the receive buffer of a published port in bytes, if net.core.rmem_max allows it.
	// Linux's default holds three of the largest datagrams.
	relayBuffer = 1 << 20
)

// A udpRelay forwards the datagrams that arrive at one UDP socket of the host. It has
// one flow per client port.
type udpRelay struct {
	port  *hostPort
	conn  *net.UDPConn
	work  sync.WaitGroup
	flows *udpflow.Table[relayKey, *relayFlow]
}

// A relayKey identifies a flow by the client's address and the address of the machine
// that it sends to.
type relayKey struct {
	client netip.AddrPort
	local  localAddr
}

// A relayFlow is one flow. A goroutine forwards its answers.
type relayFlow struct {
	udpflow.Activity
	key  relayKey
	far  net.Conn
	flow *flowlog.Conn // may be nil
	from []byte        // control message that makes answers leave from key.local
}

// Close implements [udpflow.Flow]. It ends the flow's goroutine.
func (f *relayFlow) Close() {
	_ = f.far.Close()
	f.flow.Close()
}

func newUDPRelay(h *hostPort, c *net.UDPConn) *udpRelay {
	_ = c.SetReadBuffer(relayBuffer) // it fails if the port is closed already
	if raw, err := c.SyscallConn(); err == nil {
		setDF(raw, false)
	}
	return &udpRelay{port: h, conn: c, flows: udpflow.NewTable[relayKey, *relayFlow](udpflow.Config[relayKey]{
		Limit: maxRelayFlows, ClientOf: func(k relayKey) netip.Addr { return k.client.Addr() },
	})}
}

// run forwards datagrams until the socket is closed.
func (r *udpRelay) run() {
	done := make(chan struct{})
	r.work.Go(func() { r.flows.ExpireUntil(done) })
	buf, oob := new([maxDatagram]byte), new([maxPacketInfo]byte)
	for {
		n, info, _, client, err := r.conn.ReadMsgUDPAddrPort(buf[:], oob[:])
		if errors.Is(err, net.ErrClosed) {
			break
		}
		if errors.Is(err, os.ErrDeadlineExceeded) {
			time.Sleep(handoverPause)
			continue
		}
		if err != nil {
			continue // an ICMP error for an earlier answer
		}
		r.forward(relayKey{client, parsePacketInfo(oob[:info])}, buf[:n])
	}
	close(done)
	r.flows.Close()
	r.work.Wait()
}

// forward sends a client's datagram. If its flow has just ended, or its backend has refused an earlier
// datagram, a new flow takes it.
func (r *udpRelay) forward(key relayKey, datagram []byte) {
	if len(datagram) > maxDatagram4 {
		r.port.drops.Add(drops.Oversize, 1)
		return
	}
	for range 2 {
		f := r.flow(key)
		if f == nil {
			return
		}
		f.Sent()
		f.flow.Count(len(datagram))
		if _, err := f.far.Write(datagram); err == nil {
			return
		}
		r.flows.Remove(key, f)
		_ = f.far.Close() // the flow's goroutine does the rest
	}
	r.port.drops.Add(drops.PublishedUnserved, 1)
}

// flow returns the flow for key, and opens one if there is none. If that fails, it counts
// a datagram and returns nil.
func (r *udpRelay) flow(key relayKey) *relayFlow {
	f, isNew, err := r.flows.GetOrOpen(key, func() (*relayFlow, error) {
		if err := budget.Published.AdmitMemory(); err != nil {
			return nil, err
		}
		ctx, cancel := context.WithTimeout(r.port.ctx, relayDialTimeout)
		defer cancel()
		far, flow, err := r.port.connect(ctx, key.client)
		if err != nil {
			return nil, err
		}
		return &relayFlow{key: key, far: far, flow: flow, from: key.local.packetInfo()}, nil
	})
	switch {
	case errors.Is(err, udpflow.ErrFull):
		r.port.drops.Add(drops.PublishedFlowsFull, 1)
		return nil
	case budget.IsShortage(err):
		r.port.drops.Add(drops.PublishedShortage, 1)
		return nil
	case err != nil:
		r.port.drops.Add(drops.PublishedUnserved, 1)
		r.port.log.Debug("datagram to a published port dropped", "client", key.client, "error", err)
		return nil
	case isNew:
		r.work.Go(func() { r.answers(f) })
	}
	return f
}

// answers forwards the datagrams from the destination of f, until f is closed or
// refused.
func (r *udpRelay) answers(f *relayFlow) {
	defer f.Close()
	defer r.flows.Remove(f.key, f)
	if socket, ok := f.far.(*net.UDPConn); ok { // to a task without TUN
		defer r.port.drops.WatchSocket(drops.SocketOverflow, socket)()
	}
	for {
		if c, ok := f.far.(*stackConn); ok {
			c.WaitRead() // without a buffer
		}
		if !r.answer(f) {
			return
		}
	}
}

func (r *udpRelay) answer(f *relayFlow) bool {
	buf := datagrams.Get().(*[maxDatagram]byte)
	defer datagrams.Put(buf)
	n, err := f.far.Read(buf[:])
	if err != nil {
		return false
	}
	f.Received()
	f.flow.Count(n)
	_, _, err = r.conn.WriteMsgUDPAddrPort(buf[:n], f.from, f.key.client)
	if err != nil {
		r.port.drops.Add(drops.PublishedAnswer, 1)
	}
	return !errors.Is(err, net.ErrClosed)
}
