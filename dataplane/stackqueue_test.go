package dataplane

import (
	"bytes"
	"net/netip"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/ovnd/ovnd/dataplane/pkt"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

// echoRequest returns a ping with its metadata.
func echoRequest(src, dst netip.Addr) []byte {
	b := make([]byte, pkt.MetaLen+28)
	p := encap.PutIPv4(b[pkt.MetaLen:], src, dst, encap.ProtocolICMP, 8)
	p[20] = 8
	return b
}

// Two stacks of one node send to each other from many goroutines. Each holds a lock
// that its deliveries need. There is no deadlock, and all answers arrive.
func TestStackToStack(t *testing.T) {
	w := twoNodes(t, 1500, false)
	w.network("net", 4097, 1450, "10.10.0.0/16")
	addrs := []netip.Addr{netip.MustParseAddr("10.10.0.5"), netip.MustParseAddr("10.10.0.6")}
	var stacks []*echoStack
	for _, a := range addrs {
		stacks = append(stacks, w.nodes[0].stack(StackPortConfig{NetworkID: "net", Addrs: []netip.Addr{a}}, false))
	}
	const senders, pings = 8, 100
	var all sync.WaitGroup
	for i := range senders {
		me, other := stacks[i%2], addrs[(i+1)%2]
		all.Go(func() {
			for range pings {
				me.mu.Lock() // like gVisor's lock, which deliver takes
				me.port.Inject([][]byte{echoRequest(addrs[i%2], other)})
				me.mu.Unlock()
			}
		})
	}
	all.Wait()
	const each = senders / 2 * pings * 2 // requests of the other stack, and answers
	for i, s := range stacks {
		if !eventually.Within(testTimeout).Holds(func() bool { return s.count(addrs[i].String()) >= each }) {
			t.Fatalf("stack %d received %d packets, want %d; drops %v", i, s.count(addrs[i].String()), each, w.nodes[0].sw.Stats().Total.Drops)
		}
	}
	w.checkLedgers()
}

// Packets that a stack does not accept in time are dropped and counted.
func TestStackQueueFull(t *testing.T) {
	w := twoNodes(t, 1500, false)
	w.network("net", 4097, 1450, "10.10.0.0/16")
	own, other := netip.MustParseAddr("10.10.0.5"), netip.MustParseAddr("10.10.0.6")
	sender := w.nodes[0].stack(StackPortConfig{NetworkID: "net", Addrs: []netip.Addr{own}}, false)
	slow := w.nodes[0].stack(StackPortConfig{NetworkID: "net", Addrs: []netip.Addr{other}}, false)
	slow.mu.Lock() // blocks its deliveries
	const more = 10
	for range maxStackFrames + 1 + more { // one may be in delivery
		sender.port.Inject([][]byte{echoRequest(own, other)})
	}
	w.nodes[0].waitDrops(DropStackFull, more)
	slow.mu.Unlock()
	w.checkLedgers()
}

func TestStackQueueLimitsBytes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const fitting = 128
		frame, intact := bytes.Repeat([]byte{7}, maxStackBytes/fitting), make(chan bool)
		q := newStackQueue(func(got []byte, _ int) { intact <- bytes.Equal(got, frame) })
		defer q.close()
		for range 2 {
			for i := range fitting + 1 {
				equal(t, "there is room", q.put(frame, 1), i < fitting)
			}
			for range fitting {
				equal(t, "the frame is intact", <-intact, true)
			}
			synctest.Wait()
		}
	})
}
