package workload_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/node/internal/workload/workloadtest"
)

// slotTask returns a task of slot 1 that mounts dir, ignores SIGTERM, and ends when dir has the file "end".
func slotTask(t *testing.T, n *workloadtest.Node, id, dir string) *model.Task {
	spec := serviceTask(t, n, `trap : TERM; touch /data/up; until test -e /data/end; do sleep 0.02; done`)
	spec.ID, spec.Name, spec.Slot, spec.Networks = id, "web.1."+id, 1, nil
	spec.Mounts = []model.TaskMount{{Source: dir, Target: "/data"}}
	return spec
}

func startFirstTask(t *testing.T, n *workloadtest.Node) (dir string, end func()) {
	dir, s := t.TempDir(), n.Runner.Services()
	n.Wanted.Store("first", true)
	if err := errors.Join(s.PrepareTask(t.Context(), slotTask(t, n, "first", dir)), s.StartTask(t.Context(), "first")); err != nil {
		t.Fatal(err)
	}
	eventually.True(t, "the first task runs", func() bool { _, err := os.Stat(filepath.Join(dir, "up")); return err == nil })
	end = func() { os.WriteFile(filepath.Join(dir, "end"), nil, 0o600) }
	t.Cleanup(end)
	return dir, end
}

func TestWhichTasksWait(t *testing.T) {
	n := workloadtest.Start(t)
	s := n.Runner.Services()
	dir, _ := startFirstTask(t, n)
	other := t.TempDir()
	for i, c := range []struct {
		name   string
		change func(*model.Task)
		waits  bool
	}{
		{"same slot", func(*model.Task) {}, true},
		{"same slot, other directory", func(s *model.Task) { s.Mounts[0].Source = other }, true},
		{"service created again, other slot", func(s *model.Task) { s.ServiceID, s.Slot = "s2", 2 }, true},
		{"the same with its own directory", func(s *model.Task) { s.ServiceID, s.Slot, s.Mounts[0].Source = "s2", 3, other }, false},
		{"other slot", func(s *model.Task) { s.Slot = 4 }, false},
		{"other service", func(s *model.Task) { s.ServiceID, s.ServiceName = "s3", "db" }, false},
		{"read-only mount", func(s *model.Task) { s.Mounts[0].ReadOnly = true }, false},
		{"tmpfs", func(s *model.Task) { s.Mounts[0] = model.TaskMount{Type: model.MountTmpfs, Target: "/data"} }, false},
	} {
		spec := slotTask(t, n, fmt.Sprint("t", i), dir)
		c.change(spec)
		err := errors.Join(s.PrepareTask(t.Context(), spec), s.StartTask(t.Context(), spec.ID))
		got, waits := errors.AsType[model.PredecessorError](err)
		if waits != c.waits || !waits && err != nil || waits && got != (model.PredecessorError{Task: "web.1.first", Uses: dir}) {
			t.Errorf("%s: %v", c.name, err)
		}
		if err := s.RemoveTask(t.Context(), spec.ID); err != nil {
			t.Fatal(err)
		}
	}
}

// The first task of a service may be that of a renamed one. Its later tasks do not wait for other services.
func TestRenamedServiceWaits(t *testing.T) {
	n := workloadtest.Start(t)
	s := n.Runner.Services()
	dir, end := startFirstTask(t, n)
	start := func(id, service string) error {
		spec := slotTask(t, n, id, dir)
		spec.ServiceID, spec.ServiceName, spec.Args = service, service, []string{"sleep", "1000"}
		t.Cleanup(func() { s.RemoveTask(context.Background(), id) })
		return errors.Join(s.PrepareTask(t.Context(), spec), s.StartTask(t.Context(), id))
	}
	if err := errors.Join(start("sharing", "worker"), s.TerminateTask(t.Context(), "sharing")); err != nil {
		t.Fatal(err)
	}
	n.Wanted.Delete("first")
	if err := errors.Join(start("updated", "worker"), s.TerminateTask(t.Context(), "updated")); err != nil {
		t.Errorf("a service that shares the directory: %v", err)
	}
	if err := start("renamed", "db"); !errors.As(err, new(model.PredecessorError)) {
		t.Fatalf("a start beside the old service's task: %v", err)
	}
	end()
	eventually.NoError(t, "the renamed service starts", func() error { return s.StartTask(t.Context(), "renamed") })
}

// A task that cannot write to its mounts keeps no successor waiting.
func TestReaderDelaysNobody(t *testing.T) {
	n := workloadtest.Start(t)
	s, dir := n.Runner.Services(), t.TempDir()
	for i, readOnly := range []bool{true, true, false} {
		spec := slotTask(t, n, fmt.Sprint("t", i), dir)
		spec.Args, spec.Mounts[0].ReadOnly = []string{"sleep", "1000"}, readOnly
		if err := errors.Join(s.PrepareTask(t.Context(), spec), s.StartTask(t.Context(), spec.ID)); err != nil {
			t.Errorf("task %d: %v", i, err)
		}
		t.Cleanup(func() { s.RemoveTask(context.Background(), spec.ID) })
	}
}

// A node that changes its address or its swarm gives its tasks up at once, but their processes have ten seconds to end.
func TestSuccessorWaitsForEvictedTask(t *testing.T) {
	n := workloadtest.Start(t)
	s := n.Runner.Services()
	dir, end := startFirstTask(t, n)
	n.Runner.Leave()
	n.Runner.Join(n.Membership, nil)
	if err := s.PrepareTask(t.Context(), slotTask(t, n, "next", dir)); err != nil {
		t.Fatal(err)
	}
	if err := s.StartTask(t.Context(), "next"); !errors.As(err, new(model.PredecessorError)) {
		t.Fatalf("a start beside the old processes: %v", err)
	}
	end()
	eventually.NoError(t, "the successor starts", func() error { return s.StartTask(t.Context(), "next") })
}
