package cluster

import (
	"bytes"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/moby/moby/api/types/swarm"
	"github.com/moby/swarmkit/v2/manager/encryption"

	"github.com/ovnd/ovnd/internal/testutil/eventually"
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
	eventually.True(t, "there is an unlock key", func() bool {
		n.must(request{Op: "unlockkey"}, &key)
		return key != ""
	})
	isLocked := func() bool {
		_, err := (&stateDir{path: n.cfg.StateDir}).credentials()
		return errors.Is(err, errKeyLocked) && n.call(request{Op: "credentials"}, nil) == ""
	}
	eventually.True(t, "the node's key is encrypted, and can be read", isLocked)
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
	eventually.True(t, "the manager works", func() bool { return n.call(request{Op: "swarm"}, nil) == "" })
	n.must(request{Op: "credentials"}, nil)
	checkKeyIsNotStored(t, n.cfg.StateDir, key)

	n.must(request{Op: "autolock", Data: "off"}, nil)
	eventually.True(t, "the node's key is no longer encrypted", func() bool {
		_, err := (&stateDir{path: n.cfg.StateDir}).credentials()
		return err == nil
	})
	n.must(request{Op: "init", Init: swarm.InitRequest{ForceNewCluster: true}}, nil)

	n.must(request{Op: "leave", Force: true}, nil)
	n.must(request{Op: "init", Init: swarm.InitRequest{ListenAddr: dockerListenAddr, AutoLockManagers: true}}, nil)
	eventually.True(t, "the key of a new swarm with autolock is encrypted", isLocked)
}

// TestSwarmKeepsSettings follows each change of the swarm's spec that ovnd makes by itself.
func TestSwarmKeepsSettings(t *testing.T) {
	t.Parallel()
	n := startChild(t, testConfig(t, "127.0.0.2", testPort(t))).ready()
	n.must(request{Op: "rotate-root"}, nil)
	var before swarm.Swarm
	eventually.Within(patience).True(t, "the CA has a new root", func() bool {
		n.must(request{Op: "swarm"}, &before)
		return !before.RootRotationInProgress
	})
	n.must(request{Op: "autolock"}, nil)
	check := func(event string, period time.Duration) {
		t.Helper()
		var now swarm.Swarm
		eventually.Within(patience).True(t, "the heartbeat period follows "+event, func() bool {
			return n.call(request{Op: "swarm"}, &now) == "" && now.Spec.Dispatcher.HeartbeatPeriod == period
		})
		if !now.Spec.EncryptionConfig.AutoLockManagers || (&stateDir{path: n.cfg.StateDir}).isLockedBy(nil) {
			t.Errorf("%s has turned autolock off", event)
		}
		if now.RootRotationInProgress || now.TLSInfo.TrustRoot != before.TLSInfo.TrustRoot {
			t.Errorf("%s has rotated the CA", event)
		}
	}

	second := startChild(t, n.join("127.0.0.3", swarm.NodeRoleManager)).ready()
	second.must(request{Op: "credentials"}, nil) // or "up" would print an error
	check("a join", heartbeatPeriod)
	n.must(request{Op: "role", Target: second.name, Role: swarm.NodeRoleWorker}, nil)
	second.kill()
	n.must(request{Op: "rmnode", Target: second.name, Force: true}, nil)
	check("the removal of a node", singleHeartbeat)
	n.must(request{Op: "init", Init: swarm.InitRequest{ForceNewCluster: true}}, nil)
	check("--force-new-cluster", singleHeartbeat)
}

// checkKeyIsNotStored fails if a file below dir has the unlock key, as text or as bytes.
func checkKeyIsNotStored(t *testing.T, dir, key string) {
	t.Helper()
	raw, err := encryption.ParseHumanReadableKey(key)
	if err != nil {
		t.Fatal(err)
	}
	_ = filepath.WalkDir(dir, func(path string, _ fs.DirEntry, _ error) error { // the node may remove files meanwhile
		if data, _ := os.ReadFile(path); bytes.Contains(data, raw) || bytes.Contains(data, []byte(key)) {
			t.Errorf("%s has the unlock key", path)
		}
		return nil
	})
}
