package discovery

import (
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/ovnd/ovnd/crypto"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

// A blacklist records the removed nodes that a node reports.
type blacklist struct {
	mu  sync.Mutex
	ids []string
}

func (b *blacklist) add(ids []string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.ids = append(b.ids, ids...)
}

func (b *blacklist) get() []string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return slices.Clone(b.ids)
}

// A manager publishes a revocation. A worker that shares no network with it
// verifies the revocation and keeps it, also when no manager publishes it any more,
// and after its own restart.
func TestRevocation(t *testing.T) { inVirtualTime(t, testRevocation) }

func testRevocation(t *testing.T) {
	swarm, s := newTestSwarm(t), new(sessions)
	nodes := startNodes(t, 2)
	manager, dir := nodes[0], t.TempDir()
	nodes[1].stop()
	worker := startNode(t, freshAddr(), dir)
	if err := worker.SetKeys(testKeys(1, 2, 3)); err != nil {
		t.Fatal(err)
	}
	worker.Join([]string{manager.addr().String()})
	var atManager, atWorker blacklist
	manager.OnRevocations(swarm.verify, atManager.add)
	list := []crypto.Revocation{swarm.revocation("manager", "removed")}
	if err := manager.PublishRevocations(list); err != nil {
		t.Fatal(err)
	}
	if got := atManager.get(); !slices.Equal(got, []string{"removed"}) {
		t.Errorf("manager reported %v, want the removed node", got)
	}
	manager.identify(swarm, "manager", s) // from now on it has a name for publishing it

	// Without the swarm's roots the worker accepts no revocation.
	eventually.True(t, "a revocation that cannot be verified yet", func() bool {
		worker.mu.Lock()
		defer worker.mu.Unlock()
		return len(worker.revoked.pending) == 1
	})
	if ids := worker.Revoked(); len(ids) != 0 {
		t.Errorf("accepted without the roots: %v", ids)
	}
	worker.OnRevocations(swarm.verify, atWorker.add)
	want := []string{"removed"}
	if got := atWorker.get(); !slices.Equal(got, want) {
		t.Errorf("reported %v, want both nodes", got)
	}
	if err := manager.PublishRevocations(append(list, swarm.revocation("manager", "another"))); err != nil {
		t.Fatal(err)
	}
	want = append(want, "another")
	eventually.True(t, "a second one", func() bool { return slices.Equal(atWorker.get(), want) })

	manager.stop()
	worker.stop()
	if st, err := os.Stat(filepath.Join(dir, revocationsFile)); err != nil || st.Mode().Perm() != 0o600 {
		t.Errorf("mode %v, error %v, want mode 0600", st, err)
	}
	worker = startNode(t, worker.addr(), dir)
	var again blacklist
	worker.OnRevocations(func(crypto.Revocation) (string, error) { return "", errors.New("expired") }, again.add)
	if got := again.get(); len(got) != 2 || !slices.Equal(worker.Revoked(), []string{"another", "removed"}) {
		t.Errorf("after the restart: reported %v, want both nodes", got)
	}
}

// Invalid revocations are refused.
func TestBadRevocations(t *testing.T) { inVirtualTime(t, testBadRevocations) }

func testBadRevocations(t *testing.T) {
	swarm, other := newTestSwarm(t), newTestSwarm(t)
	d, err := New(Config{AdvertiseAddr: freshAddr(), StateDir: t.TempDir(), Store: directory.NewStore(), Log: slog.New(slog.DiscardHandler)}, new(sessions))
	if err != nil {
		t.Fatal(err)
	}
	var revoked blacklist
	d.OnRevocations(swarm.verify, revoked.add)
	encode := func(r crypto.Revocation) []byte {
		t.Helper()
		b, err := r.AppendBinary(nil)
		if err != nil {
			t.Fatal(err)
		}
		return b
	}
	good := swarm.revocation("manager", "removed")
	renamed := good
	renamed.NodeID = "victim"
	take := func(key string, b []byte) (string, error) {
		d.mu.Lock()
		defer d.mu.Unlock()
		return d.takeRevocationLocked(key, b)
	}
	for what, tc := range map[string]struct {
		key string
		b   []byte
	}{
		"another's key":      {"victim.manager", encode(good)},
		"another node":       {"victim.manager", encode(renamed)},
		"another swarm":      {"removed.manager", encode(other.revocation("manager", "removed"))},
		"nothing":            {"removed.manager", nil},
		"cut off":            {"removed.manager", encode(good)[:40]},
		"too long":           {"removed.manager", make([]byte, maxRevocation+1)},
		"with something odd": {"a/b.manager", encode(swarm.revocation("manager", "a/b"))},
	} {
		if id, err := take(tc.key, tc.b); err == nil || id != "" {
			t.Errorf("%s: %q, %v", what, id, err)
		}
	}
	if id, err := take("removed.manager", encode(good)); err != nil || id != "removed" {
		t.Errorf("valid revocation: %q, %v", id, err)
	}
	if id, err := take("removed.manager2", encode(swarm.revocation("manager2", "removed"))); err != nil || id != "" {
		t.Errorf("second revocation of the same node: %q, %v, want no change", id, err)
	}
	if id, err := take("bad-manager.manager", encode(swarm.revocation("manager", "bad-manager"))); err != nil || id != "bad-manager" {
		t.Errorf("revocation of a manager: %q, %v", id, err)
	}
	if id, err := take("manager.bad-manager", encode(swarm.revocation("bad-manager", "manager"))); err == nil || id != "" {
		t.Errorf("revocation by a removed manager: %q, %v, want an error", id, err)
	}

	for i := range 2 * maxPending {
		_, _ = take(fmt.Sprintf("x%d.m", i), encode(other.revocation("m", fmt.Sprint("x", i))))
	}
	if n := len(d.revoked.pending); n != maxPending {
		t.Errorf("%d revocations wait for verification, want the limit", n)
	}
	for i := range 2 * maxRevocations {
		d.revoked.known[fmt.Sprint("y", i)] = nil
		if len(d.revoked.known) >= maxRevocations {
			break
		}
	}
	if _, err := take("late.manager", encode(swarm.revocation("manager", "late"))); err != nil || len(d.revoked.known) != maxRevocations {
		t.Errorf("revocation beyond the limit: %v", err)
	}
	if err := d.PublishRevocations([]crypto.Revocation{{NodeID: "a"}}); err == nil {
		t.Error("published a revocation without a certificate chain")
	}
}

// Revocations are restored from a damaged file. Only the valid one counts.
func TestRestoreRevocations(t *testing.T) {
	swarm := newTestSwarm(t)
	dir := t.TempDir()
	b, err := swarm.revocation("manager", "removed").AppendBinary(nil)
	if err != nil {
		t.Fatal(err)
	}
	file := map[string][]byte{"removed": b, "victim": b, "garbage": []byte("x")}
	if err := save(filepath.Join(dir, revocationsFile), file, false); err != nil {
		t.Fatal(err)
	}
	n := startNode(t, freshAddr(), dir)
	if ids := n.Revoked(); !slices.Equal(ids, []string{"removed"}) {
		t.Errorf("restored %v", ids)
	}
}

// FuzzRevocationEntry: an accepted entry names the node in its key and does not
// change when it is encoded again.
func FuzzRevocationEntry(f *testing.F) {
	b, err := newTestSwarm(f).revocation("manager", "removed").AppendBinary(nil)
	if err != nil {
		f.Fatal(err)
	}
	f.Add("removed.manager", b)
	f.Add("removed", b)
	f.Fuzz(func(t *testing.T, key string, b []byte) {
		r, err := parseRevocation(key, b)
		if err != nil {
			return
		}
		if checkNodeID(r.NodeID) != nil || !strings.HasPrefix(key, r.NodeID) || len(b) > maxRevocation {
			t.Fatalf("accepted %+v under %q", r, key)
		}
		again, err := r.AppendBinary(nil)
		if err != nil || string(again) != string(b) {
			t.Fatalf("%x became %x, %v", b, again, err)
		}
	})
}

func TestRevocationsAreSavedOnEachWay(t *testing.T) {
	atRest(t, func(t *testing.T, n *restingNode) {
		hear := func(id string) {
			b, _ := n.swarm.revocation("manager", id).AppendBinary(nil)
			n.hear(swarmNetwork, revocationTable, id+".manager", b)
		}
		for i, way := range []func(){
			func() { n.PublishRevocations([]crypto.Revocation{n.swarm.revocation("own", "published")}) },
			func() { hear("early"); n.OnRevocations(n.swarm.verify, func([]string) {}) },
			func() { hear("late") },
		} {
			way()
			n.rest()
			var saved map[string][]byte
			if load(n.path(revocationsFile), &saved); len(saved) != i+1 || len(n.revoked.pending) > 0 || n.revoked.reread {
				t.Errorf("way %d: %d are saved, %d pending; they will be read again: %t", i, len(saved), len(n.revoked.pending), n.revoked.reread)
			}
		}
	})
}
