package cluster

import (
	"bytes"
	"errors"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/moby/moby/api/types/swarm"
	swarmapi "github.com/moby/swarmkit/v2/api"

	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// The backup of a follower in a locked swarm becomes the only manager, at another address.
func TestRestoreLockedFollower(t *testing.T) {
	tier.CI(t)
	leader := taskNode(t)
	follower := startChild(t, leader.join("127.0.0.3", swarm.NodeRoleManager)).ready()
	leader.must(request{Op: "secret", Target: "password", Data: "open sesame"}, nil)
	eventually.True(t, "autolock", func() bool { return leader.call(request{Op: "autolock"}, nil) == "" })
	var key string
	leader.must(request{Op: "unlockkey"}, &key)
	var before, after swarm.Swarm
	leader.must(request{Op: "swarm"}, &before)
	var b Backup
	eventually.True(t, "the follower knows", func() bool { return follower.call(request{Op: "backup"}, &b) == "" && b.Locked })
	if bytes.Contains(b.Store, []byte("open sesame")) {
		t.Error("the backup of a locked swarm shows a secret")
	}
	leader.kill()
	follower.kill()

	cfg := testConfig(t, "127.0.0.4", testPort(t))
	cfg.StateDir = filepath.Join(t.TempDir(), "restored")
	for wrong, want := range map[string]string{"": "--unlock-key-file", "SWMKEY-1-AAAA": "not the key"} {
		if err := b.Restore(cfg, wrong); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("with key %q: %v", wrong, err)
		}
	}
	if err := b.Restore(cfg, key+"\n"); err != nil {
		t.Fatal(err)
	}
	m := startChild(t, cfg).ready()
	eventually.True(t, "it leads", func() bool { return m.call(request{Op: "swarm"}, &after) == "" })
	m.awaitPreVote()
	if after.ID != before.ID || after.JoinTokens != before.JoinTokens {
		t.Errorf("the swarm was %+v, and is %+v", before, after)
	}
	if err := m.call(request{Op: "secret", Target: "password", Data: "x"}, nil); !strings.Contains(err, "exists") {
		t.Errorf("the secret once more: %q", err)
	}
	var nodes []swarm.Node
	m.must(request{Op: "nodes"}, &nodes)
	for _, n := range nodes {
		if isManager := n.Spec.Role == swarm.NodeRoleManager; isManager != (n.ID == b.NodeID) || isManager && n.ManagerStatus.Addr != cfg.AdvertiseAddr.String() {
			t.Errorf("node %s is a %s: %+v", n.ID, n.Spec.Role, n.ManagerStatus)
		}
	}
	other := startChild(t, m.join("127.0.0.5", swarm.NodeRoleManager)).ready()
	eventually.True(t, "its key is encrypted again", func() bool {
		_, err := (&stateDir{path: cfg.StateDir}).credentials()
		return errors.Is(err, errKeyLocked)
	})
	var leads string
	if other.must(request{Op: "handover"}, &leads); leads != "" {
		t.Errorf("a follower hands the leadership over to %q", leads)
	}
	eventually.True(t, "the handover", func() bool { return m.call(request{Op: "handover"}, &leads) == "" })
	if leads != "node-5" {
		t.Errorf("the leader hands over to %q", leads)
	}
}

// Agents compare keys by their Lamport times. Those of a restored manager differ from all that the lost one
// has used since the backup, also if that was restored itself.
func TestRestoredKeysAreNew(t *testing.T) {
	const year = 2 * 365 * 2 // rotations of two subsystems
	now := time.Now()
	restore := func(at time.Time) (first, clock uint64) {
		cl := &swarmapi.Cluster{EncryptionKeyLamportClock: 65000, NetworkBootstrapKeys: []*swarmapi.EncryptionKey{{LamportTime: 64995}, {LamportTime: 65000}}}
		renumberKeys(cl, at)
		if last := cl.NetworkBootstrapKeys[1].LamportTime; last != cl.EncryptionKeyLamportClock || last-cl.NetworkBootstrapKeys[0].LamportTime != 5 {
			t.Errorf("the keys have lost their order: %v", cl)
		}
		return cl.NetworkBootstrapKeys[0].LamportTime, cl.EncryptionKeyLamportClock
	}
	_, earlier := restore(now.Add(-time.Hour))
	for at, used := range map[time.Time]uint64{now: earlier + year, time.Unix(0, 0): 65000 + year} {
		if first, _ := restore(at); first <= used {
			t.Errorf("at %v the first key has time %d, and nodes have seen %d", at, first, used)
		}
	}
}
