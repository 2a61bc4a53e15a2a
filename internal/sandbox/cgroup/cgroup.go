// Package cgroup creates cgroups (v2) for tasks, with which the kernel enforces their
// limits. The node's own cgroup has to be delegated to its user, which systemd does for
// a unit with Delegate=yes.
package cgroup

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"

	"github.com/moby/sys/mountinfo"
	"golang.org/x/sys/unix"
)

const (
	// nodeCgroup contains the node and the shims when tasks have cgroups, because the
	// kernel allows processes only in leaves.
	nodeCgroup = "ovnd-node"
	taskCgroup = "ovnd-task-"
	// cpuPeriod is Docker's period in microseconds. The kernel's smallest quota is 1
	// ms.
	cpuPeriod = 100_000
	minQuota  = 1000
)

// limitControllers enforce the limits of tasks.
var limitControllers = []string{"cpu", "memory", "pids"}

// Limits limit all processes of a task together; zero: no limit.
type Limits struct {
	NanoCPUs int64 // 10⁹ for one CPU
	Memory   int64 // bytes
	PIDs     int64
	Swap     int64 // of memory and swap together; 0: twice Memory, -1: none
	Reserved int64 // bytes of memory that the kernel takes from others first
	Shares   int64 // weight for CPU time, 2 to 262144 as in Docker
}

// A Group is the cgroup of a node, which contains those of tasks. Nil and the zero
// value are not delegated and enforce nothing.
type Group struct {
	dir         string
	controllers []string // of limitControllers

	mu    sync.Mutex
	ready bool
}

// Find returns the cgroup of a process. proc is the process's directory in /proc. Find
// changes nothing.
func Find(proc string) *Group {
	dir := ofProcess(proc)
	if filepath.Base(dir) == nodeCgroup {
		dir = filepath.Dir(dir)
	}
	if dir == "" || !delegated(dir, filepath.Base(proc)) {
		return &Group{}
	}
	has := strings.Fields(readText(filepath.Join(dir, "cgroup.controllers")))
	return &Group{dir: dir, controllers: slices.DeleteFunc(slices.Clone(limitControllers), func(c string) bool { return !slices.Contains(has, c) })}
}

// Controllers returns the enforced controllers among cpu, memory and pids.
func (g *Group) Controllers() []string {
	if g == nil {
		return nil
	}
	return slices.Clone(g.controllers)
}

func readText(path string) string {
	b, _ := os.ReadFile(path) // a missing file counts as empty
	return strings.TrimSpace(string(b))
}

// ofProcess returns the directory of a process's cgroup, or "" if it has none.
func ofProcess(proc string) string {
	own := ""
	for line := range strings.Lines(readText(filepath.Join(proc, "cgroup"))) {
		if path, ok := strings.CutPrefix(strings.TrimSpace(line), "0::"); ok {
			own = path
		}
	}
	if own == "" {
		return ""
	}
	table := strings.NewReader(readText(filepath.Join(proc, "mountinfo")))
	mounts, _ := mountinfo.GetMountsFromReader(table, mountinfo.FSTypeFilter("cgroup2")) // none if it is malformed
	for _, m := range mounts {
		if rel, err := filepath.Rel(m.Root, own); err == nil && !strings.HasPrefix(rel, "..") {
			return filepath.Join(m.Mountpoint, rel)
		}
	}
	return ""
}

// delegated reports whether the node may divide a cgroup. A cgroup to which the user
// may write, such as that of a terminal on a desktop, may contain other programs.
func delegated(dir, pid string) bool {
	for _, name := range []string{"", "cgroup.procs", "cgroup.subtree_control"} {
		if unix.Access(filepath.Join(dir, name), unix.W_OK) != nil {
			return false
		}
	}
	mark := make([]byte, 1)
	for _, name := range []string{"user.delegate", "trusted.delegate"} { // systemd's
		if n, err := unix.Getxattr(dir, name, mark); err == nil && n == 1 && mark[0] == '1' {
			return true
		}
	}
	if pid == "self" {
		pid = strconv.Itoa(os.Getpid())
	}
	procs := readText(filepath.Join(dir, "cgroup.procs"))
	if os.Geteuid() == 0 {
		return false
	}
	return procs == "" || procs == pid
}

// prepare moves all processes of the node's cgroup into a leaf, once, and enables the
// controllers for the cgroups below it. A node without limited tasks leaves its cgroup
// unchanged.
func (g *Group) prepare() error {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.ready {
		return nil
	}
	leaf := filepath.Join(g.dir, nodeCgroup)
	if err := os.Mkdir(leaf, 0o755); err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	for range 100 { // they may fork meanwhile
		pids := strings.Fields(readText(filepath.Join(g.dir, "cgroup.procs")))
		if len(pids) == 0 {
			break
		}
		for _, pid := range pids {
			if err := os.WriteFile(filepath.Join(leaf, "cgroup.procs"), []byte(pid), 0o644); err != nil && !errors.Is(err, unix.ESRCH) {
				return err
			}
		}
	}
	for _, c := range g.controllers {
		if err := os.WriteFile(filepath.Join(g.dir, "cgroup.subtree_control"), []byte("+"+c), 0o644); err != nil {
			return fmt.Errorf("controller %s: %w", c, err)
		}
	}
	g.ready = true
	return nil
}

func (g *Group) path(id string) string { return filepath.Join(g.dir, taskCgroup+id[:12]) }

// Create creates a cgroup for a container with these limits and returns its directory. It
// returns "" without limits, and if limits are not enforced here; the service's creator
// was warned of that.
func (g *Group) Create(id string, l Limits) (string, error) {
	values := g.values(l)
	if len(values) == 0 {
		return "", nil
	}
	if err := g.prepare(); err != nil {
		return "", fmt.Errorf("enforce the limits of tasks: %w", err)
	}
	dir := g.path(id)
	if err := os.Mkdir(dir, 0o755); err != nil && !errors.Is(err, fs.ErrExist) {
		return "", err
	}
	for name, value := range values {
		err := os.WriteFile(filepath.Join(dir, name), []byte(value), 0o644)
		if name == "memory.swap.max" && errors.Is(err, fs.ErrNotExist) {
			continue // the kernel does not support this file
		}
		if err != nil {
			return "", fmt.Errorf("enforce a limit: %w", errors.Join(err, os.Remove(dir)))
		}
	}
	return dir, nil
}

// values returns the values to write for the limits that are enforced here, by file.
func (g *Group) values(l Limits) map[string]string {
	v := make(map[string]string)
	has := func(c string) bool { return g != nil && g.dir != "" && slices.Contains(g.controllers, c) }
	if l.NanoCPUs > 0 && has("cpu") {
		v["cpu.max"] = fmt.Sprintf("%d %d", max(l.NanoCPUs/(1e9/cpuPeriod), minQuota), cpuPeriod)
	}
	if l.Memory > 0 && has("memory") {
		v["memory.max"] = strconv.FormatInt(l.Memory, 10)
		v["memory.swap.max"] = v["memory.max"] // as in Docker: the same amount of swap
		switch {
		case l.Swap < 0:
			v["memory.swap.max"] = "max"
		case l.Swap > 0:
			v["memory.swap.max"] = strconv.FormatInt(max(0, l.Swap-l.Memory), 10)
		}
	}
	if l.Reserved > 0 && has("memory") {
		v["memory.low"] = strconv.FormatInt(l.Reserved, 10)
	}
	if l.Shares > 0 && has("cpu") {
		v["cpu.weight"] = strconv.FormatInt(1+(min(max(l.Shares, 2), 262144)-2)*9999/262142, 10) // as runc converts it
	}
	if l.PIDs > 0 && has("pids") {
		v["pids.max"] = strconv.FormatInt(l.PIDs, 10)
	}
	return v
}

// OOMKilled reports whether the kernel has ended a process of a container because it
// reached its limit of memory. Call it before Remove.
func (g *Group) OOMKilled(id string) bool {
	if g == nil || g.dir == "" {
		return false
	}
	for line := range strings.Lines(readText(filepath.Join(g.path(id), "memory.events"))) {
		if count, ok := strings.CutPrefix(strings.TrimSpace(line), "oom_kill "); ok {
			return count != "0"
		}
	}
	return false
}

// Remove removes the cgroup of a container that has ended, if it has one.
func (g *Group) Remove(id string) error {
	if g == nil || g.dir == "" {
		return nil
	}
	if err := os.Remove(g.path(id)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("cgroup of container %s: %w", id[:12], err)
	}
	return nil
}
