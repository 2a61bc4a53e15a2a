package meter

import (
	"sync"
	"time"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/flowlog"
)

const (
	// maxFlows limits the flows of one port. Each takes about 200 bytes.
	maxFlows = 1 << 17
	// evictionSample is the number of flows of which the longest silent one makes room.
	evictionSample = 8
	// The port ranges for clients start here, in Linux and in gVisor.
	firstEphemeral       = 32768
	firstGVisorEphemeral = 16000
)

// Times in seconds.
const (
	synPatience = 10 // until a connection has no answer
	udpPatience = 2  // until a flow without an answer or an error is OK: many servers never answer

	// Silence after which a flow is forgotten.
	closedTimeout     = 10
	udpTimeout        = 60
	unansweredTimeout = 130
	halfClosedTimeout = 2*60*60 + 4*60
	openTimeout       = 5 * 24 * 60 * 60
)

// A flow is a TCP connection, or the datagrams between two ports.
type flow struct {
	edge        flowlog.Edge
	bytes       uint64 // that the log does not have yet
	began, last int64  // by the table's clock
	local       [4]byte
	isn         uint32
	streams     [2]stream // by direction
	opener      direction
	failure     flowlog.Verdict // OK: none; an answer overrides it
	answered    bool            // both ends have sent
	counted     bool            // the log has the connection
	guessed     bool            // the meter has not seen its start
	ignored     bool            // another place counts it
}

func (f *flow) timeout(k key) int64 {
	switch a, b := &f.streams[in], &f.streams[out]; {
	case !k.isTCP():
		return udpTimeout
	case !f.answered:
		return unansweredTimeout
	case a.fin && b.fin:
		return closedTimeout
	case a.fin || b.fin:
		return halfClosedTimeout
	}
	return openTimeout
}

// A table has some of a meter's flows. The log watches it while it has any.
type table struct {
	meter *Meter

	mu    sync.Mutex
	flows map[key]*flow // nil: the log does not watch the table
	clock int64         // Unix time of the last collection

	_ [32]byte // one cache line for each table
}

// beginLocked adds the flow of a packet.
func (t *table) beginLocked(p *packet, opener direction) *flow {
	if t.flows == nil {
		t.flows, t.clock = make(map[key]*flow), time.Now().Unix()
		t.meter.log.Watch(t)
	}
	if len(t.flows) >= maxFlows/numTables {
		t.evictLocked()
	}
	edge, ok := t.meter.namer.Edge(p.key.flow(p.local, opener))
	f := &flow{edge: edge, ignored: !ok, began: t.clock, last: t.clock, local: p.local, opener: opener}
	t.flows[p.key] = f
	return f
}

// evictLocked ends a flow that has been silent for long. If it goes on, its bytes are counted as after a restart.
func (t *table) evictLocked() {
	var oldest key
	sampled := 0
	for k, f := range t.flows {
		if sampled == 0 || f.last < t.flows[oldest].last {
			oldest = k
		}
		if sampled++; sampled == evictionSample {
			break
		}
	}
	t.endLocked(oldest, t.flows[oldest])
}

// datagram counts a UDP datagram, or several of one flow.
func (t *table) datagram(p *packet) {
	size := p.length
	if p.fragment {
		size = encap.UDP(p.transport).Length()
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	f := t.flows[p.key]
	if f == nil {
		opener := p.dir
		if p.looksLikeAnswer() {
			opener = opener.reverse()
		}
		f = t.beginLocked(p, opener)
		f.counted = opener != p.dir
	}
	f.last = t.clock
	f.answered = f.answered || p.dir != f.opener
	f.bytes += uint64(max(size-encap.UDPHeaderLen, 0))
}

// looksLikeAnswer reports whether a packet goes from a server's port to a client's.
func (p *packet) looksLikeAnswer() bool {
	src, dst := p.key.localPort, p.key.remotePort
	if p.dir == in {
		src, dst = dst, src
	}
	return src < firstGVisorEphemeral && dst >= firstEphemeral
}

func (t *table) unreachable(k key, verdict flowlog.Verdict) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if f := t.flows[k]; f != nil && !f.answered {
		t.failLocked(k, f, verdict)
	}
}

// failLocked counts a flow that has had no answer. The rules have the last word on its verdict.
func (t *table) failLocked(k key, f *flow, verdict flowlog.Verdict) {
	if f.counted || f.ignored {
		return
	}
	if t.meter.namer.Denied(k.flow(f.local, f.opener)) {
		verdict = flowlog.Denied
	}
	f.failure, f.counted = verdict, true
	t.meter.log.Add(flowlog.Key{Edge: f.edge, Verdict: verdict}, 1, 0)
}

// reportLocked gives the log what it lacks of a flow. With final it waits no longer for an answer.
func (t *table) reportLocked(k key, f *flow, final bool) {
	age := t.clock - f.began
	switch {
	case f.ignored:
		return
	case f.answered:
	case k.isTCP():
		if final || age >= synPatience {
			t.failLocked(k, f, flowlog.NoAnswer)
		}
		return
	case !f.counted && !final && age < udpPatience:
		return
	default:
		t.failLocked(k, f, flowlog.OK)
		if f.failure != flowlog.OK {
			f.bytes = 0
		}
	}
	var connections uint64
	if !f.counted {
		connections = 1
	}
	if connections+f.bytes > 0 {
		t.meter.log.Add(flowlog.Key{Edge: f.edge}, connections, f.bytes)
	}
	f.counted, f.bytes = true, 0
}

func (t *table) endLocked(k key, f *flow) {
	t.reportLocked(k, f, true)
	delete(t.flows, k)
}

// Collect implements [flowlog.Source].
func (t *table) Collect(now time.Time) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.clock = now.Unix()
	for k, f := range t.flows {
		if t.clock-f.last > f.timeout(k) {
			t.endLocked(k, f)
		} else if !f.counted || f.bytes > 0 {
			t.reportLocked(k, f, false)
		}
	}
	if len(t.flows) == 0 {
		t.flows = nil
		t.meter.log.Unwatch(t)
	}
}

// endAll ends all flows.
func (t *table) endAll(now time.Time) {
	t.mu.Lock()
	for k, f := range t.flows {
		t.endLocked(k, f)
	}
	t.mu.Unlock()
	t.Collect(now)
}
