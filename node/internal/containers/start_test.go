package containers

import (
	"errors"
	"io/fs"
	"net"
	"net/http"
	"net/netip"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/moby/moby/api/types/container"
	"github.com/moby/moby/api/types/network"
	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/apiserver"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

// Each start runs a new task. Files and log stay; the address does not.
func TestRunsShareFilesAndLog(t *testing.T) {
	s := newTestStore(t)
	id := s.create("test -e /mark && echo second || echo first; touch /mark", nil)
	for range 2 {
		wait, err := s.ContainerWait(id, container.WaitConditionNextExit)
		s.must(errors.Join(err, s.StartContainer(t.Context(), id)))
		if exit, err := wait(t.Context()); err != nil || exit.Code != 0 {
			t.Fatalf("exit %+v, %v", exit, err)
		}
		if n := s.node.Swarm.Attached(); n != 0 {
			t.Errorf("%d addresses are in use after the run", n)
		}
	}
	if log := s.logOf(id); log != "first\nsecond\n" {
		t.Errorf("log %q", log)
	}
}

// A start that fails tells the client why, and leaves neither a task, an address nor a port.
func TestFailedStart(t *testing.T) {
	s := newTestStore(t)
	at := s.node.Membership.PublishAddr()
	taken, err := net.Listen("tcp", netip.AddrPortFrom(at, 28083).String())
	s.must(err)
	defer taken.Close()
	for _, tt := range []struct {
		name, want string
		code       int
		edit       func(*apiserver.CreateContainer)
	}{
		{"no program", "failed to create task for container", 127, func(c *apiserver.CreateContainer) { c.Config.Cmd = []string{"nosuch"} }},
		{"no user", "nosuch", 128, func(c *apiserver.CreateContainer) { c.Config.User = "nosuch" }},
		{"no network", "network nosuch not found", 128, func(c *apiserver.CreateContainer) {
			c.Networks = map[string]*network.EndpointSettings{"nosuch": {}}
		}},
		{"port in use", "driver failed programming external connectivity", 128, func(c *apiserver.CreateContainer) {
			c.HostConfig.PortBindings[network.MustParsePort("81")] = []network.PortBinding{{HostPort: "28083"}}
		}},
	} {
		id := s.create("true", func(c *apiserver.CreateContainer) {
			c.HostConfig.PortBindings = network.PortMap{network.MustParsePort("80"): {{HostPort: "28082"}}}
			tt.edit(c)
		})
		if err := s.StartContainer(t.Context(), id); err == nil || !strings.Contains(err.Error(), tt.want) {
			t.Errorf("%s: %v, want %q", tt.name, err, tt.want)
		}
		if state := s.inspect(id).State; state.Status != container.StateCreated || state.Code != tt.code || state.Error == "" {
			t.Errorf("%s: %+v, want code %d", tt.name, state, tt.code)
		}
		if s.node.Runner.Task(id) != nil || s.node.Swarm.Attached() != 0 {
			t.Errorf("%s: its task or address is left", tt.name)
		}
		ln, err := net.Listen("tcp", netip.AddrPortFrom(at, 28082).String())
		s.must(err)
		ln.Close()
	}
}

// A container gets the first free port of a range, and connections to it reach its server.
func TestPortOfRange(t *testing.T) {
	s := newTestStore(t)
	at := s.node.Membership.PublishAddr()
	taken, err := net.Listen("tcp", netip.AddrPortFrom(at, 28084).String())
	s.must(err)
	defer taken.Close()
	id := s.run("exec httpd -f -p 80 -h /bin", func(c *apiserver.CreateContainer) {
		c.Config.StopSignal = "KILL"
		c.HostConfig.PortBindings = network.PortMap{network.MustParsePort("80"): {{HostPort: "28084-28086"}}}
	})
	want := []model.ContainerPort{{Protocol: "tcp", Target: 80, Published: 28085, HostIP: at}}
	if got := s.inspect(id).Ports; !slices.Equal(got, want) {
		t.Errorf("ports %+v, want %+v", got, want)
	}
	client := &http.Client{Transport: &http.Transport{DisableKeepAlives: true}}
	eventually.True(t, "the server answers", func() bool {
		resp, err := client.Head("http://" + netip.AddrPortFrom(at, 28085).String() + "/busybox")
		return err == nil && resp.Body.Close() == nil && resp.StatusCode == http.StatusOK
	})
}

func TestRestartOnFailure(t *testing.T) {
	s := newTestStore(t)
	id := s.run("echo run; exit 1", func(c *apiserver.CreateContainer) {
		c.HostConfig.RestartPolicy = container.RestartPolicy{Name: container.RestartPolicyOnFailure, MaximumRetryCount: 2}
	})
	s.awaitStatus(id, container.StateExited)
	if log, n := s.logOf(id), s.inspect(id).Stored.RestartCount; log != "run\nrun\nrun\n" || n != 2 {
		t.Errorf("log %q after %d restarts", log, n)
	}
}

// --rm removes a container when it ends, but not when a client restarts it.
func TestAutoRemove(t *testing.T) {
	s := newTestStore(t)
	id := s.run(forever, func(c *apiserver.CreateContainer) { c.HostConfig.AutoRemove, c.Config.StopTimeout = true, new(0) })
	removed, err := s.ContainerWait(id, container.WaitConditionRemoved)
	s.must(errors.Join(err, s.RestartContainer(t.Context(), id, model.StopOptions{})))
	s.must(s.ContainerKill(t.Context(), id, unix.SIGKILL))
	if exit, err := removed(t.Context()); err != nil || exit.Code != 137 || s.get(id) != nil {
		t.Errorf("exit %+v, %v", exit, err)
	}
	if _, err := os.Stat(s.recordFile(id)); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("its record is left: %v", err)
	}
}

// A paused container handles its stop signal. A restarted node sees that it is paused.
func TestStopWhilePaused(t *testing.T) {
	s := newTestStore(t)
	id := s.run("trap 'exit 7' TERM; echo up; sleep 1000 & wait", func(c *apiserver.CreateContainer) { c.Config.StopTimeout = new(60) })
	eventually.True(t, "the handler is set", func() bool { return s.logOf(id) != "" })
	task := s.node.Runner.Task(id)
	if task.DetectPause(); task.Paused() {
		t.Error("a running container counts as paused")
	}
	s.must(s.PauseContainer(id))
	eventually.True(t, "all processes are stopped", func() bool { task.DetectPause(); return task.Paused() })
	if err := s.RemoveContainer(t.Context(), id, false, false); err == nil || !strings.Contains(err.Error(), "paused") {
		t.Errorf("removal without force: %v", err)
	}
	s.must(s.ContainerStop(t.Context(), id, model.StopOptions{}))
	if state := s.inspect(id).State; state.Status != container.StateExited || state.Code != 7 {
		t.Errorf("%+v, want the code of the signal's handler", state)
	}
}
