package userstack

import (
	"io"
	"net"
	"net/netip"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/ovnd/ovnd/internal/proc/budget"
)

// Connections whose reader stops share the budget, and a further one is served.
func TestStalledConnectionsShareTheBudget(t *testing.T) {
	const conns, available = 200, 128 << 20
	budget.SetAvailable(available)
	defer budget.SetAvailable(0)
	var writers sync.WaitGroup
	defer writers.Wait()
	c := newCable()
	defer c.close()
	ln, err := c.b.Listen(80)
	if err != nil {
		t.Fatal(err)
	}
	var written atomic.Int64
	data := make([]byte, 64<<10)
	download := func(size int64) {
		client, err := c.a.DialContext(t.Context(), "tcp", netip.AddrPortFrom(c.b.Addr(), 80))
		var server net.Conn
		if err == nil {
			server, err = ln.Accept()
		}
		if err != nil {
			t.Fatal(err)
		}
		writers.Go(func() {
			for _, err := server.Write(data); err == nil; _, err = server.Write(data) {
				written.Add(1)
			}
		})
		client.SetDeadline(time.Now().Add(testTimeout))
		if _, err := io.CopyN(io.Discard, client, size); err != nil {
			t.Fatal(err)
		}
	}
	before, limit := liveHeap(), int64(available/4)
	for range conns {
		began := time.Now()
		download(100 << 10)
		// On a slow machine a round trip can reach that of a long line, and those have more credit.
		if time.Since(began) >= 5*time.Millisecond {
			limit = available/4 + available/8 + available/32
		}
	}
	for last := int64(-1); last != written.Load(); time.Sleep(100 * time.Millisecond) {
		last = written.Load()
	}
	if used := liveHeap() - before; used > limit {
		t.Errorf("%d stalled connections hold %d MiB", conns, used>>20)
	}
	download(16 << 20)
}

func liveHeap() int64 {
	runtime.GC()
	runtime.GC() // empties the pools
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return int64(m.HeapAlloc)
}
