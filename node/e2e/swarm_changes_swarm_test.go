package e2e

import (
	"errors"
	"fmt"
	"maps"
	"net/rpc"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// TestSwarmHeals takes random steps in a swarm of three managers, three workers, a guest and sidecars. One worker is
// behind NAT, and one runs the newest release. Each step is a fault, during which a service comes, goes or moves. After
// it, all tables have to agree, everybody has to reach exactly whom the model says, and the pods' pooled connections have
// to work. No two tasks of a pinned writer may have run at once, or lost a row. A writer that stops during an upgrade or a
// restart has to get its drain delay, one stop signal and its grace period. The logs have to show each task, and a follower
// of them each line once. At the end no node may have kept anything.
//
// OVND_SEED chooses other steps, OVND_SWARMS the number of swarms, and OVND_STEPS the steps of each. OVND_FAULTS is a
// regular expression for the methods of the deck to keep, such as blackout.
func TestSwarmHeals(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	swarms, steps := 1, 7
	if tier.Soaking() {
		swarms, steps = 2, 250 // a swarm needs about one core
	}
	swarms, steps = chosenNumber(t, "OVND_SWARMS", swarms), chosenNumber(t, "OVND_STEPS", steps)
	healings := make([][]*healing, swarms)
	t.Cleanup(func() { t.Log(summarize(slices.Concat(healings...))) })
	for i := range uint64(swarms) {
		t.Run(fmt.Sprint("seed ", chosenSeed()+i), func(t *testing.T) {
			t.Parallel()
			s := newSwarmChanges(t, chosenSeed()+i)
			began := s.usage()
			s.startParties()
			s.calm(change{text: "start"})
			defer func() { healings[i] = s.healings[1:] }() // the start is no step
			s.play(chosenFaults(t, s.deck()), steps, s.calm)
			s.endParties()
			s.expectUsage(began)
		})
	}
}

// swarmChanges are changes in a swarm. Their node is the manager that takes the commands.
type swarmChanges struct {
	*changes
	net               *internet
	managers, workers []*node
	guest             *node
	visitor           *party           // a command on the guest
	visit             *sandbox         // its process
	hosts             map[*party]*node // of the services that exist
	web               *podChanges      // nil until the parties start
	writers           []*writer
	writerImage       string // an archive; empty until the parties start
	logs              map[*node]managerLog
	healings          []*healing
}

func newSwarmChanges(t *testing.T, seed uint64) *swarmChanges {
	lab.Program(t, "nft")
	net := newInternet(t, "198.51.100", site{name: "m1"}, site{name: "m2"}, site{name: "m3"}, site{name: "worker"}, site{name: "old"},
		home, site{name: "guest", lan: "192.168.2"}, site{name: "outside"}, site{name: "pods"})
	first := net.first(t, "m1")
	s := &swarmChanges{
		changes: newChanges(first, seed), net: net, managers: []*node{first},
		hosts: make(map[*party]*node),
	}
	s.table, s.patience = s.ways, 2*time.Second
	for _, name := range []string{"m2", "m3", "worker", "old", "home"} {
		n := newNode(t, net.machines[name].host, name, net.machines[name].public)
		if name == "old" {
			n.exe = newestRelease(t)
		}
		if name[0] == 'm' {
			s.managers = append(s.managers, n)
		} else {
			s.workers = append(s.workers, n)
		}
		s.join(n)
	}
	s.guest = laptopOf(t, net.machines["guest"].host, "guest", first.must("invite", "create", "-q", "--network", "sealed", "carol"))
	s.outside = s.startOnHost(newNode(t, net.machines["outside"].host, "outside", ""), "outside")
	s.machine = s.outside
	return s
}

func (s *swarmChanges) members() []*node { return slices.Concat(s.managers, s.workers) }

func (s *swarmChanges) join(n *node) {
	role := "worker"
	if slices.Contains(s.managers, n) {
		role = "manager"
	}
	n.start("up", "--foreground", "--hostname", n.name, "--join", s.insist("swarm", "join-token", "-q", role), hostPort(s.addr, 2377))
	n.waitReady()
	if s.writerImage != "" { // the other nodes may have lost their disks too
		n.must("image", "load", "-i", s.writerImage)
	}
}

// insist repeats a command until the managers have a leader. An attempt that has failed may have had its effect, and
// then the next one finds nothing to do. Without such an attempt that answer is wrong: a deposed leader has given it.
func (s *swarmChanges) insist(args ...string) (out string) {
	s.t.Helper()
	mayBeDone := false
	eventually.Within(healPatience).NoError(s.t, strings.Join(args[:2], " "), func() (err error) {
		if out, err = s.try(args...); err == nil {
			return nil
		}
		nothingToDo := strings.Contains(err.Error(), "not found") || strings.Contains(err.Error(), "conflicts with")
		if nothingToDo && mayBeDone {
			return nil
		}
		mayBeDone = mayBeDone || !nothingToDo
		return err
	})
	return strings.TrimSpace(out)
}

func (s *swarmChanges) startParties() {
	s.visitor = &party{name: "visitor", networks: map[string]int{"sealed": 0}}
	for i := range 4 {
		p := &party{name: fmt.Sprint("s", i), published: 8000 + i}
		s.tasks = append(s.tasks, p)
		s.create(p, s.members())
	}
	s.startWriters()
	s.startLogs()
	s.startPods()
}

// create gives a party a service with one task, on one of some nodes. Most are on the encrypted network.
func (s *swarmChanges) create(p *party, nodes []*node) string {
	n := nodes[s.random.IntN(len(nodes))]
	args := []string{
		"service", "create", "-d", "--name", p.name, "--restart-delay", brief, "--stop-grace-period", "1s", "--constraint", "node.hostname==" + n.name,
		"--label", "ovnd.vip=" + []string{"direct", "proxy"}[p.published%2], "-p", fmt.Sprint(p.published, ":", holderPort), "--env", agentEnv + "=1",
	}
	s.hosts[p], p.networks = n, make(map[string]int)
	for _, network := range [][]string{{"sealed"}, {"sealed"}, {"plain"}, {"plain", "sealed"}}[s.random.IntN(4)] {
		p.networks[network], args = 0, append(args, "--network", network)
	}
	s.insist(append(args, testProgram(s.t), "hold", filepath.Join(s.sockets, p.name), p.name)...)
	return fmt.Sprint("create ", p.name, " on ", n.name, slices.Sorted(maps.Keys(p.networks)))
}

// changeService removes a service, creates it, or both.
func (s *swarmChanges) changeService(absent ...*node) string {
	p, text := s.tasks[s.random.IntN(len(s.tasks))], ""
	present := slices.DeleteFunc(s.members(), func(n *node) bool { return slices.Contains(absent, n) })
	s.node = present[0]
	if host := s.hosts[p]; host != nil {
		s.insist("service", "rm", p.name)
		delete(s.hosts, p)
		if text = "remove " + p.name + " from " + host.name + "; "; len(s.hosts) > 1 && s.random.IntN(2) == 0 {
			return text
		}
	}
	return text + s.create(p, present)
}

// ways returns the table: services and the guest's command reach the services with which they share a network, by name.
func (s *swarmChanges) ways() (list []attempt) {
	for _, server := range s.tasks {
		exists := s.hosts[server] != nil
		for _, client := range append(slices.Collect(maps.Keys(s.hosts)), s.visitor) {
			shares := exists && slices.ContainsFunc(slices.Collect(maps.Keys(client.networks)), server.isOn)
			for _, name := range []string{server.name, "tasks." + server.name} {
				list = append(list, attempt{"name", client, server, hostPort(name, holderPort), shares})
			}
		}
		for _, n := range s.members()[:5] { // the last one is behind NAT
			list = append(list, attempt{"published", s.outside, server, hostPort(n.addr, server.published), exists})
		}
		if exists {
			list = append(list, attempt{"outside", server, s.outside, hostPort(s.net.machines["outside"].public, holderPort), true})
		}
	}
	return slices.DeleteFunc(list, func(w attempt) bool { return w.client == w.server })
}

// calm waits until the swarm is as the model says.
func (s *swarmChanges) calm(step change) {
	s.t.Helper()
	s.node = s.managers[0]
	h := &healing{t: s.t, number: len(s.healings), step: step.text, began: time.Now()}
	h.await("commands", s.tryCommands)
	h.await("gossip", s.compareNetworks)
	h.await("tables", s.compareTables)
	h.await("ways", func() (err error) {
		if err = errors.Join(s.findHolders(), s.compareTables()); err == nil {
			_, _, err = s.dialWays(false)
		}
		return err
	})
	pool := maps.Clone(s.web.conns)
	h.await("pods", s.web.tryPods)
	h.await("pool", func() error { s.web.checkPool(pool); return nil })
	h.await("writers", s.tryWriters)
	s.awaitLogs(h)
	s.auditWriters()
	s.t.Log(h)
	s.healings = append(s.healings, h)
	for _, p := range append(slices.Collect(maps.Keys(s.hosts)), s.visitor, s.outside) {
		// Some connections stay open during the next fault.
		_ = p.calls.Call("Holder.Keep", map[int]bool{s.lastID: true, s.lastID - 3: true, s.lastID - 10: true}, nil) // its task may be ending
	}
}

// tryCommands returns an error unless each manager gets an answer from the leader.
func (s *swarmChanges) tryCommands() error {
	for _, m := range s.managers {
		if _, err := m.try("node", "ls", "-q"); err != nil {
			return err
		}
	}
	return nil
}

// backendsOf returns how many backends the model has for a service.
func (s *swarmChanges) backendsOf(service string) int {
	switch {
	case service == "web":
		return len(s.web.pods)
	case service == "db":
		return min(1, len(s.web.pods))
	case slices.ContainsFunc(s.tasks, func(p *party) bool { return p.name == service && s.hosts[p] != nil }):
		return 1
	}
	return 0
}

// findHolders connects to the current run of each holder.
func (s *swarmChanges) findHolders() (err error) {
	if s.visit == nil || s.visit.ended() { // it ends when the guest loses its address
		s.visit = s.guest.sandbox([]string{"--network", "sealed"}, "env", agentEnv+"=1", testProgram(s.t), "hold", filepath.Join(s.sockets, "visitor"), "visitor")
	}
	for _, p := range append(slices.Collect(maps.Keys(s.hosts)), s.visitor) {
		if p.calls != nil {
			p.calls.Close()
		}
		var dialErr error
		p.calls, dialErr = rpc.Dial("unix", filepath.Join(s.sockets, p.name))
		err = errors.Join(err, dialErr)
	}
	return err
}

// compareTables returns an error unless all members have the same keys, and agree on the endpoints, peers and backends
// of their networks. A dead endpoint shows here long before a client meets it.
func (s *swarmChanges) compareTables() error {
	var keys []uint64
	for _, n := range s.members() {
		status, err := n.tryStatus()
		if err != nil {
			return err
		}
		if n.name == "old" { // 0.12 takes the new default for a label, and says that it has no effect on sidecars
			status.Warnings = slices.DeleteFunc(status.Warnings, func(w types.Warning) bool { return w.Code == types.WarnClientAddress })
		}
		if status.Sealing == nil || len(status.Warnings) > 0 {
			return fmt.Errorf("%s warns: %v", n.name, status.Warnings)
		}
		if keys != nil && !slices.Equal(keys, status.Sealing.Epochs) {
			return fmt.Errorf("%s has the keys %v, and another node %v", n.name, status.Sealing.Epochs, keys)
		}
		keys = status.Sealing.Epochs
		for _, service := range status.Services {
			if want := s.backendsOf(service.Name); want == 0 || len(service.Backends) != want {
				return fmt.Errorf("%s has the service %+v", n.name, service)
			}
		}
	}
	return s.compareNetworks()
}

// compareNetworks is the part of compareTables that gossip alone has to mend.
func (s *swarmChanges) compareNetworks() error {
	views := map[string]map[*node]types.NetworkState{"ingress": {}, "plain": {}, "sealed": {}, "net": {}}
	for _, n := range s.members() {
		status, err := n.tryStatus()
		if err != nil {
			return err
		}
		for _, nw := range status.Networks {
			views[nw.Name][n] = nw
		}
	}
	return errors.Join(compareViews(views["ingress"]), compareViews(views["plain"]), compareViews(views["sealed"]), compareViews(views["net"]))
}

// compareViews compares what the nodes of a network know of it. Each has its tasks there, and may have a load balancer.
func compareViews(views map[*node]types.NetworkState) error {
	tasks, endpoints := 0, -1
	for _, nw := range views {
		tasks += nw.LocalEndpoints
	}
	for n, nw := range views {
		if endpoints < 0 {
			endpoints = min(max(nw.Endpoints, tasks), tasks+len(views))
		}
		if nw.Endpoints != endpoints || nw.Peers != len(views)-1 {
			return fmt.Errorf("%s has %d endpoints and %d peers on %s, want %d and %d", n.name, nw.Endpoints, nw.Peers, nw.Name, endpoints, len(views)-1)
		}
	}
	return nil
}

func (s *swarmChanges) endParties() {
	for p := range s.hosts {
		s.insist("service", "rm", p.name)
	}
	clear(s.hosts)
	s.endWriters()
	s.endLogs()
	s.endPods()
	s.visit.process.Kill()
	s.call(s.outside, "Keep", map[int]bool{}, nil)
}

// A usage is what a node holds.
type usage struct{ buffers, descriptors, goroutines, networks, endpoints, ports, flows int }

// usage returns what the nodes of this version hold.
func (s *swarmChanges) usage() map[*node]usage {
	eventually.Within(healPatience).NoError(s.t, "the tables agree", s.compareTables)
	all := make(map[*node]usage)
	for _, n := range append(s.members(), s.guest) {
		if n.exe != ovndPath {
			continue
		}
		status := n.status()
		u := usage{
			buffers: int(status.Limits.Buffers), descriptors: status.Limits.Descriptors,
			networks: len(status.Networks), ports: len(status.Ports) + len(status.Published), flows: status.Flows.Direct,
		}
		for _, nw := range status.Networks {
			u.endpoints += nw.Endpoints
		}
		u.goroutines = n.goroutines()
		all[n] = u
	}
	return all
}

func (n *node) goroutines() int {
	count, _ := strconv.Atoi(n.must("info", "-f", "{{.NGoroutines}}"))
	return count
}

// expectUsage waits until no node holds more than it did. Which manager leads, and which has the workers' connections,
// has changed, so each may have the descriptors and goroutines of the busiest one.
func (s *swarmChanges) expectUsage(began map[*node]usage) {
	const spareDescriptors, spareGoroutines = 16, 50 // for connections to other nodes, and pools. A leak would be one of each step's 100 connections
	for _, m := range s.managers {
		for _, other := range s.managers {
			u := began[m]
			u.descriptors, u.goroutines = max(u.descriptors, began[other].descriptors), max(u.goroutines, began[other].goroutines)
			began[m] = u
		}
	}
	eventually.Within(healPatience).NoError(s.t, "the nodes are where they began", func() (err error) {
		for n, now := range s.usage() {
			was := began[n]
			if now.descriptors <= was.descriptors+spareDescriptors && now.goroutines <= was.goroutines+spareGoroutines {
				now.descriptors, now.goroutines = was.descriptors, was.goroutines
			}
			if now != was {
				err = errors.Join(err, fmt.Errorf("%s has %+v, and had %+v", n.name, now, was))
			}
		}
		return err
	})
}
