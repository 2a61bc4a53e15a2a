package vip

// releases reports whether b, which may be nil, hands a UDP flow over.
func releases(b Backend, answered bool) bool {
	return b != nil && b.Releases(answered)
}

func (r *restoredBackend) Releases(answered bool) bool {
	b := r.found.Load()
	return b != nil && releases(*b, answered)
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
