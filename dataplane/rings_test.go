package dataplane

import (
	"encoding/binary"
	"net"
	"net/netip"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/dataplane/uring"
	"github.com/ovnd/ovnd/internal/lab"
)

// Forwarding works on three kinds of kernel: with io_uring for TUN devices, with
// io_uring but not for TUN devices (before Linux 6.4), and without io_uring.
func TestRings(t *testing.T) {
	defer func(before func() (*uring.Ring, error)) { newRing = before }(newRing)
	if r, err := uring.New(); err != nil {
		t.Skip(err)
	} else {
		r.Close()
	}
	for _, kernel := range []struct {
		name string
		ring func() (*uring.Ring, error)
		used bool
	}{
		{"this one", uring.New, lab.KernelSince(6, 4)},
		{"before 6.4", func() (*uring.Ring, error) {
			r, err := uring.New()
			if err == nil {
				r.Flags = 1 << 30 // an unknown flag, which every kernel refuses as old ones refuse RWF_NOWAIT for TUN devices
			}
			return r, err
		}, false},
		{"forbidden", func() (*uring.Ring, error) { return nil, unix.EPERM }, false},
	} {
		t.Run(kernel.name, func(t *testing.T) {
			newRing = kernel.ring
			_, before := uring.Usage()
			w := twoNodes(t, 1500, false)
			w.network("net", 4097, 1450, "10.10.0.0/16")
			a := w.nodes[0].sandbox("sa", "net", "10.10.0.3/16")
			b := w.nodes[0].sandbox("sb", "net", "10.10.0.4/16")
			c := w.nodes[1].sandbox("sc", "net", "10.10.0.5/16")
			stop := keepPinging(a, c) // so that the queue is also read ahead
			defer stop()
			for _, to := range []*sandbox{b, c} {
				transfer(t, a, to, 20<<20)
				inOrder(t, a, to)
			}
			stop()
			w.checkLedgers()
			if _, now := uring.Usage(); now-before > 10<<20 != kernel.used {
				t.Errorf("%d bytes were transferred by io_uring, want more than 10 MiB: %t", now-before, kernel.used)
			}
		})
	}
}

// keepPinging pings until stop is called.
func keepPinging(from, to *sandbox) (stop func()) {
	stopped, done := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(done)
		for {
			select {
			case <-stopped:
				return
			case <-time.After(time.Millisecond):
				_ = from.tryPing(to.addr, lab.Ping{}, time.Second)
			}
		}
	}()
	return sync.OnceFunc(func() {
		close(stopped)
		<-done
	})
}

// inOrder sends numbered datagrams in bursts. All must arrive, in order.
func inOrder(t *testing.T, from, to *sandbox) {
	t.Helper()
	const bursts, size = 50, 100
	var in net.PacketConn
	var out net.Conn
	if err := to.host.Do(func() (err error) {
		in, err = net.ListenPacket("udp", netip.AddrPortFrom(to.addr, 0).String())
		return err
	}); err != nil {
		t.Fatal(err)
	}
	defer in.Close()
	if err := from.host.Do(func() (err error) {
		out, err = net.Dial("udp", in.LocalAddr().String())
		return err
	}); err != nil {
		t.Fatal(err)
	}
	defer out.Close()
	_ = in.SetDeadline(time.Now().Add(time.Minute))
	b := make([]byte, 100)
	for next := uint32(0); next < bursts*size; {
		for i := range uint32(size) {
			binary.BigEndian.PutUint32(b, next+i)
			if _, err := out.Write(b); err != nil {
				t.Fatal(err)
			}
		}
		for range size {
			if _, _, err := in.ReadFrom(b); err != nil {
				t.Fatalf("datagram %d: %v", next, err)
			}
			if got := binary.BigEndian.Uint32(b); got != next {
				t.Fatalf("received datagram %d, want %d", got, next)
			}
			next++
		}
	}
}
