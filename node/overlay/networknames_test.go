package overlay

import "testing"

func TestNetworkName(t *testing.T) {
	names := map[string]string{"3f2a99": "lan", "3f2b00": "dmz", "77aa00": "3f2a"}
	for term, want := range map[string]string{"lan": "lan", "3f2a99": "lan", "77": "3f2a", "3f2a": "3f2a", "3f2b": "dmz", "3f2": "3f2", "": "", "nosuch": "nosuch"} {
		if got := NetworkName(names, term); got != want {
			t.Errorf("%q: %q, want %q", term, got, want)
		}
	}
}
