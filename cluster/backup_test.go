package cluster

import (
	"bytes"
	"errors"
	"path/filepath"
	"strings"
	"testing"

	"github.com/moby/moby/api/types/swarm"
)

// The backup of a follower in a locked swarm becomes the only manager, at another address.
func TestRestoreLockedFollower(t *testing.T) {
	leader := taskNode(t)
	follower := startChild(t, leader.join("127.0.0.3", swarm.NodeRoleManager)).ready()
	leader.must(request{Op: "secret", Target: "password", Data: "open sesame"}, nil)
	eventually(t, "autolock", func() bool { return leader.call(request{Op: "autolock"}, nil) == "" })
	var key string
	leader.must(request{Op: "unlockkey"}, &key)
	var before, after swarm.Swarm
	leader.must(request{Op: "swarm"}, &before)
	var b Backup
	eventually(t, "the follower knows", func() bool { return follower.call(request{Op: "backup"}, &b) == "" && b.Locked })
	if bytes.Contains(b.Store, []byte("open sesame")) {
		t.Error("the backup of a locked swarm shows a secret")
	}
	leader.kill()
	follower.kill()

	cfg := testConfig(t, "127.0.0.4", testPort(t))
	cfg.StateDir, cfg.Labels = filepath.Join(t.TempDir(), "restored"), withTasks
	for wrong, want := range map[string]string{"": "--unlock-key-file", "SWMKEY-1-AAAA": "not the key"} {
		if err := b.Restore(cfg, wrong); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("with key %q: %v", wrong, err)
		}
	}
	if err := b.Restore(cfg, key+"\n"); err != nil {
		t.Fatal(err)
	}
	m := startChild(t, cfg).ready()
	eventually(t, "it leads", func() bool { return m.call(request{Op: "swarm"}, &after) == "" })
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
	startChild(t, m.join("127.0.0.5", swarm.NodeRoleManager)).ready()
	eventually(t, "its key is encrypted again", func() bool {
		_, err := (&stateDir{path: cfg.StateDir}).credentials()
		return errors.Is(err, errKeyLocked)
	})
}
