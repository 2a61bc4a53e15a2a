package spec

import (
	swarmapi "github.com/moby/swarmkit/v2/api"

	"github.com/ovnd/ovnd/internal/model/directory"
)

func checkBalance(s *swarmapi.ServiceSpec) error {
	_, err := directory.BalanceOf(s.Annotations.Labels)
	return err
}

// warnBalance says where a new value of the label ovnd.balance has no effect. current may be nil.
func warnBalance(sw *Swarm, s, current *swarmapi.ServiceSpec) []string {
	labels := s.Annotations.Labels
	balance, _ := directory.BalanceOf(labels) // checkBalance reports the error
	isKnown := current != nil && current.Annotations.Labels[directory.LabelBalance] == labels[directory.LabelBalance]
	if balance == directory.BalanceRoundRobin || isKnown {
		return nil
	}
	return sw.warnDockerNodes("and clients there keep using round robin, in spite of label " + directory.LabelBalance)
}
