package vip

// A replaceable is a [Backend] whose UDP flows may move to other backends while it drains.
type replaceable interface {
	// IsReplaced reports whether the backend drains, and another one is ready. It runs on the packet path.
	IsReplaced() bool
}

// isReplaced takes a backend that may be nil.
func isReplaced(b Backend) bool {
	r, ok := b.(replaceable)
	return ok && r.IsReplaced()
}

func (r *restoredBackend) IsReplaced() bool {
	b := r.found.Load()
	return b != nil && isReplaced(*b)
}

// leavesBackend reports whether f is a UDP flow that has to move: its backend drains, and has never answered it.
func (f *flow) leavesBackend() bool {
	return !f.outKey.IsTCP() && f.state.Load()&replied == 0 && isReplaced(f.backend)
}

// retire makes the client's next datagram start a new flow. f goes on translating the late answers of its backend,
// until that is gone or f times out.
func (t *Table) retire(f *flow) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if !f.dropped {
		t.index.Load().remove(&f.outKey, f.outHash, f)
		t.tables.store.remove(f) // the next process restores one flow for each key
	}
}
