package flowlog

import (
	"maps"
	"os"
	"sync"
	"time"

	"github.com/ovnd/ovnd/internal/disk/jsonfile"
	"github.com/ovnd/ovnd/internal/flow/flowtrack"
)

const (
	// maxHandedOver limits the flows that a process hands over. For most other flows, the sockets show which end is the opener.
	maxHandedOver = 1 << 16
	// handoverLife is how long a handover waits for the next process and its ports.
	handoverLife = 5 * time.Minute
	// doubtSeconds applies after a restart without a handover. For this long, the first datagram of a flow may be an answer.
	doubtSeconds = 3
)

// Flows returns the open flows, with the addresses that the port sees.
func (m *Meter) Flows() (flows []flowtrack.Flow) {
	if m == nil {
		return nil
	}
	for i := range m.tables {
		flows = m.tables[i].appendOpen(flows)
	}
	return flows
}

func (t *table) appendOpen(flows []flowtrack.Flow) []flowtrack.Flow {
	t.mu.Lock()
	defer t.mu.Unlock()
	for k, f := range t.flows {
		mayBeDenied := f.opener == flowtrack.Unknown && !f.progress.Has(flowtrack.Sent(flowtrack.Out, 0)) // the meter also sees denied packets
		isOpen := f.state != failed && f.state != undelivered && !mayBeDenied
		if k.IsTCP() {
			isOpen = f.answered() && !f.progress.Has(flowtrack.Closed)
		}
		if isOpen {
			flows = append(flows, f.with(k))
		}
	}
	return flows
}

// Expect tells the meter who opened a flow that may have begun before the meter. The flow enters the log only if
// its packets show that it is open. If the meter knows the opener already, it keeps that opener.
func (m *Meter) Expect(f flowtrack.Flow) { m.adopt(f, 0) }

// Resume tells a new meter that its port is older than this process, and has these connected sockets. Call it
// before the first packet.
func (m *Meter) Resume(sockets []flowtrack.Flow) {
	if !m.inherited {
		m.doubtUntil = time.Now().Unix() + doubtSeconds
	}
	for _, f := range sockets {
		m.adopt(f, flowtrack.Answered)
	}
}

// adopt adds a flow whose start the meter has missed. For TCP, progress has the facts that are known about the flow.
func (m *Meter) adopt(old flowtrack.Flow, progress flowtrack.Progress) {
	if m == nil || !old.Local.IsValid() || old.Local.Addr().BitLen() != old.Remote.Addr().BitLen() {
		return
	}
	k := old.Key()
	k.ClearLocalAddr()
	t := m.tableOf(&k)
	t.mu.Lock()
	defer t.mu.Unlock()
	f := t.flows[k]
	if f == nil {
		f = t.addLocked(k, old.Local.Addr())
	}
	if f.opener == flowtrack.Unknown {
		f.opener, f.state = old.Opener(), midstream
	}
	if k.IsTCP() {
		f.progress |= progress
	}
}

// A handover is the file that tells the next process who opened the flows.
type handover struct {
	Written time.Time
	Ports   map[string][]flowtrack.Flow
}

// A Meters has the meters of a process, and hands their flows over to the next process. It is safe for concurrent use.
type Meters struct {
	log  *Log
	file string

	mu        sync.Mutex
	meters    map[*Meter]string // the values are the names of their ports
	inherited handover
}

// NewMeters returns a registry with the flows that the previous process has left in a file, and removes the file.
func NewMeters(log *Log, file string) *Meters {
	var inherited handover
	if jsonfile.Load(file, &inherited) != nil {
		inherited = handover{} // the meters rely on the sockets, as after a crash
	}
	_ = os.Remove(file) // it expires anyway
	return &Meters{log: log, file: file, meters: make(map[*Meter]string), inherited: inherited}
}

// New returns a meter as [NewMeter] does. port is a name that the port also had in the previous process.
func (r *Meters) New(port string, namer Namer) *Meter {
	m := NewMeter(r.log, namer)
	m.unregister = func() {
		r.mu.Lock()
		defer r.mu.Unlock()
		delete(r.meters, m)
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.meters[m] = port
	if time.Since(r.inherited.Written) > handoverLife {
		r.inherited.Ports = nil
	}
	var flows []flowtrack.Flow
	flows, m.inherited = r.inherited.Ports[port]
	delete(r.inherited.Ports, port)
	for _, f := range flows {
		m.Expect(f)
	}
	return m
}

// HandOver writes the open flows to the file. It does nothing if r is nil.
func (r *Meters) HandOver() error {
	if r == nil {
		return nil
	}
	r.mu.Lock()
	meters := maps.Clone(r.meters)
	r.mu.Unlock()
	h, room := handover{Written: time.Now(), Ports: make(map[string][]flowtrack.Flow)}, maxHandedOver
	for m, port := range meters {
		if flows := m.Flows(); len(flows) <= room {
			h.Ports[port] = flows
			room -= len(flows)
		}
	}
	return jsonfile.SaveCache(r.file, h)
}
