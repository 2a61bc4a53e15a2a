package userstack

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"sync"
	"syscall"

	"gvisor.dev/gvisor/pkg/tcpip/transport/udp"
	"gvisor.dev/gvisor/pkg/waiter"

	"github.com/ovnd/ovnd/internal/netutil"
	"github.com/ovnd/ovnd/netstack/udpflow"
)

const maxDatagram = 64 << 10

var buffers = sync.Pool{New: func() any { return new([maxDatagram]byte) }}

// maxFlows limits forwarded UDP flows. Each has two buffers. A new flow evicts an idle one.
const maxFlows = 512

type flowKey struct {
	client netip.AddrPort
	port   uint16
}

// A flow relays the datagrams between one port of a client and a forwarded port.
type flow struct {
	udpflow.Activity
	client *UDPConn
	cancel context.CancelFunc
}

// Close implements [udpflow.Flow].
func (w *flow) Close() {
	w.cancel()
	w.client.abort()
}

// handleUDP opens a flow for its first datagram. Later ones arrive at the flow's socket.
func (f *forwarder) handleUDP(r *udp.ForwarderRequest) (handled bool) {
	key := flowKey{remoteOf(r.ID()), r.ID().LocalPort}
	ctx, cancel := context.WithCancel(f.stack.ctx)
	w, isNew, err := f.flows.GetOrOpen(key, func() (*flow, error) {
		client, err := f.acceptUDP(r)
		return &flow{client: client, cancel: cancel}, err
	})
	if !isNew {
		cancel()
		if errors.Is(err, udpflow.ErrFull) {
			f.overLimit.Add(1)
		} else {
			f.failed.Add(1)
		}
		return true
	}
	if !f.expiring.Swap(true) {
		f.stack.start(func() { f.flows.ExpireUntil(f.stack.ctx.Done()) })
	}
	f.stack.start(func() {
		f.serveUDP(ctx, key.port, w)
		f.flows.Remove(key, w)
		w.Close()
	})
	return true
}

func (f *forwarder) acceptUDP(r *udp.ForwarderRequest) (*UDPConn, error) {
	queue := &waiter.Queue{}
	ep, terr := r.CreateEndpoint(queue)
	if terr != nil {
		return nil, syscallError("accept", terr)
	}
	k, err := f.stack.adopt("udp", ep, queue)
	if err != nil {
		return nil, err
	}
	k.setAddrs(remoteOf(r.ID()))
	return &UDPConn{k}, nil
}

// serveUDP returns when the flow or its target is closed.
func (f *forwarder) serveUDP(ctx context.Context, port uint16, w *flow) {
	target, err := f.dialPort(ctx, "udp", port)
	if err != nil {
		return
	}
	done := make(chan struct{})
	go func() {
		defer close(done)
		f.copyDatagrams(w.client, target, w.Received)
		w.Close()
	}()
	f.copyDatagrams(target, w.client, w.Sent)
	_ = target.Close()
	<-done
}

// copyDatagrams copies until src fails. It calls seen for each datagram.
func (f *forwarder) copyDatagrams(dst, src net.Conn, seen func()) {
	buf := buffers.Get().(*[maxDatagram]byte)
	defer buffers.Put(buf)
	for {
		n, err := src.Read(buf[:])
		if errors.Is(err, syscall.ECONNREFUSED) {
			continue // ICMP for an earlier datagram; the port may open later
		}
		if err != nil {
			return
		}
		seen()
		if netutil.WriteDatagram(dst, buf[:n]) != nil {
			f.failed.Add(1)
		}
	}
}
