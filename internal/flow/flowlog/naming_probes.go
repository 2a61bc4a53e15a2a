package flowlog

import (
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/ovnd/ovnd/internal/model/directory"
)

const (
	// maxProbes limits the expected probes of one owner. A check tries at most 33 addresses.
	maxProbes = 256
	// probeLife is how long an announced probe may take to begin.
	probeLife = 2 * time.Second
)

// Probes are the connections that "ovnd check" is about to open. The zero value has none. It is safe for concurrent use.
type Probes struct {
	mu       sync.Mutex
	expected []probe
}

type probe struct {
	protocol uint8
	to       netip.AddrPort
	until    time.Time
}

// Expect marks the next flow to an address as a probe. If a program opens such a flow first, that flow gets the mark
// and the probe counts as ordinary, so the sums stay the same.
func (p *Probes) Expect(protocol uint8, to netip.AddrPort) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.expected = append(p.expected[max(len(p.expected)+1-maxProbes, 0):], probe{protocol, to, time.Now().Add(probeLife)})
}

// take returns the note for a new flow. p and snap may be nil.
func (p *Probes) take(snap *directory.Snapshot, protocol uint8, to netip.AddrPort) Note {
	if p == nil {
		return NoNote
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.expected = slices.DeleteFunc(p.expected, func(one probe) bool { return time.Now().After(one.until) })
	index := func(addr netip.Addr) int {
		return slices.IndexFunc(p.expected, func(one probe) bool { return one.protocol == protocol && one.to == netip.AddrPortFrom(addr, to.Port()) })
	}
	i := index(to.Addr())
	if i < 0 && len(p.expected) > 0 && snap != nil {
		if ep := snap.Endpoints.At(to.Addr()); ep != nil {
			i = index(ep.VIP) // a guest balances VIPs itself, so its manager sees the backend
		}
	}
	if i < 0 {
		return NoNote
	}
	p.expected = slices.Delete(p.expected, i, i+1)
	return Probe
}
