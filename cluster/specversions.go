package cluster

import (
	"slices"

	swarmapi "github.com/moby/swarmkit/v2/api"
	"github.com/moby/swarmkit/v2/manager/orchestrator"
	"github.com/moby/swarmkit/v2/manager/state/store"
)

// specVersion returns the number of a version of a service's spec, or 0 for nil. It adds one, because SwarmKit's first
// index is 0 too.
func specVersion(v *swarmapi.Version) uint64 {
	if v == nil {
		return 0
	}
	return v.Index + 1
}

// stayingVersions returns the sorted versions of a service's spec whose tasks SwarmKit does not replace. The result has
// the service's own version, and the earlier ones of which a live task is up to date.
func stayingVersions(tx store.ReadTx, s *swarmapi.Service) []uint64 {
	versions := []uint64{specVersion(s.SpecVersion)}
	tasks, _ := store.FindTasks(tx, store.ByServiceID(s.ID)) // it fails only for other selectors
	for _, t := range tasks {
		version := specVersion(t.SpecVersion)
		if t.Status.State > swarmapi.TaskStateRunning || slices.Contains(versions, version) {
			continue
		}
		if !orchestrator.IsTaskDirty(s, t, store.GetNode(tx, t.NodeID)) {
			versions = append(versions, version)
		}
	}
	slices.Sort(versions)
	return versions
}

// noteVersionOf makes the reader look at a service again if a new task has a version that the policy lacks. SwarmKit may
// create a task from the previous spec just after an update.
func (r *policyReader) noteVersionOf(t *swarmapi.Task) {
	s := r.state.Services[t.ServiceID]
	if s != nil && !s.HeaderLabelApplies(specVersion(t.SpecVersion)) && !slices.Contains(r.services, t.ServiceID) {
		r.services = append(r.services, t.ServiceID)
	}
}
