package apiserver

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/moby/moby/api/types/container"
	"github.com/moby/moby/api/types/swarm"
	"github.com/moby/moby/v2/daemon/server/swarmbackend"

	"github.com/ovnd/ovnd/internal/apiserver/remote"
	"github.com/ovnd/ovnd/internal/cluster/channel"
	"github.com/ovnd/ovnd/internal/model"
)

// listedVolumes are volumes without a node.
type listedVolumes struct {
	VolumeBackend
	list  []model.NodeVolume
	users map[string][]string
}

func (l *listedVolumes) DescribeVolumes(q model.VolumeQuery) ([]model.NodeVolume, error) {
	return slices.DeleteFunc(slices.Clone(l.list), func(v model.NodeVolume) bool { return !q.Wants(v.Name) }), nil
}

func (l *listedVolumes) VolumeUsers() map[string][]string { return l.users }

func (*listedVolumes) TreeSize(_ context.Context, dir string) int64 { return int64(len(dir)) }

func (l *listedVolumes) RemoveVolume(name string, _ ...string) error {
	l.list = slices.DeleteFunc(l.list, func(v model.NodeVolume) bool { return v.Name == name })
	return nil
}

// nodeServers are the other nodes of the manager n1, by ID. A node without a server is Docker's.
type nodeServers struct {
	remote.Swarm
	byID map[string]http.Handler
	t    *testing.T
}

func (nodeServers) NodeID() string { return "n1" }

func (s nodeServers) GetNodes(swarmbackend.NodeListOptions) (nodes []swarm.Node, _ error) {
	for id := range s.byID {
		nodes = append(nodes, swarm.Node{ID: id})
	}
	return nodes, nil
}

func (s nodeServers) DialNode(_ context.Context, n *swarm.Node) (net.Conn, error) {
	if s.byID[n.ID] == nil {
		return nil, channel.ErrUnsupported
	}
	server := httptest.NewServer(s.byID[n.ID])
	s.t.Cleanup(server.Close)
	return net.Dial("tcp", server.Listener.Addr().String())
}

// nodeWithVolumes has the volume data of a service, and the volume diary of its user.
func nodeWithVolumes() *Server {
	task, ended, box := taskContainer("aaaaaaaaaaaa", "db.1.new"), taskContainer("bbbbbbbbbbbb", "db.1.old"), model.Container{ID: "c", Name: "box"}
	task.State.Status, ended.State.Status = container.StateRunning, container.StateExited
	volumes := &listedVolumes{
		list:  []model.NodeVolume{{Name: "data", Mountpoint: "/dir", Size: -1, OfService: true}, {Name: "diary", Mountpoint: "/dir", Size: -1, Labels: map[string]string{"a": "b"}}},
		users: map[string][]string{"data": {task.ID, ended.ID, box.ID}, "diary": {box.ID}},
	}
	return New(nil, nil, obedientContainers{list: []model.Container{task, ended, box}}, nil, volumes, nil, slog.New(slog.DiscardHandler))
}

func finderWith(t *testing.T, others map[string]http.Handler) model.VolumeFinder {
	s, nodes := nodeWithVolumes(), nodeServers{byID: others, t: t}
	return NewVolumeFinder(nodes, nodes, s.containers, s.volumes)
}

func TestFindVolumesHidesPrivateOnes(t *testing.T) {
	finder := finderWith(t, map[string]http.Handler{"n2": muxOf(channelOf(nodeWithVolumes()))})
	for _, c := range []struct {
		node  string
		names []string
		want  string
	}{
		{"n1", nil, "data 4 map[] [box] [db.1.new] true;diary 4 map[a:b] [box] [] false;"},
		{"n2", nil, "data 4 map[] [(private container)] [db.1.new] true;"},
		{"n2", []string{"diary", "other"}, "diary 4 map[] [(private container)] [] false;"},
	} {
		a, got := finder.FindVolumes(t.Context(), []string{c.node}, model.VolumeQuery{Names: c.names, Sizes: true})[c.node], ""
		for _, v := range a.Volumes {
			got += fmt.Sprintf("%s %d %v %v %v %t;", v.Name, v.Size, v.Labels, v.Users, v.Tasks, !v.LastUsed.IsZero())
		}
		if got != c.want || a.Err != nil {
			t.Errorf("%s has of %q: %s, %v; want %s", c.node, c.names, got, a.Err, c.want)
		}
	}
}

func TestFindVolumesSaysWhyNodesDoNotAnswer(t *testing.T) {
	finder := finderWith(t, map[string]http.Handler{
		"docker": nil, "old": muxOf(nil),
		"silent": http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) { <-r.Context().Done() }),
	})
	for id, want := range map[string]error{"docker": channel.ErrUnsupported, "old": remote.ErrOldNode, "gone": errUnknownNode, "silent": channel.ErrNoAnswer} {
		patience := time.Minute
		if id == "silent" {
			patience = 50 * time.Millisecond
		}
		ctx, cancel := context.WithTimeout(t.Context(), patience)
		if got := finder.FindVolumes(ctx, []string{id}, model.VolumeQuery{}); len(got) != 1 || !errors.Is(got[id].Err, want) {
			t.Errorf("%s: %v, want %v", id, got, want)
		}
		cancel()
	}
}

func TestFindVolumesDistrustsAnswers(t *testing.T) {
	finder := finderWith(t, map[string]http.Handler{"n2": http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprint(w, `[{"Name":"../x"},{"Name":"data"},{"Name":"other"},{"Name":"data"}]`)
	})})
	for want, names := range map[int][]string{1: {"data"}, 2: nil} {
		if a := finder.FindVolumes(t.Context(), []string{"n2"}, model.VolumeQuery{Names: names})["n2"]; len(a.Volumes) != want {
			t.Errorf("for %q: %+v, want %d volumes", names, a, want)
		}
	}
}

func TestManagerRemovesOnlyUnusedVolumesOfServices(t *testing.T) {
	s := nodeWithVolumes()
	volumes := s.volumes.(*listedVolumes)
	remove := func(name string, want int) {
		t.Helper()
		w := httptest.NewRecorder()
		muxOf(channelOf(s)).ServeHTTP(w, httptest.NewRequest(http.MethodDelete, nodeVolumesPath+"?name="+name, nil))
		if w.Code != want || strings.Contains(w.Body.String(), "box") {
			t.Errorf("%s: %d %s, want %d", name, w.Code, w.Body, want)
		}
	}
	remove("data", http.StatusConflict)
	volumes.users = map[string][]string{"data": volumes.users["data"][1:2]} // the task that has ended
	remove("diary", http.StatusForbidden)
	remove("", http.StatusNotFound)
	remove("data", http.StatusOK)
	if len(volumes.list) != 1 || volumes.list[0].Name != "diary" {
		t.Errorf("the node has %+v", volumes.list)
	}
}
