package discovery

import (
	"log/slog"
	"testing"
	"testing/synctest"
)

// Other nodes take a claim with a lower number for a replay, so the numbers grow also if the clock was set back.
func TestSequenceAfterClockWasAhead(t *testing.T) {
	d := &Discovery{cfg: Config{StateDir: t.TempDir(), Log: slog.Default()}}
	ahead := d.firstSequence()
	synctest.Test(t, func(t *testing.T) { // in the year 2000
		if next := d.firstSequence(); next <= ahead {
			t.Errorf("a run begins at %d, after one that began at %d", next, ahead)
		}
	})
}
