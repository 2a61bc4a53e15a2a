package dataplane

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/dataplane/drops"
	"github.com/ovnd/ovnd/dataplane/internal/calltest"
	"github.com/ovnd/ovnd/dataplane/pkt"
	"github.com/ovnd/ovnd/dataplane/tun"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

// rounds returns how many times the node's workers have woken up.
func (n *node) rounds() (sum uint64) {
	for i := range n.sw.workers {
		sum += n.sw.epochs[i].seq.Load() / 2
	}
	return sum
}

// A worker does not wake up for traffic of other ports, and at most twice for a
// request and its answer.
func TestWakeUps(t *testing.T) {
	w := twoNodes(t, 1500, false)
	w.network("net", 4097, 1450, "10.10.0.0/16")
	na, nb := w.nodes[0], w.nodes[1]
	a, b := na.sandbox("sa", "net", "10.10.0.3/16"), nb.sandbox("sb", "net", "10.10.0.4/16")
	local := na.sandbox("sl", "net", "10.10.0.5/16")
	a.ping(b, lab.Ping{})
	a.ping(local, lab.Ping{})
	w.checkLedgers()

	const pings, spare = 50, 20 // spare: for packets that devices send by themselves, such as MLD reports
	before := nb.rounds()
	for range pings {
		a.ping(local, lab.Ping{})
	}
	if n := nb.rounds() - before; n > spare {
		t.Errorf("workers woke up %d times without traffic", n)
	}
	before = nb.rounds()
	for range pings {
		a.ping(b, lab.Ping{})
	}
	if n := nb.rounds() - before; n < pings || n > 2*pings+spare {
		t.Errorf("workers woke up %d times for %d requests and answers", n, pings)
	}
}

// haltedNode returns a node with one worker that does not run, its sandbox, and another host on its link.
func haltedNode(t *testing.T) (n *node, sb *sandbox, other *lab.Host) {
	t.Helper()
	l := lab.New(t)
	host, other := l.Host("a"), l.Host("b")
	l.Veth(1500,
		lab.End{Host: host, Name: "eth0", Addrs: []string{"192.0.2.1/24"}},
		lab.End{Host: other, Name: "eth0", Addrs: []string{"192.0.2.2/24"}})
	w := &world{t: t, Lab: l, snaps: make(map[string]*directory.Snapshot)}
	under := netip.MustParseAddrPort("192.0.2.1:4789")
	n = &node{w: w, host: host, addr: under.Addr()}
	if err := host.Do(func() (err error) {
		n.sw, err = New(Config{Underlay: under, Workers: 1, RecvBuffer: 208 << 10})
		return err
	}); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { n.sw.Close() })
	w.nodes = []*node{n}
	w.network("net", 4097, 1450, "10.10.0.0/16")
	return n, n.sandbox("s", "net", "10.10.0.3/16"), other
}

// awaitReadable waits until a descriptor has a packet.
func awaitReadable(t *testing.T, fd int) {
	t.Helper()
	arrived := []unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}
	if !eventually.Within(testTimeout).Holds(func() bool { n, _ := unix.Poll(arrived, 0); return n == 1 }) {
		t.Fatal("the datagram did not arrive")
	}
}

// A packet that is sent after a change meets that change, even if the worker's turn began before it.
func TestChangeDuringTurn(t *testing.T) {
	n, sb, other := haltedNode(t)
	worker := n.sw.workers[0]
	worker.changePolled(func(polled map[int]readFunc) {
		polled[0] = func() (int, bool) {
			addr, vtep := netip.MustParseAddr("10.10.0.9"), netip.MustParseAddr("192.0.2.2")
			n.w.publish("net", func(s *directory.Snapshot) {
				s.Peers = map[netip.Addr]string{vtep: ""}
				s.Endpoints = s.Endpoints.With(addr, &directory.Endpoint{Addr: addr, MAC: encap.EndpointMAC(addr), VTEP: vtep})
			})
			fill(t, sb.host, "10.10.0.9:9", 100, 1)
			send(t, other, "192.0.2.1:4789", datagram(4097, encap.EndpointMAC(sb.addr), "10.10.0.9", "10.10.0.3"))
			awaitReadable(t, worker.in.recv.FD())
			return 0, false
		}
	})
	worker.handle([]unix.EpollEvent{{Fd: polledEvent}, {Fd: int32(sb.port.slot)}, {Fd: socketEvent}})
	if st := n.sw.Stats().Total; st.WireOut.Packets != 1 || st.PortOut.Packets != 1 {
		t.Errorf("sent %d packets and delivered %d, want 1 and 1; drops: %v", st.WireOut.Packets, st.PortOut.Packets, st.Drops)
	}
}

// With stock buffers, flows use the spare sockets from an overflow until bulk data has ended.
func TestSpareSockets(t *testing.T) {
	n, sb, other := haltedNode(t)
	worker, events := n.sw.workers[0], make([]unix.EpollEvent, 64)
	isDevice := func(e unix.EpollEvent) bool { return e.Fd == int32(sb.port.slot) } // it sends MLD reports
	receive := func() (sockets int) {
		awaitReadable(t, worker.epoll)
		for {
			ready, _ := unix.EpollWait(worker.epoll, events, 0)
			if ready <= 0 {
				return sockets
			}
			sockets = max(sockets, len(slices.DeleteFunc(slices.Clone(events[:ready]), isDevice)))
			worker.takeTurn(events[:ready])
		}
	}
	socketsOfFlows := func() int {
		for range 20 {
			fill(t, other, "192.0.2.1:4789", 100, 1)
		}
		return receive()
	}
	if got := socketsOfFlows(); got != 1 {
		t.Errorf("at first flows arrive at %d sockets", got)
	}
	if !eventually.Within(testTimeout).Holds(func() bool { fill(t, other, "192.0.2.1:4789", 1400, 500); receive(); return socketsOfFlows() > 1 }) {
		t.Error("after an overflow all flows arrive at one socket")
	}
	if !eventually.Within(testTimeout).Holds(func() bool { return socketsOfFlows() == 1 }) {
		t.Error("small packets stay on several sockets")
	}
}

// A worker still reads its socket when a TUN queue never runs empty.
func TestSocketHasItsTurn(t *testing.T) {
	n, sb, other := haltedNode(t)
	const size = 1400
	fill(t, sb.host, "10.10.0.9:9", size, 2*turnBytes/size) // the address does not exist
	fill(t, other, "192.0.2.1:4789", size, 1)
	worker := n.sw.workers[0]
	awaitReadable(t, worker.in.recv.FD())
	worker.epoch.enter()
	defer worker.epoch.leave()
	if !worker.handle([]unix.EpollEvent{{Fd: int32(sb.port.slot)}}) {
		t.Fatal("handle returned false, want the worker to continue")
	}
	st := n.sw.Stats().Total
	// The turn ends with the read that completes it, which may return a whole
	// batch. It counts each packet's metadata too.
	if st.PortIn.Bytes+st.PortIn.Packets*pkt.MetaLen < turnBytes || st.PortIn.Bytes > turnBytes+maxBatch*size {
		t.Errorf("read %d bytes from the queue, want a turn of %d", st.PortIn.Bytes, turnBytes)
	}
	if st.WireIn.Packets != 1 {
		t.Error("the worker did not read its socket")
	}
}

// fill sends datagrams from a host. They stay queued until they are read.
func fill(t *testing.T, h *lab.Host, to string, size, count int) {
	t.Helper()
	send(t, h, to, slices.Repeat([][]byte{make([]byte, size)}, count)...)
}

func send(t *testing.T, h *lab.Host, to string, datagrams ...[]byte) {
	t.Helper()
	var conn net.Conn
	if err := h.Do(func() (err error) {
		conn, err = (&net.Dialer{}).DialContext(context.Background(), "udp", to)
		return err
	}); err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	for _, b := range datagrams {
		if _, err := conn.Write(b); err != nil {
			t.Fatal(err)
		}
	}
}

// A worker writes to the queue that it reads, if the port has one for each worker.
func TestQueueOfWorker(t *testing.T) {
	for workers := 1; workers <= 4; workers++ {
		s := &Switch{epochs: make([]epoch, workers+3)}
		for range workers {
			s.workers = append(s.workers, &worker{})
		}
		for slot := range 9 {
			for queues := 1; queues <= 5; queues++ {
				p := &Port{slot: slot, queues: make([]*tun.Queue, queues)}
				for i := range s.epochs {
					q := s.queueOf(p, i)
					if q < 0 || q >= queues {
						t.Fatalf("worker %d writes to queue %d of %d", i, q, queues)
					}
					if i < workers && queues >= workers && s.reader(p, q) != s.workers[i] {
						t.Errorf("%d workers, port %d: worker %d writes to queue %d, which another worker reads", workers, slot, i, q)
					}
				}
			}
		}
	}
}

func TestRunReportsBrokenWorker(t *testing.T) {
	calltest.ChecksDescriptors(t)
	sw, null := must(New(Config{NoUnderlay: true, Workers: 1})), must(os.Open(os.DevNull))
	defer null.Close()
	equal(t, "replace epoll", unix.Dup3(int(null.Fd()), sw.workers[0].epoll, unix.O_CLOEXEC), nil)
	if err := sw.Run(t.Context()); !errors.Is(err, unix.EINVAL) {
		t.Errorf("Run: %v", err)
	}
}

// epoll reports a descriptor as long as any process has it open, so the worker has to stop watching it.
func TestWorkerForgetsDescriptors(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		w := r.workers[0]
		ready := func() int { return must(unix.EpollWait(w.epoll, make([]unix.EpollEvent, 8), 0)) }
		closed, broken := r.port("closed", "10.0.0.2", PortConfig{}), r.port("broken", "10.0.0.3", PortConfig{})
		kept := must(unix.Dup(closed.queues[0].FD()))
		defer unix.Close(kept)
		must(unix.Write(r.taps["closed"], []byte("frame")))
		closed.Close()
		equal(t, "events of a closed port", ready(), 0)
		must(r.Poll(kept, func() (int, bool) { r.note("read after stop"); return 0, false }))()
		w.readPolled(kept)
		equal(t, "events after the end of Poll", ready(), 0)

		failing := func(errno unix.Errno, call func()) {
			var thread sync.WaitGroup
			thread.Go(func() { lab.FailCall(t, unix.SYS_READ, 0, errno); call() })
			thread.Wait()
		}
		must(unix.Write(r.taps["broken"], []byte("frame")))
		failing(unix.EINVAL, func() { w.readQueue(r.entryOf(broken), 0, 1, true) })
		r.expect("drop bad_frame 1")
		equal(t, "events after a frame without metadata", ready(), 1)
		failing(unix.EBADFD, func() { w.readPort(broken.slot, 0) })
		equal(t, "events of a device that is gone", ready(), 0)
	})
}

// The worker polls for the answer to a request, and sleeps during a stream.
func TestWorkerTellsRequestsFromStreams(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		w, a, b := r.workers[0], r.port("a", "10.0.0.2", PortConfig{}), r.port("b", "10.0.0.3", PortConfig{})
		for text, want := range map[string]bool{udpOut: false, udpOut + " 1400": true, "ACK 10.0.0.2:1 > 10.0.0.20:2": true} {
			w.streaming = false
			r.send(a, text)
			equal(t, text+" is of a stream", w.streaming, want)
		}
		for _, interrupt := range []func(){func() { r.receive("n2", udpIn) }, func() { w.readPolled(-1) }} {
			for range steadyFrames {
				r.send(a, "udp 10.0.0.2:1 > 10.0.0.3:2")
				r.send(b, "udp 10.0.0.3:2 > 10.0.0.2:1")
			}
			equal(t, "an exchange is steady", w.exchange.isSteady(), true)
			equal(t, "one frame is expected", a.writers[0].history.expectsOne(w.turn+1), true)
			interrupt()
			equal(t, "the same after other traffic", w.exchange.isSteady(), false)
		}
		r.collect()
	})
}

func TestTurnOfQueueIsLimited(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		a := r.port("a", "10.0.0.2", PortConfig{})
		r.port("b", "10.0.0.3", PortConfig{})
		var want []string
		for port := range readSlots + 1 {
			text := fmt.Sprintf("udp 10.0.0.2:%d > 10.0.0.3:80", port)
			must(unix.Write(r.taps["a"], withMeta(buildFrame(text))))
			want = append(want, "b: "+text)
		}
		r.turn()
		r.expect(want[:readSlots]...)
		equal(t, "frames of the next read", a.writers[0].history.firstBatch(), maxBatch)
		r.turn()
		r.expect(want[readSlots])
	})
}

// The data port holds a burst of 3 MB while its worker is busy, if net.core.rmem_max follows the remedy for overflows.
func TestDataPortHoldsBurst(t *testing.T) {
	limit, _ := os.ReadFile("/proc/sys/net/core/rmem_max")
	if bytes, _ := strconv.Atoi(strings.TrimSpace(string(limit))); bytes < drops.ReceiveBuffer {
		t.Skipf("net.core.rmem_max is below %d", drops.ReceiveBuffer)
	}
	host := lab.New(t).Host("a")
	var sw *Switch
	if err := host.Do(func() (err error) {
		sw, err = New(Config{Underlay: netip.MustParseAddrPort("127.0.0.1:4789"), Workers: 1})
		return err
	}); err != nil {
		t.Fatal(err)
	}
	defer sw.Close()
	fill(t, host, "127.0.0.1:4789", 15_000, 200)
	if dropped := sw.Stats().ReceiveOverflow; dropped > 0 {
		t.Errorf("the socket has dropped %d of 200 datagrams", dropped)
	}
}
