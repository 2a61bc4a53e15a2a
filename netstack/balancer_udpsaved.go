package netstack

import (
	"net/netip"
	"sync"
	"time"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/flow/flowfile"
	"github.com/ovnd/ovnd/internal/udp/datagram"
	"github.com/ovnd/ovnd/internal/udp/udpflow"
)

const (
	// backendWait is how long a saved flow waits for gossip to announce its backend. Then it takes another one.
	backendWait = 5 * time.Second
	// savedLife is how long a saved flow waits for its client, as long as an idle flow lives.
	savedLife = udpflow.IdleTimeout
	// stateAnswered is the saved state of a flow that its backend has answered.
	stateAnswered = 1
)

// savedFlows keeps a balancer's UDP flows in the flow file, and has those of the previous process. A game or a call
// has its state in one task, which knows the client by its source port. And UDP has no reset to tell the client.
type savedFlows struct {
	file   *flowfile.File // may be nil
	owner  uint64
	loaded time.Time

	mu       sync.Mutex
	previous map[uint16]map[flowKey]flowfile.Flow // by the port to which the client sends; until they are resumed
}

func (s *savedFlows) load(file *flowfile.File, network string) {
	s.file, s.owner, s.loaded = file, flowfile.OwnerOf("balancer of "+network), time.Now()
	s.mu.Lock()
	defer s.mu.Unlock()
	s.previous = make(map[uint16]map[flowKey]flowfile.Flow)
	for _, f := range file.Take(s.owner) {
		port := f.Service.Port()
		if s.previous[port] == nil {
			s.previous[port] = make(map[flowKey]flowfile.Flow)
		}
		s.previous[port][flowKey{f.Client, f.Service}] = f
	}
}

// add saves a flow until the file's Remove is called with id.
func (s *savedFlows) add(id any, key flowKey, toVIP bool, backend netip.Addr, sourcePort uint16) {
	s.file.Add(id, flowfile.Flow{
		Owner: s.owner, Protocol: encap.ProtocolUDP, ToVIP: toVIP, Client: key.client, Service: key.vip, Backend: backend, SourcePort: sourcePort,
	})
}

// markAnswered saves that the backend has answered the flow with id.
func (s *savedFlows) markAnswered(id any) { s.file.Update(id, func() uint8 { return stateAnswered }) }

// hadAnswer reports whether bk has answered a flow of the previous process.
func hadAnswer(f flowfile.Flow, bk *backend) bool {
	return f.State == stateAnswered && f.Backend == bk.addr
}

// resume makes a selection begin with the backend that a flow had in the previous process. It returns that flow, or the
// zero value for a new one. ok is false if the flow has to wait for its backend.
func (s *savedFlows) resume(key flowKey, a *selection) (before flowfile.Flow, ok bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	f, found := s.previous[key.vip.Port()][key]
	if !found {
		return f, true
	}
	bk := a.from.at(f.Backend)
	if bk == nil && time.Since(s.loaded) < backendWait {
		return f, false
	}
	delete(s.previous[key.vip.Port()], key)
	a.first, a.firstMayDrain = bk, f.State == stateAnswered
	return f, true
}

// routes returns the clients that a published port had in the previous process.
func (s *savedFlows) routes(port uint16) (routes []datagram.Route) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, f := range s.previous[port] {
		if !f.ToVIP && !f.Client.Addr().IsLinkLocalUnicast() { // the file lacks the zone
			r := datagram.Route{Peer: f.Client}
			r.Local.Addr = f.Service.Addr()
			routes = append(routes, r)
		}
	}
	return routes
}

func (s *savedFlows) expire(now time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if now.Sub(s.loaded) > savedLife {
		s.previous = nil
	}
}

// resumeProxied opens the saved flows to proxied VIPs whose backends are known, because these may send first.
func (b *Balancer) resumeProxied() {
	var keys []flowKey
	b.saved.mu.Lock()
	for _, flows := range b.saved.previous {
		for key, f := range flows {
			if f.ToVIP {
				keys = append(keys, key)
			}
		}
	}
	b.saved.mu.Unlock()
	for _, key := range keys {
		_, _ = b.openFlow(key) // the next update or datagram tries again
	}
}
