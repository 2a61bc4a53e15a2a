package cluster

import (
	"strings"
	"testing"

	"github.com/moby/moby/api/types/swarm"
)

// TestAutolock restarts a manager whose key the swarm's unlock key encrypts.
func TestAutolock(t *testing.T) {
	t.Parallel()
	n := startChild(t, testConfig(t, "127.0.0.2", testPort(t))).ready()
	if err := n.call(request{Op: "unlock", Target: "SWMKEY-1-x"}, nil); err != "swarm is not locked" {
		t.Errorf("unlock without autolock: %q", err)
	}
	n.must(request{Op: "autolock"}, nil)
	var key string
	eventually(t, "there is an unlock key", func() bool {
		n.must(request{Op: "unlockkey"}, &key)
		return key != ""
	})
	eventually(t, "the node's key is encrypted, and can be read", func() bool {
		locked := &stateDir{path: n.cfg.StateDir}
		_, err := locked.credentials()
		return err != nil && n.call(request{Op: "credentials"}, nil) == ""
	})
	n.stop()

	n = n.restarted().ready()
	if err := n.call(request{Op: "swarm"}, nil); !strings.HasPrefix(err, "Swarm is encrypted and needs to be unlocked") {
		t.Errorf("inspect of a locked swarm: %q", err)
	}
	var info swarm.Info
	if n.must(request{Op: "info"}, &info); info.LocalNodeState != swarm.LocalNodeStateLocked {
		t.Errorf("the state is %s", info.LocalNodeState)
	}
	for _, wrong := range []string{"SWMKEY-1-nonsense", key[:len(key)-2] + "xx"} {
		if err := n.call(request{Op: "unlock", Target: wrong}, nil); !strings.Contains(err, "invalid key provided") {
			t.Errorf("unlock with %s: %q", wrong, err)
		}
	}
	n.must(request{Op: "unlock", Target: key}, nil)
	eventually(t, "the manager works", func() bool { return n.call(request{Op: "swarm"}, nil) == "" })
	n.must(request{Op: "credentials"}, nil)

	n.must(request{Op: "autolock", Data: "off"}, nil)
	eventually(t, "the node's key is no longer encrypted", func() bool {
		_, err := (&stateDir{path: n.cfg.StateDir}).credentials()
		return err == nil
	})
	n.must(request{Op: "init", Init: swarm.InitRequest{ForceNewCluster: true}}, nil)
}
