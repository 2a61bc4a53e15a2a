package endpoint

import (
	"sync"

	"github.com/ovnd/ovnd/internal/endpoint/userstack"
)

// Drops counts the received packets that the stacks have dropped, by reason. The reasons begin with "stack_".
func (s *Stacks) Drops() map[string]uint64 { return s.drops.total() }

// stackDrops sums up the drops of all stacks, also of closed ones. The zero value is ready.
type stackDrops struct {
	mu      sync.Mutex
	open    map[*userstack.Stack]struct{}
	retired map[string]uint64
}

func (d *stackDrops) add(s *userstack.Stack) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.open == nil {
		d.open, d.retired = make(map[*userstack.Stack]struct{}), make(map[string]uint64)
	}
	d.open[s] = struct{}{}
}

// retire keeps the last counts of a closed stack.
func (d *stackDrops) retire(s *userstack.Stack) {
	d.mu.Lock()
	defer d.mu.Unlock()
	delete(d.open, s)
	for reason, n := range s.Drops() {
		d.retired[reason] += n
	}
}

func (d *stackDrops) total() map[string]uint64 {
	d.mu.Lock()
	defer d.mu.Unlock()
	total := make(map[string]uint64)
	count := func(drops map[string]uint64) {
		for reason, n := range drops {
			total["stack_"+reason] += n
		}
	}
	count(d.retired)
	for s := range d.open {
		count(s.Drops())
	}
	return total
}
