package cluster

import (
	swarmapi "github.com/moby/swarmkit/v2/api"
	"github.com/moby/swarmkit/v2/manager/state/store"

	"github.com/ovnd/ovnd/internal/label"
	"github.com/ovnd/ovnd/internal/model"
)

/* Stable slots

The label ovnd.slots=stable gives each slot of a replicated service a lasting identity. The managers' part is here:

	slots_check.go               refuses requests that the swarm cannot serve, and says what the label restarts
	slots_addresses.go           records the address of each slot, which then counts as a fixed address
	slots_scale.go               makes a scale-down remove the highest slots
	internal/volumes/slots.go    holds a new task back until its predecessor has ended
	internal/volumes/updates.go  makes an update wait while a member is missing

The managers do not always know that a task has ended, so the successor's node looks at gossip too
(node/internal/workload/slots.go). The names of slots are in discovery/resolver. */

// A storeChange is one step of a batch on the leader's store.
type storeChange = func(store.Tx) error

// hasStableSlots reports whether a service has stable slots. A manager of Docker accepts the label for any service.
func hasStableSlots(s *swarmapi.ServiceSpec) bool {
	return label.StableSlots.Of(s.Annotations.Labels) && s.GetReplicated() != nil && s.GetReplicated().Replicas <= model.MaxStableSlots
}

// stableServices returns the services with stable slots.
func stableServices(tx store.ReadTx) (list []*swarmapi.Service) {
	services, _ := store.FindServices(tx, store.ByRuntime("container")) // it fails only for other selectors
	for _, s := range services {
		if hasStableSlots(&s.Spec) {
			list = append(list, s)
		}
	}
	return list
}

func tasksOf(tx store.ReadTx, serviceID string) []*swarmapi.Task {
	tasks, _ := store.FindTasks(tx, store.ByServiceID(serviceID)) // it fails only for other selectors
	return tasks
}

// hasEnded reports whether a task has ended, and so has given up its addresses.
func hasEnded(t *swarmapi.Task) bool { return t.Status.State > swarmapi.TaskStateRunning }

// isCurrent reports whether SwarmKit has neither replaced nor removed a task of a replicated service.
func isCurrent(t *swarmapi.Task) bool { return t.DesiredState <= swarmapi.TaskStateRunning }
