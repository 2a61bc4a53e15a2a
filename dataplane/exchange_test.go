package dataplane

import (
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/dataplane/uring"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

func TestExchange(t *testing.T) {
	// Each letter is a turn of that queue; a capital one had two frames. A dot is other traffic.
	steady := strings.Repeat("ab", steadyFrames)
	for turns, want := range map[string]bool{
		steady:                               true,
		steady + "c" + steady:                true,
		"ababab":                             false,
		steady + "A":                         false,
		steady + "b":                         false,
		steady + "c":                         false,
		steady + ".ab":                       false,
		strings.Repeat("a", 2*steadyFrames):  false,
		strings.Repeat("abc", steadyFrames):  false,
		strings.Repeat("aB", 2*steadyFrames): false,
	} {
		var e exchange
		for _, c := range turns {
			switch {
			case c == '.':
				e.interrupt()
			case c < 'a':
				e.record(queueID{slot: int(c | 0x20)}, 2)
			default:
				e.record(queueID{slot: int(c)}, 1)
			}
		}
		if e.isSteady() != want || want && e.next.slot != 'a' {
			t.Errorf("turns %q: %+v, want steady %t", turns, e, want)
		}
	}
}

// A worker forwards the next frame of an exchange without an event, and tries in vain without harm.
func TestTryExchange(t *testing.T) {
	n, client, _ := haltedNode(t)
	server := n.sandbox("server", "net", "10.10.0.4/16")
	w := n.sw.workers[0]
	for _, sb := range []*sandbox{client, server} {
		sb.host.Sysctl("net.ipv6.conf.all.disable_ipv6", "1") // or the device sends packets of its own
		sb.host.Sysctl("net.ipv4.icmp_ratemask", "0")
		w.takeTurn([]unix.EpollEvent{{Fd: int32(sb.port.slot)}})
	}
	request := func() { fill(t, client.host, "10.10.0.4:9", 100, 1) } // the answer is "port unreachable"
	for range steadyFrames {
		request()
		for _, sb := range []*sandbox{client, server} {
			awaitReadable(t, sb.port.queues[0].FD())
			w.takeTurn([]unix.EpollEvent{{Fd: int32(sb.port.slot)}})
		}
	}
	if w.tryExchange() || !w.exchange.isSteady() {
		t.Fatalf("without a request: %+v, want no frame and a steady exchange", w.exchange)
	}
	before := n.sw.Stats().Total.PortOut.Packets
	request()
	for _, frame := range []string{"request", "answer"} {
		if !eventually.Within(testTimeout).Holds(w.tryExchange) {
			t.Fatalf("the %s was not found: %+v", frame, w.exchange)
		}
	}
	if got := n.sw.Stats().Total.PortOut.Packets - before; got != 2 {
		t.Errorf("%d packets were delivered, want 2", got)
	}
	if err := client.port.Close(); err != nil || w.tryExchange() {
		t.Errorf("a closed port has had a frame, or error %v", err)
	}
}

// The requests of several connections take one system call for their turn.
func TestFirstBatch(t *testing.T) {
	l := newBacklogLab(t)
	send := l.flow()
	var calls uint64
	for range 3 {
		send(100, 7)
		before, _ := uring.Usage()
		l.turn()
		after, _ := uring.Usage()
		calls = after - before
	}
	if l.worker.tunReader.ring == nil {
		t.Skip("no io_uring for TUN devices")
	}
	if calls != 1 || len(l.forwarded) != 21 {
		t.Errorf("%d of 21 packets were read, the last 7 with %d calls", len(l.forwarded), calls)
	}
}
