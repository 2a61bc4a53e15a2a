package node

import (
	"errors"

	"github.com/ovnd/ovnd/internal/policy/fault"
)

// faultBackend implements faults.Backend.
type faultBackend struct{ node *Node }

func (b faultBackend) SurveyFault(f *fault.Fault) fault.Survey {
	survey := b.node.tasks.SurveyFault(f)
	if m := b.node.current(); m != nil {
		survey.Parties = append(survey.Parties, m.FaultParties(f)...)
	}
	return survey
}

func (b faultBackend) PutFault(f *fault.Fault) (fault.Applied, error) {
	m := b.node.current()
	if m == nil {
		return fault.Applied{}, errors.New("it is in no swarm")
	}
	return m.PutFault(f)
}

func (b faultBackend) RemoveFault(id string) {
	if m := b.node.current(); m != nil {
		m.RemoveFault(id)
	}
}
