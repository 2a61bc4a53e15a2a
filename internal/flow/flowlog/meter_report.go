package flowlog

import (
	"github.com/ovnd/ovnd/internal/flow/flowtrack"
)

// Seconds that a flow waits before it enters the log.
const (
	patience    = 10 // for the answer to a SYN, or for the opener and names of a flow from before the meter
	udpPatience = 2  // for an answer or an ICMP error; many servers never answer, so silence counts as OK
)

// An occasion is the reason for a report.
type occasion uint8

const (
	eachSecond occasion = iota
	withSilent          // the log wants to know all open connections
	atEnd
)

// reportLocked passes a flow's new counts to the log.
func (t *table) reportLocked(k key, f *flow, when occasion) {
	waited := func(seconds int64) bool { return when == atEnd || t.clock-f.began >= seconds }
	switch f.state {
	case opening, unnamed:
		// A short job may end before the peer of its datagram could answer.
		mayArrive := t.clock-f.began < udpPatience && f.delivery.awaitsPeer.Load()
		switch {
		case when == eachSecond && f.awaitsHello(k, t.clock-f.began):
		case f.answered(), !k.IsTCP() && waited(udpPatience) && (mayArrive || !f.delivery.isFailing()):
			t.countLocked(k, f, OK)
		case waited(patience):
			t.countLocked(k, f, NoAnswer)
		}
		return
	case midstream:
		t.resumeLocked(k, f, waited(patience))
	case failed, undelivered:
		if f.answered() || f.state == undelivered && f.delivery.hasRecovered() {
			f.state = logged
		} else {
			f.bytes = 0
		}
	case refused, logged, ignored:
	}
	present := when != eachSecond && k.IsTCP()
	hasNews := f.bytes > 0 || present
	if f.state == logged && hasNews {
		t.meter.log.Add(Key{Edge: f.edge}, 0, f.bytes)
		f.bytes = 0
	}
}

// nameLocked sets the edge of a flow. If another meter counts the flow, it becomes ignored.
func (t *table) nameLocked(k key, f *flow) {
	edge, ok := t.meter.namer.Edge(f.with(k))
	if f.edge.Note == Probe { // the namer reports a probe only once
		edge.Note = Probe
	}
	f.edge = edge
	if f.opener == flowtrack.Unknown {
		f.edge.Note = OpenerUnknown
	}
	if !ok {
		f.state = ignored
	}
}

// countLocked adds a new connection to the log, unless it is logged already. An unanswered connection that the rules
// forbid is logged as denied, whatever verdict says.
func (t *table) countLocked(k key, f *flow, verdict Verdict) {
	if f.state == unnamed {
		f.state = opening
		t.nameLocked(k, f)
	}
	if f.state != opening {
		return
	}
	if !f.answered() && t.meter.namer.Denied(f.with(k)) {
		verdict = Denied
	}
	f.state = logged
	if verdict != OK {
		f.state, f.bytes = failed, 0
	}
	if verdict != OK && verdict != Denied && f.delivery.isFailing() {
		f.state = undelivered
	}
	t.meter.log.Add(Key{Edge: f.edge, Verdict: verdict}, 1, f.bytes)
	f.bytes = 0
}

// resumeLocked names a flow in state midstream once packets or a socket have shown that it is open. Unless the flow is
// overdue, its opener and the owner of its remote address must be known too.
func (t *table) resumeLocked(k key, f *flow, overdue bool) {
	isOpen := f.answered()
	if !k.IsTCP() {
		isOpen = f.progress != 0
	}
	if !isOpen {
		return
	}
	complete := f.opener != flowtrack.Unknown && !t.meter.namer.Awaits(k.Remote().Addr())
	if complete || overdue {
		f.state = logged
		t.nameLocked(k, f)
	}
}
