package model

import (
	"fmt"
	"regexp"
	"slices"

	"github.com/moby/moby/api/types/swarm"

	"github.com/ovnd/ovnd/internal/label"
)

// A NameWait says that a task which is not healthy yet has asked for the name of another such task. Its text travels in
// the task's status: as the message while the task starts, and at the end of the error if the start fails.
type NameWait struct {
	Name    string
	Service string // of the task that has the name
}

const nameWaitFormat = "it asked for %s, which resolves only when that task of %s is healthy"

var nameWaitRE = regexp.MustCompile(fmt.Sprintf(nameWaitFormat, `(\S+)`, `(\S+)`))

func (w NameWait) String() string { return fmt.Sprintf(nameWaitFormat, w.Name, w.Service) }

// Remedy returns the advice for the wait, which belongs to a deadlock.
func (w NameWait) Remedy() string {
	return fmt.Sprintf(`If the tasks need each other to become healthy, run "ovnd service update --label-add %s=stable %s", or put that label below deploy.labels`,
		label.StableSlots, w.Service)
}

// Warning describes the deadlock of a service, with its remedy.
func (w NameWait) Warning(service string) string {
	return fmt.Sprintf("a task of %s is not healthy: %s. %s", service, w, w.Remedy())
}

// NameWaitOf returns the wait in a task's status.
func NameWaitOf(t *swarm.Task) (w NameWait, ok bool) {
	parts := nameWaitRE.FindStringSubmatch(t.Status.Message + " " + t.Status.Err)
	if parts == nil {
		return w, false
	}
	return NameWait{Name: parts[1], Service: parts[2]}, true
}

// NameDeadlocks returns a wait for each service whose tasks wait for their own service's names, directly or through
// other services. The keys are the services' names. A client that only waits for a slow database is in no deadlock.
func NameDeadlocks(services []swarm.Service, tasks []swarm.Task) map[string]NameWait {
	byID, waits := currentWaits(tasks), make(map[string][]NameWait)
	for _, s := range services {
		if s.Spec.Mode.Replicated != nil && !label.StableSlots.Of(s.Spec.Labels) {
			waits[s.Spec.Name] = byID[s.ID]
		}
	}
	deadlocks := make(map[string]NameWait)
	for service, own := range waits {
		visited := make(map[string]bool)
		var leadsBack func(NameWait) bool
		leadsBack = func(w NameWait) bool {
			isNew := !visited[w.Service]
			visited[w.Service] = true
			return w.Service == service || isNew && slices.ContainsFunc(waits[w.Service], leadsBack)
		}
		if i := slices.IndexFunc(own, leadsBack); i >= 0 {
			deadlocks[service] = own[i]
		}
	}
	return deadlocks
}

// currentWaits returns the waits by service ID. That of a failed task counts until its successor has run or failed.
func currentWaits(tasks []swarm.Task) map[string][]NameWait {
	type slot struct {
		serviceID string
		number    int
	}
	waits, decided := make(map[string][]NameWait), make(map[slot]bool)
	newestFirst := func(a, b swarm.Task) int { return b.CreatedAt.Compare(a.CreatedAt) }
	for _, t := range slices.SortedFunc(slices.Values(tasks), newestFirst) {
		at := slot{t.ServiceID, t.Slot}
		if decided[at] {
			continue
		}
		w, ok := NameWaitOf(&t)
		if ok {
			waits[t.ServiceID] = append(waits[t.ServiceID], w)
		}
		decided[at] = ok || t.Status.State == swarm.TaskStateRunning || t.DesiredState == swarm.TaskStateShutdown
	}
	return waits
}
