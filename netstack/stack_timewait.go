package netstack

import (
	"math"
	"sync"
	"time"

	"gvisor.dev/gvisor/pkg/tcpip"
	"gvisor.dev/gvisor/pkg/tcpip/stack"
	"gvisor.dev/gvisor/pkg/tcpip/transport/tcp"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/netstack/gvisorhooks/inline"
	"github.com/ovnd/ovnd/netstack/stacklink"
)

// maxTimeWaits is the number of connections a second that may enter TIME-WAIT. Further
// ones close at once, as in Linux beyond tcp_max_tw_buckets: a peer that repeats its FIN
// then gets a reset instead of an acknowledgment. gVisor keeps the whole endpoint in
// TIME-WAIT, some kilobytes.
const maxTimeWaits = 256

// timeWaits manages the connections of a stack that are in TIME-WAIT.
type timeWaits struct {
	stack *stack.Stack

	mu   sync.Mutex
	fins int // received since the last tick
}

// received looks at a segment before the stack gets it.
func (w *timeWaits) received(ip encap.IP, segment encap.TCP) {
	switch {
	case isSYN(segment):
		w.reopen(ip, segment)
	case segment.Flags()&encap.TCPFlagFIN != 0:
		w.countFIN()
	}
}

// reopen ends a connection in TIME-WAIT if the client opens a new one from the same port
// (RFC 9293 §3.6.1 allows it). gVisor would pass such a SYN to a listening endpoint. These
// stacks have none, so the client would wait a second before it repeats the SYN.
func (w *timeWaits) reopen(ip encap.IP, syn encap.TCP) {
	id := stack.TransportEndpointID{
		LocalAddress: stacklink.ToAddr(ip.Dst()), LocalPort: syn.DstPort(),
		RemoteAddress: stacklink.ToAddr(ip.Src()), RemotePort: syn.SrcPort(),
	}
	ep, ok := w.stack.FindTransportEndpoint(stacklink.ProtocolOf(ip.Dst()), tcp.ProtocolNumber, id, nic).(*tcp.Endpoint)
	if ok && ep.EndpointState() == tcp.StateTimeWait {
		inline.EndTimeWait(ep)
	}
}

// countFIN turns TIME-WAIT off until the next tick when too many connections have ended.
func (w *timeWaits) countFIN() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.fins++
	if w.fins == maxTimeWaits+1 {
		w.set(0)
	}
}

// tick turns TIME-WAIT on again. Call it every second.
func (w *timeWaits) tick() {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.fins > maxTimeWaits {
		w.set(stacklink.TimeWait)
	}
	w.fins = 0
}

// set sets how long connections that end from now on stay in TIME-WAIT.
func (w *timeWaits) set(d time.Duration) {
	option := tcpip.TCPTimeWaitTimeoutOption(d)
	_ = w.stack.SetTransportProtocolOption(tcp.ProtocolNumber, &option) // accepts every value
}

// A loopClock is the clock of a stack. It runs timers without a delay on the stack's loop,
// such as those that skip TIME-WAIT. Go would wake a thread for each.
type loopClock struct {
	tcpip.Clock
	loop *eventLoop
}

// AfterFunc implements [tcpip.Clock].
func (c loopClock) AfterFunc(d time.Duration, f func()) tcpip.Timer {
	if d > 0 {
		return c.Clock.AfterFunc(d, f)
	}
	expired := c.Clock.AfterFunc(math.MaxInt64, f) // for Reset
	expired.Stop()
	c.loop.post(jobFunc(f))
	return expired
}
