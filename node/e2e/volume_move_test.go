package e2e

import (
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// cutPower ends a node and its tasks at once.
func (n *node) cutPower() {
	n.kill()
	n.killTasks()
}

// nodesWithVolume returns the names of the nodes that have a volume on their disks.
func nodesWithVolume(volume string, nodes ...*node) string {
	var names []string
	for _, n := range nodes {
		if _, err := os.Stat(filepath.Join(n.stateDir, "volumes", volume)); err == nil {
			names = append(names, n.name)
		}
	}
	return strings.Join(names, " ")
}

// TestMovesLoseNoRow moves a busy PostgreSQL ten times. Every second move is interrupted, and repeated.
func TestMovesLoseNoRow(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	hosts, addrs := threeMachines(t, "192.0.2.%d", 24)
	nodes := threeTolerantNodes(t, hosts, addrs)
	m := nodes[0]
	db := startBook(m, m, "db", "--constraint=node.role==worker")
	db.query("create table ballast as select md5(n::text) from generate_series(1, 500000) n")
	restart := func(n *node) { n.cutPower(); n.up() }
	const copying, stopping = "Moving volume", "Stopping the tasks"
	interruptions := []struct {
		name, after string
		within      time.Duration
		do          func(command *sandbox, from, to *node)
	}{
		{"the command is killed", copying, time.Second, func(command *sandbox, _, _ *node) { command.process.Kill() }},
		{"the target loses power", stopping, 2 * time.Second, func(_ *sandbox, _, to *node) { restart(to) }},
		{"the source loses power", stopping, 2 * time.Second, func(_ *sandbox, from, _ *node) { restart(from) }},
		{"the manager loses power", stopping, 2 * time.Second, func(_ *sandbox, _, _ *node) { restart(m) }},
		{"all nodes lose power", stopping, 3 * time.Second, func(_ *sandbox, _, _ *node) {
			for _, n := range nodes {
				n.cutPower()
			}
			for _, n := range nodes {
				n.up()
			}
		}},
	}
	from, to := nodes[1], nodes[2]
	if nodesWithVolume("db-data", from) == "" {
		from, to = to, from
	}
	for i := range 2 * len(interruptions) {
		if interruption := interruptions[i/2]; i%2 == 1 {
			command := m.attend(m.command(t.Context(), "volume", "move", "db-data", to.name))
			command.waitOutput(interruption.after)
			time.Sleep(rand.N(interruption.within)) // so that the runs of this test hit different phases
			interruption.do(command, from, to)
			<-command.process.Done()
			t.Logf("%s:\n%s", interruption.name, command.out.String())
			db.awaitRows() // without any command
			m.waitSucceeds("volume", "move", "db-data", to.name)
		} else {
			m.must("volume", "move", "db-data", to.name)
		}
		db.awaitRows()
		eventually.True(t, "only "+to.name+" has the volume", func() bool { return nodesWithVolume("db-data", nodes[:]...) == to.name })
		from, to = to, from
	}
	db.check(200, func() { m.must("service", "update", "--force", "db") })
}

// TestUpgradeKeepsDatabases upgrades a swarm whose databases have no label. One has moved under the last release, and has
// left a copy behind. No task restarts, and afterwards each stays with the data that it has.
func TestUpgradeKeepsDatabases(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	earlier := newestRelease(t)
	hosts, addrs := threeMachines(t, "192.0.2.%d", 24)
	m := newNode(t, hosts[0], "n1", addrs[0]).upInBackground(earlier).tolerateAbsence()
	set := func(node, availability string) {
		m.waitSucceeds("node", "update", "--availability", availability, node)
	}
	places := func() string {
		lines := strings.Split(m.must("service", "ps", "--filter", "desired-state=running", "--format", "{{.Name}} {{.Node}} {{.ID}}", "first", "moved"), "\n")
		slices.Sort(lines)
		return strings.Join(lines, "\n")
	}
	w := newNode(t, hosts[1], "n2", addrs[1]).upInBackground(earlier, m.joinArgs()...)
	m.must("image", "load", "-i", savePostgres(t, postgresDir(t)))
	m.serve("moved", "--constraint=node.hostname==n1", "--mount", "src=moved-data,dst=/data", "postgres:debian")
	m.must("service", "rm", "moved")
	books := []*book{startBook(m, m, "first", "--constraint=node.hostname==n1"), startBook(m, m, "moved", "--constraint=node.hostname==n2")}
	m.must("service", "update", "-d", "--constraint-rm=node.hostname==n1", "first")
	m.must("service", "update", "-d", "--constraint-rm=node.hostname==n2", "moved")
	before := places()
	m.upgrade()
	w.upgrade()
	for _, db := range books {
		db.awaitRows()
	}
	if after := places(); after != before {
		t.Errorf("the tasks were\n%s\nand are\n%s", before, after)
	}

	newNode(t, hosts[2], "n3", addrs[2]).up(m.joinArgs()...)
	set("n2", "drain")
	m.waitMentions("waiting for node n2, which has volume moved-data", "service", "ps", "--no-trunc", "moved")
	m.must("volume", "move", "moved-data", "n3")
	set("n2", "active")
	for i, name := range []string{"first", "moved"} {
		books[i].check(20, func() { m.must("service", "update", "--force", "--update-monitor", brief, name) })
	}
}

// TestReplaceNodeGuide follows docs/guides/replace-node.md.
func TestReplaceNodeGuide(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	needsOrdinaryUser(t, "the default node of each machine would be the same")
	r := newReader(t, machinesInLAN("n1", "n2", "n3", "n4")(t)...)
	r.follow([]pageStep{
		{commands: "ovnd up --availability drain; ovnd swarm join-token worker"},
		{commands: "ovnd up --join $TOKEN 192.168.1.11:2377", machines: []string{"n2"}},
		{commands: fmt.Sprintf(`ovnd image load -i %s
			ovnd service create -q --update-monitor %s --name db --mount src=data,dst=/data team/app:1
			ovnd exec db.1 sh -c 'echo row >/data/table'`, saveImage(t, "team/app:1", runtime.GOARCH), brief)},
	})
	hasRow := []pageStep{{commands: "ovnd exec db.1 cat /data/table", sample: "row"}}
	steps := pageSteps(t, "../../docs/guides/replace-node.md")
	lost := slices.IndexFunc(steps, func(step pageStep) bool { return step.section == "The node is lost" })
	r.follow(slices.Concat(steps[:lost], hasRow))
	r.follow([]pageStep{{commands: "ovnd down", machines: []string{"n3"}}})
	r.follow(slices.Concat(steps[lost:], hasRow))
}

// TestRestoreOneVolume checks that a restore replaces data only when asked to, and only from a whole archive.
func TestRestoreOneVolume(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	m, w := managerAndWorker(t)
	withDatabases(m, w)
	file := filepath.Join(filepath.Dir(m.stateDir), "swarm.tar.gz")
	m.must("swarm", "backup", file)
	m.must("exec", "db.1", "sh", "-c", "echo newer >/data/file")
	expectRefusal(t, m.run("volume", "restore", file, "none"), "has no volume none, but")
	expectRefusal(t, m.run("volume", "restore", file, "data"), "node n2 has a volume data already")
	expectRefusal(t, m.run("volume", "restore", "--node", "nosuch", file, "data"), "node nosuch not found")
	expectRefusal(t, m.run("volume", "move", "data", "nosuch"), "node nosuch not found")
	expectRefusal(t, w.run("volume", "restore", file, "data"), "not a swarm manager")
	archive, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	expectRefusal(t, m.runWith(strings.NewReader(string(archive[:len(archive)-4])), "volume", "restore", "--replace", "-", "data"), "incomplete or damaged")
	m.must("volume", "restore", "--as", "beside", "--node", w.name, file, "data")
	if old, _ := os.ReadFile(filepath.Join(w.stateDir, "volumes/beside/_data/file")); string(old) != "data\n" || m.must("exec", "db.1", "cat", "/data/file") != "newer" {
		t.Errorf("the volume beside it has %q, or the service's has changed", old)
	}
	m.must("volume", "restore", "--replace", file, "data")
	if got := m.must("exec", "db.1", "cat", "/data/file"); got != "data" {
		t.Errorf("after --replace the task reads %q", got)
	}
}

// TestClusterAfterTheLossOfAllNodes restores a cluster with one member for each node, and gives it new machines.
func TestClusterAfterTheLossOfAllNodes(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	hosts, addrs := threeMachines(t, "192.0.2.%d", 24)
	old, image := threeTolerantNodes(t, hosts, addrs), saveImage(t, "team/app:1", runtime.GOARCH)
	old[0].must("image", "load", "-i", image)
	services := map[string]string{"own": "own-{{.Task.Slot}}", "same": "same"}
	eachMember := func(do func(member string)) {
		for name := range services {
			for slot := 1; slot <= len(old); slot++ {
				do(fmt.Sprint(name, ".", slot))
			}
		}
	}
	for name, volume := range services {
		old[0].serve(name, "--replicas=3", "--replicas-max-per-node=1", "--label=ovnd.slots=stable", "--mount=dst=/data,src="+volume, "team/app:1")
	}
	eachMember(func(member string) {
		old[0].must("exec", member, "sh", "-c", "echo $0 >/data/row; echo $0 >/kept/row", member)
	})
	file := filepath.Join(filepath.Dir(old[0].stateDir), "swarm.tar.gz")
	old[0].must("swarm", "backup", file)
	for _, n := range old {
		n.cutPower()
	}

	m := restoredNode(newNode(t, hosts[0], "restored", addrs[0]), file)
	m.must("image", "load", "-i", image)
	m.must("node", "rm", "--force", "n2", "n3")
	m.waitMentions("waiting for a node that can take the task and its restored volume", "service", "ps", "--no-trunc", "own")
	withTwoWorkers(m, hosts, addrs)
	eachMember(func(member string) { m.waitPrints(member+"\n"+member, "exec", member, "cat", "/data/row", "/kept/row") })
}

// TestNightlyBackups keeps writing one file: from a task into its own volume, and after the removal of a node. Then the
// manager restores it on its own machine.
func TestNightlyBackups(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	m, w := managerAndWorker(t)
	withDatabases(m, w)
	m.serve("cron", "--constraint=node.role==manager", "--mount=src=backups,dst=/data", "--mount=type=bind,src=/var/run/docker.sock,dst=/var/run/docker.sock", "team/app:1")
	if r := m.run("exec", "cron.1", "ovnd", "-H", "unix:///var/run/docker.sock", "swarm", "backup", "/data/swarm.tar.gz"); r.code != 0 || !strings.Contains(r.stderr, "lacks volume backups, because it is written there") {
		t.Errorf("a backup into a volume: %+v", r)
	}

	file := filepath.Join(filepath.Dir(m.stateDir), "swarm.tar.gz")
	m.must("swarm", "backup", file)
	w.down()
	m.waitSucceeds("node", "rm", "--force", w.name)
	r := m.run("swarm", "backup", file)
	if kept, _ := filepath.Glob(file + ".*"); r.code != 0 || len(kept) != 1 || !strings.Contains(r.stderr, "(data on n2), so it stays as "+kept[0]) {
		t.Errorf("a backup after the removal of a node keeps %v: %+v", kept, r)
	}

	m.must("exec", "own.1", "sh", "-c", "echo newer >/data/file")
	m.must("swarm", "leave", "--force")
	m.down()
	restoredNode(m, file).waitPrints("newer", "exec", "own.1", "cat", "/data/file")
}
