package stacklink

import (
	"sync"
	"time"

	"gvisor.dev/gvisor/pkg/tcpip/network/ipv4"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/flow/flowtrack"
)

// reassembleTimeout6 is gVisor's ipv6.ReassembleTimeout. Importing that package would link IPv6 into the small program.
const reassembleTimeout6 = time.Minute

// maxPartial limits the datagrams whose fragments are followed. Beyond it gVisor's 4 MiB for
// reassembly are used up too, unless the fragments are tiny.
const maxPartial = 4096

// fragments tracks the reassembly of datagrams, because gVisor does not count the datagrams that it discards. The zero value
// is ready to use.
type fragments struct {
	mu      sync.Mutex
	partial map[datagramID]partialDatagram
	lost    uint64 // fragments
}

// A datagramID has the values that all fragments of a datagram share.
type datagramID = flowtrack.Key

type partialDatagram struct {
	since          time.Time
	packets, bytes int // that have arrived
	size           int // bytes; 0 before the last fragment
}

// received records a fragment.
func (f *fragments) received(ip encap.IP, now time.Time) {
	id, ok := (&flowtrack.Parsed{IP: ip}).DatagramKey()
	if !ok {
		return
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	d, known := f.partial[id]
	if !known || f.expireLocked(id, now) {
		f.makeRoomLocked()
		d = partialDatagram{since: now}
	}
	d.packets++
	d.bytes += len(ip.Payload())
	if !ip.MoreFragments {
		d.size = ip.FragmentOffset + len(ip.Payload())
	}
	if d.size != 0 && d.bytes >= d.size {
		delete(f.partial, id)
		return
	}
	f.partial[id] = d
}

// makeRoomLocked gives up one datagram if the table is full.
func (f *fragments) makeRoomLocked() {
	if f.partial == nil {
		f.partial = make(map[datagramID]partialDatagram)
	}
	if len(f.partial) < maxPartial {
		return
	}
	for id := range f.partial {
		f.giveUpLocked(id)
		return
	}
}

// expireLocked gives up a datagram if gVisor has done so, and reports that.
func (f *fragments) expireLocked(id datagramID, now time.Time) bool {
	timeout := ipv4.ReassembleTimeout
	if id.Local().Addr().Is6() {
		timeout = reassembleTimeout6
	}
	expired := now.Sub(f.partial[id].since) >= timeout
	if expired {
		f.giveUpLocked(id)
	}
	return expired
}

func (f *fragments) giveUpLocked(id datagramID) {
	f.lost += uint64(f.partial[id].packets)
	delete(f.partial, id)
}

// count returns the number of fragments that were given up until now.
func (f *fragments) count(now time.Time) uint64 {
	f.mu.Lock()
	defer f.mu.Unlock()
	for id := range f.partial {
		f.expireLocked(id, now)
	}
	return f.lost
}

// Incomplete returns the number of received fragments whose datagram did not become complete in 30 s, or 60 s for IPv6.
func (l *Link) Incomplete() uint64 { return l.fragments.count(time.Now()) }
