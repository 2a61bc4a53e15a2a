package overlay

import (
	"net/netip"
	"slices"
	"testing"

	"github.com/ovnd/ovnd/internal/model/directory"
)

// A new gossip name is a restart, also after an absence. A node's first name, and its return under the same one, are not.
func TestPeerRuns(t *testing.T) {
	var runs peerRuns
	var versions []uint64 // of the snapshots before the restarts
	for i, name := range []string{"a", "a", "", "a", "b", "b", "", "c"} {
		snap := &directory.Snapshot{Version: uint64(i)}
		if name != "" {
			snap.Identities = map[string]directory.Identity{"node": {Name: name}}
		}
		runs.update(snap, func(before *directory.Snapshot, _ netip.Addr) { versions = append(versions, before.Version) })
	}
	if want := []uint64{3, 6}; !slices.Equal(versions, want) {
		t.Errorf("restarts after the snapshots %v, want %v", versions, want)
	}
}
