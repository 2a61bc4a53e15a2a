package dataplane_test

import (
	"crypto/rand"
	"encoding/binary"
	"fmt"
	"io"
	"net"
	"net/netip"
	"runtime"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/crypto/blake2s"
	"golang.org/x/crypto/chacha20poly1305"
	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/crypto"
	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// A forger sends forged handshake initiations to a port.
type forger struct {
	from      *net.UDPConn
	forged    [][]byte // created in advance, to save CPU time during the measurement
	perSecond int
}

// newForger returns a forger on one node's host that sends to another node. With
// known it knows the receiver's public key, as members do, so that its messages
// have a valid mac1.
func newForger(w *sealedWorld, at, to *sealedNode, known bool) *forger {
	w.t.Helper()
	static := to.identity.Statement().Static
	key := blake2s.Sum256(append([]byte("mac1----"), static[:]...))
	mac1, err := chacha20poly1305.New(key[:])
	if err != nil {
		w.t.Fatal(err)
	}
	f := &forger{from: speaker(w.t, at.host, at.addr), forged: make([][]byte, 8192), perSecond: 20000}
	for i := range f.forged {
		b := make([]byte, crypto.HandshakeLen)
		_, _ = rand.Read(b) // never fails (crypto/rand)
		b[0] = byte(crypto.Initiation)
		binary.BigEndian.PutUint64(b[4:], epoch[0].Tag)
		if known {
			clear(b[len(b)-16:])
			mac1.Seal(b[:len(b)-32], b[12:24], nil, b[:len(b)-32])
		}
		f.forged[i] = b
	}
	return f
}

// send sends messages until stop is called. stop returns their number and the
// CPU time used for them, including the kernel's path to the receiver's
// queue.
func (f *forger) send(to netip.AddrPort) (stop func() (sent int, used time.Duration)) {
	var tried, sent int
	var used time.Duration
	done, ended := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(ended)
		runtime.LockOSThread()
		defer runtime.UnlockOSThread()
		before, began := processor(unix.CLOCK_THREAD_CPUTIME_ID), time.Now()
		for {
			select {
			case <-done:
				used = processor(unix.CLOCK_THREAD_CPUTIME_ID) - before
				return
			default:
			}
			for due := int(time.Since(began).Seconds() * float64(f.perSecond)); tried < due; tried++ {
				if _, err := f.from.WriteToUDPAddrPort(f.forged[tried%len(f.forged)], to); err == nil {
					sent++
				}
			}
			_ = unix.Nanosleep(&unix.Timespec{Nsec: int64(time.Millisecond)}, nil)
		}
	}()
	return func() (int, time.Duration) {
		close(done)
		<-ended
		return sent, used
	}
}

// CPU returns the value of a CPU time clock.
func processor(clock int32) time.Duration {
	var ts unix.Timespec
	_ = unix.ClockGettime(clock, &ts) // the clock exists
	return time.Duration(ts.Nano())
}

// connect opens a connection between two hosts that is closed when the test ends.
func connect(t *testing.T, from, to *lab.Host, addr string) (near, far net.Conn) {
	t.Helper()
	var ln net.Listener
	if err := to.Do(func() (err error) { ln, err = net.Listen("tcp", addr); return err }); err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	if err := from.Do(func() (err error) { near, err = net.DialTimeout("tcp", addr, testTimeout); return err }); err != nil {
		t.Fatal(err)
	}
	far, err := ln.Accept()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _, _ = near.Close(), far.Close() })
	return near, far
}

// pour sends through one connection as fast as possible until the test ends. It
// returns a counter of the bytes that arrive.
func pour(t *testing.T, from, to *lab.Host, addr string) *atomic.Int64 {
	t.Helper()
	conn, far := connect(t, from, to, addr)
	arrived := new(atomic.Int64)
	go func() {
		b := make([]byte, 256<<10)
		for {
			n, err := far.Read(b)
			arrived.Add(int64(n))
			if err != nil {
				return
			}
		}
	}()
	go func() { _, _ = io.Copy(conn, zeros{}) }()
	return arrived
}

type zeros struct{}

func (zeros) Read(b []byte) (int, error) { return len(b), nil }

// A floodRate is the rate of established traffic and its CPU time per byte,
// without the forger's.
type floodRate struct{ rate, cost float64 }

// measure measures the traffic for the length of the window, while f sends, if it
// is not nil.
func measure(arrived *atomic.Int64, window time.Duration, f *forger, to netip.AddrPort) (r floodRate, sent int) {
	stop := func() (int, time.Duration) { return 0, 0 }
	if f != nil {
		stop = f.send(to)
	}
	before, began, used := arrived.Load(), time.Now(), processor(unix.CLOCK_PROCESS_CPUTIME_ID)
	time.Sleep(window)
	bytes := float64(arrived.Load() - before)
	r.rate = bytes / time.Since(began).Seconds()
	sent, forger := stop()
	r.cost = (processor(unix.CLOCK_PROCESS_CPUTIME_ID) - used - forger).Seconds() / bytes
	return r, sent
}

// While non-members or members send 20,000 forged initiations per second,
// established traffic continues, memory does not grow, and most messages are
// refused cheaply. In `make soak` the test also checks the traffic's rate. It
// compares it with the rate while the forger sends to a socket that nobody reads,
// because the forger takes CPU time in both cases.
func TestFlood(t *testing.T) {
	soak := tier.Soaking()
	window, rounds := 200*time.Millisecond, 1
	if soak {
		window, rounds = 2*time.Second, 7
	}
	for _, known := range []bool{false, true} {
		t.Run(fmt.Sprintf("public key known=%t", known), func(t *testing.T) {
			w := sealed(t, 3, false)
			a, b := w.task(w.nodes[0], "10.0.0.1"), w.task(w.nodes[1], "10.0.0.2")
			w.session(w.nodes[0], w.nodes[1])
			attacker := newForger(w, w.nodes[2], w.nodes[1], known)
			deaf := speaker(w.t, w.nodes[1].host, w.nodes[1].addr).LocalAddr().(*net.UDPAddr).AddrPort()
			arrived := pour(t, a, b, "10.0.0.2:8080")
			measure(arrived, window, nil, deaf) // slow start
			var before, after runtime.MemStats
			runtime.GC()
			runtime.ReadMemStats(&before)
			began := time.Now()
			var plain, fair, cost []float64
			for range rounds {
				calm, _ := measure(arrived, window, nil, deaf)
				beside, _ := measure(arrived, window, attacker, deaf)
				flooded, sent := measure(arrived, window, attacker, w.nodes[1].sw.UnderlayAddr())
				if least := int(15000 * window.Seconds()); soak && sent < least {
					t.Errorf("only %d forged messages were sent in %v, want %d: the test proves nothing", sent, window, least)
				}
				plain, fair = append(plain, flooded.rate/calm.rate), append(fair, flooded.rate/beside.rate)
				cost = append(cost, flooded.cost/calm.cost)
			}
			w.holdsOff(w.nodes[1], attacker, arrived, began)
			runtime.GC()
			runtime.ReadMemStats(&after)
			r := median(fair)
			t.Logf("at %.2f of the rate without, %.2f of that beside the forger; a byte costs %.2f times as much; heap %d → %d KiB",
				median(plain), r, median(cost), before.HeapAlloc>>10, after.HeapAlloc>>10)
			t.Logf("each: %.2f, %.2f, %.2f", plain, fair, cost)
			if soak && r < 0.8 {
				t.Errorf("established traffic reached %.2f of its rate, want 0.8", r)
			}
			if after.HeapAlloc > before.HeapAlloc+8<<20 {
				t.Errorf("heap grew from %d to %d KiB", before.HeapAlloc>>10, after.HeapAlloc>>10)
			}
		})
	}
}

// holdsOff sends forged messages to a node until established traffic has arrived
// and many messages were refused. A node without load handles 128 initiations per
// second and a burst of the same size (docs/contributing/protocol.md section 1.5), so its engine
// must not have received more since began. Unlike rates, this can be checked on a
// busy machine.
func (w *sealedWorld) holdsOff(n *sealedNode, f *forger, arrived *atomic.Int64, began time.Time) {
	w.t.Helper()
	var refused, costly, most uint64
	stop, before := f.send(n.sw.UnderlayAddr()), arrived.Load()
	defer stop()
	w.until("traffic goes on, and many forged messages are refused", func() bool {
		most, refused = 128+128*uint64(time.Since(began).Seconds()+1), 0
		by := n.engine.Stats().Refused
		for _, count := range by {
			refused += count
		}
		costly = by[crypto.RefusedHandshake] + by[crypto.RefusedQueue]
		return refused > 4*most && arrived.Load() > before
	})
	w.t.Logf("of %d forged messages %d came to the engine", refused, costly)
	if costly > most {
		w.t.Errorf("engine received %d messages while %d were refused, want %d at most", costly, refused, most)
	}
}

func median(values []float64) float64 {
	sorted := slices.Sorted(slices.Values(values))
	return sorted[len(sorted)/2]
}
