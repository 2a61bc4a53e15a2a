package dataplane

import (
	"errors"
	"net/netip"
	"sync"
	"time"

	"github.com/ovnd/ovnd/encap"
)

/* Nodes behind NAT

A node behind NAT has no address that others could send to. Its VTEP address in gossip only
names it. Every packet between it and another node is sealed, on plain networks too, and
follows the current path of that pair: directly to the address and port from which the node's
datagrams come, or via a relay. A Traversal (package nattraversal) finds the paths; see path.go. */

// A Traversal connects this node with others that NAT separates from it. It is safe for
// concurrent use, and none of its methods blocks.
type Traversal interface {
	// Crosses reports whether NAT lies between this node and a VTEP.
	Crosses(vtep netip.Addr) bool
	// Relay sends a sealed datagram, which it copies, to a VTEP by another node.
	Relay(vtep netip.Addr, datagram []byte) bool
	// Heard is called when datagrams of a VTEP begin to come from another address.
	Heard(vtep netip.Addr, from netip.AddrPort)
	// Message is called for a message that a VTEP's node sent by [Switch.SendMessage].
	// from is not valid if the message came via a relay. It must not keep b.
	Message(vtep netip.Addr, from netip.AddrPort, b []byte)
}

// natMTU is the size in bytes of the largest inner packet to or from a node behind NAT: that of
// encrypted networks on the usual underlay.
const natMTU = encap.DefaultEncryptedMTU

// pathDoubt is how long a node behind NAT is silent before its path may have changed.
const pathDoubt = 300 * time.Millisecond

// errNoRelay means that no relay took a datagram.
var errNoRelay = errors.New("no relay")

// relay sends the datagrams of a sealed batch via a relay. It returns what [transmitter.sendSealed]
// does.
func (t *transmitter) relay(b *batch) (sent int, why Drop) {
	for at := 0; at < b.n; at += b.size {
		if t.sw.traversal.Relay(b.path.vtep, b.buf[at:min(at+b.size, b.n)]) {
			sent++
		}
	}
	return sent, t.account(b, sent, errNoRelay)
}

const (
	// maxRelayed is how many datagrams from relays may wait for the switch.
	maxRelayed = 1024
	// relayedBatch is how many of them are handled before they are written to devices.
	relayedBatch = 64
)

// A relayReceiver handles the datagrams that come via relays, as a worker handles those of its
// socket.
type relayReceiver struct {
	forwarder
	in    *inbound
	queue chan relayedDatagram
	spare sync.Pool // of *[]byte
}

type relayedDatagram struct {
	vtep netip.Addr
	b    *[]byte
}

func newRelayReceiver(s *Switch, shard int) *relayReceiver {
	r := &relayReceiver{forwarder: newForwarder(s, shard, s.ring()), queue: make(chan relayedDatagram, maxRelayed)}
	r.spare.New = func() any { b := make([]byte, 0, 2048); return &b }
	r.in = newInbound(&r.forwarder, nil)
	r.in.relayed = true
	return r
}

// ReceiveRelayed takes a datagram that a VTEP's node sent via a relay. It does not keep b, nor
// block: datagrams that find no room are dropped and counted.
func (s *Switch) ReceiveRelayed(vtep netip.Addr, b []byte) {
	r := s.relays
	copied := r.spare.Get().(*[]byte)
	*copied = append((*copied)[:0], b...)
	select {
	case r.queue <- relayedDatagram{vtep, copied}:
	default:
		r.spare.Put(copied)
		l := &s.strays[r.shard]
		l.wireIn.add(1, len(b))
		l.drop(DropQueue, 1)
	}
}

func (r *relayReceiver) run(done <-chan struct{}) error {
	var batch [relayedBatch]relayedDatagram
	for {
		select {
		case <-done:
			return nil
		case batch[0] = <-r.queue:
		}
		n := 1
	collect:
		for n < len(batch) {
			select {
			case batch[n] = <-r.queue:
				n++
			default:
				break collect
			}
		}
		r.receive(batch[:n])
	}
}

// receive handles datagrams, and returns their memory.
func (r *relayReceiver) receive(batch []relayedDatagram) {
	r.epoch.enter()
	t := r.sw.table.Load()
	r.in.taps = r.sw.allTaps()
	for _, d := range batch {
		if d.vtep != r.in.run.from {
			r.in.endRun()
			r.in.run.from = d.vtep
		}
		r.in.handle(t, *d.b, len(*d.b))
	}
	r.in.endRun()
	r.in.joiner.Flush()
	r.flush()
	r.epoch.leave()
	for _, d := range batch {
		r.spare.Put(d.b)
	}
}
