package stacklink

import (
	"sync"
	"sync/atomic"

	"gvisor.dev/gvisor/pkg/tcpip/header"
	"gvisor.dev/gvisor/pkg/tcpip/stack"

	"github.com/ovnd/ovnd/encap"
)

const (
	// maxZeroWindows bounds the remembered connections with a zero window. Beyond it,
	// an arbitrary one is forgotten for each new one. So many connections can only be
	// there if most have ended without notice.
	maxZeroWindows = 4096
	// maxOvershoot is how many bytes a peer may have sent past a zero window: a window
	// scale of at most 2^14 rounds that many off, and a segment may be in flight.
	maxOvershoot = 1 << 16
	// maxACKOvershoot is that limit for an ACK without a reset. After a loss gVisor may close a window that it has
	// announced, and the peer may have filled all of it. No window is larger (RFC 7323, section 2.3).
	maxACKOvershoot = 1 << 30
)

// zeroWindows makes gVisor process ACKs from peers that have sent past a receive window
// which has closed. RFC 9293 §3.10.7.4 tells receivers to process valid ones. gVisor
// drops them ([header.Acceptable]), and with them the peer's window update. If the
// program behind the stack reads only after it has written, like an echo server or a
// proxy, both ends would wait for ever. gVisor drops such a peer's reset too, without the challenge ACK of RFC 5961.
type zeroWindows struct {
	count atomic.Int32 // len(next); while it is 0 no lookup is needed
	mu    sync.Mutex
	next  map[connection]uint32 // RCV.NXT, the sequence number that the stack expects
}

// sent records whether a packet of the stack closes or opens its window.
func (w *zeroWindows) sent(p *stack.PacketBuffer) {
	if p.TransportProtocolNumber != header.TCPProtocolNumber {
		return
	}
	tcp := header.TCP(p.TransportHeader().Slice())
	if len(tcp) < header.TCPMinimumSize {
		return
	}
	isZero := tcp.WindowSize() == 0 && !tcp.Flags().Contains(header.TCPFlagRst)
	if !isZero && w.count.Load() == 0 {
		return
	}
	c := outbound(p)
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.next == nil {
		w.next = make(map[connection]uint32)
	}
	delete(w.next, c)
	if isZero {
		for old := range w.next {
			if len(w.next) < maxZeroWindows {
				break
			}
			delete(w.next, old)
		}
		w.next[c] = tcp.AckNumber()
	}
	w.count.Store(int32(len(w.next)))
}

// received moves an ACK or a reset past a zero window to the beginning of the window, so that the stack accepts it.
func (w *zeroWindows) received(ip encap.IP, tcp encap.TCP) {
	flags := tcp.Flags()
	if w.count.Load() == 0 || flags&(encap.TCPFlagSYN|encap.TCPFlagFIN) != 0 || flags&(encap.TCPFlagACK|encap.TCPFlagRST) == 0 || len(tcp.Payload()) > 0 {
		return
	}
	c := inbound(ip, tcp)
	w.mu.Lock()
	next, ok := w.next[c]
	w.mu.Unlock()
	limit := uint32(maxACKOvershoot)
	if flags&encap.TCPFlagRST != 0 {
		limit = maxOvershoot
	}
	if ok && tcp.Seq()-next <= limit {
		tcp.SetSeq(next)
	}
}
