package sendq

import (
	"errors"
	"fmt"
	"net/netip"
	"sync/atomic"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/testutil/claimtest"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/udp/gso"
)

func TestMain(m *testing.M) {
	lab.Enter()
	netlink.LinkSetUp(&netlink.Device{Name: "lo"}) // for the tests of TCP
	lab.Shared()
	m.Run()
}

// stopped is the rate of a card that sends one datagram a second.
const stopped = 11_000

// A twoCards is a Socket on a machine with a slow and a fast network card, and a peer behind each.
type twoCards struct {
	*Socket
	host       *lab.Host
	slow, fast *peer
	lost       atomic.Int64
}

type peer struct {
	addr netip.AddrPort
	host *lab.Host
}

func (p *peer) arrived() int64 { return int64(p.host.Stats("eth0").RxBytes / (1400 + 42)) } // with headers

func newTwoCards(t *testing.T, slowBits uint64) *twoCards {
	l := lab.New(t)
	c := &twoCards{host: l.Host("a")}
	c.slow, c.fast = c.addPeer(l, "slow", "192.0.2"), c.addPeer(l, "fast", "198.51.100")
	c.host.SlowCard(t, "slow", slowBits)
	var fd int
	if err := c.host.Do(func() (err error) { fd, err = unix.Socket(unix.AF_INET, unix.SOCK_DGRAM, 0); return err }); err != nil {
		t.Fatal(err)
	}
	unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_SNDBUF, 208<<10)
	unix.SetsockoptInt(fd, unix.SOL_IP, unix.IP_MTU_DISCOVER, unix.IP_PMTUDISC_INTERFACE)
	c.Socket = NewSocket(fd, func(datagrams, _ int, _ error) { c.lost.Add(int64(datagrams)) })
	t.Cleanup(func() {
		c.Close()
		unix.Close(fd)
		if queues, free := destinations.Load(), waitingBudget.chunks.Load(); queues != 0 || free != waitingBytes/ChunkLen {
			t.Errorf("%d queues remain, and %d chunks are free", queues, free)
		}
	})
	return c
}

func (c *twoCards) addPeer(l *lab.Lab, name, subnet string) *peer {
	h, p := l.Host(name), &peer{addr: netip.MustParseAddrPort(subnet + ".2:9")}
	l.Veth(1500, lab.End{Host: c.host, Name: name, Addrs: []string{subnet + ".1/24"}}, lab.End{Host: h, Name: "eth0", Addrs: []string{subnet + ".2/24"}})
	c.host.Neigh(name, p.addr.Addr(), h.MAC("eth0"))
	p.host = h
	return p
}

// send sends a run. atOnce says that it has not been queued.
func (c *twoCards) send(p *peer, flow uint32, count, size int) (sent int, atOnce bool, err error) {
	data := make([]byte, count*size)
	sent, err = c.Send(Run{To: p.addr, Data: data, Size: size, Flows: Flow(flow)}, func() (int, error) {
		sent, err := new(gso.Batch).SendRun(c.fd, new(gso.AddrOf(p.addr)), new(gso.Fallback), data, size, 0)
		atOnce = err == nil
		return sent, err
	})
	return sent, atOnce, err
}

// fill sends flow 0 to the slow peer until its queue is full, and returns the number of queued datagrams.
func (c *twoCards) fill(t *testing.T) (queued int) {
	t.Helper()
	for range 10_000 {
		sent, atOnce, err := c.send(c.slow, 0, 10, 1400)
		if !atOnce {
			queued += sent
		}
		if errors.Is(err, unix.ENOBUFS) {
			return queued
		}
	}
	t.Fatal("the queue has no limit")
	return 0
}

// setMaxWait must precede the test's Socket.
func setMaxWait(t *testing.T, d time.Duration) {
	was := maxWait
	maxWait = d
	t.Cleanup(func() { maxWait = was })
}

// Each run has its own deadline, also within a chunk. TCP's is later.
func TestOldRunsExpire(t *testing.T) {
	setMaxWait(t, maxTCPWait/2)
	c := newTwoCards(t, stopped)
	c.busy.Store(true) // the test drains the queue itself
	c.enqueue(Run{To: c.fast.addr, Data: make([]byte, 3*1400), Size: 1400, Flows: IPFlow(1, unix.IPPROTO_UDP)})
	c.enqueue(Run{To: c.fast.addr, Data: make([]byte, 2*1400), Size: 1400, Flows: IPFlow(1, unix.IPPROTO_TCP)})
	c.opened = c.opened.Add(-maxWait - time.Millisecond)
	c.enqueue(Run{To: c.fast.addr, Data: make([]byte, 5*1400), Size: 1400, Flows: Flow(1)})
	c.drain()
	if lost := c.lost.Load(); lost != 3 {
		t.Fatalf("%d datagrams are lost, want the 3 old ones of UDP", lost)
	}
	eventually.True(t, "the others arrive", func() bool { return c.fast.arrived() == 2+5 })
}

// Admitted runs never fill the buffer, although the kernel charges much more than their bytes.
func TestBulkLeavesRoomForSmallPackets(t *testing.T) {
	for _, batch := range []struct{ runs, count, size int }{{4, 45, 1400}, {3, 45, 1400}, {1, 45, 1400}, {8, 64, 300}} {
		t.Run(fmt.Sprint(batch), func(t *testing.T) {
			c := newTwoCards(t, stopped)
			r := Run{Data: make([]byte, batch.count*batch.size), Size: batch.size}
			for c.Admits(batch.runs * r.Cost()) {
				for range batch.runs {
					new(gso.Batch).SendRun(c.fd, new(gso.AddrOf(c.slow.addr)), new(gso.Fallback), r.Data, r.Size, 0)
				}
			}
			if _, atOnce, err := c.send(c.fast, 1, 1, 100); !atOnce {
				t.Errorf("a small packet for the other card waits (%v): %d bytes beyond three quarters", err, -c.room())
			}
		})
	}
}

func TestOthersPassFullLine(t *testing.T) {
	setMaxWait(t, 10*time.Second)
	c := newTwoCards(t, stopped)
	// A second attempt is for a pause of this process, in which the queue expires.
	eventually.NoError(t, "only the flows that fill the line wait", func() error {
		c.fill(t)
		for _, step := range []struct {
			what        string
			to          *peer
			flow        uint32
			count, size int
			atOnce      bool
		}{
			{"a small packet for the other card", c.fast, 0, 1, 100, true},
			{"bulk data for the other card", c.fast, 0, 40, 1400, true},
			{"more of it", c.fast, 0, 40, 1400, true},
			{"a second bulk flow", c.slow, 2, 40, 1400, false},
			{"a small packet of another flow", c.slow, 1, 1, 100, true},
			{"a small packet of the waiting flow", c.slow, 0, 1, 100, false},
		} {
			if _, atOnce, _ := c.send(step.to, step.flow, step.count, step.size); atOnce != step.atOnce {
				return fmt.Errorf("%s: sent at once: %t", step.what, atOnce)
			}
		}
		return nil
	})
}

// Queued datagrams that cannot leave are reported, whatever the reason is.
func TestLossesAreReported(t *testing.T) {
	for name, end := range map[string]func(*twoCards){
		"they wait too long":   func(*twoCards) {},
		"the card goes down":   func(c *twoCards) { c.host.Down("slow") },
		"the socket is closed": func(c *twoCards) { c.Close() },
	} {
		t.Run(name, func(t *testing.T) {
			c := newTwoCards(t, stopped)
			queued := c.fill(t)
			end(c)
			eventually.True(t, "the queue ends", func() bool { return !c.Busy() })
			// The card makes room for a run every ten seconds.
			if lost := int(c.lost.Load()); lost > queued || lost < queued-30 {
				t.Errorf("%d of %d queued datagrams are reported as lost", lost, queued)
			}
		})
	}
}

// A burst of several times the socket's buffer arrives whole.
func TestBurstWaitsForCard(t *testing.T) {
	c := newTwoCards(t, 100e6)
	eventually.NoError(t, "a burst passes the queue without a loss", func() error {
		before, lost, queued := c.slow.arrived(), c.lost.Load(), 0
		for range 30 {
			sent, atOnce, err := c.send(c.slow, 0, 40, 1400)
			if err != nil {
				return err
			}
			if !atOnce {
				queued += sent
			}
		}
		eventually.True(t, "all datagrams arrive or are reported", func() bool { return c.slow.arrived()-before+c.lost.Load()-lost >= 30*40 })
		if queued == 0 || c.lost.Load() > lost {
			return fmt.Errorf("%d datagrams were queued, and %d lost", queued, c.lost.Load()-lost)
		}
		return nil
	})
}

// The sender learns that its datagrams are too big, although their flow never leaves the queue.
func TestTooBigInQueue(t *testing.T) {
	c := newTwoCards(t, 100e6)
	for end := time.Now().Add(time.Minute); time.Now().Before(end); time.Sleep(time.Millisecond) {
		c.send(c.slow, 0, 40, 1400)
		if _, _, err := c.send(c.slow, 0, 1, 1600); errors.Is(err, unix.EMSGSIZE) && c.lost.Load() > 0 && c.Busy() {
			return
		}
	}
	t.Error("the sender gets no EMSGSIZE")
}

// A destination whose chunks keep the socket busy for ten times as long gets a tenth of the turns.
func TestTurnsShareTime(t *testing.T) {
	s := NewSocket(-1, nil)
	slow, fast := new(destination), new(destination)
	s.turns = []*destination{slow, fast}
	takes := map[*destination]time.Duration{slow: 50 * time.Millisecond, fast: 5 * time.Millisecond}
	turns := make(map[*destination]int)
	for range 110 {
		for d := range takes {
			for d.len < 2 {
				c, _ := d.Tail(ChunkLen, 0)
				c.Frames = c.Frames[:ChunkLen]
			}
		}
		d, c := s.nextTurn()
		turns[d]++
		s.endTurn(d, c, takes[d])
	}
	if turns[slow] < 9 || turns[slow] > 13 {
		t.Errorf("the slow destination has %d of 110 turns", turns[slow])
	}
}

func TestDestinationsAreLimited(t *testing.T) {
	const size = ChunkLen &^ 1023
	claimtest.Documented(t, "full-line", claimtest.Bytes(maxWaiting*size), maxWait, maxTCPWait, maxDestinations, claimtest.Bytes(2*size),
		claimtest.Bytes(waitingBytes), codelTarget+standingDelay)
	c := newTwoCards(t, stopped)
	for port := range uint16(10 * maxDestinations) {
		c.send(&peer{addr: netip.AddrPortFrom(c.slow.addr.Addr(), 1000+port)}, 0, 10, 1400)
	}
	if n := destinations.Load(); n > maxDestinations {
		t.Errorf("there are %d queues", n)
	}
}
