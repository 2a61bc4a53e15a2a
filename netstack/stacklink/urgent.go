package stacklink

import (
	"io"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"weak"

	"gvisor.dev/gvisor/pkg/tcpip"
	"gvisor.dev/gvisor/pkg/tcpip/header"
	"gvisor.dev/gvisor/pkg/tcpip/transport/tcp"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/netstack/congestion"
	"github.com/ovnd/ovnd/netstack/gvisorhooks"
)

// maxUrgentBytes limits the unread urgent bytes of a connection. A further one resets it.
const maxUrgentBytes = 1024

// urgentBytes keeps urgent bytes (MSG_OOB) out of the ordinary data. gVisor ignores the urgent pointer, and cannot send one. So the
// link notes their sequence numbers, and a [Budgeted] endpoint skips them when it is read.
type urgentBytes struct {
	count atomic.Int32 // len(unread); while it is 0 no lookup is needed

	mu sync.Mutex
	// unread has sorted sequence numbers. Its keys are weak because an endpoint may never get an owner who removes it.
	unread map[weak.Pointer[tcp.Endpoint]][]uint32
}

// received notes the urgent byte of a segment, before the stack gets it.
//
// Only the segment that contains the byte counts. The urgent pointer of earlier segments is only 0xffff if the byte is far
// ahead.
func (u *urgentBytes) received(l *Link, ip encap.IP, segment encap.TCP) {
	const mask = encap.TCPFlagURG | encap.TCPFlagACK | encap.TCPFlagSYN | encap.TCPFlagRST
	if segment.Flags()&mask != encap.TCPFlagURG|encap.TCPFlagACK {
		return
	}
	end := int(header.TCP(segment).UrgentPointer()) // after the byte, RFC 6093
	if end == 0 || end > len(segment.Payload()) {
		return
	}
	if ep := inbound(ip, segment).endpoint(l.stack); ep != nil && !u.add(ep, segment.Seq()+uint32(end)-1) {
		segment.SetFlags(0) // so gVisor takes none of its data
		go ep.Abort()       // the caller must not block
	}
}

// add returns false if ep has too many urgent bytes.
func (u *urgentBytes) add(ep *tcp.Endpoint, seq uint32) bool {
	key := weak.Make(ep)
	u.mu.Lock()
	defer u.mu.Unlock()
	list, ok := u.unread[key]
	if !ok {
		runtime.AddCleanup(ep, u.forget, key)
	}
	at, known := slices.BinarySearchFunc(list, seq, func(a, b uint32) int { return int(int32(a - b)) })
	if known || len(list) == maxUrgentBytes {
		return known
	}
	if u.unread == nil {
		u.unread = make(map[weak.Pointer[tcp.Endpoint]][]uint32)
	}
	u.unread[key] = slices.Insert(list, at, seq)
	u.count.Store(int32(len(u.unread)))
	return true
}

func (u *urgentBytes) forget(key weak.Pointer[tcp.Endpoint]) {
	u.mu.Lock()
	defer u.mu.Unlock()
	delete(u.unread, key)
	u.count.Store(int32(len(u.unread)))
}

// offsets returns how far from the next unread byte of ep its urgent bytes are. The caller holds the endpoint's lock.
func (u *urgentBytes) offsets(ep *tcp.Endpoint) ([]int, error) {
	if u.count.Load() == 0 {
		return nil, nil
	}
	key := weak.Make(ep)
	u.mu.Lock()
	defer u.mu.Unlock()
	list := u.unread[key]
	if len(list) == 0 {
		return nil, nil
	}
	next, err := gvisorhooks.NextUnread(ep)
	if err != nil {
		return nil, err
	}
	list = slices.DeleteFunc(list, func(seq uint32) bool { return congestion.Before(seq, next) })
	u.unread[key] = list
	offsets := make([]int, len(list))
	for i, seq := range list {
		offsets[i] = int(seq - next)
	}
	return offsets, nil
}

// An urgentFilter is the writer of one read from an endpoint. It passes all bytes but the urgent ones on.
type urgentFilter struct {
	owner   *budgeted
	dst     io.Writer
	begun   bool
	urgent  []int // offsets in this read
	taken   int   // bytes of this read, the skipped ones included
	skipped int
}

// Write implements [io.Writer]. gVisor calls it with the endpoint's lock held, so no further data joins the read.
func (f *urgentFilter) Write(b []byte) (n int, err error) {
	if !f.begun {
		if f.urgent, err = f.owner.link.urgent.offsets(Unwrap(f.owner)); err != nil {
			return 0, err
		}
		f.begun = true
	}
	for n < len(b) && err == nil {
		ordinary := b[n:]
		if len(f.urgent) > 0 {
			ordinary = ordinary[:min(len(ordinary), f.urgent[0]-f.taken)]
		}
		m := 1
		if len(ordinary) > 0 {
			m, err = f.dst.Write(ordinary)
		} else {
			f.urgent = f.urgent[1:]
			f.skipped++
		}
		n, f.taken = n+m, f.taken+m
	}
	return n, err
}

// Read implements [tcpip.Endpoint], for one goroutine at a time.
func (e *budgeted) Read(dst io.Writer, opts tcpip.ReadOptions) (tcpip.ReadResult, tcpip.Error) {
	for {
		e.filter = urgentFilter{owner: e, dst: dst}
		result, err := e.Endpoint.Read(&e.filter, opts)
		skipped := e.filter.skipped
		e.filter = urgentFilter{}
		if result.Count > skipped || skipped == 0 { // otherwise the caller would take 0 bytes for the end
			return tcpip.ReadResult{Count: result.Count - skipped, Total: result.Total - skipped}, err
		}
	}
}
