package e2e

import (
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

const withStableSlots = "--label=ovnd.slots=stable"

// A slotState is what a manager says about the current task of a slot.
type slotState struct{ task, node, addrs string }

// waitSlots waits until the slots 1 to count of a service run, and no others. No task may be among those of replaced.
func (n *node) waitSlots(service string, count int, replaced ...slotState) (slots []slotState) {
	n.t.Helper()
	const format = "{{.Slot}} {{.Status.State}} {{.ID}} {{.NodeID}} {{range .NetworksAttachments}}{{.Addresses}}{{end}}"
	eventually.Within(healPatience).NoError(n.t, "the slots of "+service+" run", func() error {
		ids, err := n.try("service", "ps", "-q", "--no-trunc", "--filter", "desired-state=running", service)
		if err != nil || len(strings.Fields(ids)) != count {
			return fmt.Errorf("the tasks are %q: %v", ids, err)
		}
		out, err := n.try(append([]string{"inspect", "--type", "task", "--format", format}, strings.Fields(ids)...)...)
		slots = make([]slotState, count)
		for line := range strings.Lines(out) {
			var slot int
			var s slotState
			_, err := fmt.Sscanf(line, "%d running %s %s %s", &slot, &s.task, &s.node, &s.addrs)
			if err != nil || slot > count || slices.ContainsFunc(replaced, func(old slotState) bool { return old.task == s.task }) {
				return fmt.Errorf("slot %s", line)
			}
			slots[slot-1] = s
		}
		return err
	})
	return slots
}

// waitSuccessors waits for new tasks in all slots, and checks that they have the old addresses.
func (n *node) waitSuccessors(service string, before []slotState) []slotState {
	n.t.Helper()
	after := n.waitSlots(service, len(before), before...)
	if !slices.EqualFunc(before, after, func(a, b slotState) bool { return a.addrs == b.addrs }) {
		n.t.Fatalf("the slots of %s were %v, and are %v", service, before, after)
	}
	return after
}

// answerer returns the name of the task of ovnd/whoami that answers at a host, or the error.
func (s *sandbox) answerer(host string) string {
	var got fetched
	s.mustAsk(&got, "fetch", "http://"+host+"/", "1", "1")
	return strings.Join(slices.Collect(maps.Keys(got.Who)), "") + got.Error
}

// reachSlots waits until the name of each slot leads to its task.
func (s *sandbox) reachSlots(service string, slots []slotState) {
	s.node.t.Helper()
	for i, slot := range slots {
		name := fmt.Sprintf("%s.%d", service, i+1)
		eventually.NoError(s.node.t, name+" answers", func() error {
			if who := s.answerer(name); who != name+"."+slot.task {
				return fmt.Errorf("the answer is %q", who)
			}
			return nil
		})
	}
}

// stableStack asks for the addresses that the allocator would give to the service that starts first.
const stableStack = `services:
  early: {image: ovnd/whoami, deploy: {update_config: {monitor: 1ms}}}
  db:
    image: ovnd/whoami
    depends_on: [early]
    networks: {default: {ipv4_address: 10.60.0.2}}
    deploy: {replicas: 3, labels: [ovnd.slots=stable], update_config: {monitor: 1ms, parallelism: 0}}
networks: {default: {attachable: true, ipam: {config: [{subnet: 10.60.0.0/28}]}}}`

func TestStableSlotsInStack(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	m, w := managerAndWorker(t)
	for _, c := range []struct{ from, to, want string }{
		{"parallelism: 0", "order: start-first", "deploy.update_config.order start-first cannot be combined"},
		{"replicas: 3", "replicas: 12", "no room for 12 stable slots"},
		{"replicas: 3", "replicas: 1001", "at most 1000 replicas"},
		{"replicas: 3", "mode: global", "needs the mode replicated"},
		{"=stable", "=fixed", "want stable"},
		{"=stable", "=stable, ovnd.volumes=any", "pins volumes"},
		{"early: {", "early: {networks: {default: {ipv4_address: 10.60.0.4}}, ", "10.60.0.4 is in use"},
	} {
		r := m.deployFile("s", strings.Replace(stableStack, c.from, c.to, 1))
		if m.wantResult(r, 1, c.want); r.stdout != "" {
			t.Fatalf("%s: a refused file has changed something:\n%s", c.to, r.stdout)
		}
	}
	m.wantResult(m.deployFile("s", stableStack, "--detach=false"), 0)
	slots := m.waitSlots("s_db", 3)
	for i, s := range slots {
		if want := fmt.Sprintf("[10.60.0.%d/28]", i+2); s.addrs != want {
			t.Errorf("slot %d has %s, want %s", i+1, s.addrs, want)
		}
	}
	early := m.waitSlots("s_early", 1)
	m.wantResult(m.run("service", "update", "-q", "--label-add=ovnd.slots=stable", "s_early"), 0, "no task restarts")
	if now := m.waitSlots("s_early", 1); !slices.Equal(now, early) {
		t.Errorf("the label has replaced %v by %v", early, now)
	}
	m.must("stack", "rm", "--detach=false", "s")
	m.wantResult(m.deployFile("s", stableStack, "--detach=false"), 0)
	slots = m.waitSuccessors("s_db", slots)
	m.must("service", "update", "-q", "--force", "s_db")
	w.startAgent("--network", "s_default").reachSlots("s_db", m.waitSuccessors("s_db", slots))
}

// TestStableSlotsLast takes 100 slots, and three with volumes, through all that must not change their addresses.
//
// It runs alone, because the starts of 100 tasks starve the nodes of other tests.
func TestStableSlotsLast(t *testing.T) {
	tier.Full(t)
	m, w := managerAndWorker(t)
	m.createPlainAndSealed()
	m.serve("many", withStableSlots, "--replicas=100", "--update-parallelism=25", "--network=sealed", "--network=plain", "ovnd/whoami")
	m.must("image", "load", "-i", saveWriterImage(t))
	m.serve("db", withStableSlots, "--replicas=3", "--network=plain", "--env=WRITER_FILE=rows", "--mount=target=/data,source=data-{{.Task.Slot}}",
		"--mount=type=bind,readonly,target=/writer,source="+testProgram(t), "--mount=type=tmpfs,target=/book", "writer", "0s")
	many, db := m.waitSlots("many", 100), m.waitSlots("db", 3)
	check := func(step string) {
		t.Helper()
		began, before := time.Now(), db
		many, db = m.waitSuccessors("many", many), m.waitSuccessors("db", db)
		if !slices.EqualFunc(before, db, func(a, b slotState) bool { return a.node == b.node }) {
			t.Fatalf("%s has moved slots from their volumes: from %v to %v", step, before, db)
		}
		m.startAgent("--network", "sealed").reachSlots("many", many)
		t.Logf("%s: all slots answer after %v", step, time.Since(began).Round(time.Second))
	}

	m.must("service", "update", "-d", "--force", "many")
	m.must("service", "update", "-d", "--force", "db")
	check("an update")

	m.waitSucceeds("service", "scale", "-d", "many=37")
	if left := m.waitSlots("many", 37); !slices.Equal(left, many[:37]) {
		t.Fatalf("a scale-down leaves %v of %v", left, many)
	}
	m.must("service", "scale", "many=0", "db=0")
	file := filepath.Join(t.TempDir(), "swarm.tar.gz")
	m.must("swarm", "backup", file)
	m.down()
	if err := os.RemoveAll(m.stateDir); err != nil {
		t.Fatal(err)
	}
	m.up("--restore", file)
	m.must("image", "load", "-i", saveWriterImage(t))
	m.serve("later", "--mode=global", "--network=sealed", "--network=plain", "ovnd/whoami")
	m.must("service", "scale", "-d", "many=100", "db=3")
	check("a restore at scale 0")

	m.down()
	w.down()
	m.upAgain()
	w.upAgain()
	check("a restart of the swarm")
}

// TestStableSlotsLoseNoRequest: the load balancers see the same addresses leave and return on another node.
func TestStableSlotsLoseNoRequest(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	m, w := managerAndWorker(t)
	m.createPlainAndSealed()
	m.serve("web", withStableSlots, "--replicas=3", "--network=plain", "--network=sealed", "-p", "8080:80", "--constraint=node.role==worker", "ovnd/whoami")
	slots := m.waitSlots("web", 3)
	clients := map[*sandbox]string{m.startAgent("--network", "plain"): "web", w.startAgent("--network", "sealed"): "web", hostAgent(m): hostPort(m.addr, 8080)}
	for _, change := range [][]string{{"--constraint-rm=node.role==worker", "--constraint-add=node.role==manager"}, {"--force"}} {
		for client, host := range clients {
			client.waitFetch("http://"+host+"/", 3)
		}
		m.must(slices.Concat([]string{"service", "update", "-d", "web"}, change)...)
		eventually.Within(healPatience).True(t, "the update", func() bool {
			for client, host := range clients {
				var got fetched
				if client.mustAsk(&got, "fetch", "http://"+host+"/", "30", "2"); got.Failed > 0 {
					t.Fatalf("requests to %s from %s: %+v", host, client.node.name, got)
				}
			}
			return m.must("service", "inspect", "-f", "{{with .UpdateStatus}}{{.State}}{{end}}", "web") == "completed"
		})
		slots = m.waitSuccessors("web", slots)
	}
}

// TestStableSlotHasOneTask moves a slot whose tasks do not end by themselves. It has no volumes, so any node can run it.
func TestStableSlotHasOneTask(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	i := newInternet(t, "198.51.100", site{name: "manager"}, site{name: "a"}, site{name: "b"})
	m := i.first(t, "manager")
	workers := i.join(t, m, "a", "b")
	only := func(name string) {
		for _, n := range append(workers, m) {
			m.must("node", "update", "--availability", map[bool]string{true: "active", false: "pause"}[n.name == name], n.name)
		}
	}
	only("a")
	shared := []string{withStableSlots, "--network=plain", "--network=sealed"}
	m.serve("web", append(shared, "ovnd/whoami")...)
	// A task that finds its predecessor's lock leaves a file.
	overlap, lock := filepath.Join(t.TempDir(), "overlap"), filepath.Join(t.TempDir(), "lock")
	m.serve("db", append(shared, "--stop-grace-period=10m", "host", "sh", "-c", `trap '' TERM; exec 9>"$1$OVND_TASK_SLOT"; flock -n 9 || : >"$0"; exec sleep 900`, overlap, lock)...)
	web, db := m.waitSlots("web", 1), m.waitSlots("db", 1)
	noOverlap := func() {
		t.Helper()
		if _, err := os.Stat(overlap); err == nil {
			t.Fatal("a task has started beside its predecessor")
		}
	}
	waitsFor := func(text string) {
		t.Helper()
		eventually.Within(healPatience).True(t, text, func() bool {
			noOverlap()
			return strings.Contains(m.must("service", "ps", "--no-trunc", "db"), text)
		})
	}

	// A scale to 0 and back.
	only("b")
	m.must("service", "scale", "-d", "db=0")
	m.must("service", "scale", "-d", "db=1")
	waitsFor("a stable slot has one task at a time")
	workers[0].must("kill", "db.1."+db[0].task)
	db = m.waitSuccessors("db", db)
	noOverlap()

	// The scale to 2 makes SwarmKit delete the task of slot 3 while it stops. It keeps its grace period all the same.
	m.must("service", "scale", "-d", "db=3")
	three := m.waitSlots("db", 3)
	for _, replicas := range []string{"db=1", "db=2", "db=3"} {
		m.must("service", "scale", "-d", replicas)
	}
	workers[1].must("kill", "db.2."+three[1].task)
	waitsFor("db.3." + three[2].task)
	workers[1].must("kill", "db.3."+three[2].task)
	if now := m.waitSlots("db", 3, three[1:]...); now[2].addrs != three[2].addrs {
		t.Errorf("the slots were %v, and are %v", three, now)
	}
	noOverlap()
	m.must("service", "scale", "-d", "db=1")

	// Only the managers lose the node. The other tasks still reach the old task, until its node returns and kills it.
	only("a")
	workers[1].host.Nft(t, "table ip cut { chain out { type filter hook output priority 0; tcp dport 2377 drop; }; }", "-f", "-")
	waitsFor("it still uses the address")
	workers[1].host.Nft(t, "", "delete", "table", "ip", "cut")
	db = m.waitSuccessors("db", db)
	noOverlap()

	// The node is cut off. Its return must not take the address from the successor.
	only("b")
	clients := []*sandbox{m.startAgent("--network", "plain"), m.startAgent("--network", "sealed")}
	plugIn := i.unplug(t, "a")
	web = m.waitSuccessors("web", web)
	m.waitSuccessors("db", db)
	for _, client := range clients {
		client.reachSlots("web", web)
	}
	plugIn()
	eventually.Within(healPatience).True(t, "the old tasks end", func() bool {
		for _, client := range clients {
			if who := client.answerer("web.1"); who != "web.1."+web[0].task {
				t.Fatalf("the answer is %q", who)
			}
		}
		return workers[0].must("ps", "-q") == ""
	})
}
