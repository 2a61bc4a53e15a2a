package e2e

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/ovnd/ovnd/api/client"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// A pinnedNode is a node with writers, and a manager that sees it go and return.
type pinnedNode struct {
	t       *testing.T
	m, host *node
	writers map[string]*succession
	// canary is not pinned. When its successor writes, the node has carried out the orders from an outage.
	canary *succession
}

// newPinnedNode starts a pinned writer for each name, with its options.
func newPinnedNode(t *testing.T, m, host *node, options map[string][]string) *pinnedNode {
	m.must("image", "load", "-i", saveWriterImage(t))
	w := &pinnedNode{t: t, m: m, host: host, writers: make(map[string]*succession)}
	create := func(name string, options ...string) *succession {
		s := &succession{writer: newWriter(t, name, host), m: m, replicas: 1}
		for _, option := range options {
			_, _ = fmt.Sscanf(option, "--replicas=%d", &s.replicas) // others leave it
		}
		m.must(s.createArgs(0, options...)...)
		return s
	}
	w.canary = create("canary", unpinned)
	for name, options := range options {
		w.writers[name] = create(name, append(options, pinned)...)
	}
	w.canary.waitWriting()
	for _, s := range w.writers {
		s.waitWriting()
	}
	return w
}

// waitGivenUp waits until the managers have ordered the stop of all tasks of the node.
func (w *pinnedNode) waitGivenUp() {
	w.t.Helper()
	eventually.Within(healPatience).NoError(w.t, "the managers give the node's tasks up", func() error {
		out, err := w.m.try("node", "ps", "-q", "--filter", "desired-state=running", w.host.name)
		if err == nil && out != "" {
			err = fmt.Errorf("they want %q", out)
		}
		return err
	})
}

// expectSame checks after an outage that the writers' first tasks write, and that `service ps` lists no others.
func (w *pinnedNode) expectSame(names ...string) {
	w.t.Helper()
	eventually.Within(healPatience).True(w.t, "the canary is replaced", func() bool { return w.canary.count("start") > w.canary.starts })
	w.canary.waitWriting()
	for name, s := range w.writers {
		if len(names) > 0 && !slices.Contains(names, name) {
			continue
		}
		w.m.waitPrints(strings.TrimSpace(strings.Repeat("Running\n", s.replicas)), "service", "ps", "--format", "{{.DesiredState}}{{.Error}}", name)
		rows := s.count("ack")
		eventually.True(w.t, name+" writes", func() bool { return s.count("ack") > rows })
		if s.waitWriting(); s.starts != s.replicas {
			w.t.Fatalf("%s has started %d tasks, want %d", name, s.starts, s.replicas)
		}
		if err := s.audit(); err != nil {
			w.t.Error(err)
		}
	}
}

// kill ends the first task of a writer, without the managers.
func (w *pinnedNode) kill(name string) {
	w.host.must("kill", name+".1."+w.writers[name].entries()[0].task)
}

func TestPinnedTasksOutlastOutages(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	i := newInternet(t, "198.51.100", site{name: "manager"}, site{name: "worker"})
	m := i.first(t, "manager")
	host := i.join(t, m, "worker")[0]
	w := newPinnedNode(t, m, host, map[string][]string{
		"one": nil, "many": {"--replicas=30", "--network=plain"}, "global": {"--mode=global"},
		"never": {"--restart-condition=none"}, "once": {"--restart-max-attempts=1"},
		"fixed": {"--network=name=plain,driver-opt=ovnd.ip=10.10.9.9"},
	})
	open, subscribe := subscribers{}, subscriberOn(m)
	for name, mode := range map[string]string{"tied": "replicated", "everywhere": "global"} { // they have no volumes
		m.serve(name, pinned, "--mode="+mode, "--constraint=node.hostname==worker", "--network=plain", "--env", agentEnv+"=1", "host", testProgram(t), "bulk")
		subscribe(open, name)
	}

	for _, outage := range []func(){
		func() { defer i.unplug(t, "worker")(); w.waitGivenUp() },
		func() { defer i.unplug(t, "manager")(); w.waitGivenUp(); m.kill(); m.upAgain() },
		func() { defer host.resume(); host.suspend(); w.waitGivenUp() }, // its old session can still deliver a message
		func() { defer host.resume(); host.suspend(); w.waitGivenUp() },
	} {
		outage()
		w.expectSame()
		for name, c := range open {
			if err := transferBulk(c, bulkDown, 1); err != nil {
				t.Errorf("the connection to %s: %v", name, err)
			}
		}
		clear(open) // the manager's restart ends its own ends of connections
	}
	w.kill("once") // the outages have not used up its attempt
	w.writers["once"].expectNext()
}

// TestPinnedTasksEndAfterOutage has the tasks that must not go on.
func TestPinnedTasksEndAfterOutage(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	i := newInternet(t, "198.51.100", site{name: "manager"}, site{name: "worker"})
	m := i.first(t, "manager")
	host := i.join(t, m, "worker")[0]
	w := newPinnedNode(t, m, host, map[string][]string{
		"updated": nil, "forced": {"--mode=global"}, "undone": nil, "bounced": nil, "scaled": nil, "removed": nil,
		"killed": {"--restart-max-attempts=1"}, "labelled": nil, "crashed": {"--restart-max-attempts=1"},
	})
	plugIn := i.unplug(t, "worker")
	w.waitGivenUp()
	for _, command := range []string{
		"update -d --env-add A=1 updated", "update -d --force forced", "update -d --force undone", "scale -d bounced=0 scaled=0",
		"rm removed", "update -d --label-add a=1 labelled", "rollback -d undone", "scale -d bounced=1",
	} {
		m.must(append([]string{"service"}, strings.Fields(command)...)...)
	}
	w.kill("killed")
	plugIn()
	w.expectSame("crashed")
	m.waitPrints("completed", "service", "inspect", "--format", "{{.UpdateStatus.State}}", "labelled")
	if s := w.writers["labelled"]; s.writes(m, 1) != nil || s.count("start") != 1 {
		t.Errorf("after a new label %d tasks have started: %v", s.count("start"), s.writes(m, 1))
	}
	for _, name := range []string{"updated", "forced", "undone", "bounced", "killed"} {
		w.writers[name].expectNext()
	}
	for _, name := range []string{"scaled", "removed"} {
		host.waitPrints("", "ps", "-q", "--filter", "name="+name)
	}

	host.kill()
	host.killTasks()
	w.waitGivenUp()
	host.upAgain()
	w.writers["crashed"].expectNext()
	w.writers["labelled"].expectNext()

	plugIn = i.unplug(t, "worker")
	w.waitGivenUp()
	m.waitSucceeds("node", "update", "--availability=drain", "worker")
	plugIn()
	host.waitPrints("", "ps", "-q")
}

// TestPinnedTaskOfLeader cuts off the leader, which has pinned tasks. It returns as a follower, and another manager
// takes the lead at once.
func TestPinnedTaskOfLeader(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	leader, a, b := leaderAndFollowers(t)
	w := newPinnedNode(t, a, leader, map[string][]string{"one": nil, "global": {"--mode=global"}})
	leader.host.Down("ens3")
	w.waitGivenUp()
	leader.host.Up("ens3")
	w.expectSame()

	leader.suspend()
	w.waitGivenUp()
	leader.resume()
	for _, n := range []*node{a, b} {
		_, _ = askNode(n, (*client.Client).HandOver) // only the leader can
	}
	w.expectSame()
}
