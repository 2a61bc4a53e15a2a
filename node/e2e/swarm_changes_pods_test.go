package e2e

import (
	"fmt"
	"maps"
	"net"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/ovnd/ovnd/api/types"
)

// This file has the sidecars of TestSwarmHeals, and the steps that aim at them.

// These pods take all addresses that their invitation may have in the subnet.
const (
	healingPods   = 14
	healingSubnet = "--subnet=10.50.0.0/26"
)

// A pooled names an idle connection of a pod: one from a client, or one to the database.
type pooled struct {
	pod      int
	incoming bool
}

// podChanges is the part of a swarm's changes that has the pods.
type podChanges struct {
	*deployment
	invitation string
	rotations  int
	conns      map[pooled]net.Conn
	survivals  int // of one step by one connection
}

func (s *swarmChanges) startPods() {
	d := &deployment{t: s.t, managers: s.managers, worker: s.workers[0], host: s.net.machines["pods"].host, program: ovndPath}
	d.createServices(healingSubnet, "--opt=encrypted")
	d.startPods(3)
	d.program = smallProgram(s.t)
	d.startPods(healingPods - 3)
	s.web = &podChanges{deployment: d, invitation: "first", conns: make(map[pooled]net.Conn)}
}

func (s *swarmChanges) endPods() {
	s.t.Logf("pooled connections have survived a step %d times", s.web.survivals)
	s.web.giveUp(func(pooled) bool { return true })
	var all sync.WaitGroup
	for _, pod := range s.web.pods {
		all.Go(func() { pod.run("down") })
	}
	all.Wait()
	clear(s.web.pods)
	s.insist("service", "rm", "web")
	s.insist("service", "rm", "db")
	s.insist("invite", "rm", s.web.invitation) // managers stay on the networks of an invitation
}

// giveUp closes the connections for which the manual promises nothing in this step.
func (p *podChanges) giveUp(mayEnd func(pooled) bool) {
	for name, c := range p.conns {
		if mayEnd(name) {
			c.Close()
			delete(p.conns, name)
		}
	}
}

// checkDatabase returns an error unless the database's only backend is the task that the managers want. A worker that
// they have given up runs its former task for some seconds after its return.
func (p *podChanges) checkDatabase() error {
	id, err := p.managers[0].try("service", "ps", "-q", "--filter", "desired-state=running", "db")
	id = strings.TrimSpace(id)
	if err == nil && !slices.ContainsFunc(p.worker.status().Services, func(s types.ServiceState) bool {
		return id != "" && len(s.Backends) == 1 && strings.HasPrefix(s.Backends[0].Name, "db.1."+id)
	}) {
		err = fmt.Errorf("the task %q is not the database's only backend", id)
	}
	return err
}

// tryPods returns an error unless each pod is ready, answers a new client, and reaches its database. Then it fills the pool.
func (p *podChanges) tryPods() error {
	if err := p.checkDatabase(); err != nil {
		return err
	}
	opened := make(map[pooled]net.Conn)
	defer func() {
		for _, c := range opened {
			c.Close()
		}
	}()
	for n, pod := range p.pods {
		c, _, err := dialEchoAt(p.host, firstForwardPort+n)
		if err != nil {
			return fmt.Errorf("%s does not reach its database: %w; its health: %+v", pod.name, err, pod.run("health"))
		}
		opened[pooled{n, false}] = c
	}
	for range p.pods { // they take turns
		c, greeting, err := dialEchoAt(p.worker.host, 8080)
		if err != nil {
			return fmt.Errorf("a client of the pods: %w", err)
		}
		n, _ := strconv.Atoi(greeting)
		if opened[pooled{n, true}] != nil {
			c.Close()
			return fmt.Errorf("a pod gets no client, and pod%d gets two", n)
		}
		opened[pooled{n, true}] = c
	}
	for _, pod := range p.pods {
		if _, err := pod.try("health"); err != nil {
			return fmt.Errorf("%s serves, but is not ready: %w", pod.name, err)
		}
	}
	for name, c := range opened {
		if p.conns[name] == nil {
			p.conns[name] = c
			delete(opened, name)
		}
	}
	return nil
}

// checkPool ends the test if one of some pooled connections is cut.
func (p *podChanges) checkPool(conns map[pooled]net.Conn) {
	if cut := cutConns(conns); len(cut) > 0 {
		p.t.Fatalf("these connections are cut: %+v", cut)
	}
	p.survivals += len(conns)
}

func (s *swarmChanges) anyPod() int {
	return slices.Sorted(maps.Keys(s.web.pods))[s.random.IntN(len(s.web.pods))]
}

// anyPodsManager returns a manager that has pods.
func (s *swarmChanges) anyPodsManager() *node {
	addr := s.web.pods[s.anyPod()].status().Guest.Manager
	i := slices.IndexFunc(s.managers, func(m *node) bool { return hostPort(m.addr, 2377) == addr })
	if i < 0 {
		s.t.Fatalf("a pod has the manager %q", addr)
	}
	return s.managers[i]
}

func (s *swarmChanges) pauseManager() change {
	m := s.anyPodsManager()
	m.suspend()
	defer m.resume()
	time.Sleep(6 * time.Second) // so that its pods move
	return s.during("pause-manager", m)
}

func (s *swarmChanges) killManager() change { return s.crashNode("kill-manager", s.anyPodsManager()) }

func (s *swarmChanges) restartManager() change {
	m := s.anyPodsManager()
	m.down()
	m.upAgain()
	return change{text: "restart-manager " + m.name}
}

// invite rotates the pods' invitation, and then makes some of them connect with the new one.
func (s *swarmChanges) invite() change {
	former := s.web.invitation
	s.web.rotations++
	s.web.invitation = fmt.Sprint("rotation", s.web.rotations)
	s.web.rotate(former, s.web.invitation)
	return change{text: "invitation and " + s.restartManager().text}
}

func (s *swarmChanges) freezePod() change {
	n, began := s.anyPod(), time.Now()
	s.web.pods[n].suspend()
	defer s.web.pods[n].resume()
	step := s.during("freeze-pod", s.web.pods[n])
	if time.Since(began) > 20*time.Second { // it has 30 s to be back
		s.web.giveUp(func(c pooled) bool { return c == pooled{n, true} })
	}
	return step
}

// killPods starts successors, which have to wait for the addresses of the killed pods.
func (s *swarmChanges) killPods() change {
	const count = 3
	for range count {
		n := s.anyPod()
		s.web.pods[n].kill()
		delete(s.web.pods, n)
		s.web.giveUp(func(c pooled) bool { return c.pod == n })
	}
	s.web.program = []string{ovndPath, smallProgram(s.t)}[s.random.IntN(2)]
	s.web.startPods(count)
	return change{text: "kill-pods"}
}
