package workload_test

import (
	"context"
	"errors"
	"io/fs"
	"net"
	"net/netip"
	"os"
	"testing"
	"time"

	cerrdefs "github.com/containerd/errdefs"
	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/node/internal/overlay/overlaytest"
	"github.com/ovnd/ovnd/node/internal/workload/workloadtest"
)

func TestMain(m *testing.M) { workloadtest.Main(m) }

var taskAddr = netip.MustParseAddr("10.10.0.200")

// serviceTask returns a service's task that runs a script in the test image.
func serviceTask(t *testing.T, n *workloadtest.Node, script string) *model.Task {
	img, err := n.Images.Get(workloadtest.Image)
	if err != nil {
		t.Fatal(err)
	}
	return &model.Task{
		ID: "t1", Name: "web.1.t1", ServiceID: "s1", ServiceName: "web", Image: "busybox@" + img.Digest(),
		Args: []string{"sh", "-c", script}, StopGrace: time.Minute,
		Networks: []model.TaskNetwork{{Network: overlaytest.Network, Addrs: []netip.Prefix{netip.PrefixFrom(taskAddr, 24)}}},
	}
}

// endpoint returns the record that other nodes have of the task, or nil.
func endpoint(n *workloadtest.Node) *directory.Endpoint {
	if snap := n.Overlay.Store.Load(overlaytest.Network.ID); snap != nil {
		return snap.Endpoints.At(taskAddr)
	}
	return nil
}

// touch creates a file in a running task.
func touch(t *testing.T, n *workloadtest.Node, file string) {
	t.Helper()
	status, _ := n.Runner.Services().TaskStatus("t1")
	p, err := n.Runner.Backend().ContainerExec(t.Context(), status.ContainerID, model.ExecConfig{Args: []string{"touch", file}})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { p.Close() })
}

// A service's task gets traffic when it is healthy, and none while it handles its stop signal.
func TestServiceTaskGetsTrafficWhileReady(t *testing.T) {
	n := workloadtest.Start(t)
	s := n.Runner.Services()
	spec := serviceTask(t, n, `trap 'trap "exit 7" USR1' TERM; touch /up; while :; do sleep 0.01; done`)
	spec.Health = &model.HealthConfig{Test: []string{"CMD", "test", "-e", "/up", "-a", "-e", "/healthy"}, Interval: 20 * time.Millisecond, Retries: 1 << 20}
	if err := s.PrepareTask(t.Context(), spec); err != nil {
		t.Fatal(err)
	}
	done := make(chan error, 1)
	go func() { done <- s.StartTask(t.Context(), "t1") }()
	eventually.True(t, "the command runs", func() bool { status, _ := s.TaskStatus("t1"); return status.PID != 0 && endpoint(n) != nil })
	if ep := endpoint(n); !ep.Pending || ep.AwaitsListener() {
		t.Error("the task gets traffic before it is healthy")
	}
	touch(t, n, "/healthy")
	if err := <-done; err != nil {
		t.Fatal(err)
	}
	eventually.True(t, "the task gets traffic", func() bool { return !endpoint(n).Pending })

	go func() { done <- s.ShutdownTask(t.Context(), "t1") }()
	eventually.True(t, "the task drains", func() bool { return endpoint(n).Disabled })
	status, _ := s.TaskStatus("t1")
	eventually.True(t, "the command ends", func() bool {
		_ = n.Runner.Backend().ContainerKill(t.Context(), status.ContainerID, unix.SIGUSR1) // ignored before the stop signal
		return len(done) > 0
	})
	if err := <-done; err != nil {
		t.Fatal(err)
	}
	if exit, err := s.WaitTask(t.Context(), "t1"); err != nil || exit.Code != 7 {
		t.Errorf("exit %+v, %v; want the code of the signal's handler", exit, err)
	}
	eventually.True(t, "the endpoint is withdrawn", func() bool { return endpoint(n) == nil })
}

// Load balancers try a task without a health check from its start on, and no longer when it stops.
func TestStartingTaskIsTried(t *testing.T) {
	n := workloadtest.Start(t)
	s := n.Runner.Services()
	spec := serviceTask(t, n, `while :; do sleep 0.01; done`)
	spec.Env, spec.StopSignal = []string{"PORT=80"}, "WINCH" // it never listens, and ignores that signal
	if err := s.PrepareTask(t.Context(), spec); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- s.StartTask(ctx, "t1") }()
	eventually.True(t, "the task is tried", func() bool { ep := endpoint(n); return ep != nil && ep.AwaitsListener() })
	eventually.True(t, "the command runs", func() bool { status, _ := s.TaskStatus("t1"); return status.PID != 0 })
	cancel()
	<-done
	go func() { done <- s.ShutdownTask(t.Context(), "t1") }()
	eventually.True(t, "the task drains", func() bool { ep := endpoint(n); return ep != nil && ep.Disabled })
	if err := errors.Join(s.TerminateTask(t.Context(), "t1"), <-done); err != nil {
		t.Fatal(err)
	}
}

// The swarm cancels a task's shutdown when it removes the task, for example because the service is scaled
// up again. The task still drains: here a connection waits for a server that does not accept it.
func TestCancelledShutdownStillDrains(t *testing.T) {
	n := workloadtest.Start(t)
	s := n.Runner.Services()
	spec := serviceTask(t, n, `await() { until cat $2 | busybox grep -q "$1"; do sleep 0.01; done; }
		trap exit TERM
		httpd -f -p 0.0.0.0:80 & await ':0050 .* 0A ' /proc/net/tcp
		kill -STOP $!; await ') T ' /proc/$!/stat
		sleep 1000 | busybox nc 127.0.0.1 80 & await ' 0A 00000000:00000001 ' /proc/net/tcp
		touch /up; wait`)
	spec.Health = &model.HealthConfig{Test: []string{"CMD", "test", "-e", "/up"}, Interval: 20 * time.Millisecond, Retries: 1 << 20}
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	if err := errors.Join(s.PrepareTask(ctx, spec), s.StartTask(ctx, "t1")); err != nil {
		t.Fatal(err)
	}
	eventually.True(t, "the task gets traffic", func() bool { return endpoint(n) != nil && !endpoint(n).Pending })
	cancel()
	began := time.Now()
	_ = s.ShutdownTask(ctx, "t1") // it may report the cancellation
	if took := time.Since(began); took < time.Second {
		t.Errorf("the stop signal came after %v, while a connection waited", took)
	}
}

// The log and the files of a task that has ended stay until the swarm removes it.
func TestServiceTaskIsKeptUntilRemoved(t *testing.T) {
	n := workloadtest.Start(t)
	s := n.Runner.Services()
	if err := s.PrepareTask(t.Context(), serviceTask(t, n, "echo done")); err != nil {
		t.Fatal(err)
	}
	if err := s.StartTask(t.Context(), "t1"); err != nil {
		t.Fatal(err)
	}
	if exit, err := s.WaitTask(t.Context(), "t1"); err != nil || exit.Err() != nil {
		t.Fatalf("exit %+v, %v", exit, err)
	}
	var log string
	err := s.TaskLogs(t.Context(), "t1", model.LogOptions{Stdout: true, Tail: -1}, func(l model.LogLine) error { log += string(l.Data); return nil })
	if err != nil || log != "done\n" {
		t.Errorf("log %q, %v", log, err)
	}
	status, _ := s.TaskStatus("t1")
	if err := s.RemoveTask(t.Context(), "t1"); err != nil {
		t.Fatal(err)
	}
	for _, path := range []string{n.Runner.LogPath(status.ContainerID), n.Images.FilesDir(status.ContainerID)} {
		if _, err := os.Stat(path); !errors.Is(err, fs.ErrNotExist) {
			t.Errorf("%s is left: %v", path, err)
		}
	}
	if _, known := s.TaskStatus("t1"); known {
		t.Error("the task is still known")
	}
}

// A task that the swarm takes back before its start has no init to wait for.
func TestServiceTaskStopsBeforeItsStart(t *testing.T) {
	n := workloadtest.Start(t)
	s := n.Runner.Services()
	spec := serviceTask(t, n, "exit 0")
	spec.Ports = []model.TaskPort{{Protocol: directory.TCP, Target: 80, Published: 28081, HostMode: true}}
	if err := errors.Join(s.PrepareTask(t.Context(), spec), s.ShutdownTask(t.Context(), "t1")); err != nil {
		t.Fatal(err)
	}
	if err := s.StartTask(t.Context(), "t1"); err == nil {
		t.Error("the task has started after its end")
	}
	ln, err := net.Listen("tcp", netip.AddrPortFrom(n.Membership.PublishAddr(), 28081).String())
	if err != nil {
		t.Fatalf("its port is not free: %v", err)
	}
	ln.Close()
}

// `ovnd run` may fail between asking for addresses and starting its init.
func TestCommandReleasesAddresses(t *testing.T) {
	n := workloadtest.Start(t)
	req := types.AttachRequest{Name: "shell", Networks: []types.AttachNetwork{{Target: overlaytest.Network.Name}, {Target: "nosuch"}}}
	if _, err := n.Runner.PrepareCommand(t.Context(), req); !cerrdefs.IsNotFound(err) || n.Swarm.Attached() != 0 {
		t.Errorf("an unknown network: error %v, %d addresses in use", err, n.Swarm.Attached())
	}
	req.Networks = req.Networks[:1]
	box, err := n.Runner.PrepareCommand(t.Context(), req)
	if err != nil {
		t.Fatal(err)
	}
	if err := n.Runner.ReleaseCommand(box.ID, "wrong"); err == nil || n.Swarm.Attached() != 1 {
		t.Errorf("a wrong token: error %v, %d addresses in use", err, n.Swarm.Attached())
	}
	if err := n.Runner.ReleaseCommand(box.ID, box.Token); err != nil || n.Swarm.Attached() != 0 || n.Runner.Named("shell") != nil {
		t.Errorf("released: error %v, %d addresses in use", err, n.Swarm.Attached())
	}
}
