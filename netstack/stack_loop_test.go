package netstack

import (
	"bytes"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/netip"
	"runtime"
	"slices"
	"sync"
	"testing"
	"time"

	"gvisor.dev/gvisor/pkg/tcpip/transport/tcp"

	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

// count returns the number of the loop's connections, and of the sockets in its poller.
func (l *eventLoop) count() (conns, sockets int) {
	l.mu.Lock()
	conns = len(l.conns)
	l.mu.Unlock()
	l.sockets.mu.Lock()
	defer l.sockets.mu.Unlock()
	return conns, len(l.sockets.conns)
}

func echoAndClose(c *net.TCPConn) {
	defer c.Close()
	_, _ = io.Copy(c, c)
}

// exchange sends data to an echo server, closes that direction, and compares the answer.
func (o *outlet) exchange(at netip.AddrPort, data []byte) {
	o.t.Helper()
	c, err := o.dial(at)
	if err != nil {
		o.t.Error(err)
		return
	}
	defer c.Close()
	go func() {
		_, _ = c.Write(data)
		_ = c.CloseWrite()
	}()
	if got, err := io.ReadAll(c); err != nil || !bytes.Equal(got, data) {
		o.t.Errorf("%d bytes came back as %d, wrong or incomplete: %v", len(data), len(got), err)
	}
}

func randomBytes(n int) []byte {
	b := make([]byte, n)
	_, _ = rand.NewChaCha8([32]byte{byte(n)}).Read(b)
	return b
}

// TestShortConnectionStaysOnLoop: gVisor's goroutines do nothing for a short connection.
func TestShortConnectionStaysOnLoop(t *testing.T) {
	o := newOutlet(t, EgressConfig{HostLoopback: true})
	protocol := o.stack.TransportProtocolInstance(tcp.ProtocolNumber)
	protocol.Pause()
	defer protocol.Resume()
	o.exchange(serve(t, echoAndClose), randomBytes(loopBytes/4))
	o.idle()
}

// TestIdleConnectionsHaveNoGoroutine: connections that wait on the loop cost no goroutine.
func TestIdleConnectionsHaveNoGoroutine(t *testing.T) {
	const conns = 100
	o := newOutlet(t, EgressConfig{HostLoopback: true})
	accepted := make(chan *net.TCPConn, conns)
	at := serve(t, func(c *net.TCPConn) { accepted <- c })
	before := runtime.NumGoroutine()
	for range conns {
		if _, err := o.dial(at); err != nil {
			t.Fatal(err)
		}
		defer (<-accepted).Close()
	}
	eventually.Within(testTimeout).True(t, "the poller has all sockets", func() bool { _, sockets := o.loop.count(); return sockets == conns })
	if more := runtime.NumGoroutine() - before; more >= conns/2 {
		t.Errorf("%d idle connections have %d goroutines", conns, more)
	}
}

// TestLeaveLoop: data arrives whole wherever a connection leaves the loop, also if the other
// direction has ended there.
func TestLeaveLoop(t *testing.T) {
	o := newOutlet(t, EgressConfig{HostLoopback: true})
	for _, size := range []int{0, 1, loopBytes/2 - 1, loopBytes / 2, loopBytes - 1, loopBytes, loopBytes + 1, 3 * loopBytes, 2 << 20} {
		data, received := randomBytes(size), make(chan []byte, 1)
		o.exchange(serve(t, echoAndClose), data)

		download, err := o.dial(serve(t, func(c *net.TCPConn) {
			defer c.Close()
			_, _ = io.Copy(io.Discard, c)
			_, _ = c.Write(data)
		}))
		if err != nil {
			t.Fatal(err)
		}
		_ = download.CloseWrite()
		if got, err := io.ReadAll(download); err != nil || !bytes.Equal(got, data) {
			t.Errorf("download of %d bytes: read %d, wrong or incomplete: %v", size, len(got), err)
		}

		upload, err := o.dial(serve(t, func(c *net.TCPConn) {
			defer c.Close()
			_ = c.CloseWrite()
			got, _ := io.ReadAll(c)
			received <- got
		}))
		if err != nil {
			t.Fatal(err)
		}
		_, _ = io.ReadAll(upload)
		_, _ = upload.Write(data)
		_ = upload.CloseWrite()
		if got := <-received; !bytes.Equal(got, data) {
			t.Errorf("upload of %d bytes: the server read %d, wrong or incomplete", size, len(got))
		}
		o.idle()
	}
}

// TestManyConnectionsAtOnce: goroutines that deliver at the same time share the loop.
func TestManyConnectionsAtOnce(t *testing.T) {
	o := newOutlet(t, EgressConfig{HostLoopback: true})
	at := serve(t, echoAndClose)
	var clients sync.WaitGroup
	for i := range 32 {
		clients.Go(func() {
			for j := range 10 {
				o.exchange(at, randomBytes(i*j*400))
			}
		})
	}
	clients.Wait()
	o.idle()
}

// TestEnqueue: frames wait for Flush, and the answers leave together. Beyond the limits
// no SYN is lost.
func TestEnqueue(t *testing.T) {
	for _, syns := range []int{3, callerFrames + 1, maxLoopFrames + 10} {
		t.Run(fmt.Sprint(syns), func(t *testing.T) {
			var mu sync.Mutex
			var batches []int
			e, err := NewEgress(EgressConfig{Gateway: gateway, MTU: 1500, HostLoopback: true, MaxDials: 2 * syns, Send: func(frames [][]byte) {
				mu.Lock()
				defer mu.Unlock()
				batches = append(batches, len(frames))
			}})
			if err != nil {
				t.Fatal(err)
			}
			defer run(t, e.Run)()
			to, flushes := closedPort(t), 0
			for i := range syns {
				if e.Enqueue(synFrom(netip.AddrPortFrom(gateway.Addr().Next(), uint16(1000+i)), to), 1) {
					flushes++
				}
			}
			if st := e.Stats(); flushes != 1 || st.Link.In != uint64(max(syns-maxLoopFrames, 0)) {
				t.Errorf("before Flush: %d calls ask for it, and the stack has %d packets", flushes, st.Link.In)
			}
			e.Flush()
			mu.Lock()
			if syns <= callerFrames && !slices.Equal(batches, []int{syns}) {
				t.Errorf("after Flush: batches of %v frames, want one of %d", batches, syns)
			}
			mu.Unlock()
			eventually.Within(testTimeout).True(t, "each SYN is refused", func() bool { return e.Stats().Link.Out >= uint64(syns) })
		})
	}
}

// TestTurnSendsTogether: the small segments of a turn leave in one batch, also those with data.
func TestTurnSendsTogether(t *testing.T) {
	batches := make(chan int, 2)
	l, err := startLoop(1500, func(frames [][]byte) { batches <- len(frames) }, nil, nil)
	if err != nil {
		t.Fatal(err)
	}
	defer l.stop()
	l.post(jobFunc(func() {
		for range 2 {
			l.out.send([][]byte{testSegment{payload: 10}.frame()})
		}
	}))
	if n := <-batches; n != 2 {
		t.Errorf("the first batch has %d segments, want 2", n)
	}
}

// TestCallerCopiesLittle: once a caller of flush has copied callerBytes, the loop's goroutine runs the other jobs, in order.
func TestCallerCopiesLittle(t *testing.T) {
	l := must(startLoop(1500, func([][]byte) {}, nil, nil))
	defer l.stop()
	returned, order := make(chan struct{}), make(chan int)
	prints(t, "the loop is idle", "true", l.claim())
	l.post(jobFunc(func() { l.allowance -= callerBytes }))
	for i := range 2 {
		l.post(jobFunc(func() { order <- i }))
	}
	go func() { l.flush(); close(returned) }()
	select {
	case <-returned:
	case <-time.After(testTimeout):
		t.Error("the caller runs further jobs")
	}
	prints(t, "order of the jobs", "0 1", <-order, <-order)
}

func TestLargeInputBufferStaysWhileUsed(t *testing.T) {
	in := loopInput{buf: make([]byte, maxLoopBytes/2, maxLoopBytes)}
	in.emptyBuffer()
	prints(t, "after a large turn", fmt.Sprint(0, maxLoopBytes), len(in.buf), cap(in.buf))
	in.emptyBuffer()
	prints(t, "after a small turn", "0", cap(in.buf))
}

// TestSegmentsStayInOrder: after a connection has left the loop, its segments go through the
// loop until none is waiting there.
func TestSegmentsStayInOrder(t *testing.T) {
	o := newOutlet(t, EgressConfig{})
	segment := testSegment{to: 2, port: 80, payload: 1}.frame()
	c := &loopConn{loop: o.loop, key: connection{netip.MustParseAddrPort("10.10.0.2:80"), netip.AddrPortFrom(vipA, 0)}}
	delivered := func(when string, want uint64) {
		t.Helper()
		if got := o.Stats().Link.In; got != want {
			t.Fatalf("%s: the stack has %d segments, want %d", when, got, want)
		}
	}
	o.loop.add(c)
	if !o.Enqueue(segment, 1) {
		t.Fatal("a segment of the loop's connection does not wait")
	}
	o.loop.remove(c)
	o.Enqueue(segment, 1)
	got := o.Stats().Link.In
	o.Flush()
	if got != 0 {
		t.Fatal("a segment overtook another")
	}
	delivered("after Flush", 2)
	if o.Enqueue(segment, 1) {
		o.Flush()
		t.Fatal("a later segment goes through the loop")
	}
	delivered("after a later one", 3)
}
