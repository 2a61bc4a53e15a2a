package cluster

import (
	"maps"
	"slices"
	"sync"
	"time"

	gogotypes "github.com/gogo/protobuf/types"
	swarmapi "github.com/moby/swarmkit/v2/api"

	"github.com/ovnd/ovnd/internal/cluster/spec"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/policy"
)

/* Tasks that are deleted during their drain delay

A scale-down only orders its tasks to stop. But whenever the orchestrator looks at the service again, it deletes them
from the store, although they still run (replicated/services.go). That happens at any further update, at once if the
scale-down also replaces tasks, and after an election. SwarmKit offers no way to prevent it. So such a task finishes its
delay without a record, and keeps what it needs to serve:

	its process             the controller waits before it removes the task
	its node's VIPs         the node keeps a load balancer that the managers have withdrawn with its last task
	its rights as a client  the policy keeps the task as the owner of its addresses

The allocator counts the task's addresses as free meanwhile. It hands addresses out in turn, so an early reuse is rare. */

// stopIfDeleted gives a task that the managers have deleted its drain delay and its whole grace period, unless
// [Cluster.EndTasks] cuts them short. A new leader also deletes the stopping tasks of removed services.
func (tc *taskController) stopIfDeleted() {
	if !tc.e.c.isDeleted(tc.task.ID) || tc.lock(tc.unhurried) != nil {
		return
	}
	defer tc.unlock()
	_ = tc.stop(tc.unhurried) // Remove tries again, and then kills the task
}

// A balancerKeeper passes the node's addresses on to [Hooks.NodeConfigured].
type balancerKeeper struct {
	mu       sync.Mutex // held during the hook
	assigned NodeState  // by the managers
	applied  []LoadBalancer
}

// configure applies a new state from the managers.
func (k *balancerKeeper) configure(c *Cluster, st NodeState) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.assigned = st
	k.applyLocked(c)
}

// release stops the load balancers that only draining tasks have kept. Call it when such a task has ended.
func (k *balancerKeeper) release(c *Cluster) {
	k.mu.Lock()
	keepsSome := len(k.applied) > len(k.assigned.LoadBalancers)
	k.mu.Unlock()
	if keepsSome {
		c.whileMember(func() {
			k.mu.Lock()
			defer k.mu.Unlock()
			k.applyLocked(c)
		})
	}
}

func (k *balancerKeeper) applyLocked(c *Cluster) {
	st := k.assigned
	st.LoadBalancers = slices.Clone(st.LoadBalancers)
	for _, old := range k.applied {
		isAssigned := slices.ContainsFunc(k.assigned.LoadBalancers, func(lb LoadBalancer) bool { return lb.Network.ID == old.Network.ID })
		if !isAssigned && !old.Network.Ingress && c.tasks.delaysOn(old.Network.ID) {
			st.LoadBalancers = append(st.LoadBalancers, old)
		}
	}
	k.applied = st.LoadBalancers
	c.hooks.NodeConfigured(st)
}

// delaysOn reports whether a task on a network may have some of its drain delay left.
func (s *taskSet) delaysOn(networkID string) bool {
	return slices.ContainsFunc(s.all(), func(tc *taskController) bool {
		return slices.ContainsFunc(tc.task.Networks, func(n model.TaskNetwork) bool { return n.Network.ID == networkID }) && tc.mayWait(false)
	})
}

// A deletedTask may still be in its drain delay or its grace period.
type deletedTask struct {
	*swarmapi.Task
	until time.Time
}

// noteDeleted keeps a task that was deleted while it ran, if it may have a drain delay.
func (r *policyReader) noteDeleted(t *swarmapi.Task) {
	delay := longestDelay(r.state.Services[t.ServiceID])
	if delay == 0 || t.Status.State != swarmapi.TaskStateRunning {
		return
	}
	if r.deleted == nil {
		r.deleted = make(map[string]deletedTask)
	}
	grace, _ := gogotypes.DurationFromProto(t.Spec.GetContainer().StopGracePeriod) // zero for the default, which is shorter
	r.deleted[t.ID] = deletedTask{t, time.Now().Add(delay).Add(max(grace, removeTimeout))}
}

// longestDelay returns the longest drain delay that a task of a service may have. s may be nil.
func longestDelay(s *policy.Service) time.Duration {
	switch {
	case s == nil || s.DrainDelay == nil:
		return 0
	case s.DefaultDrainDelay != nil:
		return max(*s.DefaultDrainDelay, directory.AnswerLife)
	}
	return *s.DrainDelay
}

// nextExpiry returns a channel that fires when a deleted task has surely ended, or nil.
func (r *policyReader) nextExpiry() <-chan time.Time {
	if len(r.deleted) == 0 {
		return nil
	}
	first := slices.MinFunc(slices.Collect(maps.Values(r.deleted)), func(a, b deletedTask) int { return a.until.Compare(b.until) })
	return time.After(time.Until(first.until))
}

// expireDeleted forgets the deleted tasks that have ended by now.
func (r *policyReader) expireDeleted(now time.Time) {
	for id, t := range r.deleted {
		if !now.Before(t.until) {
			delete(r.deleted, id)
			r.tasks = append(r.tasks, id)
		}
	}
}

// forgetFormerOwners forgets the deleted tasks that had an address which another owner has got.
func (r *policyReader) forgetFormerOwners(ownerID string, o *policy.Owner) {
	for id, t := range r.deleted {
		for networkID, addr := range spec.OwnerOfTask(t.Task).Addrs {
			if id != ownerID && o.Addrs[networkID] == addr {
				delete(r.deleted, id)
				r.setOwner(id, nil)
			}
		}
	}
}
