package discovery

import "time"

const (
	// sequenceFile has the first sequence number of the last run's claims.
	sequenceFile = "claim-sequence.json"
	// claimsOfRun is more than the number of claims that one run signs.
	claimsOfRun = 1 << 32
)

// firstSequence returns a number above those of all earlier runs, whose claims other nodes may still have.
// The clock alone would not do, because it may have been ahead.
func (d *Discovery) firstSequence() uint64 {
	var last uint64
	_ = load(d.path(sequenceFile), &last) // the clock remains
	first := max(uint64(max(time.Now().UnixNano(), 0)), last+claimsOfRun)
	if err := save(d.path(sequenceFile), first, false); err != nil {
		d.cfg.Log.Debug("the next run numbers its claims by the clock alone", "error", err)
	}
	return first
}
