package cluster

import (
	"encoding/pem"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/moby/moby/api/types/network"
	"github.com/moby/moby/api/types/swarm"
	"go.etcd.io/etcd/server/v3/storage/wal/walpb"
	"go.etcd.io/raft/v3/raftpb"

	"github.com/ovnd/ovnd/internal/disk/statedir"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

func TestCommitIndexAfterCrash(t *testing.T) {
	for name, c := range map[string]struct {
		voters  []uint64 // of a snapshot at index 5
		removed uint64   // by the entry at index 8
		commit  uint64
		force   bool
		want    uint64
	}{
		"the other of two goes":     {[]uint64{1, 2}, 2, 7, false, 8},
		"one of three goes":         {[]uint64{1, 2, 3}, 2, 7, false, 7},
		"this manager goes":         {[]uint64{1, 2}, 1, 7, false, 7},
		"the index is later":        {[]uint64{1, 2}, 2, 9, false, 9},
		"the snapshot is ahead":     {[]uint64{1, 2, 3}, 2, 0, false, 5},
		"a new cluster":             {[]uint64{1, 2, 3}, 2, 7, true, 10},
		"a new cluster, if demoted": {[]uint64{1, 2, 3}, 1, 7, true, 7},
	} {
		l := storedLog{
			self: 1, last: 10, state: raftpb.HardState{Commit: c.commit},
			snapshot: walpb.Snapshot{Index: 5, ConfState: &raftpb.ConfState{Voters: c.voters}},
			changes:  []memberChange{{raftpb.ConfChange{Type: raftpb.ConfChangeRemoveNode, NodeID: c.removed}, 8}},
		}
		if got := l.commitIndex(c.force); got != c.want {
			t.Errorf("%s: %d, want %d", name, got, c.want)
		}
	}
}

// twoManagers returns the leader and the follower of a new swarm.
func twoManagers(t *testing.T) (leader, second *child) {
	t.Helper()
	leader = startChild(t, testConfig(t, "127.0.0.2", testPort(t))).ready()
	second = startChild(t, leader.join("127.0.0.3", swarm.NodeRoleManager)).ready()
	second.watching() // so it has applied the log
	return leader, second
}

func (c *child) awaitManagers(want int) {
	c.t.Helper()
	eventually.Within(patience).True(c.t, c.name+" has a leader and the right managers", func() bool {
		var info swarm.Info
		c.must(request{Op: "info"}, &info)
		return info.Managers == want
	})
}

func (c *child) awaitStatus(want string) {
	c.t.Helper()
	eventually.Within(patience).True(c.t, c.name+" is "+want, func() bool {
		var status string
		c.must(request{Op: "status"}, &status)
		return status == want
	})
}

// A demotion is acknowledged, and both nodes crash. The demoted one has its manager's certificate, but no log.
func TestCrashAfterDemotion(t *testing.T) {
	t.Parallel()
	leader, second := twoManagers(t)
	leader.must(request{Op: "role", Target: second.name, Role: swarm.NodeRoleWorker}, nil)
	leader.kill()
	second.kill()
	if err := os.RemoveAll(filepath.Join(second.cfg.StateDir, "raft")); err != nil {
		t.Fatal(err)
	}
	leader = leader.restarted().ready()
	leader.awaitManagers(1)

	second = second.restarted().ready()
	eventually.Within(patience).True(t, "the node has a worker's certificate", (&stateDir{path: second.cfg.StateDir}).isWorker)
	second.awaitStatus("active/worker")
	leader.must(request{Op: "create", Create: network.CreateRequest{Name: "later"}}, nil)
	leader.awaitManagers(1)
}

// SwarmKit writes a worker's certificate a moment before it changes the node's role. A join that fails in between ends
// the node. The test prolongs that moment: it pauses the leader, and writes the certificate itself.
func TestJoinOutlastsWorkersCertificate(t *testing.T) {
	t.Parallel()
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	leader, second := twoManagers(t)
	state := &stateDir{path: second.cfg.StateDir}
	certificates, asManager := filepath.Dir(state.file(nodeCert)), filepath.Join(t.TempDir(), "certificates")
	check(os.CopyFS(asManager, os.DirFS(certificates)))
	leader.must(request{Op: "role", Target: second.name, Role: swarm.NodeRoleWorker}, nil)
	eventually.Within(patience).True(t, "the node has a worker's certificate", state.isWorker)
	second.kill()
	asWorker, err := os.ReadFile(state.file(nodeCert))
	check(err)
	check(errors.Join(os.RemoveAll(state.file("raft")), os.RemoveAll(second.cfg.ControlSocket),
		os.RemoveAll(certificates), os.Rename(asManager, certificates)))

	check(leader.cmd.Process.Signal(syscall.SIGSTOP))
	second = second.restarted()
	eventually.Within(patience).NoError(t, "the node starts as a manager", func() error {
		_, err := os.Stat(second.cfg.ControlSocket)
		return err
	})
	check(os.WriteFile(state.file(nodeCert), asWorker, 0o600))
	time.Sleep(10 * withdrawPoll) // nothing may happen
	check(leader.cmd.Process.Signal(syscall.SIGCONT))
	second.ready().awaitStatus("active/worker")
	leader.awaitManagers(1)
}

// A promotion that overtakes the node's renewal after a demotion does not wait for SwarmKit's timeouts.
func TestPromotionRightAfterDemotion(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	leader, second := twoManagers(t)
	leader.must(request{Op: "role", Target: second.name, Role: swarm.NodeRoleWorker}, nil)
	leader.must(request{Op: "role", Target: second.name, Role: swarm.NodeRoleManager}, nil)
	began := time.Now()
	leader.awaitManagers(2)
	if took := time.Since(began); took >= roleChangeWait/2 {
		t.Errorf("the promotion took %v", took)
	}
	second.awaitPreVote()
}

// The leader has added its second manager, and both crash before that one has a log.
func TestCrashDuringPromotion(t *testing.T) {
	tier.Full(t) // an election
	t.Parallel()
	leader, second := twoManagers(t)
	leader.kill()
	second.kill()
	if err := os.RemoveAll(filepath.Join(second.cfg.StateDir, "raft")); err != nil {
		t.Fatal(err)
	}
	leader, second = leader.restarted().ready(), second.restarted()
	leader.awaitManagers(2)
	second.ready().must(request{Op: "create", Create: network.CreateRequest{Name: "later"}}, nil)
}

// A manager without a quorum says so, and --force-new-cluster keeps the last acknowledged change.
func TestRepairOfLostQuorum(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	leader, second := twoManagers(t)
	leader.must(request{Op: "secret", Target: "last", Data: "x"}, nil)
	leader.kill()
	second.kill()
	leader = leader.restarted().ready()
	leader.must(request{Op: "info"}, nil)
	if err := leader.call(request{Op: "manager-error"}, nil); err != errNoLeader.Error() {
		t.Errorf("the manager's error is %q", err)
	}
	leader.must(request{Op: "init", Init: swarm.InitRequest{ForceNewCluster: true}}, nil)
	if err := leader.call(request{Op: "secret", Target: "last", Data: "x"}, nil); !strings.Contains(err, "already exists") {
		t.Errorf("the secret can be made again: %q", err)
	}
	leader.must(request{Op: "manager-error"}, nil)
}

// The unlock key is on the disks of both managers when the request returns. Until a request has fetched it, the manager
// that has changed it needs none.
func TestUnprintedUnlockKey(t *testing.T) {
	t.Parallel()
	leader, second := twoManagers(t)
	second.must(request{Op: "autolock"}, nil)
	for _, m := range []*child{leader, second} {
		if (&stateDir{path: m.cfg.StateDir}).isLockedBy(nil) {
			t.Errorf("the key of %s is not encrypted", m.name)
		}
	}
	if d := (&stateDir{path: second.cfg.StateDir}); !statedir.HasUnprintedKey(d.path) {
		t.Error("nothing leads to the new key")
	} else if d.followUnprinted(); !d.isLockedBy(d.unlockKey()) {
		t.Error("the manager would need a key that nobody has seen")
	}
	var key string
	second.must(request{Op: "unlockkey"}, &key)
	if statedir.HasUnprintedKey(second.cfg.StateDir) {
		t.Error("the manager would start without the printed key")
	}
	// While the file stays, the manager does not require the key, so the request must not succeed.
	blockUnprintedKeys(t, second)
	if err := second.call(request{Op: "unlockkey"}, nil); !strings.Contains(err, "does not require the new unlock key") {
		t.Errorf("after a failed removal the error is %q", err)
	}
}

// A manager has failed to write its key file. Once its disk works again, a request for the unlock key repairs the file.
func TestUnlockKeyAfterFailedWrite(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	leader, second := twoManagers(t)
	d := &stateDir{path: second.cfg.StateDir}
	blocked := blockUnprintedKeys(t, second)
	leader.must(request{Op: "autolock"}, nil)
	if !d.isLockedBy(nil) {
		t.Fatal("writing the key file has not failed")
	}
	if err := os.RemoveAll(blocked); err != nil {
		t.Fatal(err)
	}
	second.must(request{Op: "unlockkey"}, nil)
	if d.isLockedBy(nil) {
		t.Error("the manager's key is still not encrypted")
	}
}

// blockUnprintedKeys puts a directory in the place of statedir.UnprintedKeys, so that the manager can neither write nor
// remove that file. It returns the path.
func blockUnprintedKeys(t *testing.T, m *child) string {
	t.Helper()
	path := filepath.Join(m.cfg.StateDir, statedir.UnprintedKeys)
	if err := os.MkdirAll(filepath.Join(path, "obstacle"), 0o700); err != nil {
		t.Fatal(err)
	}
	return path
}

func TestKeyDrafts(t *testing.T) {
	file := func(material string, headers ...string) string {
		block := &pem.Block{Type: "PRIVATE KEY", Bytes: []byte(material), Headers: map[string]string{}}
		for _, name := range headers {
			block.Headers[name] = "x"
		}
		return string(pem.EncodeToMemory(block))
	}
	rotating := file("k", headerKey, headerNextKey)
	for name, c := range map[string]struct {
		key, draft string
		isTaken    bool
	}{
		"the first key":       {file("k"), file("k", headerKey), true},
		"the next key":        {file("k", headerKey, headerNeedsNextKey), rotating, true},
		"an earlier rotation": {file("k", headerKey), rotating, false},
		"another certificate": {file("other", headerKey, headerNeedsNextKey), rotating, false},
		"half a draft":        {file("k", headerKey, headerNeedsNextKey), rotating[:len(rotating)-20], false},
	} {
		d := &stateDir{path: t.TempDir()}
		key, draft := d.file(statedir.NodeKey), d.file("certificates/.tmp-swarm-node.key123456")
		for _, err := range []error{os.Mkdir(filepath.Dir(key), 0o700), os.WriteFile(key, []byte(c.key), 0o600), os.WriteFile(draft, []byte(c.draft), 0o600), d.finishKeyDrafts()} {
			if err != nil {
				t.Fatal(err)
			}
		}
		if got, _ := os.ReadFile(key); (string(got) == c.draft) != c.isTaken || stampOf(draft).size > 0 {
			t.Errorf("%s: the key is %s, and the draft %v", name, got, stampOf(draft))
		}
	}
}
