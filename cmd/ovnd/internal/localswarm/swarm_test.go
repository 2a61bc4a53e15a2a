//go:build linux

package localswarm

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

func newSwarm(t *testing.T, parent string) *Swarm {
	t.Helper()
	s, err := New(Config{Self: "/proc/self/exe", Prefix: "swarm-", Parent: parent, ImageParent: t.TempDir()})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = s.Close() })
	return s
}

// fakeNode returns a node whose program is childMain.
func fakeNode(s *Swarm, kind string) *Node {
	n := s.Node(kind, netip.MustParseAddrPort("127.0.0.3:0"))
	n.Env = append(n.Env, childEnv+"="+kind)
	return n
}

func startFake(t *testing.T, s *Swarm, kind string) *Node {
	t.Helper()
	n := fakeNode(s, kind)
	if err := n.Start(t.Context(), ""); err != nil {
		t.Fatal(err)
	}
	return n
}

func wantGone(t *testing.T, s *Swarm) {
	t.Helper()
	if left := s.Processes(); len(left) > 0 {
		t.Errorf("processes %v are left", left)
	}
	if _, err := os.Lstat(s.Dir); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("%s is left: %v", s.Dir, err)
	}
}

func TestNodeStartsAndStops(t *testing.T) {
	s := newSwarm(t, t.TempDir())
	n := startFake(t, s, "serve")
	if got, want := n.lastWords(), "up: up --foreground --hostname serve --advertise-addr 127.0.0.3"; got != want {
		t.Errorf("command line %q, want %q", got, want)
	}
	if got := s.Processes(); len(got) != 1 || got[0].PID != n.process.Pid {
		t.Errorf("processes %v, want %d", got, n.process.Pid)
	}
	if err := n.Stop(time.Minute); err != nil {
		t.Error(err)
	}
	if err := startFake(t, s, "stubborn").Stop(10 * time.Millisecond); err == nil || err.Error() != "stubborn did not stop within 10ms" {
		t.Error(err)
	}
	if left := s.Processes(); len(left) > 0 {
		t.Errorf("processes %v are left", left)
	}
}

func TestNodeThatDoesNotStart(t *testing.T) {
	s := newSwarm(t, t.TempDir())
	for kind, want := range map[string]string{"refuse": "refuse: port 4789 is taken", "die": "die ended before it was ready: up: up --foreground"} {
		if err := fakeNode(s, kind).Start(t.Context(), ""); err == nil || !strings.HasPrefix(err.Error(), want) {
			t.Errorf("%v, want %s", err, want)
		}
	}
	ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
	defer cancel()
	if err := fakeNode(s, "hang").Start(ctx, ""); !errors.Is(err, context.DeadlineExceeded) {
		t.Error(err)
	}
	if err := s.Close(); err != nil {
		t.Error(err)
	}
	wantGone(t, s)
}

// A descendant without the mark, as a sandbox is, ends with the swarm.
func TestCloseKillsDescendants(t *testing.T) {
	s := newSwarm(t, t.TempDir())
	shell := exec.Command("sh", "-c", "env -i sh -c 'echo; exec sleep 600'; true")
	shell.Env = append(os.Environ(), s.Mark())
	out, err := shell.StdoutPipe()
	if err == nil {
		err = shell.Start()
	}
	if err == nil {
		_, err = out.Read(make([]byte, 1))
	}
	before := s.Processes()
	if err = errors.Join(err, s.Close()); err != nil {
		t.Fatal(err)
	}
	if left := Running(before, s.Dir); len(before) != 2 || len(left) > 0 {
		t.Errorf("of the processes %v, %v are left", before, left)
	}
	_ = shell.Wait() // it reports the kill
}

func TestGuardCleansUpAfterKilledOwner(t *testing.T) {
	s := newSwarm(t, t.TempDir())
	startFake(t, s, "stubborn")
	for _, dir := range s.dirs {
		dir.lock.Close()
	}
	s.guard.Input.Close()
	if err := s.guard.Cmd.Wait(); err != nil {
		t.Fatal(err)
	}
	wantGone(t, s)
}

// The next swarm removes one whose owner and guard were killed, and neither a running nor a kept one.
func TestNextSwarmRemovesAbandoned(t *testing.T) {
	parent := t.TempDir()
	running, kept, killed := newSwarm(t, parent), newSwarm(t, parent), newSwarm(t, parent)
	for _, s := range []*Swarm{running, kept, killed} {
		startFake(t, s, "serve")
	}
	if err := kept.Keep(); err != nil {
		t.Fatal(err)
	}
	killed.guard.Dismiss()
	killed.dirs[0].lock.Close()
	killed.dirs[0].mark.Close()
	owner := filepath.Join(running.Dir, ownerFile)
	if os.Remove(owner) != nil || os.WriteFile(owner, nil, 0o600) != nil { // as a restore by tar does
		t.Fatal("cannot replace", owner)
	}
	newSwarm(t, parent)
	wantGone(t, killed)
	for _, s := range []*Swarm{running, kept} {
		if _, err := os.Stat(s.Dir); err != nil || len(s.Processes()) != 1 {
			t.Errorf("%s: %v, processes %v", s.Dir, err, s.Processes())
		}
	}
}

func TestAddrsSkipsTakenPorts(t *testing.T) {
	taken, err := net.Listen("tcp4", "127.77.0.2:0")
	if err != nil {
		t.Fatal(err)
	}
	defer taken.Close()
	at := taken.Addr().(*net.TCPAddr).AddrPort()
	addrs, err := Ports{Gossip: at.Port()}.Addrs(at.Addr(), 2)
	if err != nil || len(addrs) != 2 || addrs[0] != at.Addr().Next() {
		t.Errorf("addresses %v, %v", addrs, err)
	}
}
