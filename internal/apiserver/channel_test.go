package apiserver

import (
	"slices"
	"testing"

	"github.com/moby/moby/api/types/swarm"
	"github.com/moby/moby/v2/daemon/server/swarmbackend"

	"github.com/ovnd/ovnd/internal/apiserver/remote"
	"github.com/ovnd/ovnd/internal/model"
)

// taskSwarm has the service web with these tasks.
type taskSwarm struct {
	remote.Swarm
	tasks []swarm.Task
}

func (s taskSwarm) GetTasks(swarmbackend.TaskListOptions) ([]swarm.Task, error) { return s.tasks, nil }

func (taskSwarm) GetService(name string, _ bool) (s swarm.Service, err error) {
	if name != "web" {
		return s, invalid("no such service")
	}
	s.ID, s.Spec.Name = "web", "web"
	return s, nil
}

func TestLocateTask(t *testing.T) {
	task := func(id string, slot int, state swarm.TaskState, containerID string) swarm.Task {
		return swarm.Task{
			ID: id, ServiceID: "web", Slot: slot, NodeID: "n2",
			Status: swarm.TaskStatus{State: state, ContainerStatus: &swarm.ContainerStatus{ContainerID: containerID}},
		}
	}
	unhealthy := task("successor", 4, swarm.TaskStateStarting, "ffffffffffffffff")
	unhealthy.DesiredState = swarm.TaskStateRunning
	s := taskSwarm{tasks: []swarm.Task{
		task("old", 1, swarm.TaskStateFailed, "aaaaaaaaaaaaaaaa"), task("new", 1, swarm.TaskStateRunning, "bbbbbbbbbbbbbbbb"),
		task("next", 1, swarm.TaskStatePending, ""), task("ended", 2, swarm.TaskStateComplete, "cccccccccccccccc"),
		task("global", 0, swarm.TaskStateRunning, "dddddddddddddddd"),
		task("lost", 4, swarm.TaskStateRunning, "eeeeeeeeeeeeeeee"), unhealthy,
	}}
	for term, want := range map[string]string{
		"web.1": "web.1.new", "/web.1.old": "web.1.old", "aaaaaaaaaaaa": "web.1.old", "web.2": "web.2.ended", "web.n2": "web.n2.global",
		"web.4": "web.4.successor", "web.1.next": "", "web.3": "", "web.": "", "web": "", "db.1": "", "bbb": "", "": "",
	} {
		if _, got := remote.FindTask(s, term); got != want {
			t.Errorf("%q is %q, want %q", term, got, want)
		}
	}
}

type containerList struct {
	ContainerBackend
	list []model.Container
}

func (l containerList) Containers() []model.Container { return l.list }

func TestChannelShowsOnlyTasks(t *testing.T) {
	task := model.Container{Name: "web.1.x", Labels: map[string]string{"com.docker.swarm.task.id": "x"}}
	got := tasksOnly{containerList{list: []model.Container{{Name: "box"}, task}}}.Containers()
	if !slices.EqualFunc(got, []model.Container{task}, func(a, b model.Container) bool { return a.Name == b.Name }) {
		t.Errorf("managers see %+v", got)
	}
}
