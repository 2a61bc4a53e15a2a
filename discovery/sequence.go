package discovery

import (
	"math"
	"time"
)

const (
	// sequenceFile has the first sequence number of the last run's claims.
	sequenceFile = "claim-sequence.json"
	// claimsOfRun is more than the number of claims that one run signs.
	claimsOfRun = 1 << 32

	// tableTimeFile has a Lamport time above those of all entries that this node has made.
	tableTimeFile = "gossip-time.json"
	// tableTimeLead is more than the number of entries that a swarm makes between two ticks.
	tableTimeLead = 1 << 18
)

// firstSequence returns a number above those of all earlier runs, whose claims other nodes may still have.
// The clock alone would not do, because it may have been ahead.
func (d *Discovery) firstSequence() uint64 {
	var last uint64
	_ = load(d.path(sequenceFile), &last) // the clock remains
	first := max(uint64(max(time.Now().UnixNano(), 0)), last+claimsOfRun)
	if err := save(d.path(sequenceFile), first, false); err != nil {
		d.cfg.Log.Debug("cannot save the sequence number of endpoint claims: the next run derives it from the clock", "error", err)
	}
	return first
}

// saveTableTime keeps tableTimeFile ahead of gossip's time. It rarely writes: that time jumps only when a node starts.
func (l *loop) saveTableTime() {
	now := min(l.gossip.db.TableTime(), math.MaxInt64) // any member can claim any time
	if now+tableTimeLead <= l.cfg.tableTime {
		return
	}
	l.cfg.tableTime = now + 2*tableTimeLead // twice, so that the next write is a whole lead away
	// A boot after a power cut starts from the wall clock. Only a time far ahead of that needs a durable file.
	clockSuffices := int64(now) <= time.Now().Add(time.Minute).UnixMicro()
	if err := save(l.path(tableTimeFile), l.cfg.tableTime, !clockSuffices); err != nil {
		l.cfg.Log.Debug("cannot save gossip's logical time: the next run derives it from the clock", "error", err)
	}
}
