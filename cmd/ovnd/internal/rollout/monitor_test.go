package rollout

import (
	"testing"
	"time"

	"github.com/moby/moby/api/types/container"
	"github.com/moby/moby/api/types/swarm"
)

func ownMonitor(s *swarm.ServiceSpec) { s.UpdateConfig = &swarm.UpdateConfig{Monitor: monitor} }

// watched returns the steps of tasks that are ready only after the whole monitor time.
func watched(slots string, meanwhile Phase) []step {
	return []step{{slots: slots, want: meanwhile}, {at: monitor - 1, slots: slots, want: meanwhile}, {at: monitor, slots: slots, want: Ready}}
}

// Service commands and deployments judge these alike.
func TestMonitorEndsOnFacts(t *testing.T) {
	two := replicas(2)
	unconstrained := func(s *swarm.Service) {
		s.PreviousSpec = &swarm.ServiceSpec{TaskTemplate: swarm.TaskSpec{Placement: &swarm.Placement{Constraints: []string{"node.role==manager"}}}}
	}
	labelled := func(name string) func(*swarm.Service) {
		return func(s *swarm.Service) { s.PreviousSpec = &swarm.ServiceSpec{Labels: map[string]string{name: "web"}} }
	}
	stories := []story{
		{name: "serves", steps: is("serving", Ready, "ready"), reached: healthy},
		{name: "serves later", steps: []step{{slots: "running"}, {at: time.Second, slots: "serving", want: Ready}}},
		{name: "no sign", steps: watched("running", Starting)},
		{name: "one gives no sign", spec: with(two), steps: watched("serving | running", Starting)},
		{name: "global", spec: with(global), steps: is("serving | serving", Ready, "")},
		{name: "job", spec: with(job(1, 1)), steps: stays("serving", Starting, hour, Starting, "")},
		{name: "user's time", spec: with(ownMonitor), steps: watched("serving", Starting)},
		{name: "died after its sign", onNode: container.State{Status: container.StateExited, ExitCode: 3}, steps: is("serving", Starting, "")},
		{name: "first task crashed", steps: watched("failed serving", Troubled)},
		{name: "replacement", steps: watched("old-stopped serving", Starting)},
		{name: "replacement without history", steps: []step{{slots: "serving", update: "completed"}}},

		{name: "unchanged", before: "running", steps: is("running", Ready, "")},
		{name: "another label", before: "running", steps: []step{{slots: "running", change: labelled("team"), want: Ready}}},
		{name: "other rules", before: "running", steps: []step{
			{slots: "running", change: labelled("ovnd.allow")}, {at: labelTime - 1, slots: "running"}, {at: labelTime, slots: "running", want: Ready},
		}},
		{name: "unchanged, and new", before: "young-running", steps: stays("young-running", Starting, monitor-youth, Ready, "")},
		{name: "unchanged, new, and serving", before: "old-stopped young-serving", steps: is("old-stopped young-serving", Ready, "")},
		{name: "unchanged, and done", spec: with(once), before: "ended", steps: is("ended", Ready, "done")},
		{name: "unchanged, and crashing", before: "failed young-serving", steps: watched("failed young-serving", Starting)},
		{name: "unchanged, and crashing when healthy", spec: with(checked), before: "failed young-serving", steps: watched("failed young-serving", Starting)},
		{name: "unchanged, and crashed long ago", before: "failed running", steps: is("failed running", Ready, "")},
		{name: "scaled up", spec: with(two), before: "running", steps: []step{{slots: "running"}, {slots: "running | running"}, {slots: "running | serving", want: Ready}}},
		{name: "global on more nodes", spec: with(global), before: "running", steps: []step{
			{slots: "running", change: unconstrained}, {at: placementTime, slots: "running | serving", change: unconstrained, want: Ready},
		}},
	}
	t.Run("deploy", func(t *testing.T) { tell(t, stories) })
	for i := range stories {
		stories[i].options.MonitorAll = true
	}
	t.Run("service", func(t *testing.T) { tell(t, stories) })
}

func TestMonitorAll(t *testing.T) {
	all := Options{MonitorAll: true}
	tell(t, []story{
		{name: "healthy on an older node", options: all, spec: with(checked), steps: watched("running", Starting)},
		{name: "unchanged, with the user's time", options: all, spec: with(ownMonitor), before: "running", steps: watched("running", Starting)},
		{name: "ended with 0", options: all, spec: with(once), steps: watched("ended", Starting)},
		{name: "scaled down", options: all, before: "running | running", steps: []step{{slots: "running | leaving"}, {slots: "running", want: Ready}}},
		{name: "scaled down before it was healthy", options: all, before: "running | starting", steps: []step{{slots: "running | aborting"}, {slots: "running", want: Ready}}},
		{name: "scaled down slowly", options: all, before: "running | running", steps: watched("running | leaving", Starting)},
	})
}

func TestLeftovers(t *testing.T) {
	v := new(story).view(step{slots: "leaving | starting | lost-leaving | stopped | failed | ended | unplaced"})
	if stopping, lost := v.Leftovers(); stopping+lost > 0 {
		t.Error("the tasks of an existing service count")
	}
	v.Services = nil
	if stopping, lost := v.Leftovers(); stopping != 2 || lost != 1 {
		t.Errorf("%d tasks are stopping and %d lost, want 2 and 1", stopping, lost)
	}
}
