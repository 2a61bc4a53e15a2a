package apiserver

import (
	"context"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"syscall"
	"testing"

	"github.com/moby/moby/api/types/container"
	"github.com/moby/moby/api/types/swarm"
	"github.com/moby/moby/v2/daemon/server/router"

	"github.com/ovnd/ovnd/internal/apiserver/apicore"
	"github.com/ovnd/ovnd/internal/cluster/channel"
	"github.com/ovnd/ovnd/internal/model"
)

// obedientContainers accept each stop, kill, pause and unpause.
type obedientContainers struct {
	containerList
	StoredContainers
}

func (obedientContainers) ContainerKill(context.Context, string, syscall.Signal) error { return nil }

func (obedientContainers) ContainerStop(context.Context, string, model.StopOptions) error { return nil }

func (obedientContainers) PauseContainer(string) error { return nil }

func (obedientContainers) UnpauseContainer(string) error { return nil }

// A workerDialer connects to a worker's server. Without a server the worker has no channel.
type workerDialer struct{ worker *httptest.Server }

func (workerDialer) NodeID() string { return "n1" }

func (d workerDialer) DialNode(context.Context, *swarm.Node) (net.Conn, error) {
	if d.worker == nil {
		return nil, channel.ErrUnsupported
	}
	return net.Dial("tcp", d.worker.Listener.Addr().String())
}

func (taskSwarm) GetNode(id string) (swarm.Node, error) {
	return swarm.Node{ID: id, Description: swarm.NodeDescription{Hostname: id}}, nil
}

func muxOf(list []router.Route) http.Handler {
	return apicore.NewMux(slog.New(slog.DiscardHandler), "", list)
}

// channelOf returns the channel of a worker. Only the routes for containers and volumes can be called.
func channelOf(s *Server) []router.Route {
	return s.ChannelRoutes(nil, nil, nil, nil, nil, nil, nil, s.OtherNodes(nil, workerDialer{}))
}

func postTo(list []router.Route, path string) *httptest.ResponseRecorder {
	w := httptest.NewRecorder()
	muxOf(list).ServeHTTP(w, httptest.NewRequest(http.MethodPost, path, nil))
	return w
}

func TestChannelKillsAndPausesOnlyTasks(t *testing.T) {
	for action, status := range map[string]container.ContainerState{"kill": "running", "pause": "running", "unpause": "paused", "stop": "running"} {
		task, box := taskContainer("aaaaaaaaaaaa", "web.1.x"), model.Container{ID: "b", Name: "box"}
		task.State.Status, box.State.Status = status, status
		backend := obedientContainers{list: []model.Container{task, box}}
		var log strings.Builder
		s := New(nil, nil, backend, nil, nil, model.NewEventLog(), slog.New(slog.NewTextHandler(&log, nil)))
		for name, want := range map[string]int{"web.1": http.StatusNoContent, "box": http.StatusNotFound} {
			w := postTo(channelOf(s), "/containers/"+name+"/"+action)
			if w.Code != want || !strings.Contains(log.String(), "action="+action+" task="+name) {
				t.Errorf("%s %s: %d %s, want %d; the log has %q", action, name, w.Code, w.Body, want, &log)
			}
		}
	}
}

func TestKillNamesNodeAndRemedy(t *testing.T) {
	s := New(nil, nil, obedientContainers{}, nil, nil, nil, slog.New(slog.DiscardHandler))
	tasks := taskSwarm{tasks: []swarm.Task{{ID: "x", ServiceID: "web", Slot: 1, NodeID: "n2", Status: swarm.TaskStatus{State: swarm.TaskStateRunning}}}}
	old, withoutTask := httptest.NewServer(muxOf(nil)), httptest.NewServer(muxOf(channelOf(s)))
	defer old.Close()
	defer withoutTask.Close()
	for worker, want := range map[*httptest.Server]string{
		nil:         "it is Docker's node. Run the command on n2, for container web.1.x",
		old:         "the other node runs an earlier version of ovnd: upgrade it",
		withoutTask: `{"message":"cannot kill container: web.1.x: No such container`,
	} {
		manager := s.DockerRoutes(nil, noBuilds{}, s.OtherNodes(tasks, workerDialer{worker}))
		if w := postTo(manager, "/containers/web.1/kill"); !strings.Contains(w.Body.String(), want) {
			t.Errorf("got %s, want %s", w.Body, want)
		}
	}
}
