package proxy

import (
	"bytes"
	"context"
	"net"
	"sync"
	"sync/atomic"
	"syscall"

	"github.com/ovnd/ovnd/internal/netutil/neterr"
	"github.com/ovnd/ovnd/netstack/udpflow"
)

const (
	maxDatagram = 65535 // bytes
	// flowQueue is the number of datagrams that wait for their destination, also while it is dialed.
	flowQueue = 64
)

// A flow carries the datagrams between one port of a client and one destination.
type flow struct {
	udpflow.Activity
	out     chan []byte
	ctx     context.Context // of the flow; end cancels it
	end     context.CancelFunc
	checked atomic.Int64 // when a forward last looked up the client's user, in Unix nanoseconds
}

// Close implements [udpflow.Flow].
func (f *flow) Close() { f.end() }

// send queues a copy of a client's datagram. It reports false if the queue is full.
func (f *flow) send(payload []byte) bool {
	f.Sent()
	select {
	case f.out <- bytes.Clone(payload):
		return true
	default:
		return false
	}
}

// relay forwards the queued datagrams to far until the flow ends, and closes far. It calls answer with
// head followed by each datagram from far.
func (f *flow) relay(far net.Conn, head []byte, answer func([]byte)) {
	var answers sync.WaitGroup
	answers.Go(func() { f.answers(far, head, answer) })
	defer answers.Wait()
	defer func() { _ = far.Close() }()
	for {
		select {
		case <-f.ctx.Done():
			return
		case b := <-f.out:
			// An error may be about an earlier datagram.
			_, _ = far.Write(b)
		}
	}
}

func (f *flow) answers(far net.Conn, head []byte, answer func([]byte)) {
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
		answer(buf[:len(head)+n])
	}
}

// flows is a table of flows, each with a goroutine in work.
type flows[K comparable] struct {
	*udpflow.Table[K, *flow]
	work sync.WaitGroup
}

func newFlows[K comparable](cfg udpflow.Config[K]) *flows[K] {
	return &flows[K]{Table: udpflow.NewTable[K, *flow](cfg)}
}

// get returns the flow of key. If there is none it opens one, which lasts until run returns.
func (t *flows[K]) get(ctx context.Context, key K, run func(*flow)) (*flow, error) {
	f, isNew, err := t.GetOrOpen(key, func() (*flow, error) {
		f := &flow{out: make(chan []byte, flowQueue)}
		f.ctx, f.end = context.WithCancel(ctx)
		return f, nil
	})
	if isNew {
		t.work.Go(func() {
			defer t.Remove(key, f)
			defer f.end()
			run(f)
		})
	}
	return f, err
}
