package spec

import (
	swarmapi "github.com/moby/swarmkit/v2/api"

	"github.com/ovnd/ovnd/internal/label"
	"github.com/ovnd/ovnd/internal/model/directory"
)

// warnBalance says where a new value of the label ovnd.balance has no effect. current may be nil.
func warnBalance(sw *Swarm, s, current *swarmapi.ServiceSpec) []string {
	labels := s.Annotations.Labels
	balance := label.Balance.Of(labels)
	isKnown := current != nil && current.Annotations.Labels[label.Balance.Key] == labels[label.Balance.Key]
	if balance == directory.BalanceRoundRobin || isKnown {
		return nil
	}
	return sw.warnDockerNodes("and clients there keep using round robin, in spite of label " + label.Balance.Key)
}
