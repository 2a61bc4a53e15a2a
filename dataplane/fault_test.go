package dataplane_test

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/dataplane"
	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/policy/fault"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

func (w *vipWorld) setFaults(requests ...types.FaultRequest) []*fault.Fault {
	w.t.Helper()
	return setFaults(w.t, w.nodes[:], requests...)
}

// setFaults replaces the faults of all nodes. It returns those of the first node.
func setFaults(tb testing.TB, nodes []*dataplane.Switch, requests ...types.FaultRequest) (faults []*fault.Fault) {
	tb.Helper()
	for _, sw := range slices.Backward(nodes) {
		faults = nil
		for _, req := range requests {
			f, err := fault.New(types.Fault{FaultRequest: req})
			if err != nil {
				tb.Fatal(err)
			}
			faults = append(faults, f)
		}
		sw.SetFaults(faults)
	}
	return faults
}

func (w *vipWorld) faultDrops() uint64 { return drops(w.nodes[0])[dataplane.DropFault.String()] }

// dialLater connects in the background.
func (g *guest) dialLater(to netip.AddrPort) (done <-chan net.Conn) {
	result := make(chan net.Conn, 1)
	go func() {
		c, err := g.dial("tcp", 0, to)
		if err != nil {
			g.w.t.Errorf("connection to %s: %v", to, err)
		}
		result <- c
	}()
	return result
}

// A cut to one backend is silence by both ways of a VIP. The connections whose turn falls on it wait, and so does an
// open one. The other backend and other clients notice nothing.
func TestCutBehindVIP(t *testing.T) {
	for _, way := range []directory.Way{directory.Direct, directory.Proxied} {
		t.Run(way.String(), func(t *testing.T) {
			t.Parallel()
			w := newVIPWorld(t, false)
			db1, db2, api, web := w.guest(1, 1), w.guest(0, 2), w.guest(0, 3), w.guest(0, 4)
			for _, db := range []*guest{db1, db2} {
				db.serves()
				db.change(func(ep *directory.Endpoint) { ep.Way = way })
				db.listen(80)
			}
			vip := at(webVIP, 80)
			w.until("the next turns are the first backend's", func() bool {
				who, _ := greeted(t, web.mustDial("tcp", 0, vip))
				return who == db2.Name()
			})
			w.until("also for UDP", func() bool {
				who, _ := asked(t, web.mustDial("udp", 0, vip), 1)
				return who == db2.Name()
			})
			open, spared := api.mustDial("tcp", 0, vip), api.mustDial("tcp", 0, vip)
			greeted(t, open)
			greeted(t, spared)

			w.setFaults(types.FaultRequest{From: nameAt(api.a), To: nameAt(db1.a), Cut: true})
			waiting := api.dialLater(vip)
			w.until("the SYN is repeated for the third time", func() bool { return w.faultDrops() >= 4 })
			fmt.Fprintln(open, "held")
			echoes(t, spared, "not cut")
			wantServers(t, api, vip, db2)
			wantServers(t, web, vip, db1, db2)
			wantSilence(t, api.mustDial("udp", 0, vip))
			wantSilence(t, open)
			asked(t, api.mustDial("udp", 0, vip), 5000)
			if len(waiting) > 0 {
				t.Fatal("the connection to the cut backend has not waited")
			}

			w.setFaults()
			if c := <-waiting; c != nil {
				if who, _ := greeted(t, c); who != db1.Name() {
					t.Errorf("the connection that has waited leads to %s", who)
				}
			}
			if got := line(t, open); got != "held" || db1.stats().Failures > 0 {
				t.Errorf("the open connection has %q; the backend: %+v", got, db1.stats())
			}
		})
	}
}

// A reset to one backend refuses the flows whose turn falls on it, by both ways of a VIP, and ends an open connection.
func TestResetBehindVIP(t *testing.T) {
	for _, way := range []directory.Way{directory.Direct, directory.Proxied} {
		t.Run(way.String(), func(t *testing.T) {
			t.Parallel()
			w := newVIPWorld(t, false)
			db1, db2, api := w.guest(1, 1), w.guest(0, 2), w.guest(0, 3)
			for _, db := range []*guest{db1, db2} {
				db.serves()
				db.change(func(ep *directory.Endpoint) { ep.Way = way })
				db.listen(80)
			}
			vip := at(webVIP, 80)
			w.until("the next turn is the first backend's", func() bool {
				who, _ := greeted(t, api.mustDial("tcp", 0, vip))
				return who == db2.Name()
			})
			open := api.mustDial("tcp", 0, vip)
			greeted(t, open)
			wantServers(t, api, vip, db2)

			w.setFaults(types.FaultRequest{From: api.end(), To: db1.end(), Reset: true})
			for _, to := range []netip.AddrPort{vip, at(db1.a, 80), at(db1.b, 80)} {
				if _, err := api.dial("tcp", 0, to); !errors.Is(err, unix.ECONNREFUSED) {
					t.Errorf("connection to %s: %v, want a refusal", to, err)
				}
			}
			wantServers(t, api, vip, db2)
			for c, want := range map[net.Conn]error{open: unix.ECONNRESET, api.mustDial("udp", 0, at(db1.b, 80)): unix.ECONNREFUSED} {
				fmt.Fprintln(c, "refused")
				if _, err := c.Read(make([]byte, 100)); !errors.Is(err, want) {
					t.Errorf("%s to %s: %v, want %v", c.LocalAddr().Network(), c.RemoteAddr(), err, want)
				}
			}
			w.closes()
		})
	}
}

// end returns the name by which a fault means the guest's endpoints.
func (g *guest) end() string { return nameAt(g.a) + "," + nameAt(g.b) }

// nameAt returns the name of the endpoint at an address.
func nameAt(addr netip.Addr) string { return "at-" + strings.ReplaceAll(addr.String(), ":", "-") }

func wantServers(t *testing.T, client *guest, to netip.AddrPort, servers ...*guest) {
	t.Helper()
	for _, server := range servers {
		if who, _ := greeted(t, client.mustDial("tcp", 0, to)); who != server.Name() {
			t.Errorf("%s reaches %s, want %s", client.Name(), who, server.Name())
		}
	}
}

// wantSilence sends a datagram, or nothing on a stream, and expects neither an answer nor an error.
func wantSilence(t *testing.T, c net.Conn) {
	t.Helper()
	c.SetReadDeadline(time.Now().Add(100 * time.Millisecond))
	defer c.SetReadDeadline(time.Now().Add(testTimeout))
	c.Write(nil)
	if n, err := c.Read(make([]byte, 100)); !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("%s to %s: %d bytes, %v; want silence", c.LocalAddr().Network(), c.RemoteAddr(), n, err)
	}
}

func TestFaultsOnPackets(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	w := newVIPWorld(t, true)
	api, db, web := w.guest(0, 1), w.guest(1, 2), w.guest(0, 3)
	db.listen(80)
	db.listen(81)
	between := types.FaultRequest{From: nameAt(api.a), To: nameAt(db.a) + ":80"}

	t.Run("a port takes all fragments, and no ping", func(t *testing.T) {
		cut := between
		cut.Cut = true
		w.setFaults(cut)
		api.mustDial("udp", 0, at(db.a, 80)).Write(noise(5000, 1))
		w.until("four fragments are dropped", func() bool { return w.faultDrops() == 4 })
		asked(t, api.mustDial("udp", 0, at(db.a, 81)), 5000)
		api.reaches(db.a)
		cut.To = nameAt(db.a)
		w.setFaults(cut)
		if ping(t, api.Host, db.a.String(), lab.Ping{}, 100*time.Millisecond) == nil {
			t.Error("a ping passes a cut")
		}
	})
	t.Run("loss hits single segments", func(t *testing.T) {
		lossy := between
		lossy.Loss, lossy.OneWay = 0.5, true
		w.setFaults(lossy)
		before, c := w.faultDrops(), api.mustDial("udp", 0, at(db.a, 80))
		raw, _ := c.(*net.UDPConn).SyscallConn()
		raw.Control(func(fd uintptr) { unix.SetsockoptInt(int(fd), unix.IPPROTO_UDP, unix.UDP_SEGMENT, 100) })
		c.Write(make([]byte, 60*100))
		w.until("some are lost", func() bool { return w.faultDrops() > before })
		w.closes()
		lost := int(w.faultDrops() - before)
		if lost < 15 || lost > 45 {
			t.Fatalf("%d of 60 are lost", lost)
		}
		for i := range 60 - lost {
			if _, err := c.Read(make([]byte, 1000)); err != nil {
				t.Fatalf("%d are lost, and %d have arrived: %v", lost, i, err)
			}
		}
	})
	t.Run("a stream stays whole", func(t *testing.T) {
		bad := between
		bad.Loss, bad.Rate, bad.Delay, bad.Jitter = 0.01, 50e6, 2*time.Millisecond, time.Millisecond
		w.setFaults(bad)
		c, data, began := api.mustDial("tcp", 0, at(db.a, 80)), noise(1<<20, 1), time.Now()
		greeted(t, c)
		go c.Write(data)
		got, err := io.ReadAll(io.LimitReader(c, int64(len(data))))
		if took := time.Since(began); !bytes.Equal(got, data) || took < 160*time.Millisecond {
			t.Errorf("%d bytes after %v, %v", len(got), took, err)
		}
	})
	t.Run("the last packet of a sandbox gets its delay", func(t *testing.T) {
		slow := between
		slow.Delay, slow.OneWay = time.Second, true
		faults := w.setFaults(slow)
		began := time.Now()
		api.mustDial("udp", 0, at(db.a, 80)).Write([]byte("last"))
		w.until("the packet meets the fault", func() bool { return faults[0].Counts().Packets > 0 })
		w.closes()
		w.nodes[0].AwaitDelayed(nil, time.Minute) // the ports of this test have no Sandbox
		if took := time.Since(began); took < slow.Delay {
			t.Errorf("the wait ends after %v", took)
		}
	})
	t.Run("the end of a delay releases its packets, and each queue has its own limit", func(t *testing.T) {
		slow := between
		// In one direction, because the nodes end the fault one after the other.
		slow.To, slow.Delay, slow.OneWay = nameAt(db.a), 10*time.Minute, true
		other := types.FaultRequest{From: nameAt(web.a), To: nameAt(db.a), Delay: time.Millisecond}
		faults := w.setFaults(slow, other)
		// The flood has sockets of its own, since it overflows them.
		c, flood, large := api.mustDial("udp", 0, at(db.a, 81)), api.mustDial("udp", 0, at(db.a, 80)), noise(60_000, 1)
		c.Write([]byte("first"))
		w.until("the queue is full", func() bool {
			for range 5 {
				flood.Write(large)
			}
			return drops(w.nodes[0])[dataplane.DropFaultQueue.String()] > 0
		})
		asked(t, web.mustDial("udp", 0, at(db.a, 81)), 60_000)
		if full, spared := faults[0].Counts(), faults[1].Counts(); full.Overflowed == 0 || spared.Dropped > 0 || spared.Packets == 0 {
			t.Errorf("the full queue counts %+v, the other %+v", full, spared)
		}
		w.closes()
		w.setFaults()
		got := make([]byte, 100)
		if n, err := c.Read(got); !bytes.HasSuffix(got[:n], []byte("first")) {
			t.Errorf("the first answer is %q, %v", got, err)
		}
	})
}
