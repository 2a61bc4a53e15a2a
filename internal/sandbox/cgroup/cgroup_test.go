package cgroup

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// fake creates a cgroup of ordinary files, and a directory of /proc for a process in it.
func fake(t *testing.T, path, procs string) (proc, group string) {
	t.Helper()
	dir := t.TempDir()
	proc, group = filepath.Join(dir, "self"), filepath.Join(dir, "fs/unit")
	if err := errors.Join(os.MkdirAll(proc, 0o755), os.MkdirAll(filepath.Join(group, nodeCgroup), 0o755)); err != nil {
		t.Fatal(err)
	}
	for name, text := range map[string]string{
		filepath.Join(proc, "cgroup"):                  "4:memory:/elsewhere\n0::/user" + path + "\n",
		filepath.Join(proc, "mountinfo"):               "30 1 0:26 /user " + dir + "/fs rw,nosuid shared:4 - cgroup2 cgroup2 rw\n",
		filepath.Join(group, "cgroup.procs"):           procs,
		filepath.Join(group, "cgroup.subtree_control"): "",
		filepath.Join(group, "cgroup.controllers"):     "cpuset cpu io memory hugetlb pids\n",
	} {
		if err := os.WriteFile(name, []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	return proc, group
}

func TestFind(t *testing.T) {
	if os.Geteuid() == 0 {
		t.Skip("root's cgroups need systemd's mark, which needs cgroupfs")
	}
	for _, path := range []string{"/unit", "/unit/" + nodeCgroup} {
		proc, _ := fake(t, path, "")
		if got := strings.Join(Find(proc).Controllers(), ","); got != "cpu,memory,pids" {
			t.Errorf("%s: %q", path, got)
		}
	}
	proc, _ := fake(t, "/unit", "1\n2\n")
	if got := Find(proc).Controllers(); len(got) != 0 {
		t.Errorf("a cgroup with others in it: %q", got)
	}
	if got := Find(t.TempDir()).Controllers(); len(got) != 0 {
		t.Errorf("no cgroup: %q", got)
	}
}

func TestCreate(t *testing.T) {
	_, dir := fake(t, "/unit", "")
	g := &Group{dir: dir, controllers: limitControllers}
	id := strings.Repeat("0123456789abcdef", 4)
	if got, err := g.Create(id, Limits{}); got != "" || err != nil {
		t.Errorf("without limits: %q, %v", got, err)
	}
	group, err := g.Create(id, Limits{NanoCPUs: 1.5e9, Memory: 64 << 20, PIDs: 9, Swap: 96 << 20, Reserved: 1 << 20, Shares: 1024})
	if err != nil {
		t.Fatal(err)
	}
	for name, want := range map[string]string{"cpu.max": "150000 100000", "memory.max": "67108864", "memory.swap.max": "33554432", "memory.low": "1048576", "pids.max": "9", "cpu.weight": "39"} {
		if got := readText(filepath.Join(group, name)); got != want {
			t.Errorf("%s: %q, want %q", name, got, want)
		}
	}
	for events, want := range map[string]bool{"oom 1\noom_kill 0\n": false, "oom 1\noom_kill 2\n": true} {
		if err := os.WriteFile(filepath.Join(group, "memory.events"), []byte(events), 0o600); err != nil {
			t.Fatal(err)
		}
		if g.OOMKilled(id) != want {
			t.Errorf("killed at the limit of memory: %v, want %v", !want, want)
		}
	}
	if got, err := new(Group).Create(id, Limits{Memory: 1}); got != "" || err != nil {
		t.Errorf("not delegated: %q, %v", got, err)
	}
	if err := new(Group).Remove(id); err != nil {
		t.Error(err)
	}
}
