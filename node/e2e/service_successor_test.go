package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

const (
	pinned   = "--label=ovnd.volumes=pin"
	unpinned = "--label=ovnd.volumes=any"
)

// A succession is a manager and a writer, whose tasks are about to be replaced.
type succession struct {
	*writer
	m        *node
	replicas int
	starts   int // of tasks, until they last wrote
	create   []string
}

// startSuccession starts a writer on a node. Its tasks stop as soon as they are not held.
func startSuccession(t *testing.T, m, host *node, replicas int, options ...string) *succession {
	m.must("image", "load", "-i", saveWriterImage(t))
	s := &succession{writer: newWriter(t, "db", host), m: m, replicas: replicas}
	s.create = s.createArgs(0, options...)
	m.must(s.create...)
	s.waitWriting()
	return s
}

func (s *succession) waitWriting() {
	s.t.Helper()
	eventually.Within(healPatience).NoError(s.t, "the tasks write", func() error { return s.writes(s.m, s.replicas) })
	s.starts = s.count("start")
}

// expectWait replaces the tasks while they cannot end. The successors have to say so, and start afterwards.
func (s *succession) expectWait(replace func()) {
	s.t.Helper()
	release := s.hold()
	defer release()
	replace()
	eventually.Within(healPatience).NoError(s.t, "the successors say what they wait for", func() error {
		if s.count("start") > s.starts {
			s.t.Fatalf("a successor has not waited: %v", s.audit())
		}
		out, err := s.m.try("service", "ps", "--no-trunc", "--filter", "desired-state=running", "--format", "{{.Error}}", s.name)
		if err == nil && (strings.Count(out, "waiting for task db.") != s.replicas || !strings.Contains(out, "to end: it still uses ")) {
			err = fmt.Errorf("service ps says %q", out)
		}
		return err
	})
	release()
	s.expectNext()
}

// expectNext waits until new tasks write, and checks the book.
func (s *succession) expectNext() {
	s.t.Helper()
	eventually.Within(healPatience).True(s.t, "a successor starts", func() bool { return s.count("start") > s.starts })
	s.waitWriting()
	if err := s.audit(); err != nil {
		s.t.Error(err)
	}
}

func (s *succession) recreate() {
	s.m.must("service", "rm", s.name)
	s.m.must(s.create...)
}

// waitGivenUp waits until the managers have ordered the stop of all tasks.
func (s *succession) waitGivenUp() {
	s.m.waitPrints("", "service", "ps", "-q", "--filter", "desired-state=running", "--filter", "node="+s.host.name, s.name)
}

// TestSuccessorWaits replaces a task with a volume in the ways that need no fault.
func TestSuccessorWaits(t *testing.T) {
	t.Parallel()
	n := singleNode(t)
	s := startSuccession(t, n, n, 1, pinned)
	s.expectWait(s.recreate)

	defer s.hold()()
	for updates := 1; updates <= 2; updates++ { // in the second, the task before the last still stops
		n.must("service", "update", "-d", "--force", "--update-order", "start-first", s.name)
		s.waitWriting()
		if got := s.count("overlap"); got != updates {
			t.Fatalf("%d tasks have overlapped in %d updates with start-first", got, updates)
		}
	}
}

// TestSuccessorWaitsAfterFaults has the other ways in which SwarmKit starts a task before its predecessor has ended.
func TestSuccessorWaitsAfterFaults(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	outage := func(s *succession) {
		s.host.suspend()
		s.waitGivenUp()
		s.host.resume()
	}
	newLeader := func(s *succession, change ...string) {
		s.m.must(append(append([]string{"service"}, change...), "-d", s.name)...)
		s.m.waitMentions("Ready Ready", "service", "ps", "--format", "{{.DesiredState}} {{.CurrentState}}", s.name)
		s.m.kill()
		s.m.upAgain()
	}
	for name, way := range map[string]struct {
		replicas int
		options  []string
		replace  func(*succession)
	}{
		"outage": {1, []string{unpinned}, outage},
		"outage with an update": {1, []string{pinned}, func(s *succession) {
			s.host.suspend()
			s.waitGivenUp()
			s.m.must("service", "update", "-d", "--force", s.name)
			s.host.resume()
		}},
		"outage of a global service": {1, []string{"--mode=global"}, outage},
		"outage with start-first":    {1, []string{unpinned, "--update-order=start-first"}, outage},
		"outage of twenty replicas":  {20, []string{unpinned, "--replicas=20"}, outage},
		"crash": {1, []string{unpinned}, func(s *succession) {
			s.host.kill()
			s.waitGivenUp()
			s.host.upAgain()
		}},
		"crash while the successor waits": {1, []string{"--restart-condition=none"}, func(s *succession) {
			s.recreate()
			s.m.waitMentions("waiting for task", "service", "ps", "--no-trunc", s.name)
			s.host.kill()
			s.host.upAgain()
		}},
		"new leader in an update": {1, []string{pinned}, func(s *succession) { newLeader(s, "update", "--force") }},
		"new leader in a rollback": {1, []string{pinned}, func(s *succession) {
			os.Remove(filepath.Join(s.book, "hold"))
			s.m.must("service", "update", "--force", s.name)
			s.waitWriting()
			s.hold()
			newLeader(s, "rollback")
		}},
		"scale": {1, nil, func(s *succession) {
			s.m.must("service", "scale", "-d", s.name+"=0")
			s.waitGivenUp()
			s.m.must("service", "scale", "-d", s.name+"=1")
		}},
		"created again as global": {1, nil, func(s *succession) {
			s.create = s.createArgs(0, "--mode=global")
			s.recreate()
		}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			m, w := managerAndWorker(t)
			s := startSuccession(t, m, w, way.replicas, way.options...)
			s.expectWait(func() { way.replace(s) })
		})
	}
}

// TestSuccessorWaitsAfterRestore: the restored manager does not know the task that runs, so the worker stops it as a deleted one.
func TestSuccessorWaitsAfterRestore(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	m, w := managerAndWorker(t)
	s := startSuccession(t, m, w, 1, pinned)
	file := filepath.Join(t.TempDir(), "swarm.tar.gz")
	m.must("swarm", "backup", "--no-volumes", file)
	m.must("service", "update", "--force", s.name)
	s.waitWriting()
	s.expectWait(func() {
		m.kill()
		if err := os.RemoveAll(m.stateDir); err != nil {
			t.Fatal(err)
		}
		m.up("--restore", file)
	})
}

// TestSuccessorWaitsForUnknownTask: the node has lost its records, so the old task's init kills it after ten seconds.
func TestSuccessorWaitsForUnknownTask(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	n := singleNode(t)
	s := startSuccession(t, n, n, 1, "--restart-delay=5s")
	defer s.hold()()
	n.kill()
	records, _ := filepath.Glob(filepath.Join(n.stateDir, "sandboxes", "*.json")) // the pattern is valid
	if len(records) != 1 || os.Remove(records[0]) != nil {
		t.Fatalf("cannot remove the task's record among %v", records)
	}
	n.upAgain()
	s.expectNext()
}

// TestStartFirstBesideReplacement: if the old task fails during an update, SwarmKit replaces it from the new spec. The
// update goes on only when its own task runs, so neither of the two may wait for the other.
func TestStartFirstBesideReplacement(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	n := singleNode(t)
	s := startSuccession(t, n, n, 1, "--update-order=start-first")
	old := s.entries()[0].task
	n.must("service", "update", "-d", "--health-cmd", "false", "--health-start-period", "1h", s.name)
	eventually.True(t, "the update's task starts", func() bool { return s.count("start") == 2 })
	n.must("kill", "db.1."+old)
	eventually.True(t, "the replacement starts too", func() bool { return s.count("start") == 3 })
}
