package discovery

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/ovnd/ovnd/internal/model/directory"
)

// differences compares the tables of each member with the model. since is when the calm began.
func (s *modelSwarm) differences(since time.Time) (err error) {
	for _, m := range s.members() {
		got, want := s.tablesOf(m, since), s.modelOf(m)
		for _, line := range got {
			if !slices.Contains(want, line) {
				err = errors.Join(err, fmt.Errorf("%s has %s", m.id, line))
			}
		}
		for _, line := range want {
			if !slices.Contains(got, line) {
				err = errors.Join(err, fmt.Errorf("%s lacks %s", m.id, line))
			}
		}
	}
	return err
}

func endpointLine(n NetworkConfig, ep *directory.Endpoint) string {
	return fmt.Sprintf("endpoint on %s: %s %s at %s, run %s, owner %q, draining %t", n.Name, ep.Name, ep.Addr, ep.VTEP, ep.NodeID, ep.Owner, ep.Disabled)
}

// modelOf returns what a node ought to know, a line for each fact.
func (s *modelSwarm) modelOf(m *machine) (lines []string) {
	add := func(format string, args ...any) { lines = append(lines, fmt.Sprintf(format, args...)) }
	gossip, _ := m.told.keys()
	add("primary key: %x", gossip[1].Key)
	for _, other := range s.machines {
		if other.expelled {
			add("removal of: %s", other.id)
		} else if !other.vanished {
			add("node: %s at %s", other.run.Name(), other.addr)
		}
	}
	for _, other := range s.partners(m) {
		add("proven key: %s %.4x", other.id, other.run.identity.Statement().Static)
		if s.talking {
			add("data from: %s", other.id)
		}
	}
	for _, n := range historyNetworks {
		if !m.isOn(n) {
			continue
		}
		for _, service := range s.services {
			add("name on %s: %s", n.Name, service.Name)
		}
		for _, other := range s.members() {
			if other.isOn(n) {
				lines = append(lines, other.factsOn(n, other == m)...)
			}
		}
	}
	return lines
}

// factsOn returns what the nodes of a network ought to know about this one.
func (m *machine) factsOn(n NetworkConfig, own bool) (lines []string) {
	lines = append(lines, fmt.Sprintf("peer on %s: %s at %s", n.Name, m.run.Name(), m.addr))
	if !own {
		lines = append(lines, fmt.Sprintf("identity on %s: %s %.4x at %s", n.Name, m.id, m.run.identity.Statement().Static, m.addr))
	}
	for addr, ep := range m.endpoints {
		if networkOf(addr).ID != n.ID {
			continue
		}
		ep.VTEP, ep.NodeID = m.addr, m.run.Name()
		if n.Options != nil {
			ep.Owner = m.id
		}
		lines = append(lines, endpointLine(n, &ep))
		if ep.ServiceID != "" && !ep.Disabled {
			lines = append(lines, fmt.Sprintf("backend on %s: %s of %s", n.Name, addr, ep.VIP))
		}
	}
	return lines
}

// tablesOf returns what a node knows, in the lines of modelOf.
func (s *modelSwarm) tablesOf(m *machine, since time.Time) (lines []string) {
	add := func(format string, args ...any) { lines = append(lines, fmt.Sprintf(format, args...)) }
	r := m.run
	r.mu.Lock()
	add("primary key: %x", r.keys[0].Key)
	r.mu.Unlock()
	for _, id := range r.roster.Removed() {
		add("removal of: %s", id)
	}
	for _, node := range r.Status().Nodes {
		// A removed node stays in gossip until it has no key.
		if !slices.ContainsFunc(s.machines, func(other *machine) bool { return other.expelled && other.addr == node.Addr }) {
			add("node: %s at %s", node.Name, node.Addr)
		}
	}
	for _, other := range s.partners(m) {
		static, _, _ := r.roster.Verified(other.id)
		add("proven key: %s %.4x", other.id, static)
		if at, ok := r.heard.Load(other.id); ok && at.(time.Time).After(since) {
			add("data from: %s", other.id)
		}
	}
	for _, snap := range r.store.Networks() {
		n := networkOf(snap.Subnets[0].Prefix.Addr())
		for name := range maps.Keys(snap.ServiceNames) {
			add("name on %s: %s", n.Name, name)
		}
		for addr, name := range snap.Peers {
			add("peer on %s: %s at %s", n.Name, name, addr)
		}
		for id, identity := range snap.Identities {
			add("identity on %s: %s %.4x at %s", n.Name, id, identity.Static, identity.VTEP)
		}
		for _, ep := range snap.Endpoints.All() {
			lines = append(lines, endpointLine(n, ep))
		}
		for vip, service := range snap.VIPs.All() {
			for _, backend := range service.Backends {
				add("backend on %s: %s of %s", n.Name, backend.Addr, vip)
			}
		}
	}
	return lines
}
