package dataplane

import (
	"encoding/binary"
	"net"
	"slices"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/encap"
)

// A backlogLab is a node whose worker runs turn by turn, with a record of the forwarded datagrams.
type backlogLab struct {
	t         *testing.T
	node      *node
	sandbox   *sandbox
	worker    *worker
	sent      uint32   // number of the last datagram
	forwarded []uint32 // numbers, in the worker's order
}

const bulkDatagram = 40 * 1400 // bytes of a super-packet

func newBacklogLab(t *testing.T) *backlogLab {
	n, sb, _ := haltedNode(t)
	sb.host.Sysctl("net.ipv6.conf.all.disable_ipv6", "1") // a late router solicitation is a sparse flow
	l := &backlogLab{t: t, node: n, sandbox: sb, worker: n.sw.workers[0]}
	_, err := n.sw.AddTap(TapConfig{Match: func(b []byte) bool {
		if ip, err := encap.ParseIP(b); err == nil && ip.Protocol == encap.ProtocolUDP {
			l.forwarded = append(l.forwarded, binary.BigEndian.Uint32(ip.Payload()[encap.UDPHeaderLen:]))
		}
		return false
	}})
	if err != nil {
		t.Fatal(err)
	}
	if !sb.port.queues[0].USO() {
		t.Skip("a kernel before 6.2")
	}
	return l
}

// flow returns a function that sends numbered super-packets of a new flow, and returns the last number.
func (l *backlogLab) flow() func(size, count int) uint32 {
	var conn net.Conn
	if err := l.sandbox.host.Do(func() (err error) { conn, err = net.Dial("udp", "10.10.0.9:9"); return err }); err != nil {
		l.t.Fatal(err)
	}
	l.t.Cleanup(func() { conn.Close() })
	raw, _ := conn.(*net.UDPConn).SyscallConn()
	raw.Control(func(fd uintptr) { unix.SetsockoptInt(int(fd), unix.IPPROTO_UDP, unix.UDP_SEGMENT, 1400) })
	return func(size, count int) uint32 {
		for range count {
			l.sent++
			if _, err := conn.Write(binary.BigEndian.AppendUint32(make([]byte, 0, size), l.sent)[:size]); err != nil {
				l.t.Fatal(err)
			}
		}
		return l.sent
	}
}

// turn runs one turn. It blocks if the worker sees no work.
func (l *backlogLab) turn() {
	events := make([]unix.EpollEvent, 8)
	n, _ := l.worker.wait(events)
	l.worker.handle(events[:max(n, 0)])
}

// fillBacklog sends count bulk datagrams, and runs the worker until some of them are in its backlog.
func (l *backlogLab) fillBacklog(count int) {
	l.sandbox.port.writers[0].history.sparseAt = time.Now().Add(time.Hour)
	l.flow()(bulkDatagram, count)
	for len(l.worker.backlog.frames) == 0 {
		l.turn()
	}
}

// finish runs the worker until it has forwarded all datagrams.
func (l *backlogLab) finish() {
	for len(l.forwarded) < int(l.sent) {
		l.turn()
	}
	l.node.w.checkLedgers()
}

// A small packet passes the queue of another flow, but not that of its own.
func TestSparseFlowPasses(t *testing.T) {
	l := newBacklogLab(t)
	bulk, sparse := l.flow(), l.flow()
	bulk(bulkDatagram, 1)
	sparse(100, 1) // shows that the port has a sparse flow
	bulk(bulkDatagram, 30)
	bulk(100, 1)
	request := sparse(100, 1)
	bulk(bulkDatagram, 5)
	l.finish()
	at := slices.Index(l.forwarded, request)
	if at > 20 {
		t.Errorf("the sparse flow waited for %d super-packets: %v", at, l.forwarded)
	}
	if rest := slices.Delete(l.forwarded, at, at+1); !slices.IsSorted(rest) {
		t.Errorf("the bulk flow is out of order: %v", rest)
	}
}

// Bulk flows alone are not read ahead, even if some of their packets are small.
func TestBulkIsNotReadAhead(t *testing.T) {
	l := newBacklogLab(t)
	bulk := l.flow()
	for i := range 30 {
		bulk(bulkDatagram, 1)
		bulk(100, i%2)
	}
	l.finish()
	if n := len(l.worker.backlog.spare); n > 0 {
		t.Errorf("%d frames were read ahead", n)
	}
}

// A port that sends one packet at a time is read once for each. A burst then takes one more turn.
func TestExpectsOne(t *testing.T) {
	l := newBacklogLab(t)
	send := l.flow()
	for history := &l.sandbox.port.writers[0].history; history.frames != 1; { // the device sends packets of its own too
		send(100, 1)
		l.finish()
	}
	l.worker.handle(nil)
	l.forwarded = nil
	send(100, 10)
	l.turn()
	if n := len(l.forwarded); n > 1 {
		t.Errorf("%d packets after the first turn, want one", n)
	}
	l.turn()
	if len(l.forwarded) != 10 || !slices.IsSorted(l.forwarded) {
		t.Errorf("after the second turn: %v, want all 10 in order", l.forwarded)
	}
}

// What does not fit the backlog waits in the queue, and an idle worker sleeps again.
func TestBacklogLimit(t *testing.T) {
	l := newBacklogLab(t)
	l.sandbox.port.writers[0].history.sparseAt = time.Now().Add(time.Hour)
	l.flow()(bulkDatagram, 3*maxBacklog)
	l.finish()
	if !slices.IsSorted(l.forwarded) {
		t.Errorf("the flow is out of order: %v", l.forwarded)
	}
	if b := &l.worker.backlog; b.port != nil || len(b.spare) < maxBacklog/2 || len(b.spare) > maxBacklog {
		t.Errorf("the backlog is still in use (%t), or has had %d frames", b.port != nil, len(b.spare))
	}
}

// After a sparse flow's packet the backlog leaves frame by frame, and then in batches again.
func TestShortTurnsEnd(t *testing.T) {
	l := newBacklogLab(t)
	l.fillBacklog(30)
	l.worker.backlog.shortTurns = 2
	for i, want := range []int{1, 1, bulkBatch} {
		before := len(l.forwarded)
		l.worker.serveBacklog()
		if got := len(l.forwarded) - before; got != want {
			t.Errorf("turn %d has forwarded %d frames, want %d", i, got, want)
		}
	}
	l.finish()
}

// Frames that pass the backlog count against the turn, so that other ports get theirs.
func TestReadAheadEndsWithItsTurn(t *testing.T) {
	const size = sparseFrame / 2
	l := newBacklogLab(t)
	l.sandbox.port.writers[0].history.sparseAt = time.Now().Add(time.Hour)
	l.flow()(size, 2*turnBytes/size)
	l.worker.startBacklog(l.sandbox.port, 0)
	l.worker.serveBacklog()
	if n := len(l.forwarded); n == 0 || n > turnBytes/size+bulkBatch {
		t.Errorf("one turn has forwarded %d of %d frames", n, l.sent)
	}
	l.finish()
}

// The backlog of a port that is closed counts as dropped, and no later port gets it.
func TestBacklogOfClosedPort(t *testing.T) {
	l := newBacklogLab(t)
	l.fillBacklog(30)
	forwarded := len(l.forwarded)
	l.sandbox.port.Close()
	l.sandbox.open("net")
	l.turn()
	if len(l.forwarded) != forwarded || l.worker.backlog.port != nil {
		t.Errorf("the backlog has outlived its port: %v", l.forwarded)
	}
	l.node.waitDrops(DropPortDown, uint64(30-forwarded))
	l.node.w.checkLedgers()
}

func TestBacklogPassesOtherFrames(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		w, a := r.workers[0], r.port("a", "10.0.0.2", PortConfig{})
		w.classify(a, withMeta(build(udpOut)))
		w.startBacklog(a, 0)
		equal(t, "the queue is read ahead", w.backlog.isOf(a, 0), true)
		must(unix.Write(r.taps["a"], withMeta(buildFrame(udpOut)[:30])))
		r.send(a, "ask 10.0.0.2 > 10.0.0.20")
		r.expect("drop malformed 1", "a: answer 10.0.0.20 > 10.0.0.2")
	})
}
