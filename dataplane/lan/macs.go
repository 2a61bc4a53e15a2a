package lan

import (
	"slices"
	"sync"

	"github.com/ovnd/ovnd/encap"
)

// MaxMACs limits the MACs that a bridge learns behind one port. At the limit, a new MAC evicts the port's oldest MAC.
const MaxMACs = 256

// MACs is the learned part of a bridge's forwarding database. The zero value is empty. All methods are safe for
// concurrent use.
type MACs[Port comparable] struct {
	mu     sync.RWMutex
	ports  map[encap.MAC]Port
	byPort map[Port][]encap.MAC // the oldest first
}

// Port returns the port that has last sent from a MAC, or the zero value.
func (t *MACs[Port]) Port(mac encap.MAC) Port {
	t.mu.RLock()
	defer t.mu.RUnlock()
	return t.ports[mac]
}

// Learn records that a port has sent from a MAC. The MAC moves if another port had it, as in a VRRP failover.
func (t *MACs[Port]) Learn(mac encap.MAC, p Port) {
	if t.Port(mac) == p {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.ports == nil {
		t.ports, t.byPort = make(map[encap.MAC]Port), make(map[Port][]encap.MAC)
	}
	t.removeLocked(mac)
	if len(t.byPort[p]) == MaxMACs {
		t.removeLocked(t.byPort[p][0])
	}
	t.ports[mac], t.byPort[p] = p, append(t.byPort[p], mac)
}

func (t *MACs[Port]) removeLocked(mac encap.MAC) {
	if p, ok := t.ports[mac]; ok {
		delete(t.ports, mac)
		t.byPort[p] = slices.DeleteFunc(t.byPort[p], func(other encap.MAC) bool { return other == mac })
	}
}

// Forget removes the MACs of a port that has been closed.
func (t *MACs[Port]) Forget(p Port) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, mac := range t.byPort[p] {
		delete(t.ports, mac)
	}
	delete(t.byPort, p)
}
