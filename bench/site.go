package bench

import (
	"context"
	"encoding/json"
	"sync"
	"sync/atomic"
)

// A site is the benchmark's end of an agent: see role_agent.go. Its methods are safe for concurrent use.
type site struct {
	name  string // of its machine
	ids   atomic.Int32
	agent *child
	mu    sync.Mutex // one request at a time
}

func (s *site) send(q agentRequest) (reply, error) {
	text, err := json.Marshal(q)
	if err != nil {
		return reply{}, err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.agent.ask("do "+string(text), q.Timeout+2*childTimeout) // the agent may wait for a child that long
}

// call sends a request, and decodes its result.
func (s *site) call(q agentRequest, result any) error {
	r, err := s.send(q)
	if err != nil {
		return err
	}
	return json.Unmarshal([]byte(r.Text), result)
}

// start starts a child there. It gets the queues of device's agent, which may be nil.
func (s *site) start(spec childSpec, device *site) (*child, error) {
	q := agentRequest{Start: &spec, Child: int(s.ids.Add(1))}
	if device != nil {
		q.Device = device.agent.id
	}
	if _, err := s.send(q); err != nil {
		return nil, err
	}
	return &child{name: spec.name() + " on " + s.name, site: s, id: q.Child}, nil
}

// keepAlive keeps the agent of a machine from ending, until ctx ends. It calls lost if the agent does not answer.
func (s *site) keepAlive(ctx context.Context, lost func(error)) {
	for sleep(ctx, agentSilence/5) == nil {
		if _, err := s.send(agentRequest{}); err != nil {
			lost(err)
		}
	}
}

// startAt starts a child at an end.
func (p *plane) startAt(e *end, spec childSpec) (*child, error) {
	if e.site != nil {
		return e.site.start(spec, nil)
	}
	return p.startChild(e.host, spec)
}
