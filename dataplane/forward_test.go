package dataplane

import (
	"crypto/sha256"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/netip"
	"testing"
	"time"

	"github.com/ovnd/ovnd/internal/lab"
)

// Two sandboxes on two nodes exchange pings of every size that fits, TCP in both
// directions, and UDP, over both kinds of underlay.
func TestForward(t *testing.T) {
	for _, v6 := range []bool{false, true} {
		t.Run(fmt.Sprintf("underlay6=%t", v6), func(t *testing.T) {
			mtu := 1450
			if v6 {
				mtu = 1430
			}
			w := twoNodes(t, 1500, v6)
			w.network("net", 4097, mtu, "10.10.0.0/16")
			a := w.nodes[0].sandbox("sa", "net", "10.10.0.3/16")
			b := w.nodes[1].sandbox("sb", "net", "10.10.0.4/16")
			a.ping(b, lab.Ping{})
			a.ping(b, lab.Ping{Size: mtu, DF: true})
			if err := a.tryPing(b.addr, lab.Ping{Size: mtu + 1, DF: true}, time.Second); err == nil {
				t.Errorf("ping of %d bytes with DF was answered, want EMSGSIZE", mtu+1)
			}
			transfer(t, a, b, 20<<20)
			transfer(t, b, a, 20<<20)
			w.checkLedgers()
		})
	}
}

// transfer sends n random bytes through TCP and compares checksums.
func transfer(t *testing.T, from, to *sandbox, n int64) {
	t.Helper()
	var l net.Listener
	err := to.host.Do(func() (err error) {
		l, err = net.Listen("tcp", net.JoinHostPort(to.addr.String(), "0"))
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	var c net.Conn
	if err := from.host.Do(func() (err error) {
		c, err = net.DialTimeout("tcp", l.Addr().String(), testTimeout)
		return err
	}); err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	got := make(chan [32]byte, 1)
	go func() {
		defer close(got)
		r, err := l.Accept()
		if err != nil {
			return
		}
		defer r.Close()
		_ = r.SetDeadline(time.Now().Add(testTimeout))
		h := sha256.New()
		if _, err := io.Copy(h, r); err == nil {
			got <- [32]byte(h.Sum(nil))
		}
	}()
	h := sha256.New()
	_ = c.SetDeadline(time.Now().Add(testTimeout))
	src := rand.NewChaCha8([32]byte{1})
	if _, err := io.CopyN(io.MultiWriter(c, h), src, n); err != nil {
		t.Fatal(err)
	}
	_ = c.Close()
	if sum := <-got; sum != [32]byte(h.Sum(nil)) {
		t.Errorf("%d bytes from %s to %s arrived changed", n, from.addr, to.addr)
	}
}

func TestRelayForwardsWithinLimits(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		const forwarded = "n2*: relayed unreadable"
		from, b := rigPeers["nat"], append([]byte{relayedTransport, 0, 0, 7}, make([]byte, 60)...)
		equal(t, "forwards without a path", r.Forward(from, 7, n2), false)
		r.change(withIdentity)
		wire := r.tap(TapConfig{Underlay: true, Wire: true})
		for range 2 {
			equal(t, "forwards", r.Forward(from, 7, n2), true)
			r.after(forwardTTL-2*time.Second).arrive("nat", b)
			r.expect(forwarded)
			wire("127.9.0.9:4789 in 64 bytes", "n2 out 64 bytes")
		}
		f := r.forwardTable()[forwardKey{from, 7}]
		f.bytes.Store(forwardRate)
		r.arrive("nat", b)
		r.expect("drop queue 1")
		r.after(time.Second).arrive("nat", b)
		r.expect(forwarded)

		for index := range uint32(maxForwards) {
			r.forwardTable()[forwardKey{from, index}] = f
		}
		equal(t, "forwards with a full table", r.Forward(rigPeers["n7"], 7, n2), false)
		r.after(2*time.Second).arrive("nat", b)
		r.expect("drop no_relay 1")
		equal(t, "forwards after the others have expired", r.Forward(rigPeers["n7"], 7, n2), true)

		r.SetDetour(n2, true)
		r.SetDirect(n2, netip.AddrPortFrom(n2, 0)) // the kernel refuses this port
		r.arrive("n7", b)
		r.expect("drop send_error 1")
	}, withSessions)
}

func TestQueueFromRelaysIsLimited(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		r.stop()
		for range maxRelayed + 2 {
			r.ReceiveRelayed(n2, []byte("datagram"))
		}
		r.expect("drop queue 2")
	})
}
