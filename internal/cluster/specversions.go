package cluster

import (
	"slices"

	swarmapi "github.com/moby/swarmkit/v2/api"
	"github.com/moby/swarmkit/v2/manager/orchestrator"
	"github.com/moby/swarmkit/v2/manager/state/store"

	"github.com/ovnd/ovnd/internal/cluster/inspect"
	"github.com/ovnd/ovnd/internal/cluster/spec"
)

// specVersion returns the number of a version of a service's spec, or 0 for nil. It adds one, because SwarmKit's first
// index is 0 too.
func specVersion(v *swarmapi.Version) uint64 {
	if v == nil {
		return 0
	}
	return v.Index + 1
}

// labelledVersions returns the sorted versions of a service's spec whose tasks gain and lose the PROXY header with the
// label. The result has the service's own version, and the earlier ones with a live task that follows the label.
func labelledVersions(tx store.ReadTx, s *swarmapi.Service) []uint64 {
	versions, follows := []uint64{specVersion(s.SpecVersion)}, followsHeaderLabel(s)
	tasks, _ := store.FindTasks(tx, store.ByServiceID(s.ID)) // it fails only for other selectors
	for _, t := range tasks {
		version := specVersion(t.SpecVersion)
		if t.Status.State <= swarmapi.TaskStateRunning && !slices.Contains(versions, version) && follows(t, store.GetNode(tx, t.NodeID)) {
			versions = append(versions, version)
		}
	}
	slices.Sort(versions)
	return versions
}

// followsHeaderLabel returns a function that reports whether the label for the PROXY protocol applies to a task on its
// node, which may be nil. A task that an update replaces has a server for the earlier label, and keeps what it has.
func followsHeaderLabel(s *swarmapi.Service) func(*swarmapi.Task, *swarmapi.Node) bool {
	isSidecar := spec.IsSidecar(s.Spec.Task.GetContainer().Image) // no update replaces its application
	before := s.PreviousSpec
	labelAlone := before != nil && !inspect.TakesHeader(before) && inspect.TakesHeader(&s.Spec) && !inspect.ReplacesTasks(&s.Spec, before)
	return func(t *swarmapi.Task, n *swarmapi.Node) bool {
		if isSidecar || !orchestrator.IsTaskDirty(s, t, n) {
			return true
		}
		// An earlier update may have left the task behind, because it has failed or the task's node is paused. Such
		// a task may gain the header, but never loses it.
		return labelAlone && orchestrator.IsTaskDirty(&swarmapi.Service{Spec: *before}, t, n)
	}
}

// noteVersionOf makes the reader look at a service again if a new task has a version that the policy lacks. SwarmKit may
// create a task from the previous spec just after an update.
func (r *policyReader) noteVersionOf(t *swarmapi.Task) {
	s := r.state.Services[t.ServiceID]
	if s != nil && !s.HeaderLabelApplies(specVersion(t.SpecVersion)) && !slices.Contains(r.services, t.ServiceID) {
		r.services = append(r.services, t.ServiceID)
	}
}
