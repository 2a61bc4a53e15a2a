package wire

import (
	"encoding/binary"
	"io"
	"sync/atomic"
	"time"

	"github.com/ovnd/ovnd/internal/wakeup"
)

const (
	barrierLen = 8
	// barrierTimeout is how long a manager waits for a barrier's probe, which may be lost.
	barrierTimeout = 500 * time.Millisecond
)

// Flush makes the manager handle the packets sent so far before any later message. Otherwise a detach
// or a goodbye could overtake an endpoint's last packets. Flush waits at most timeout for the queues,
// and then blocks like Write. Only a guest may call it.
func (l *Link) Flush(timeout time.Duration) {
	l.Release()
	for end := time.Now().Add(timeout); l.hasQueued() && time.Now().Before(end); {
		time.Sleep(time.Millisecond)
	}
	p, now := l.path.Load(), l.now()
	if p == nil || !p.proved(now-pathLifetime) { // no datagram is still under way
		return
	}
	frame := binary.BigEndian.AppendUint64(appendHeader(nil, frameBarrier, barrierLen), p.counter.Load())
	p.probe(now)
	_ = l.write(frame) // the reader gets the error
}

// hasQueued reports whether packets wait for the TLS connection or for the UDP socket.
func (l *Link) hasQueued() bool {
	p := l.path.Load()
	return l.queue.busy() || p != nil && p.socket.udp.busy()
}

// readBarrier reads a barrier's payload, and waits for its probe.
func (l *Link) readBarrier(r io.Reader) error {
	var counter [barrierLen]byte
	if _, err := io.ReadFull(r, counter[:]); err != nil {
		return err
	}
	if p := l.path.Load(); p != nil {
		p.barrier.wait(binary.BigEndian.Uint64(counter[:]))
	}
	return nil
}

// A barrier lets the reader of the TLS connection wait for the reader of the UDP socket.
type barrier struct {
	passed   atomic.Uint64 // one more than the highest counter of a probe
	timedOut atomic.Bool   // and no probe has come since
	progress chan struct{} // has an element if passed has grown
}

// probeArrived records a probe. The datagrams that arrived before it must have been delivered.
func (b *barrier) probeArrived(counter uint64) {
	b.passed.Store(max(b.passed.Load(), counter+1))
	b.timedOut.Store(false)
	wakeup.Signal(b.progress)
}

// wait returns when a probe with at least this counter has arrived. If UDP has stopped passing, only
// the first call waits for the timeout.
func (b *barrier) wait(counter uint64) {
	timeout := time.After(barrierTimeout)
	for b.passed.Load() <= counter && !b.timedOut.Load() {
		select {
		case <-b.progress:
		case <-timeout:
			b.timedOut.Store(true)
			return
		}
	}
}
