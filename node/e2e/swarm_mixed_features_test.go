package e2e

import (
	"fmt"
	"path/filepath"
	"slices"
	"strings"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

// This file has the subtests of TestDockerNode for the features that Docker's nodes lack.

const onOvnd, onDocker = "--constraint=node.hostname==ovnd1", "--constraint=node.hostname==docker1"

// createArgs returns the command for a service of engineImage, whose tasks can run on both nodes.
func createArgs(name string, options ...string) []string {
	return slices.Concat([]string{"service", "create", "-d", "--no-resolve-image", "--restart-delay", brief, "--name", name}, options, []string{engineImage})
}

// createWithVolume runs a pinned task on Docker's node, with a volume of the service's name.
func (m *mixed) createWithVolume(name string, options ...string) {
	m.Helper()
	const image = "team/app:1" // ovnd takes engineImage for its built-in program, which cannot have volumes
	m.docker.must("tag", engineImage, image)
	args := createArgs(name, append(options, "--constraint=engine.labels.ovnd!=true", pinned, "--mount=target=/data,source="+name)...)
	args[len(args)-1] = image
	m.manage(args...)
	m.removeLater(name)
	m.ovnd.awaitTask(name, "Running")
}

// removeLater removes services at the end of the subtest.
func (m *mixed) removeLater(services ...string) {
	m.Cleanup(func() { m.manage(append([]string{"service", "rm"}, services...)...) })
}

// waitManager repeats a command on the manager until its output contains text.
func (m *mixed) waitManager(text string, args ...string) {
	m.Helper()
	eventually.NoError(m.T, fmt.Sprintf("%s mentions %q", strings.Join(args, " "), text), func() error {
		if out := m.manage(args...); !strings.Contains(out, text) {
			return fmt.Errorf("it prints %q", out)
		}
		return nil
	})
}

// rulesWithoutManager: Docker's manager takes a rule for any other label. The worker starts no task without its rules.
func (m *mixed) rulesWithoutManager() {
	m.manage(createArgs("guarded", onOvnd, "--network=net", "--label=ovnd.allow.80=nodes")...)
	m.removeLater("guarded")
	m.waitManager("no manager has sent them", "service", "ps", "--no-trunc", "guarded")
}

// slotNames: Docker's manager sends neither the label nor host names, and Docker's node reads the records of slots.
func (m *mixed) slotNames() {
	check := lab.Program(m.T, "getent") + " hosts store.1 store.2"
	m.manage(createMembers(check, "exec sleep 1000", "-d", "--no-resolve-image", withStableSlots, onOvnd)...)
	m.removeLater("db")
	m.ours.waitNames("tasks.db", 2) // they are healthy, so they have found each other
	m.theirs.waitNames("db-2", 1)
	m.ours.waitNoName("db.3")
}

// drainDelay: Docker's manager does not know the label. The task's own labels count then.
func (m *mixed) drainDelay() {
	m.manage(createArgs("slow", onOvnd, "--network=net", "--label", longDelay)...)
	m.removeLater("slow")
	addr, task := m.ours.waitNames("tasks.slow", 1)[0], m.manage("service", "ps", "-q", "--no-trunc", "slow")
	m.manage("service", "scale", "-d", "slow=0")
	m.waitManager(longMessage, "inspect", "--type", "task", "--format", "{{.Status.Message}}", task)
	m.ours.waitNoName("tasks.slow")
	if who := m.ours.answerer(addr); !strings.HasSuffix(who, task) {
		m.Errorf("a draining task does not answer: %s", who)
	}
	m.ovnd.must("kill", "slow.1."+task) // Docker's manager does not say that a service is removed, so the delay would go on
}

// networkOptions: Docker's node runs containers on a network with options that it does not know.
func (m *mixed) networkOptions() {
	r := m.ovnd.run("network", "create", "--attachable", "--opt=ovnd.multicast=true", "--opt=ovnd.default-route=true", "--opt=ovnd.vtep.lab=192.0.2.13:8472,learn", "lan")
	m.ovnd.wantResult(r, 0, "docker1.* multicast", "docker1.* default route", "docker1.* at its own port")
	ours := m.ovnd.startMember("a")
	m.docker.container("deaf", "lan").mustAsk(nil, "join", "deaf")
	to := ours.waitNames("deaf", 1)[0]
	eventually.NoError(m.T, "the container answers", func() error { return ours.ask(nil, "ping", to, "100", "200ms") })
	if cause := m.ovnd.waitWarning(types.WarnNoMulticast).Cause; !strings.Contains(cause, m.docker.addr) || !strings.Contains(cause, "network lan") {
		m.Errorf("the warning is %q", cause)
	}
	ours.waitAnswers(testGroup, 100, "a")
}

// labels: the manager says what a service's labels cannot do on Docker's node. A task with an allowlist stays off it.
func (m *mixed) labels() {
	r := m.ovnd.run(createArgs("labelled", "--mode=global", "--network=net", "--label=ovnd.egress=a.test", "--label=ovnd.drain-delay=1ms",
		"--label=ovnd.balance=local", "--label=ovnd.ipv6=false")...)
	m.removeLater("labelled")
	m.ovnd.wantResult(r, 0, "docker1.* ovnd.egress.* do not run there", "docker1.* stop without the wait", "docker1.* round robin", "docker1.* ovnd.ipv6")
	m.ours.waitNames("tasks.labelled", 1)
	m.ovnd.waitPrints("ovnd1", "service", "ps", "--format", "{{.Node}}", "labelled")
}

// clientAddress: Docker's node names no client. So a task that expects a PROXY header refuses that node.
func (m *mixed) clientAddress() {
	m.ovnd.wantResult(m.ovnd.run(createArgs("front", onOvnd, "-p", "8081:80", "--label", keepLabel)...), 0, "docker1.* do not see the client's address")
	m.removeLater("front")
	m.ovnd.awaitTask("front", "Running")
	task := m.manage("service", "ps", "-q", "front")
	addr := hostPort(m.manage("inspect", "--type", "task", "--format", "{{range .NetworksAttachments}}{{(index .Addresses 0).Addr}}{{end}}", task), 8081)
	m.ingress.waitFetch("http://"+addr+"/", 1)

	update := func(args ...string) result {
		return m.ovnd.mustUpdate(func() result { return m.ovnd.run(append([]string{"service", "update", "-d", "front"}, args...)...) })
	}
	m.ovnd.wantResult(update("--label-add", proxyLabel), 0, "docker1.* are refused")
	m.ingress.expectRefused(addr)
	if cause := m.ovnd.waitWarning(types.WarnClientAddress).Cause; !strings.Contains(cause, "clients that ask "+m.docker.addr) {
		m.Errorf("the warning is %q", cause)
	}
}

// remoteCommands: a manager names Docker's node in each command that would need ovnd there.
func (m *mixed) remoteCommands() {
	m.createWithVolume("far", "--network=net")
	for _, command := range []string{"exec far.1 true", "kill far.1", "pause far.1", "unpause far.1"} {
		m.ovnd.refuses("it runs on docker1, but it is Docker's node", strings.Fields(command)...)
	}
	m.ovnd.wantResult(m.ovnd.run("fault", "ours", "far", "--cut", "--for", "1ms"), 125, "docker1 cannot apply the fault")
	expectBackup(m.ovnd, filepath.Join(m.ovnd.home(), "swarm.tar.gz"), "far on docker1 (it is Docker's node")
}

// replacement: a guest that replaces a service hears that clients on Docker's node still reach the tasks.
func (m *mixed) replacement() {
	m.manage(createArgs("replaced", onOvnd, "--network=net")...)
	m.removeLater("replaced")
	m.theirs.waitNames("tasks.replaced", 1)
	g := laptopOf(m.T, m.ovnd.host, "replacer", m.manage("invite", "create", "-q", "--network", "net", "--replace", "replaced", "developers"))
	g.wantResult(g.run("run", "--replace", "replaced", "--", "sleep", "1"), 0, "Docker's nodes.* share their connections")
	g.down()
}

// stableSlots: such tasks stay off Docker's node, whose containers reach them by their host names. It leaves the
// service slots for stableSlotsWithManager.
func (m *mixed) stableSlots() {
	n := m.ovnd
	r := n.run(createArgs("slots", withStableSlots, "--replicas=2", "--network=net", "--hostname=slot-{{.Task.Slot}}")...)
	n.wantResult(r, 0, "docker1.* ovnd.slots=stable.* do not run there")
	slots := n.waitSlots("slots", 2)
	n.waitPrints("ovnd1\novnd1", "service", "ps", "--format", "{{.Node}}", "slots")
	for i, slot := range slots { // Docker's name server does not know SERVICE.SLOT
		name := fmt.Sprint("slot-", i+1)
		eventually.True(m.T, name+" answers", func() bool { return strings.HasSuffix(m.theirs.answerer(name), slot.task) })
	}

	m.manage(createArgs("there", onDocker)...)
	m.removeLater("there")
	n.awaitTask("there", "Running")
	n.wantResult(n.run("service", "update", "-d", "--label-add=ovnd.slots=stable", "there"), 1, "docker1.* runs a task of service there")
	n.wantResult(n.run("node", "promote", "docker1"), 1, "docker1.* cannot be a manager")
}

// stableSlotsWithManager lets the engine join as a manager, which ovnd cannot refuse. Existing slots keep their addresses.
func (m *mixed) stableSlotsWithManager() {
	n := m.ovnd
	slots := n.waitSlots("slots", 2)
	m.docker.must("swarm", "join", "--advertise-addr", m.docker.addr, "--token", n.token("manager"), hostPort(n.addr, 2377))
	if cause := n.waitWarning(types.WarnOldManager).Cause; !strings.Contains(cause, "docker1") {
		m.Errorf("the warning is %q", cause)
	}
	const effect = "docker1.* slots would lose their addresses"
	n.wantResult(n.run(createArgs("other", withStableSlots, "--network=net")...), 1, effect)
	n.wantResult(n.run("service", "update", "-d", "--force", "slots"), 0, effect)
	n.waitSuccessors("slots", slots)
}

// pathDropsVXLAN: Docker's node is not blamed on a path that works, and is named on one that drops VXLAN.
func (m *mixed) pathDropsVXLAN() {
	to := m.theirs.addr()
	ping := func() { _ = m.ours.ask(nil, "ping", to, "100", "200ms") }
	m.ovnd.waitWarningWhile(ping, types.WarnVXLANBlocked, "")
	heal := dropVXLAN(m.T, m.docker.host)
	m.ovnd.waitWarningWhile(ping, types.WarnVXLANBlocked, m.docker.addr)
	heal()
	m.ovnd.waitWarningWhile(ping, types.WarnVXLANBlocked, "")
}

// pinnedTasks: the leader alone lets a pinned task go on after an outage, because Docker's agent does not say which
// tasks it runs. One that has ended meanwhile is replaced.
func (m *mixed) pinnedTasks() {
	n, first := m.ovnd, make(map[string]string)
	for _, name := range []string{"stays", "killed"} {
		m.createWithVolume(name, "--network=net", "--restart-max-attempts=1")
		first[name] = m.manage("service", "ps", "-q", "--no-trunc", name)
	}
	m.docker.host.Down("ens3")
	(&pinnedNode{t: m.T, m: n, host: m.docker.node}).waitGivenUp()
	m.docker.must("kill", "killed.1."+first["killed"])
	m.docker.host.Up("ens3")

	n.waitSlots("killed", 1, slotState{task: first["killed"]})
	n.waitPrints(first["stays"]+" Running", "service", "ps", "--no-trunc", "--format", "{{.ID}} {{.DesiredState}}{{.Error}}", "stays")
	if running := m.docker.must("ps", "--format", "{{.Names}}", "--filter", "name=stays"); running != "stays.1."+first["stays"] {
		m.Errorf("Docker runs %q instead of the task %s", running, first["stays"])
	}
}
