package e2e

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// A mixed swarm has one node with ovnd and a stock Docker engine.
type mixed struct {
	*testing.T
	ovnd    *node
	docker  *engine
	manage  func(args ...string) string // runs a command on the manager; both CLIs have the same commands
	ours    *sandbox                    // agents on network net, one on each node
	theirs  *sandbox
	ingress *sandbox // see [engine.ingress]
}

// newMixed starts the engine on one of two machines, and prepares a node on the other.
func newMixed(t *testing.T) *mixed {
	t.Helper()
	l := lab.New(t)
	machine, other := l.Host("machine"), l.Host("docker")
	l.Veth(1500,
		lab.End{Host: machine, Name: "ens3", Addrs: []string{"192.0.2.11/24"}},
		lab.End{Host: other, Name: "ens3", Addrs: []string{"192.0.2.12/24"}})
	return &mixed{T: t, docker: startEngine(t, other, "docker1", "192.0.2.12"), ovnd: newNode(t, machine, "ovnd1", "192.0.2.11")}
}

// TestDockerNode uses one swarm with an ovnd node and a Docker node, once with each of
// them as the manager. It uses a new engine each time: Docker 20.10 may continue its
// gossip for a swarm that it has managed when it joins the next one at once.
func TestDockerNode(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	t.Run("Docker manages", func(t *testing.T) {
		m := newMixed(t)
		m.manage = m.docker.must
		m.manage("swarm", "init", "--advertise-addr", m.docker.addr)
		m.ovnd.up("--join", m.manage("swarm", "join-token", "-q", "worker"), m.docker.addr+":2377")
		m.check()
		m.sealed()
		m.guestsOfFollower()
		m.inFullTier("rules", (*mixed).rulesWithoutManager)
		m.inFullTier("slot names", (*mixed).slotNames)
		m.inFullTier("drain delay", (*mixed).drainDelay)
		m.ovnd.must("swarm", "leave")
		m.gone("ovnd1", m.docker.addr)
	})
	t.Run("ovnd manages", func(t *testing.T) {
		m := newMixed(t)
		m.manage = m.ovnd.up().must
		m.docker.must("swarm", "join", "--advertise-addr", m.docker.addr, "--token", m.ovnd.token("worker"), m.ovnd.addr+":2377")
		m.check()
		m.rules()
		m.guests()
		if r := m.ovnd.run("service", "create", "-q", "-d", "--name", "anywhere", engineImage); r.code != 0 || !strings.Contains(r.stderr, "--constraint engine.labels.ovnd==true") {
			t.Errorf("a service that may land on either: exit %d, %s", r.code, r.stderr)
		}
		expectError(t, m.ovnd.run("network", "create", "-d", "overlay", "--opt", "encrypted", "sealed"), 1, "node docker1", "is not an ovnd node")
		m.inFullTier("network options", (*mixed).networkOptions)
		m.inFullTier("labels", (*mixed).labels)
		m.inFullTier("client address", (*mixed).clientAddress)
		m.inFullTier("remote commands", (*mixed).remoteCommands)
		m.inFullTier("replacement", (*mixed).replacement)
		m.inFullTier("stable slots", (*mixed).stableSlots)
		m.inFullTier("path drops VXLAN", (*mixed).pathDropsVXLAN)
		m.inFullTier("pinned tasks", (*mixed).pinnedTasks)
		m.docker.leave()
		m.gone("docker1", m.ovnd.addr)
		m.inFullTier("stable slots with its manager", (*mixed).stableSlotsWithManager)
	})
}

// inFullTier runs a subtest on the swarm.
func (m *mixed) inFullTier(name string, test func(*mixed)) {
	subtests(m.T, m.ovnd, m.docker.node)(name, func(t *testing.T) {
		tier.Full(t)
		sub := *m
		sub.T = t
		test(&sub)
	})
}

// check tests the features that do not depend on which node is the manager.
func (m *mixed) check() {
	m.Helper()
	eventually.NoError(m.ovnd.t, "both are ready", func() error {
		nodes := strings.Fields(m.manage("node", "ls", "--format", "{{.Hostname}}:{{.Status}}"))
		if slices.Sort(nodes); len(nodes) != 2 || nodes[0] != "docker1:Ready" || nodes[1] != m.ovnd.name+":Ready" {
			return fmt.Errorf("%q", nodes)
		}
		return nil
	})
	m.manage("network", "create", "-d", "overlay", "--attachable", "--subnet", "10.10.0.0/24", "net")
	m.ours, m.theirs = m.ovnd.startAgent("--network", "net", "--name", "ours"), m.docker.container("theirs", "net")
	m.traffic(m.ours, "theirs")
	m.traffic(m.theirs, "ours")
	for _, inspect := range []func(args ...string) string{m.ovnd.must, m.docker.must} {
		peers := strings.Fields(inspect("network", "inspect", "--format", "{{range .Peers}}{{.IP}} {{end}}", "net"))
		if slices.Sort(peers); !slices.Equal(peers, []string{m.ovnd.addr, m.docker.addr}) {
			m.Errorf("peers: %q", peers)
		}
	}
	m.ovnd.waitPackets(m.docker.addr, types.PacketsClear)
	if w := m.ovnd.waitWarning(types.WarnClearText); !strings.Contains(w.Remedy, "Docker") {
		m.Errorf("the warning is %+v", w)
	}
	m.services()
	m.placement()
	checkStatus(m.T, m.ovnd)
}

// traffic sends data from an agent to a name on the other node.
func (m *mixed) traffic(from *sandbox, name string) {
	m.Helper()
	to := from.waitNames(name, 1)[0]
	eventually.NoError(m.ovnd.t, "a ping of the MTU is answered", func() error { return from.ask(nil, "ping", to, "1450") })
	if err := from.ask(nil, "ping", to, "1451"); err == nil {
		m.Errorf("%s: a ping of 1451 bytes with DF is answered", name)
	}
	from.mustAsk(nil, "send", to, fmt.Sprint(20<<20))
	var back int
	if from.mustAsk(&back, "udp", to, "100", "1000"); back != 100 {
		m.Errorf("%s: %d of 100 datagrams came back", name, back)
	}
}

// services tests a service with tasks on both nodes, which can be reached by its VIP,
// by their names and at the published port.
func (m *mixed) services() {
	m.Helper()
	m.manage("service", "create", "-q", "-d", "--no-resolve-image", "--name", "web", "--replicas", "4", "--network", "net", "-p", "8080:80",
		"--env", "OVND_TASK_NAME={{.Task.Name}}", engineImage)
	for _, from := range []*sandbox{m.ours, m.theirs} {
		for _, addr := range from.waitNames("tasks.web", 4) {
			from.waitFetch("http://"+addr+"/", 1)
		}
	}
	m.ours.waitFetch("http://web/", 4)
	hostAgent(m.ovnd).waitFetch("http://"+m.ovnd.addr+":8080/", 4)
	// Docker's node forwards the published port to the tasks of ovnd's.
	tasks := strings.Fields(m.ovnd.must("network", "inspect", "--format",
		`{{range .Containers}}{{if ne .Name "ingress-endpoint"}}{{.IPv4Address}} {{end}}{{end}}`, "ingress"))
	if len(tasks) != 2 {
		m.Errorf("%d of 4 tasks on ovnd's node", len(tasks))
	}
	m.ingress = m.docker.ingress()
	for _, task := range tasks {
		addr, _, _ := strings.Cut(task, "/")
		m.ingress.waitFetch("http://"+addr+":8080/", 1)
	}
	m.manage("service", "rm", "web")
}

// placement: a label restricts a service to one kind of node.
func (m *mixed) placement() {
	m.Helper()
	for constraint, node := range map[string]string{"engine.labels.ovnd==true": m.ovnd.name, "engine.labels.ovnd!=true": "docker1"} {
		m.manage("service", "create", "-q", "-d", "--no-resolve-image", "--name", "kept", "--replicas", "3", "--constraint", constraint, engineImage)
		eventually.NoError(m.ovnd.t, constraint+": three tasks run", func() error {
			out := m.manage("service", "ps", "--format", "{{.Node}} {{.CurrentState}}", "kept")
			if strings.Count(out, node+" Running") != 3 || strings.Count(out, "\n") != 2 {
				return fmt.Errorf("%s", out)
			}
			return nil
		})
		m.manage("service", "rm", "kept")
	}
}

// rules: a service with rules stays off Docker's node, and they hold for the containers there.
func (m *mixed) rules() {
	m.Helper()
	r := m.ovnd.run(append([]string{"service", "create", "-d", "--mode", "global", "--label", "ovnd.allow.7001=nodes"}, echoService(m.T)...)...)
	expectError(m.T, r, 0, "docker1", "cannot enforce rules")
	m.theirs.expectRules(m.theirs.waitNames("tasks.db", 1)[0])
	if nodes := m.manage("service", "ps", "--format", "{{.Node}}", "db"); nodes != m.ovnd.name {
		m.Errorf("db has tasks on %q", nodes)
	}
	m.ovnd.waitMentions(" db 7001 ok 1 2\n", "flows", "--format", flowFormat)
	m.ovnd.mustPrint("node docker1 did not answer", "flows")
	m.manage("service", "rm", "db")
}

// sealed: a Docker manager allows both nodes on an encrypted network. No data passes
// between them, in particular no plaintext.
func (m *mixed) sealed() {
	m.Helper()
	m.manage("network", "create", "-d", "overlay", "--attachable", "--opt", "encrypted", "sealed")
	ours, theirs := m.ovnd.startAgent("--network", "sealed"), m.docker.container("sealed", "sealed")
	w := tap(m.T, "ens3", m.ovnd.host)
	w.watch(canary, []byte(canary))
	w.watch(plainCanary, []byte(plainCanary))
	theirs.mustAsk(nil, "spray", ours.addr(), clearMark)
	if err := ours.ask(nil, "canary", theirs.addr(), canary); err == nil {
		m.Error("an ovnd node and a Docker node exchange something on an encrypted network")
	}
	m.ours.mustAsk(nil, "once", m.theirs.addr(), plainCanary)
	w.expectSeen(plainCanary)
	w.expectUnseen(canary)
	var heard int
	if ours.mustAsk(&heard, "heard"); heard > 0 {
		m.Errorf("%d datagrams of the Docker node were taken in clear text", heard)
	}
	for _, args := range [][]string{{"status"}, {"network", "inspect", "--verbose", "sealed"}} {
		if out := m.ovnd.must(args...); !strings.Contains(out, "a Docker node") {
			m.Errorf("ovnd %s does not say why:\n%s", args[0], out)
		}
	}
}

// gone: a node that has left is no longer on the network, and can be removed.
func (m *mixed) gone(name, stays string) {
	m.Helper()
	eventually.NoError(m.ovnd.t, "the node has left the network", func() error {
		if peers := strings.TrimSpace(m.manage("network", "inspect", "--format", "{{range .Peers}}{{.IP}} {{end}}", "net")); peers != stays {
			return fmt.Errorf("peers: %s", peers)
		}
		return nil
	})
	m.manage("node", "rm", "--force", name)
}
