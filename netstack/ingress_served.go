package netstack

import (
	"maps"
	"slices"
	"sync"

	"github.com/ovnd/ovnd/internal/flow/firewall"
)

// servedPorts are the ports of a machine that have been started. One goroutine applies changed rules to all of
// them, so that a range of ports costs no goroutines.
type servedPorts struct {
	mu       sync.Mutex
	byTarget map[uint16][]*hostPort // open UDP ports in host mode, by the task's port; the slices never change
	byRules  map[firewall.PublishedRules]*ruledPorts
}

// ruledPorts are the ports that have the same rules, until they are reset.
type ruledPorts struct {
	ports map[*hostPort]struct{}
	stop  chan struct{}
}

func (s *servedPorts) add(h *hostPort) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.byRules == nil {
		s.byTarget, s.byRules = make(map[uint16][]*hostPort), make(map[firewall.PublishedRules]*ruledPorts)
	}
	if h.sandbox != nil && len(h.relays) > 0 {
		s.byTarget[h.port.Target] = append(slices.Clip(s.byTarget[h.port.Target]), h)
	}
	if h.rules == nil {
		return
	}
	r := s.byRules[h.rules]
	if r == nil {
		r = &ruledPorts{make(map[*hostPort]struct{}), make(chan struct{})}
		s.byRules[h.rules] = r
		go s.follow(h.rules, r, h.rules.NextChange()) // before the first client
	}
	r.ports[h] = struct{}{}
}

func (s *servedPorts) withTarget(port uint16) []*hostPort {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.byTarget[port]
}

// closed records that h no longer listens. Its connections may go on.
func (s *servedPorts) closed(h *hostPort) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if rest := slices.DeleteFunc(slices.Clone(s.byTarget[h.port.Target]), func(o *hostPort) bool { return o == h }); len(rest) > 0 {
		s.byTarget[h.port.Target] = rest
	} else {
		delete(s.byTarget, h.port.Target)
	}
}

// remove forgets a port that has no connections left.
func (s *servedPorts) remove(h *hostPort) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if r := s.byRules[h.rules]; r != nil {
		if delete(r.ports, h); len(r.ports) == 0 {
			close(r.stop)
			delete(s.byRules, h.rules)
		}
	}
}

// follow ends the connections and flows that changed rules forbid. changed is the first change to wait for.
func (s *servedPorts) follow(rules firewall.PublishedRules, r *ruledPorts, changed <-chan struct{}) {
	for {
		select {
		case <-r.stop:
			return
		case <-changed:
		}
		changed = rules.NextChange() // before the review, so that no change is missed
		s.mu.Lock()
		ports := slices.Collect(maps.Keys(r.ports))
		s.mu.Unlock()
		for _, h := range ports {
			h.review()
		}
	}
}
