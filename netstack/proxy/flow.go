package proxy

import (
	"bytes"
	"context"
	"net"
	"sync"
	"sync/atomic"
	"syscall"

	"github.com/ovnd/ovnd/internal/netutil"
	"github.com/ovnd/ovnd/internal/netutil/drops"
	"github.com/ovnd/ovnd/internal/netutil/neterr"
	"github.com/ovnd/ovnd/netstack/udpflow"
)

const (
	maxDatagram  = 65535 // bytes
	maxDatagram4 = 65507 // bytes that IPv4 carries
	// flowQueue is the number of datagrams that wait for their destination, also while it is dialed.
	flowQueue = 64
)

// A flow carries the datagrams between one port of a client and one destination.
type flow struct {
	udpflow.Activity
	out     chan []byte
	drops   *drops.Counters // may be nil
	ctx     context.Context // of the flow; end cancels it
	end     context.CancelFunc
	checked atomic.Int64 // when a forward last looked up the client's user, in Unix nanoseconds
}

// Close implements [udpflow.Flow].
func (f *flow) Close() { f.end() }

// send queues a copy of a client's datagram. If the queue is full, it counts it and reports false.
func (f *flow) send(payload []byte) bool {
	f.Sent()
	select {
	case f.out <- bytes.Clone(payload):
	default:
		f.drops.Add(drops.ProxyQueueFull, 1)
		return false
	}
	if f.ctx.Err() != nil {
		f.discard()
	}
	return true
}

// discard counts and removes the datagrams that wait in a flow that has ended.
func (f *flow) discard() {
	for {
		select {
		case <-f.out:
			f.drops.Add(drops.ProxyUnreachable, 1)
		default:
			return
		}
	}
}

// relay forwards the queued datagrams to far until the flow ends, and closes far. It calls answer with
// head followed by each datagram from far.
func (f *flow) relay(far net.Conn, head []byte, answer func([]byte) error) {
	var answers sync.WaitGroup
	answers.Go(func() { f.answers(far, head, answer) })
	defer answers.Wait()
	defer func() { _ = far.Close() }()
	if socket, ok := far.(*net.UDPConn); ok { // to the outside
		defer f.drops.WatchSocket(drops.SocketOverflow, socket)()
	}
	for {
		select {
		case <-f.ctx.Done():
			return
		case b := <-f.out:
			f.write(far, b)
		}
	}
}

func (f *flow) write(far net.Conn, datagram []byte) {
	switch err := netutil.WriteDatagram(far, datagram); {
	case err == nil:
	case len(datagram) > maxDatagram4:
		f.drops.Add(drops.Oversize, 1)
	default:
		f.drops.Add(drops.ProxyUnreachable, 1)
	}
}

func (f *flow) answers(far net.Conn, head []byte, answer func([]byte) error) {
	defer f.end()
	buf := make([]byte, maxDatagram)
	copy(buf, head)
	for {
		n, err := far.Read(buf[len(head):])
		if neterr.Is(err, syscall.ECONNREFUSED) {
			continue
		}
		if err != nil {
			return
		}
		f.Received()
		if answer(buf[:len(head)+n]) != nil {
			f.drops.Add(drops.ProxyAnswer, 1)
		}
	}
}

// flows is a table of flows, each with a goroutine in work.
type flows[K comparable] struct {
	*udpflow.Table[K, *flow]
	work  sync.WaitGroup
	drops *drops.Counters // may be nil
}

func newFlows[K comparable](cfg udpflow.Config[K], dropped *drops.Counters) *flows[K] {
	return &flows[K]{Table: udpflow.NewTable[K, *flow](cfg), drops: dropped}
}

// get returns the flow of key. If there is none it opens one, which lasts until run returns.
// If that fails, it counts a datagram.
func (t *flows[K]) get(ctx context.Context, key K, run func(*flow)) (*flow, error) {
	f, isNew, err := t.GetOrOpen(key, func() (*flow, error) {
		f := &flow{out: make(chan []byte, flowQueue), drops: t.drops}
		f.ctx, f.end = context.WithCancel(ctx)
		return f, nil
	})
	if err != nil {
		t.drops.Add(drops.ProxyFlowsFull, 1)
	}
	if isNew {
		t.work.Go(func() {
			defer t.Remove(key, f)
			defer f.discard()
			defer f.end()
			run(f)
		})
	}
	return f, err
}
