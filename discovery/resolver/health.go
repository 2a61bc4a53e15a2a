package resolver

import (
	"context"
	"errors"
	"net/netip"
	"sync"
	"time"

	"github.com/miekg/dns"

	"github.com/ovnd/ovnd/internal/proc/budget"
)

const (
	// unhealthyTTL is how long an upstream that did not answer is tried last.
	unhealthyTTL = 15 * time.Second
	maxUnhealthy = 64 // maximum number of remembered upstreams
)

// upstreamHealth remembers the upstreams that did not answer. The zero value is ready to
// use.
type upstreamHealth struct {
	mu        sync.Mutex
	unhealthy map[netip.AddrPort]time.Time // end of the unhealthy time; at most maxUnhealthy
}

// ask asks servers in turn, those that did not answer recently last, and not at all if
// hurry is set and another has responded. It returns nil if none has an answer; silent is
// true if none responded.
func (h *upstreamHealth) ask(ctx context.Context, s *Server, servers []netip.AddrPort, hurry bool, exchange func(netip.AddrPort) (*dns.Msg, error)) (answer *dns.Msg, silent bool) {
	silent = true
	servers, healthy := h.order(servers, time.Now())
	for i, server := range servers {
		if hurry && !silent && i >= healthy {
			break
		}
		answer, err := exchange(server)
		switch {
		case err == nil:
			h.markUp(server)
			return answer, false
		case errors.Is(err, errNoAnswer):
			h.markUp(server)
			silent = false
		case ctx.Err() == nil && !budget.IsShortage(err): // a shortage here says nothing about the server
			s.stats.silent.Add(1)
			if h.markDown(server, time.Now()) {
				s.log.Warn("name server does not answer", "server", server, "error", err)
			}
		}
	}
	return nil, silent
}

// order returns servers with the unhealthy ones last, and the number of the others. Once
// their time is over, only one question tries them again first, so that a dead server
// delays no other.
func (h *upstreamHealth) order(servers []netip.AddrPort, now time.Time) (all []netip.AddrPort, healthy int) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if len(h.unhealthy) == 0 {
		return servers, len(servers)
	}
	var first, last []netip.AddrPort
	for _, a := range servers {
		until, unhealthy := h.unhealthy[a]
		if unhealthy && now.Before(until) {
			last = append(last, a)
			continue
		}
		if unhealthy {
			h.unhealthy[a] = now.Add(unhealthyTTL)
		}
		first = append(first, a)
	}
	return append(first, last...), len(first)
}

// markDown records that a did not answer. It reports whether a was healthy before.
func (h *upstreamHealth) markDown(a netip.AddrPort, now time.Time) (changed bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	_, known := h.unhealthy[a]
	if !known && len(h.unhealthy) >= maxUnhealthy {
		for other, until := range h.unhealthy {
			if !now.Before(until) {
				delete(h.unhealthy, other)
			}
		}
		if len(h.unhealthy) >= maxUnhealthy {
			return false
		}
	}
	if h.unhealthy == nil {
		h.unhealthy = make(map[netip.AddrPort]time.Time)
	}
	h.unhealthy[a] = now.Add(unhealthyTTL)
	return !known
}

// markUp records that a answered.
func (h *upstreamHealth) markUp(a netip.AddrPort) {
	h.mu.Lock()
	defer h.mu.Unlock()
	delete(h.unhealthy, a)
}
