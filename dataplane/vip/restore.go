package vip

import (
	"net/netip"
	"sync/atomic"

	"github.com/ovnd/ovnd/internal/flow/flowfile"
)

// Seconds after the start of the process, or after a flow was restored.
const (
	// claimTimeout is how long saved flows wait for their sandbox to reconnect.
	claimTimeout = 300
	// backendTimeout is how long a restored flow waits for gossip to announce its backend.
	backendTimeout = 60
	// datagramTimeout is the same for UDP, whose client gets no error meanwhile, and may be served by another backend.
	datagramTimeout = 5
)

// Persist keeps the flows in a file, so that they outlive a process that is killed. Call it
// before [Tables.Restore], and [Tables.Close] at the end. If the file cannot be written
// later, failed is called once, on the packet path, and flows are no longer saved.
func (a *Tables) Persist(path string, failed func(error)) (err error) {
	a.store.File, err = flowfile.Open(path, failed)
	return err
}

// Close closes the file of [Tables.Persist]. Close all tables first.
func (a *Tables) Close() error { return a.store.Close() }

// Restore is like New, but the table starts with the flows that the endpoint with this ID had
// in the previous process.
func (a *Tables) Restore(owner any, endpointID string) *Table {
	t := a.New(owner)
	t.mu.Lock()
	defer t.mu.Unlock()
	t.endpoint = flowfile.OwnerOf(endpointID)
	for _, saved := range a.store.Take(t.endpoint) {
		t.restoreLocked(saved)
	}
	return t
}

// restoreLocked adds a saved flow. It counts as established even if its SYN had no answer yet:
// the client repeats the SYN, which goes to the same backend.
func (t *Table) restoreLocked(s flowfile.Flow) {
	f := &flow{table: t, outKey: outKeyOf(s.Protocol, s.Client, s.Service), isn: s.ISN, restored: true}
	if s.Client.Addr().Is4() != s.Backend.Is4() || s.Service.Addr().Is4() != s.Backend.Is4() {
		return // a damaged slot
	}
	if uint32(s.State)&exact != 0 || t.find(&f.outKey) != nil || !t.tables.reserve(t, f.outKey.IsTCP()) {
		return
	}
	f.setNAT(s.Client, s.Service, netip.AddrPortFrom(s.Client.Addr(), s.SourcePort), netip.AddrPortFrom(s.Backend, s.Service.Port()))
	now := t.tables.clock.Load()
	if s.ToVIP {
		f.backend = &restoredBackend{addr: s.Backend, since: now}
	}
	// Acknowledgments are not saved, so an earlier FIN never counts as acknowledged.
	f.inEnd.Store(1)
	f.outEnd.Store(1)
	f.state.Store(uint32(s.State)&savedStates | open)
	f.lastSeen.Store(now)
	t.insert(f)
}

// A restoredBackend is the backend of a restored flow. A new process forwards before gossip
// has told it the services, so it starts with nothing but the address.
type restoredBackend struct {
	addr    netip.Addr
	since   uint32 // by the clock of Tables
	found   atomic.Pointer[Backend]
	counted bool // found was opened; guarded by Table.mu
}

func (r *restoredBackend) Addr() netip.Addr { return r.addr }
func (r *restoredBackend) Opened()          {}
func (r *restoredBackend) Failed(bool)      {}

func (r *restoredBackend) EndpointID() string {
	if b := r.found.Load(); b != nil {
		return (*b).EndpointID()
	}
	return ""
}

func (r *restoredBackend) Serving() bool {
	b := r.found.Load()
	return b != nil && (*b).Serving()
}

func (r *restoredBackend) Closed() {
	if r.counted {
		(*r.found.Load()).Closed()
	}
}

// awaitsBackend looks for the backend of a restored flow. It reports whether the flow has none
// yet and may go on waiting. Only expire calls it.
func (f *flow) awaitsBackend(now uint32, o Owner) bool {
	r, restored := f.backend.(*restoredBackend)
	if !restored || r.found.Load() != nil {
		return false
	}
	if b := o.Resume(f.table.owner, f.outKey.Remote().Addr(), r.addr); b != nil {
		f.resume(r, b)
		return false
	}
	if !f.outKey.IsTCP() {
		return now-r.since < datagramTimeout
	}
	return now-r.since < backendTimeout
}

// resume gives a restored flow its backend, which counts it unless it is closing.
func (f *flow) resume(r *restoredBackend, b Backend) {
	f.table.mu.Lock()
	defer f.table.mu.Unlock()
	r.found.Store(&b)
	if s := f.state.Load(); !f.dropped && s&reset == 0 && s&(finOut|finIn) != finOut|finIn {
		r.counted = true
		b.Opened()
	}
}
