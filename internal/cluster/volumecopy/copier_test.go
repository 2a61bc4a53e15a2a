package volumecopy

import (
	"bytes"
	"context"
	"errors"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	cerrdefs "github.com/containerd/errdefs"

	"github.com/ovnd/ovnd/internal/cluster/backup"
	"github.com/ovnd/ovnd/internal/cluster/channel"
	"github.com/ovnd/ovnd/internal/disk/inode"
	"github.com/ovnd/ovnd/internal/disk/statedir"
	"github.com/ovnd/ovnd/internal/image/containerfs"
	"github.com/ovnd/ovnd/internal/model"
)

func TestMain(m *testing.M) {
	containerfs.MaybeChild()
	os.Exit(m.Run())
}

func must(t *testing.T, errs ...error) {
	t.Helper()
	if err := errors.Join(errs...); err != nil {
		t.Fatal(err)
	}
}

// A testNode has a real agent and real files. The node "m" is the manager.
type testNode struct {
	*Agent
	t       *testing.T
	id, dir string
	swarm   map[string]*testNode
	users   []string
}

func (n *testNode) path(name string) string { return filepath.Join(n.dir, name) }

func (n *testNode) Dir() string                  { return n.dir }
func (n *testNode) Has(name string) bool         { return statedir.IsVolume(n.path(name)) }
func (n *testNode) HasOptions(name string) bool  { return inode.Exists(n.path(name + "/options.json")) }
func (n *testNode) IsOfService(name string) bool { return inode.Exists(n.path(name + "/service")) }
func (n *testNode) MarkService(name string) error {
	return os.WriteFile(n.path(name+"/service"), nil, 0o600)
}
func (n *testNode) Remove(name string) error          { return os.RemoveAll(n.path(name)) }
func (n *testNode) NodeID() string                    { return n.id }
func (n *testNode) IsManager() bool                   { return n.id == "m" }
func (*testNode) FileWorker() containerfs.Child       { return containerfs.Child{} }
func (*testNode) RemoveTree(dir string) error         { return os.RemoveAll(dir) }
func (n *testNode) VolumeUsers(string, bool) []string { return n.users }
func (*testNode) VolumeChanged(string, bool)          {}

func (*testNode) FetchImage(context.Context, string, string) error { return nil }

func (n *testNode) DialGrant(_ context.Context, nodeID, token string) (channel.Stream, error) {
	own, other, err := streamPair()
	return own, errors.Join(err, n.swarm[nodeID].Grants.Redeem(n.id, token, other))
}

// put writes the one file of a service's volume.
func (n *testNode) put(volume, content string) model.VolumeAt {
	must(n.t, os.MkdirAll(n.path(volume+"/_data"), 0o755), os.WriteFile(n.path(volume+"/_data/file"), []byte(content), 0o600),
		os.WriteFile(n.path(volume+"/labels.json"), []byte(`{"a":"b"}`), 0o600), n.MarkService(volume))
	return n.at(volume)
}

func (n *testNode) at(volume string) model.VolumeAt {
	return model.VolumeAt{NodeID: n.id, Name: volume}
}

func (n *testNode) expect(file, want string) {
	n.t.Helper()
	if got, err := os.ReadFile(n.path(file)); string(got) != want {
		n.t.Errorf("%s on %s has %q, want %q: %v", file, n.id, got, want, err)
	}
}

func newSwarm(t *testing.T) (c Copier, m, a, b *testNode) {
	t.Parallel()
	swarm := make(map[string]*testNode)
	for _, id := range []string{"m", "a", "b"} {
		n := &testNode{t: t, id: id, dir: t.TempDir(), swarm: swarm}
		n.Agent = &Agent{Volumes: n, Node: n, Grants: new(channel.Grants), Log: slog.New(slog.DiscardHandler)}
		swarm[id] = n
	}
	return Copier{
		Self: swarm["m"].NodeID, Grants: swarm["m"].Grants, NodeName: func(id string) string { return id },
		Run: func(ctx context.Context, nodeID string, step Step, report func(Report)) error {
			swarm[nodeID].Run(ctx, step, report)
			return nil
		},
	}, swarm["m"], swarm["a"], swarm["b"]
}

func expectError(t *testing.T, err, class error, text string) {
	t.Helper()
	if err == nil || class != nil && !errors.Is(err, class) || !strings.Contains(err.Error(), text) {
		t.Errorf("got %v, want an error of class %v with %q", err, class, text)
	}
}

func TestMove(t *testing.T) {
	c, _, a, b := newSwarm(t)
	ctx, from, to := t.Context(), a.put("db", "first"), b.at("db")
	a.users = []string{"db.1"}
	must(t, c.Copy(ctx, from, to, nil))
	_, err := c.Finish(ctx, from, to)
	expectError(t, err, cerrdefs.ErrConflict, "node a: volume db is in use by db.1")
	expectError(t, c.Commit(ctx, to, "", false), model.ErrNotStaged, "node b")

	a.users = nil
	stale, err := c.Finish(ctx, from, to)
	must(t, err, c.Copy(ctx, a.put("db", "last"), to, nil))
	expectError(t, c.Commit(ctx, to, stale, false), model.ErrNotStaged, "")
	expectError(t, c.Retire(ctx, from, stale), cerrdefs.ErrConflict, "has changed")
	receipt, err := c.Finish(ctx, from, to)
	if must(t, err); b.Has("db") {
		t.Error("a staged copy is a volume")
	}
	must(t, c.Commit(ctx, to, receipt, false))
	b.expire(time.Now().Add(time.Hour))
	must(t, c.Commit(ctx, to, receipt, false))
	b.expect("db/_data/file", "last")
	b.expect("db/labels.json", `{"a":"b"}`)
	expectError(t, c.Retire(ctx, to, receipt), cerrdefs.ErrConflict, "has changed") // it is not the original

	a.users = []string{"web"}
	expectError(t, c.Retire(ctx, from, receipt), cerrdefs.ErrConflict, "in use")
	a.users = nil
	if must(t, c.Retire(ctx, from, receipt), c.Retire(ctx, from, receipt)); a.Has("db") {
		t.Error("the original is still there")
	}
}

func TestReplaceOnOneNode(t *testing.T) {
	c, _, a, _ := newSwarm(t)
	ctx, to := t.Context(), a.put("old", "old")
	receipt, err := c.Finish(ctx, a.put("new", "new"), to)
	must(t, err, a.Remove("old/service"))
	expectError(t, c.Commit(ctx, to, receipt, false), cerrdefs.ErrConflict, "already")
	expectError(t, c.Commit(ctx, to, receipt, true), cerrdefs.ErrPermissionDenied, "no service")
	must(t, a.MarkService("old"))
	a.users = []string{"web"}
	expectError(t, c.Commit(ctx, to, receipt, true), cerrdefs.ErrConflict, "in use")
	a.expect("old/_data/file", "old")
	a.users = nil
	must(t, c.Commit(ctx, to, receipt, true))
	a.expect("old/_data/file", "new")
}

func TestRefusedVolumes(t *testing.T) {
	c, _, a, b := newSwarm(t)
	ctx, from, to := t.Context(), a.put("db", "data"), b.at("db")
	receipt, err := c.Finish(ctx, from, to)
	must(t, err, a.Remove("db/service"))
	expectError(t, c.Copy(ctx, from, to, nil), cerrdefs.ErrPermissionDenied, "no service has used")
	expectError(t, c.Retire(ctx, from, receipt), cerrdefs.ErrPermissionDenied, "no service has used")
	expectError(t, c.Copy(ctx, a.at("other"), to, nil), cerrdefs.ErrNotFound, "node a: it has no volume other")
	must(t, a.MarkService("db"))
	expectError(t, c.Copy(ctx, from, b.at("../db"), nil), cerrdefs.ErrInvalidArgument, "node b")
	must(t, a.Remove("db/_data"), os.Symlink(a.dir, a.path("db/_data")))
	expectError(t, c.Copy(ctx, from, to, nil), cerrdefs.ErrInvalidArgument, "node b: volume db is a tmpfs or a directory")
	must(t, os.WriteFile(a.path("db/options.json"), nil, 0o600))
	expectError(t, c.Copy(ctx, from, to, nil), cerrdefs.ErrInvalidArgument, "node a: volume db is a tmpfs or a directory")
}

func TestAbandonedCopyExpires(t *testing.T) {
	c, _, a, b := newSwarm(t)
	must(t, c.Copy(t.Context(), a.put("db", "data"), b.at("db"), nil))
	for _, age := range []time.Duration{maxStagedAge, -time.Second} {
		b.expire(time.Now().Add(-age))
		if left, _ := os.ReadDir(b.dir); (len(left) > 0) != (age > 0) {
			t.Errorf("with a limit of %v the node has %v", age, left)
		}
	}
}

// archiveOf returns a backup of a node's volumes.
func archiveOf(n *testNode, volumes ...string) []byte {
	var archive bytes.Buffer
	w, err := backup.NewWriter(&archive, backup.Manifest{Volumes: volumes}, nil)
	must(n.t, err, withRoot(n.dir, func(root *containerfs.Root) (err error) {
		for _, name := range volumes {
			err = errors.Join(err, w.AddVolume(func(to io.Writer) error { return n.FileWorker().BackUp(n.t.Context(), root, name, name, to) }))
		}
		return errors.Join(err, w.Close())
	}))
	return archive.Bytes()
}

func TestStage(t *testing.T) {
	c, m, a, _ := newSwarm(t)
	m.put("db", strings.Repeat("data", 1<<18))
	m.put("db2", "other")
	archive := archiveOf(m, "db", "db2")
	stream := func() ([]byte, error) {
		var out bytes.Buffer
		r, err := backup.NewReader(bytes.NewReader(archive))
		must(t, err)
		err = r.WriteVolume("db", &out)
		return out.Bytes(), err
	}
	whole, err := stream()
	must(t, err)
	for _, n := range []*testNode{m, a} {
		receipt, _, err := c.Stage(t.Context(), bytes.NewReader(whole), n.at("restored"))
		must(t, err, c.Commit(t.Context(), n.at("restored"), receipt, false))
		n.expect("restored/_data/file", strings.Repeat("data", 1<<18))
	}

	archive[len(archive)-5]++ // the checksum
	damaged, err := stream()
	expectError(t, err, nil, "damaged")
	for _, incomplete := range [][]byte{damaged, whole[:len(whole)-3*512]} {
		_, _, err = c.Stage(t.Context(), bytes.NewReader(incomplete), a.at("db"))
		if expectError(t, err, nil, "node a"); inode.Exists(string(a.stagedOf("db"))) {
			t.Error("a part of the volume is left")
		}
	}
}
