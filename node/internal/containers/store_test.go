package containers

import (
	"context"
	"fmt"
	"path/filepath"
	"sync"
	"testing"

	cerrdefs "github.com/containerd/errdefs"
	"github.com/moby/moby/api/types/container"
	"github.com/moby/moby/api/types/network"

	"github.com/ovnd/ovnd/internal/apiserver"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/node/internal/overlay/overlaytest"
	"github.com/ovnd/ovnd/node/internal/workload/workloadtest"
)

func TestMain(m *testing.M) { workloadtest.Main(m) }

// A testStore is a store whose containers run for real.
type testStore struct {
	*Store
	t    *testing.T
	node *workloadtest.Node
}

func newTestStore(t *testing.T) *testStore {
	t.Helper()
	return openTestStore(t, workloadtest.Start(t))
}

func openTestStore(t *testing.T, n *workloadtest.Node) *testStore {
	t.Helper()
	s, err := Open(Config{
		Dir: filepath.Join(n.Folders.RunDir, "stored"), Runner: n.Runner, Overlay: n.Overlay, Images: n.Images, Events: n.Events, Log: n.Node.Log,
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { s.StopAll(context.Background()) })
	return &testStore{s, t, n}
}

// forever is a script that ends with its stop signal.
const forever = "trap exit TERM; while :; do sleep 0.01; done"

// create creates a container on the swarm's network that runs a script. edit may be nil.
func (s *testStore) create(script string, edit func(*apiserver.CreateContainer)) string {
	s.t.Helper()
	req := apiserver.CreateContainer{
		Config:     &container.Config{Image: workloadtest.Image, Cmd: []string{"sh", "-c", script}},
		HostConfig: &container.HostConfig{NetworkMode: container.NetworkMode(overlaytest.Network.Name)},
	}
	if edit != nil {
		edit(&req)
	}
	id, _, err := s.CreateContainer(s.t.Context(), req)
	s.must(err)
	return id
}

// run creates and starts a container.
func (s *testStore) run(script string, edit func(*apiserver.CreateContainer)) string {
	s.t.Helper()
	id := s.create(script, edit)
	s.must(s.StartContainer(s.t.Context(), id))
	return id
}

func (s *testStore) inspect(id string) model.Container { return s.get(id).describe() }

func (s *testStore) awaitStatus(id string, want container.ContainerState) {
	s.t.Helper()
	eventually.True(s.t, "the container is "+string(want), func() bool { return s.inspect(id).State.Status == want })
}

func (s *testStore) logOf(id string) (log string) {
	s.t.Helper()
	s.must(s.ContainerLogs(s.t.Context(), id, model.LogOptions{Stdout: true, Tail: -1}, func(l model.LogLine) error {
		log += string(l.Data)
		return nil
	}))
	return log
}

func (s *testStore) must(err error) {
	s.t.Helper()
	if err != nil {
		s.t.Fatal(err)
	}
}

// The next run of the node has the containers of the last one, under their latest names.
func TestContainersAreKept(t *testing.T) {
	s := newTestStore(t)
	id := s.run("exit 3", func(c *apiserver.CreateContainer) { c.Name = "first" })
	s.awaitStatus(id, container.StateExited)
	s.must(s.RenameContainer(id, "second"))
	s.create("true", func(c *apiserver.CreateContainer) { c.Name = "first" })

	next := openTestStore(t, s.node)
	if c := next.inspect(id); c.Name != "second" || c.State.Status != container.StateExited || c.State.Code != 3 {
		t.Errorf("%s is %+v", c.Name, c.State)
	}
	if err := next.RenameContainer(id, "first"); !cerrdefs.IsConflict(err) {
		t.Errorf("a name in use: %v", err)
	}
}

// Clients change a container while it restarts and others look at it. The race detector has to
// find nothing, and no address may be left.
func TestChangesAtOnce(t *testing.T) {
	s := newTestStore(t)
	id := s.run(forever, func(c *apiserver.CreateContainer) {
		c.HostConfig.NetworkMode, c.Config.StopTimeout = network.NetworkBridge, new(0)
	})
	nw := network.Network{ID: overlaytest.Network.ID, Name: overlaytest.Network.Name}
	var all sync.WaitGroup
	for _, change := range []func(i int) error{
		func(int) error { return s.RestartContainer(t.Context(), id, model.StopOptions{}) },
		func(i int) error { return s.RenameContainer(id, fmt.Sprint("name", i)) },
		func(int) error { s.Containers(); s.VolumeUsers(); return nil },
		func(int) error {
			_, err := s.UpdateContainer(id, container.UpdateConfig{RestartPolicy: container.RestartPolicy{Name: container.RestartPolicyOnFailure}})
			return err
		},
		func(int) error {
			_ = s.ConnectContainer(t.Context(), nw, id, &network.EndpointSettings{}) // the task may end meanwhile
			_ = s.DisconnectContainer(t.Context(), nw, id)
			return nil
		},
	} {
		all.Go(func() {
			for i := range 4 {
				if err := change(i); err != nil {
					t.Error(err)
				}
			}
		})
	}
	all.Wait()
	s.must(s.RemoveContainer(t.Context(), id, true, true))
	if n := s.node.Swarm.Attached(); n != 0 || len(s.Containers()) != 0 {
		t.Errorf("%d addresses and %d containers are left", n, len(s.Containers()))
	}
}
