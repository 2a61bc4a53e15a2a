package wire

import (
	"bytes"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

func TestBarrierWaits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, _ := newPath(new(Link), count(0, 64), 7, true)
		b := &p.barrier
		takes := func(what string, counter uint64, want time.Duration) {
			began := time.Now()
			if b.wait(counter); time.Since(began) != want {
				t.Errorf("%s: waited %v, want %v", what, time.Since(began), want)
			}
		}
		time.AfterFunc(10*time.Millisecond, func() { b.probeArrived(4) })
		time.AfterFunc(20*time.Millisecond, func() { b.probeArrived(5) })
		takes("an earlier probe comes first", 5, 20*time.Millisecond)
		b.probeArrived(3)
		takes("the probe has come", 5, 0)
		takes("the probe is lost", 6, barrierTimeout)
		takes("the next one is lost too", 7, 0)
		b.probeArrived(8)
		time.AfterFunc(10*time.Millisecond, func() { b.probeArrived(12) })
		takes("UDP passes again", 9, 10*time.Millisecond)
	})
}

// TestFlushOrdersDatagrams: a message after Flush is read after the datagrams, even if the socket's
// goroutine is slow.
func TestFlushOrdersDatagrams(t *testing.T) {
	guest, manager := newPair(t, nil)
	manager.cfg.Deliver = func(frame []byte, packets int) {
		time.Sleep(5 * time.Millisecond)
		manager.deliver(frame, packets)
	}
	manager.useUDP(t, listenUDP(t), true)
	guest.useUDP(t, dialUDP(t, manager.udp), true)
	eventually.Within(patience).True(t, "UDP passes", guest.UDP)
	want := count(0, 100)
	guest.Send([][]byte{tcpFrame(want, 1360)})
	guest.Flush(time.Second)
	guest.Write(&Message{Goodbye: &Goodbye{}})
	began := time.Now()
	if m, err := manager.Read(); err != nil || m.Goodbye == nil {
		t.Fatalf("message %+v, error %v", m, err)
	}
	manager.mu.Lock()
	defer manager.mu.Unlock()
	if !bytes.Equal(manager.payload, want) && time.Since(began) < barrierTimeout {
		t.Errorf("%d of %d bytes came before the goodbye", len(manager.payload), len(want))
	}
}
