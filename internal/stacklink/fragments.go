package stacklink

import (
	"net/netip"
	"sync"
	"time"

	"gvisor.dev/gvisor/pkg/tcpip/network/ipv4"

	"github.com/ovnd/ovnd/encap"
)

// maxPartial limits the datagrams whose fragments are followed. Beyond it gVisor's 4 MiB for
// reassembly are used up too, unless the fragments are tiny.
const maxPartial = 4096

// fragments follows the reassembly of IPv4 datagrams, because gVisor does not count those that it
// gives up. The zero value is ready to use.
type fragments struct {
	mu      sync.Mutex
	partial map[datagramID]partialDatagram
	lost    uint64 // fragments
}

// A datagramID has the values that all fragments of a datagram share (RFC 791 §3.2).
type datagramID struct {
	src, dst netip.Addr
	id       uint16
	protocol uint8
}

type partialDatagram struct {
	since          time.Time
	packets, bytes int // that have arrived
	size           int // bytes; 0 before the last fragment
}

// received records a fragment.
func (f *fragments) received(ip encap.IP, now time.Time) {
	if ip.Is6() {
		return // networks have IPv4 only
	}
	id := datagramID{ip.Src(), ip.Dst(), encap.IPv4(ip.Packet).ID(), ip.Protocol}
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
	expired := now.Sub(f.partial[id].since) >= ipv4.ReassembleTimeout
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

// Incomplete returns the number of received fragments whose datagram did not become complete in 30 s.
func (l *Link) Incomplete() uint64 { return l.fragments.count(time.Now()) }
