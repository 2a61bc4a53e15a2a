package background

import "testing"

func TestJobWarning(t *testing.T) {
	for limits, want := range map[uint32]bool{
		0: false, jobKillOnClose: true, jobKillOnClose | jobBreakawayOK: false, jobKillOnClose | jobSilentBreakawayOK: false,
	} {
		if got := jobWarning(limits); (got != "") != want {
			t.Errorf("limits %#x: %q", limits, got)
		}
	}
}
