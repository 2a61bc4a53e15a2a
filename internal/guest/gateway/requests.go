package gateway

import (
	"slices"

	cerrdefs "github.com/containerd/errdefs"

	"github.com/ovnd/ovnd/internal/guest/wire"
)

// handle carries a request out.
func (s *session) handle(m *wire.Message) (answer *wire.Message, err error) {
	answer = &wire.Message{ID: m.ID}
	switch {
	case m.Attach != nil:
		answer.Attached, err = s.attach(m.Attach)
	case m.Detach != nil:
		s.detach(m.Detach.Endpoint)
	case m.Inquire != nil:
		answer.Target, err = s.inquire(m.Inquire.Service)
	case m.Replace != nil:
		answer.Target, err = s.replace(m.Replace)
	case m.Serve != nil:
		answer.Target, err = s.serveInstance(m.Serve)
	case m.Explain != nil:
		answer.Explanation = s.explain(m.Explain)
	case m.Probe != nil:
		s.probes.Expect(m.Probe.Protocol, m.Probe.To)
	case m.Opened != nil:
		s.expectOpened(m.Opened)
	case m.Answered != nil:
		s.noteAnswers(m.Answered)
	case m.Restore != nil:
		s.giveUp(m.Restore.Service)
	default:
		err = invalid("manager %s does not know this request: it may run an older version", s.g.cfg.Hostname)
	}
	return answer, err
}

// noteAnswers counts a guest's DNS answers as this node's, if they are about one of its networks.
func (s *session) noteAnswers(a *wire.Answered) {
	snap := s.g.cfg.Store.Load(a.Network)
	if snap == nil || !slices.Contains(s.inv().Networks, snap.Name) {
		return
	}
	for _, addr := range a.Tasks {
		if ep := snap.Endpoints.At(addr); ep != nil {
			snap.Answers.Note(ep)
		}
	}
}

// answer handles and answers a request. It returns an error only if the session is over.
func (s *session) answer(m *wire.Message) error {
	answer, err := s.handle(m)
	mayResume := m.Attach != nil && m.Attach.Resume || m.Serve != nil && m.Serve.Direct || m.Replace != nil
	if mayResume && cerrdefs.IsNotFound(err) { // the guest would end connections because of it
		if err = s.g.catchUp(s.ctx); err == nil {
			s.g.views.refresh()
			answer, err = s.handle(m)
		}
	}
	if m.ID == 0 {
		return nil
	}
	if err != nil {
		answer = &wire.Message{ID: m.ID, Error: s.g.refusalOf(err)}
	}
	addsNames := m.Attach != nil && len(m.Attach.Names) > 0
	if addsNames || m.Replace != nil { // so that the guest sees its own change
		for _, id := range s.g.views.current().idsOf(s.inv().Networks) {
			s.g.views.update(id)
		}
		if err := s.sync(); err != nil {
			return err
		}
	}
	return s.link.Write(answer)
}
