// Package clientnat shows the clients of published ports to one task, for ovnd.client-address=keep.
//
//	on the wire    load balancer 10.0.0.2:40000 → 10.0.0.7:80, option: 198.51.100.9:5555
//	in the task    client     198.51.100.9:5555 → 10.0.0.7:80
//
// The load balancer of the node that was asked dials the task as usual, and names its client (clientaddr.NewOption). The
// task's node applies NAT in both directions. So answers return via that load balancer, and no second proxy is needed.
//
//	table.go      the flows, their limits and their ends
//	translate.go  what happens to a packet
//	rewrite.go    new headers, also of the other IP version
//
// If a client has two flows from one port at the same time, via two nodes, the task sees another port for the second
// flow.
package clientnat

import (
	"errors"
	"math/rand/v2"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ovnd/ovnd/dataplane/lan"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/flow/flowfile"
	"github.com/ovnd/ovnd/internal/flow/flowtrack"
	"github.com/ovnd/ovnd/internal/udp/udpflow"
)

const (
	// maxFlows limits the flows of a task. Those of UDP count in the node's table too.
	maxFlows = 128 << 10
	// maxClosed is the number of closed connections whose late segments are still translated.
	maxClosed = 4096
	// maxIdleSweeps ends the connections of a load balancer that has vanished. A living one sends a keepalive each minute.
	sweepInterval, maxIdleSweeps = time.Minute, 30
	// answerTime is how long a silent UDP flow may still get answers.
	answerTime = 5 * time.Second
	// A client whose port is taken gets one from firstSparePort on, in at most portTries tries.
	firstSparePort, portTries = 1024, 128
)

// ErrFull means that the task has too many flows.
var ErrFull = errors.New("too many flows from published ports")

// A Table has the flows of one task. All methods are safe for concurrent use.
type Table struct {
	addr   netip.Addr // the task's, on the ingress network
	show   lan.ShowClient
	file   *flowfile.File // may be nil
	owner  uint64         // in file
	udp    *udpflow.Table[*Flow, *Flow]
	live   atomic.Bool   // it has had a flow
	lastID atomic.Uint32 // of IPv4, for answers that were IPv6

	mu        sync.Mutex
	flows     [2]map[flowtrack.Key]*Flow // by the direction of a packet, and its key before NAT
	fragments flowtrack.Fragments[*Flow]
	closed    []*Flow // the oldest first
	lastSweep time.Time
}

// A Flow is a TCP connection or a UDP flow.
type Flow struct {
	udpflow.Activity // of UDP
	table            *Table
	protocol         uint8
	balancer, client netip.AddrPort // client is zero in a restored flow
	shown, server    netip.AddrPort // the ends that the task sees
	closed           atomic.Bool    // of TCP

	// Of TCP; guarded by Table.mu. The arrays are by direction.
	isn               uint32 // the sequence number of its SYN
	finSent, finAcked [2]bool
	afterFIN          [2]uint32 // the number that acknowledges the FIN
	idleSweeps        int
}

// New returns the table of the task with an address on the ingress network. It has the flows that the node's previous
// process has saved in file, which may be nil.
func New(addr netip.Addr, show lan.ShowClient, file *flowfile.File) *Table {
	t := &Table{
		addr: addr, show: show, file: file, owner: flowfile.OwnerOf("clients of " + addr.String()),
		udp:   udpflow.NewShared[*Flow, *Flow](udpflow.Config[*Flow]{Limit: udpflow.MaxFlows, PortOf: func(f *Flow) netip.AddrPort { return f.server }}),
		flows: [2]map[flowtrack.Key]*Flow{{}, {}},
	}
	for _, s := range file.Take(t.owner) {
		f := &Flow{table: t, protocol: s.Protocol, balancer: netip.AddrPortFrom(s.Backend, s.SourcePort), shown: s.Client, server: s.Service}
		_ = t.add(f) // the previous process had the same limits
	}
	return t
}

// Close ends all flows.
func (t *Table) Close() {
	t.udp.Close()
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, f := range t.flows[flowtrack.In] {
		t.removeLocked(f)
	}
}

// Close implements [udpflow.Flow].
func (f *Flow) Close() {
	f.table.mu.Lock()
	defer f.table.mu.Unlock()
	f.table.removeLocked(f)
}

func (f *Flow) key(dir flowtrack.Direction) flowtrack.Key {
	if dir == flowtrack.In {
		return tableKey(flowtrack.KeyOf(f.protocol, f.task(), f.balancer), dir)
	}
	return tableKey(flowtrack.KeyOf(f.protocol, f.server, f.shown), dir)
}

// task returns the task's end on the wire.
func (f *Flow) task() netip.AddrPort { return netip.AddrPortFrom(f.table.addr, f.server.Port()) }

// tableKey removes the task's address from a key where it varies: the port's alias may have replaced it, and a UDP server
// may answer from any of its addresses. In TCP it tells answers from those to the same client in host mode.
func tableKey(k flowtrack.Key, dir flowtrack.Direction) flowtrack.Key {
	if dir == flowtrack.In || !k.IsTCP() {
		k.ClearLocalAddr()
	}
	return k
}

// add adds a flow, in place of an earlier one from the same port of the load balancer.
func (t *Table) add(f *Flow) error {
	if f.protocol == encap.ProtocolUDP { // without the lock, because it may close a flow
		if _, _, err := t.udp.GetOrOpen(f, func() (*Flow, error) { return f, nil }); err != nil {
			return ErrFull
		}
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.sweepLocked()
	wire := f.key(flowtrack.In)
	t.removeLocked(t.flows[flowtrack.In][wire])
	if len(t.flows[flowtrack.In]) >= maxFlows || !t.takePortLocked(f) {
		t.udp.Remove(f, f)
		return ErrFull
	}
	t.flows[flowtrack.In][wire] = f
	t.file.Add(f, flowfile.Flow{
		Owner: t.owner, Protocol: f.protocol, Client: f.shown, Service: f.server, Backend: f.balancer.Addr(), SourcePort: f.balancer.Port(),
	})
	t.live.Store(true)
	return nil
}

// takePortLocked makes the answers to f's client belong to f. A client may ask two nodes from one port at the same time.
// Its answers could then not be told apart, so the task sees another port for the second flow.
func (t *Table) takePortLocked(f *Flow) bool {
	for try := range portTries {
		key := f.key(flowtrack.Out)
		// Only the client's own port is worth the end of another flow.
		if other := t.flows[flowtrack.Out][key]; other == nil || try == 0 && other.isOver() {
			t.removeLocked(other)
			t.flows[flowtrack.Out][key] = f
			return true
		}
		f.shown = netip.AddrPortFrom(f.shown.Addr(), uint16(firstSparePort+rand.IntN(1<<16-firstSparePort)))
	}
	return false
}

// isOver reports whether the flow expects no further answer. Table.mu is held.
func (f *Flow) isOver() bool {
	return f.closed.Load() || f.protocol == encap.ProtocolUDP && (f.IsFinished() || time.Since(f.Last()) > answerTime)
}

// removeLocked does nothing for nil, or for a flow that was removed before.
func (t *Table) removeLocked(f *Flow) {
	if f == nil || t.flows[flowtrack.In][f.key(flowtrack.In)] != f {
		return
	}
	delete(t.flows[flowtrack.In], f.key(flowtrack.In))
	delete(t.flows[flowtrack.Out], f.key(flowtrack.Out))
	if !f.closed.Load() { // else it is TCP, and trackLocked has removed it from the file
		t.udp.Remove(f, f)
		t.file.Remove(f)
	}
}

// sweepLocked removes silent connections. Only new flows need their room, so no timer calls it.
func (t *Table) sweepLocked() {
	if time.Since(t.lastSweep) < sweepInterval {
		return
	}
	t.lastSweep = time.Now()
	for _, f := range t.flows[flowtrack.In] {
		if f.idleSweeps++; f.idleSweeps > maxIdleSweeps {
			t.removeLocked(f)
		}
	}
}

// trackLocked follows a connection to its end. Two FINs are not the end: the data before them may still be resent.
func (t *Table) trackLocked(f *Flow, p *flowtrack.Parsed, dir flowtrack.Direction) {
	tcp, other := p.TCP(), dir.Reverse()
	if p.IsSYN() {
		f.isn = tcp.Seq()
	}
	if tcp.Flags()&encap.TCPFlagFIN != 0 {
		f.finSent[dir], f.afterFIN[dir] = true, tcp.Seq()+uint32(p.DataLen())+1
	}
	if f.finSent[other] && tcp.Ack() == f.afterFIN[other] {
		f.finAcked[other] = true
	}
	ends := tcp.Flags()&encap.TCPFlagRST != 0 || f.finAcked[dir] && f.finAcked[other]
	if !ends || f.closed.Swap(true) {
		return
	}
	t.closed = append(t.closed, f)
	t.file.Remove(f)
	if len(t.closed) > maxClosed {
		t.removeLocked(t.closed[0])
		t.closed = t.closed[1:]
	}
}
