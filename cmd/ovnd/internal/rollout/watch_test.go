package rollout

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/moby/moby/api/types/container"
	"github.com/moby/moby/api/types/swarm"

	"github.com/ovnd/ovnd/internal/backoff"
	"github.com/ovnd/ovnd/internal/label"
	"github.com/ovnd/ovnd/internal/model"
)

// tasks has the tasks that a step can name.
var tasks = map[string]swarm.Task{
	"new":       task("new", "running", ""),
	"unplaced":  task("pending", "running", "no suitable node"),
	"draining":  task("pending", "running", model.SuccessorWaits),
	"delayed":   task("ready", "ready", ""),
	"preparing": task("preparing", "running", ""),
	"starting":  task("starting", "running", ""),
	"running":   task("running", "running", ""),
	"serving":   {DesiredState: "running", Status: swarm.TaskStatus{State: "running", Message: model.TaskServes}},
	"leaving":   task("running", "remove", ""),
	"aborting":  task("starting", "remove", ""),
	"stopping":  task("running", "shutdown", ""),
	"stopped":   task("shutdown", "shutdown", ""),
	"failing":   task("failed", "running", "task: exit 3"), // the manager has yet to decide on a restart
	"failed":    task("failed", "shutdown", "task: exit 3"),
	"rejected":  task("rejected", "ready", "no such image"), // during its restart delay
	"ended":     task("complete", "shutdown", ""),
	"complete":  task("complete", "complete", ""), // of a job
}

func task(state, desired swarm.TaskState, err string) swarm.Task {
	return swarm.Task{DesiredState: desired, Status: swarm.TaskStatus{State: state, Err: err}}
}

// A step is a view and its judgement.
type step struct {
	at time.Duration
	// slots names the tasks of each slot, oldest first, as in "failed running | ended". A task is outdated after "old-",
	// on a node that is down after "lost-", has no process after "gone-", and has been deleted if it is "-".
	// It had run for an hour at the time of the change, or for a moment after "young-".
	slots  string
	update swarm.UpdateState // the manager blames the task that ends with "!"
	want   Phase
	text   string // a part of the status's text or warning
	change func(*swarm.Service)
	leaves string // the ID of another service's task that is stopping
}

// A story is one wait.
type story struct {
	name    string
	spec    []setting
	before  string // as step.slots
	options Options
	peers   Peers
	onNode  container.State
	steps   []step
	reached *Conditions // in the last step
}

type setting func(*swarm.ServiceSpec)

func replicas(n uint64) setting {
	return func(s *swarm.ServiceSpec) {
		s.Mode = swarm.ServiceMode{Replicated: &swarm.ReplicatedService{Replicas: &n}}
	}
}

func job(total, concurrent uint64) setting {
	return func(s *swarm.ServiceSpec) {
		s.Mode = swarm.ServiceMode{ReplicatedJob: &swarm.ReplicatedJob{TotalCompletions: &total, MaxConcurrent: &concurrent}}
	}
}

func global(s *swarm.ServiceSpec)    { s.Mode = swarm.ServiceMode{Global: &swarm.GlobalService{}} }
func globalJob(s *swarm.ServiceSpec) { s.Mode = swarm.ServiceMode{GlobalJob: &swarm.GlobalJob{}} }
func checked(s *swarm.ServiceSpec) {
	s.TaskTemplate.ContainerSpec.Healthcheck = &container.HealthConfig{}
}
func once(s *swarm.ServiceSpec)      { s.TaskTemplate.RestartPolicy.Condition = "none" }
func onFailure(s *swarm.ServiceSpec) { s.TaskTemplate.RestartPolicy.Condition = "on-failure" }
func hourly(s *swarm.ServiceSpec)    { s.TaskTemplate.RestartPolicy.Delay = new(time.Hour) }
func windowed(s *swarm.ServiceSpec)  { s.TaskTemplate.RestartPolicy.Window = new(time.Second) }
func twice(s *swarm.ServiceSpec)     { s.TaskTemplate.RestartPolicy.MaxAttempts = new(uint64(1)) }
func slowly(s *swarm.ServiceSpec)    { s.UpdateConfig = &swarm.UpdateConfig{Delay: time.Hour} }
func continues(s *swarm.ServiceSpec) { s.UpdateConfig = &swarm.UpdateConfig{FailureAction: "continue"} }
func with(s ...setting) []setting    { return s }

// view returns the view of a step, in which the service's ID is "s".
func (c *story) view(s step) *View {
	service := swarm.Service{ID: "s", UpdateStatus: &swarm.UpdateStatus{State: s.update}, UpdatedAt: time.Unix(2e9, 0)} // the manager has another clock
	service.Spec.TaskTemplate = swarm.TaskSpec{ContainerSpec: &swarm.ContainerSpec{}, RestartPolicy: &swarm.RestartPolicy{}}
	for _, set := range c.spec {
		set(&service.Spec)
	}
	if (*spec)(&service.Spec).isJob() {
		service.JobStatus = &swarm.JobStatus{JobIteration: swarm.Version{Index: 1}}
	}
	v := &View{
		At: time.Unix(1e9, 0).Add(s.at), Tasks: make(map[string][]swarm.Task), UpToDate: make(map[string]bool), nodes: make(map[string]swarm.Node),
		stateOf: func(*swarm.Task) *container.State { return &c.onNode },
	}
	for slot, names := range strings.Split(s.slots, "|") {
		for i, name := range strings.Fields(names) {
			if name != "-" {
				addTask(v, &service, slot, fmt.Sprintf("%d.%d", slot, i), name)
			}
		}
	}
	if s.leaves != "" {
		other := task("running", "remove", "")
		other.ID = s.leaves
		v.retired = append(v.retired, other)
	}
	if s.change != nil {
		s.change(&service)
	}
	v.Services = []swarm.Service{service}
	return v
}

func addTask(v *View, service *swarm.Service, slot int, id, name string) {
	parts := strings.Split(strings.TrimSuffix(name, "!"), "-")
	t, ok := tasks[parts[len(parts)-1]]
	if !ok {
		panic(name)
	}
	t.ID, v.UpToDate[id] = id, !slices.Contains(parts, "old")
	if t.Status.State != swarm.TaskStateNew && t.Status.State != swarm.TaskStatePending {
		t.NodeID = fmt.Sprint("n", slot)
		v.nodes[t.NodeID] = swarm.Node{}
	}
	if !(*spec)(&service.Spec).isGlobal() {
		t.Slot = slot
	}
	if slices.Contains(parts, "lost") {
		v.nodes[t.NodeID] = swarm.Node{Status: swarm.NodeStatus{State: swarm.NodeStateDown}}
	}
	t.UpdatedAt = service.UpdatedAt.Add(-hour)
	if slices.Contains(parts, "young") {
		t.UpdatedAt = service.UpdatedAt.Add(-youth)
	}
	if slices.Contains(parts, "gone") {
		t.Status.ContainerStatus = &swarm.ContainerStatus{}
	}
	if service.JobStatus != nil {
		t.JobIteration = &swarm.Version{}
		if v.UpToDate[id] {
			*t.JobIteration = service.JobStatus.JobIteration
		}
		v.UpToDate[id] = true // an earlier run may have the same spec
	}
	if strings.HasSuffix(name, "!") {
		service.UpdateStatus.Message = "failure or early termination of task " + id
	}
	v.Tasks["s"] = append(v.Tasks["s"], t)
}

func tell(t *testing.T, stories []story) {
	t.Helper()
	for _, c := range stories {
		t.Run(c.name, func(t *testing.T) {
			c.options.Monitor = DefaultMonitor
			w := NewWatch(c.view(step{slots: c.before}).Tasks["s"], c.options)
			w.version = &swarm.Version{} // see TestFirstViewDecidesNothing
			var got Status
			for i, s := range c.steps {
				got = w.Observe(c.view(s), "s", c.peers)
				if got.Phase != s.want || !strings.Contains(got.Text+got.Warning, s.text) {
					t.Fatalf("step %d: phase %d, %q, warning %q; want phase %d, %q", i, got.Phase, got.Text, got.Warning, s.want, s.text)
				}
			}
			if c.reached != nil && got.Conditions != *c.reached {
				t.Errorf("reached %+v, want %+v", got.Conditions, *c.reached)
			}
		})
	}
}

const (
	monitor = DefaultMonitor
	long    = patience + time.Second
	hour    = time.Hour
	youth   = 2 * time.Second
)

var (
	started = &Conditions{Started: true}
	healthy = &Conditions{Started: true, Healthy: true}
	done    = &Conditions{Started: true, Completed: true}
)

// stays returns two views of the same tasks, and their phases.
func stays(slots string, first Phase, after time.Duration, then Phase, text string) []step {
	return []step{{slots: slots, want: first}, {at: after, slots: slots, want: then, text: text}}
}

func is(slots string, want Phase, text string) []step {
	return []step{{slots: slots, want: want, text: text}}
}

func TestServers(t *testing.T) {
	exit0, exit3 := container.State{Status: container.StateExited}, container.State{Status: container.StateExited, ExitCode: 3}
	tell(t, []story{
		{name: "watched", steps: stays("running", Starting, time.Second, Starting, "running"), reached: healthy},
		{name: "stable", steps: stays("running", Starting, monitor, Ready, "ready"), reached: healthy},
		{name: "healthy", spec: with(checked), steps: is("running", Ready, ""), reached: healthy},
		{name: "ran before", before: "running", steps: is("running", Ready, "")},
		{name: "before its first check", spec: with(checked), steps: stays("starting", Starting, time.Second, Starting, "health check"), reached: &Conditions{}},
		{name: "slow to be healthy", spec: with(checked), steps: stays("starting", Starting, hour, Starting, ""), reached: started},
		{name: "slow pull", steps: stays("preparing", Starting, hour, Starting, "")},
		{name: "about to be reported as ended", spec: with(checked), steps: is("gone-running", Starting, ""), reached: started},
		{name: "failed, and not reported yet", onNode: exit3, steps: stays("running", Starting, monitor, Starting, ""), reached: started},
		{name: "just ended with 0", onNode: exit0, steps: stays("running", Starting, monitor, Ready, ""), reached: healthy},
		{name: "exited before its check", spec: with(checked), onNode: exit0, steps: stays("gone-running", Starting, long, Starting, ""), reached: started},
		{name: "no replicas", spec: with(replicas(0)), steps: is("", Ready, "ready")},
		{name: "scaled down", spec: with(checked), steps: []step{{slots: "running | running"}, {slots: "running", want: Ready}}},
		{name: "scaled down past a failure", steps: is("failed | starting", Starting, "")},
		{name: "global", spec: with(global), steps: stays("running | running", Starting, monitor, Ready, "")},
		{name: "global without a node", spec: with(global), steps: stays("", Starting, placementTime, Ready, "no node is eligible")},
		{name: "global on fewer nodes", spec: with(global, checked), steps: is("running | failed lost-stopping | old-ended", Ready, "")},
	})
}

func TestFailingServers(t *testing.T) {
	tell(t, []story{
		{name: "restarted once", steps: stays("failed running", Troubled, long, Ready, ""), reached: healthy},
		{name: "slow second attempt", steps: stays("failed starting", Troubled, hour, Troubled, "restarting after: exit 3"), reached: started},
		{name: "given up", steps: []step{{slots: "failing", want: Troubled}, {slots: "failed", want: Failed, text: "exit 3"}}, reached: started},
		{name: "had given up", before: "failed", steps: stays("failed", Starting, placementTime, Failed, "exit 3")},
		{name: "failed before the change", before: "failed failed failed", steps: stays("failed failed failed starting", Starting, hour, Starting, "")},
		{name: "keeps failing, with a short history", steps: []step{
			{slots: "failed delayed", want: Troubled},
			{at: long, slots: "- failed delayed", want: Troubled},
			{at: 2 * long, slots: "- - failed delayed", want: Failed, text: "exit 3 (3 attempts)"},
		}},
		{name: "fails quickly", steps: []step{
			{slots: "failed failed failed failed delayed", want: Troubled},
			{at: long, slots: "failed failed failed failed rejected", want: Failed, text: "no such image"},
		}},
		{name: "may need another", peers: Peers{AreStarting: true}, steps: []step{
			{slots: "failed failed delayed", want: Troubled},
			{at: long, slots: "failed failed failed delayed", want: Troubled},
		}},
		{name: "long restart delay", spec: with(hourly), steps: stays("failed delayed", Troubled, long, Failed, "delay of 1h")},
		{name: "rejected during a long delay", spec: with(hourly), steps: stays("failed rejected", Troubled, long, Failed, "no such image")},
		{name: "in a long delay before the change", spec: with(hourly), before: "failed", steps: stays("failed delayed", Troubled, long, Failed, "exit 3")},
		{name: "no node", steps: stays("unplaced", Troubled, long, Failed, "no suitable node"), reached: started},
		{name: "no node while another task stops", steps: []step{
			{slots: "unplaced", leaves: "a", want: Starting},
			{at: long, slots: "unplaced", leaves: "a", want: Starting},
			{at: 2 * long, slots: "unplaced", leaves: "b", want: Troubled},
			{at: 3 * long, slots: "unplaced", leaves: "c", want: Failed},
		}},
		{name: "no node while another starts", peers: Peers{AreStarting: true}, steps: stays("unplaced", Troubled, long, Troubled, "")},
		{name: "no node for the retry", steps: stays("failed unplaced", Troubled, long, Failed, "no suitable node")},
		{name: "no address", steps: stays("new", Starting, 2*long, Failed, "no progress")},
		{name: "after a drain delay", steps: stays("draining", Starting, label.MaxDrainDelay, Starting, model.SuccessorWaits)},
		{name: "after a slow stop", steps: stays("old-stopping unplaced", Starting, time.Minute, Starting, "")},
		{name: "held back for ever", steps: stays("old-stopping unplaced", Starting, hour, Failed, "no progress")},
		{name: "lost with its node", spec: with(once), steps: stays("lost-stopping", Troubled, long, Failed, "node n0 is down")},
		{name: "stopped for good", spec: with(once), steps: stays("stopped", Troubled, long, Failed, "no successor")},
	})
}

func TestServicesThatEndWith0(t *testing.T) {
	tell(t, []story{
		{name: "once", spec: with(once, checked), steps: is("ended", Ready, "done"), reached: done},
		{name: "on failure", spec: with(onFailure), steps: is("failed ended", Ready, "done"), reached: done},
		{name: "hourly", spec: with(hourly), steps: is("ended delayed", Ready, "again after 1h"), reached: done},
		{name: "at once", steps: is("ended ended starting", Ready, "done"), reached: done},
		{name: "unchanged", spec: with(hourly), before: "ended delayed", steps: is("ended delayed", Ready, "done"), reached: done},
		{name: "changed", spec: with(hourly), before: "ended delayed", steps: is("old-ended old-stopped delayed", Starting, "")},
		{name: "restarted into the change", spec: with(hourly), steps: stays("old-ended delayed", Starting, placementTime, Ready, "again after")},
		{name: "and then with 3", steps: is("ended failed delayed", Troubled, "exit 3")},
		{name: "but has to be healthy", peers: Peers{NeedHealthy: true}, steps: []step{
			{slots: "ended ended delayed", want: Troubled},
			{at: long, slots: "ended ended ended delayed", want: Failed, text: "exit status 0"},
		}},
	})
}

func TestJobs(t *testing.T) {
	one := job(1, 1)
	tell(t, []story{
		{name: "long", spec: with(one), steps: stays("running", Starting, 100*hour, Starting, "running")},
		{name: "in turn", spec: with(job(2, 1)), steps: []step{
			{slots: "running"}, {at: hour, slots: "complete"}, {at: hour, slots: "complete | complete", want: Ready, text: "done"},
		}, reached: done},
		{name: "in turn for lack of room", spec: with(job(2, 2)), steps: stays("running | unplaced", Troubled, hour, Troubled, "")},
		{name: "fails", spec: with(job(3, 1), once), steps: is("complete | failed", Failed, "1 of 3 tasks are ready; exit 3")},
		{name: "slots restart each other", spec: with(job(2, 2), once), steps: is("failed running | failed starting", Failed, "exit 3")},
		{name: "long retry", spec: with(one, onFailure), steps: []step{
			{slots: "failed running", want: Troubled},
			{at: hour, slots: "failed running", want: Troubled},
			{at: hour, slots: "failed complete", want: Ready},
		}},
		{name: "late retry", spec: with(one, twice, hourly), steps: stays("failed delayed", Troubled, hour, Troubled, "")},
		{name: "global ignores max-attempts", spec: with(globalJob, twice), steps: is("complete | failed failed delayed", Failed, "exit 3")},
		{name: "outlasts its window", spec: with(one, twice, windowed), steps: []step{
			{slots: "failed failed delayed", want: Troubled},
			{at: long, slots: "failed failed failed failed delayed", want: Troubled},
			{at: long, slots: "failed failed failed failed failed delayed", want: Failed, text: "5 attempts"},
		}},
		{name: "after a run that succeeded", spec: with(one, once), steps: []step{{slots: "old-complete"}, {slots: "old-complete failed", want: Failed}}},
		{name: "after a run that failed", spec: with(one, once), steps: []step{{slots: "old-failed"}, {slots: "old-failed complete", want: Ready}}},
		{name: "rollback", spec: with(one), steps: []step{{slots: "complete", update: "rollback_started", want: Ready}}},
		{name: "no completions", spec: with(job(0, 0)), steps: is("", Ready, "")},
		{name: "no concurrency", spec: with(job(1, 0)), steps: []step{{}, {at: placementTime, want: Troubled}, {at: 2 * long, want: Failed, text: "--max-concurrent"}}},
		{name: "no eligible node", spec: with(globalJob), steps: []step{{}, {at: placementTime, want: Troubled}, {at: 2 * long, want: Failed, text: "no node"}}},
		{name: "node down", spec: with(one), steps: stays("lost-running", Troubled, long, Failed, "is down")},
		{name: "node drained", spec: with(globalJob), steps: is("complete | stopped", Failed, "stopped")},
		{name: "run again by another command", spec: with(one), steps: []step{
			{slots: "running"},
			{slots: "running", change: func(s *swarm.Service) { s.JobStatus.JobIteration.Index++ }, want: Failed, text: "another command"},
		}},
	})
}

func TestUpdates(t *testing.T) {
	two := replicas(2)
	tell(t, []story{
		{name: "monitored by the manager", spec: with(checked), steps: []step{
			{slots: "old-running"}, {slots: "old-stopped running", update: "updating"}, {slots: "old-stopped running", update: "completed", want: Ready},
		}},
		{name: "long delay", spec: with(two, checked, slowly), steps: stays("running | old-running", Starting, hour, Starting, "waiting for its update")},
		{name: "updater hangs", spec: with(two, checked), steps: stays("running | old-running", Starting, hour, Failed, "no progress")},
		{name: "updater hangs after the last slot", spec: with(checked), steps: []step{
			{slots: "running", update: "updating"}, {at: hour, slots: "running", update: "updating", want: Ready},
		}},
		{name: "paused", steps: []step{{slots: "failed! running", update: "paused", want: Failed, text: "update is paused: exit 3"}}},
		{name: "paused by the last end with 0", spec: with(hourly), steps: []step{
			{slots: "ended delayed", update: "updating"}, {slots: "ended! delayed", update: "paused", want: Ready, text: "shows as paused"},
		}},
		{name: "ended with 0, and not judged yet", spec: with(once), steps: []step{{slots: "ended", update: "updating"}}, reached: started},
		{name: "ended with 0, and continues", spec: with(once, continues), steps: []step{{slots: "ended", update: "updating", want: Ready}}, reached: done},
		{name: "paused halfway by an end with 0", spec: with(two, hourly), steps: []step{
			{slots: "ended! delayed | old-delayed", update: "paused", want: Failed, text: `"continue"`},
		}},
		{name: "rolled back", spec: with(checked), steps: []step{
			{slots: "old-running failed", update: "updating", want: Starting},
			{slots: "running old-failed! old-stopped", update: "rollback_started", text: "rolling back"},
			{slots: "running", update: "rollback_completed", want: Failed, text: "its update was rolled back: exit 3"},
		}, reached: started},
		{name: "rolled back at once", before: "running", steps: []step{
			{slots: "running old-failed", update: "rollback_completed", want: Failed, text: "rolled back: exit 3"},
		}},
		{name: "rollback fails too", steps: []step{{slots: "old-failed failed!", update: "rollback_paused", want: Failed, text: "rollback has failed too"}}},
		{name: "asked-for rollback", spec: with(checked), options: Options{IsRollback: true}, steps: []step{
			{slots: "old-stopped running", update: "rollback_started"}, {slots: "old-stopped running", update: "rollback_completed", want: Ready},
		}},
		{name: "asked-for rollback fails", options: Options{IsRollback: true}, steps: []step{
			{slots: "failed! delayed", update: "rollback_paused", want: Failed, text: "rollback is paused: exit 3"},
		}},
		{name: "removed", steps: []step{{change: func(s *swarm.Service) { s.ID = "other" }, want: Failed, text: "removed"}}},
		{name: "replaced by another command", steps: []step{
			{slots: "starting"}, {slots: "old-starting", change: func(s *swarm.Service) { s.Spec.TaskTemplate.ForceUpdate++ }, want: Failed, text: "another command"},
		}},
		{name: "constrained by another command", steps: []step{
			{slots: "starting"}, {slots: "starting", change: func(s *swarm.Service) { s.Spec.TaskTemplate.Placement = &swarm.Placement{} }},
		}},
		{name: "scaled by another command", spec: with(checked), steps: []step{
			{slots: "starting"}, {slots: "running | starting", change: func(s *swarm.Service) { two(&s.Spec) }, text: "1 of 2"},
		}},
	})
}

// The tasks of a view may be older than its service.
func TestFirstViewDecidesNothing(t *testing.T) {
	c, w := story{spec: with(hourly)}, NewWatch(nil, Options{})
	if got := w.Observe(c.view(step{slots: "running", update: "paused"}), "s", Peers{}); got.Phase != Starting {
		t.Errorf("first view: %+v", got)
	}
	if got := w.Observe(c.view(step{slots: "ended! delayed", update: "paused"}), "s", Peers{}); got.Phase != Ready {
		t.Errorf("second view: %+v", got)
	}
}

func TestSilentNodeDelaysALookOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		source := Source{StateOf: func(ctx context.Context, _ *swarm.Task) *container.State {
			backoff.Sleep(ctx, failureTimeout)
			return nil
		}}
		began, stateOf := time.Now(), source.askNodes(t.Context())
		for range 10 {
			stateOf(new(swarm.Task))
		}
		if took := time.Since(began); took > time.Second {
			t.Errorf("the questions about ten tasks took %v", took)
		}
	})
}
