package node

import (
	"bufio"
	"errors"
	"io"
	"log/slog"
	"net/netip"
	"os"
	"os/exec"
	"reflect"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/moby/moby/api/types/container"
	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/api"
	"github.com/ovnd/ovnd/cluster"
	"github.com/ovnd/ovnd/discovery/directory"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/image"
	"github.com/ovnd/ovnd/node/config"
	"github.com/ovnd/ovnd/node/images"
	"github.com/ovnd/ovnd/node/overlay"
	"github.com/ovnd/ovnd/node/overlay/overlaytest"
	"github.com/ovnd/ovnd/sandbox"
	"github.com/ovnd/ovnd/sandbox/health"
)

func newContainerAPI(s *sandboxes) *containerAPI {
	return &containerAPI{sandboxes: s, tasks: &taskRunner{sandboxes: s, images: new(images.Images)}}
}

// testTask returns a task with interfaces on one network and the gateway bridge.
func testTask() *sandboxState {
	id := strings.Repeat("ab", 32)
	addr := netip.MustParsePrefix("10.10.0.5/16")
	return &sandboxState{
		task: newTaskState(),
		record: record{
			Created: time.Date(2026, 11, 22, 17, 27, 30, 0, time.UTC),
			Spec:    sandbox.Spec{ID: id, Name: "my-test.1.js3kw89zbb09plu86jn1xnsy6", Hostname: "box"},
			interfaces: []*networkInterface{
				{
					Interface:  sandbox.Interface{NetworkID: "net1", NetworkName: "ngx_net", EndpointID: "ep1", Addrs: []netip.Prefix{addr}, MAC: encap.EndpointMAC(addr.Addr())},
					attachment: &attachment{Attachment: cluster.Attachment{Addrs: []netip.Prefix{addr}}, Aliases: []string{"www"}},
				},
				{Interface: sandbox.Interface{NetworkID: overlay.BridgeID}},
			},
			Task: &taskRecord{Task: cluster.Task{
				Image: "nginx:latest", Command: "nginx", Args: []string{"-g", "daemon off;"}, Env: []string{"A=b"},
				StopSignal: "SIGQUIT", StopGrace: 3 * time.Second,
				Health: &cluster.HealthConfig{Test: []string{"CMD", "true"}, Retries: 2},
				Mounts: []cluster.TaskMount{{Source: "/srv", Target: "/data", ReadOnly: true}},
				Ports: []cluster.TaskPort{
					{Port: directory.Port{Protocol: directory.TCP, Target: 80, Published: 8080}},
					{Port: directory.Port{Protocol: directory.UDP, Target: 53}, HostMode: true},
				},
			}},
		},
	}
}

// TestDescribe checks how Docker's API describes a task in each of its states.
func TestDescribe(t *testing.T) {
	st := testTask()
	st.Task.HostPorts = []directory.Port{{Protocol: directory.UDP, Target: 53, Published: 32768}}
	_, m, _ := overlaytest.Start(t, api.NewEventLog())
	s := &sandboxes{member: m, byID: map[string]*sandboxState{st.Spec.ID: st}}
	got := newContainerAPI(s).Containers()[0]
	if got.State.Status != container.StateCreated || got.Hostname != "box" || got.StopSignal != "SIGQUIT" || got.Health.Retries != 2 || got.LogPath == "" {
		t.Errorf("%+v", got)
	}
	if want := []string{"nginx", "-g", "daemon off;"}; !slices.Equal(got.Args, want) {
		t.Errorf("command %q, want %q", got.Args, want)
	}
	if !slices.Contains(got.Env, "A=b") || len(got.Mounts) != 1 || got.Mounts[0].RW {
		t.Errorf("environment %q, mounts %+v", got.Env, got.Mounts)
	}
	wantPorts := []api.ContainerPort{
		{Protocol: "tcp", Target: 80},
		{Protocol: "udp", Target: 53, Published: 32768, HostIP: m.PublishAddr()},
	}
	if !slices.Equal(got.Ports, wantPorts) {
		t.Errorf("ports %+v, want %+v", got.Ports, wantPorts)
	}
	wantNetworks := []api.ContainerNetwork{{
		Name: "ngx_net", NetworkID: "net1", EndpointID: "ep1", Addr: netip.MustParsePrefix("10.10.0.5/16"),
		MAC: encap.EndpointMAC(netip.MustParseAddr("10.10.0.5")), Aliases: []string{"www"},
		DNSNames: []string{"my-test.1.js3kw89zbb09plu86jn1xnsy6", "www", "abababababab", "box"}, Static: true,
	}}
	if !reflect.DeepEqual(got.Networks, wantNetworks) {
		t.Errorf("networks %+v, want %+v", got.Networks, wantNetworks)
	}

	st.task.checks.Store(&health.State{Status: health.Unhealthy, FailingStreak: 3, Log: []health.Result{{ExitCode: 1, Output: "no"}}})
	st.Task.Ready, st.Task.Started = true, st.Created.Add(time.Second)
	got = newContainerAPI(s).Containers()[0]
	if h := got.State.Health; got.State.Status != container.StateRunning || h.Status != container.Unhealthy || h.Log[0].Output != "no" {
		t.Errorf("restored task: %+v", got.State)
	}
	st.Task.Exit = &sandbox.ExitStatus{Code: 137, Signal: 9, FinishedAt: st.Created.Add(time.Minute)}
	got = newContainerAPI(s).Containers()[0]
	if got.State.Status != container.StateExited || got.State.Code != 137 || got.State.FinishedAt.IsZero() || got.State.PID != 0 {
		t.Errorf("ended task: %+v", got.State)
	}
}

// TestDescribeImageTask: a task from an image shows the image's command and environment.
func TestDescribeImageTask(t *testing.T) {
	st := testTask()
	a := newContainerAPI(&sandboxes{byID: map[string]*sandboxState{st.Spec.ID: st}})
	img := &image.Image{ID: "sha256:1", Config: &v1.ConfigFile{Config: v1.Config{Entrypoint: []string{"/entry.sh"}, Env: []string{"A=a", "C=d"}}}}
	a.tasks.images = testImages(t)
	a.tasks.images.Use(st.Spec.ID, img)
	got := a.Containers()[0]
	if command := strings.Join(got.Args, " "); got.ImageID != img.ID || command != "/entry.sh -g daemon off;" {
		t.Errorf("image %s, command %q", got.ImageID, command)
	}
	if env := strings.Join(got.Env, " "); env != "C=d A=b" {
		t.Errorf("environment %q", env)
	}
}

// TestContainerErrors checks the errors for containers that do not exist or run.
func TestContainerErrors(t *testing.T) {
	st := testTask()
	c := newContainerAPI(&sandboxes{byID: map[string]*sandboxState{st.Spec.ID: st}})
	for _, tt := range []struct {
		name, id string
		want     string
		prepare  func()
	}{
		{"unknown", "nosuch", "No such container: nosuch", func() {}},
		{"not connected", st.Spec.ID, "is not connected to its node", func() {}},
		{"ended", st.Spec.ID, "is not running", st.task.finish},
	} {
		tt.prepare()
		_, err := c.ContainerExec(t.Context(), tt.id, api.ExecConfig{Args: []string{"true"}})
		errs := []error{
			err, c.ContainerKill(t.Context(), tt.id, unix.SIGHUP), c.ContainerStop(t.Context(), tt.id, api.StopOptions{}),
		}
		_, err = c.ContainerProcesses(tt.id)
		for _, err := range append(errs, err) {
			if err == nil || !strings.Contains(err.Error(), tt.want) {
				t.Errorf("%s: %v, want %q", tt.name, err, tt.want)
			}
		}
	}
}

// TestWaitTask waits for the end of a task and for its removal.
func TestWaitTask(t *testing.T) {
	st := testTask()
	c := newContainerAPI(&sandboxes{byID: map[string]*sandboxState{st.Spec.ID: st}})
	ended, err := c.ContainerWait(st.Spec.ID, container.WaitConditionNotRunning)
	if err != nil {
		t.Fatal(err)
	}
	removed, err := c.ContainerWait(st.Spec.ID, container.WaitConditionRemoved)
	if err != nil {
		t.Fatal(err)
	}
	st.Task.Exit = &sandbox.ExitStatus{Code: 3}
	st.task.finish()
	if exit, err := ended(t.Context()); err != nil || exit.Code != 3 {
		t.Errorf("ended: %+v, %v", exit, err)
	}
	done := make(chan api.ExitStatus, 1)
	go func() {
		exit, _ := removed(t.Context())
		done <- exit
	}()
	select {
	case <-done:
		t.Error("the call returned before the removal")
	case <-time.After(20 * time.Millisecond):
	}
	close(st.task.removed)
	if exit := <-done; exit.Code != 3 {
		t.Errorf("removed: %+v", exit)
	}
}

func TestStopOptions(t *testing.T) {
	forever, short := -time.Second, time.Second
	task := testTask()
	for _, tt := range []struct {
		st    *sandboxState
		opts  api.StopOptions
		sig   syscall.Signal
		grace time.Duration
	}{
		{task, api.StopOptions{}, unix.SIGQUIT, 3 * time.Second},
		{task, api.StopOptions{Signal: unix.SIGINT, Grace: &short}, unix.SIGINT, short},
		{task, api.StopOptions{Grace: &forever}, unix.SIGQUIT, forever},
		{&sandboxState{}, api.StopOptions{}, unix.SIGTERM, defaultGrace},
	} {
		sig, grace, err := stopOptions(tt.st, tt.opts)
		if sig != tt.sig || grace != tt.grace || err != nil {
			t.Errorf("%+v: %v, %v, %v; want %v, %v", tt.opts, sig, grace, err, tt.sig, tt.grace)
		}
	}
}

// TestDescendants lists processes of several generations. If a command has ended and
// left a daemon, the container's PID must be that of its init process.
func TestDescendants(t *testing.T) {
	// A new child process is a copy of the shell until it executes its program.
	cmd := exec.Command("sh", "-c", `sleep 100 & while read name </proc/$!/comm; [ "$name" != sleep ]; do :; done; echo started; wait`)
	out, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	defer func() {
		_ = syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL)
		_ = cmd.Wait()
	}()
	if _, err := bufio.NewReader(out).ReadString('\n'); err != nil {
		t.Fatal(err)
	}
	below, err := descendants(cmd.Process.Pid)
	if err != nil || len(below) != 1 {
		t.Fatalf("below the shell: %v, %v", below, err)
	}
	all, err := descendants(os.Getpid())
	if err != nil || !slices.Contains(all, cmd.Process.Pid) || !slices.Contains(all, below[0]) || slices.Contains(all, os.Getpid()) {
		t.Errorf("below the test: %v, %v", all, err)
	}
	c := api.Container{State: api.ContainerState{PID: below[0]}}
	addProcess(&c, cmd.Process.Pid)
	if c.State.PID != below[0] || !slices.Equal(c.Args, []string{"sleep", "100"}) || c.Image != "sleep" {
		t.Errorf("asked: %+v", c)
	}
	addProcess(&c, 1)
	if c.State.PID != 1 {
		t.Errorf("the container's process is %d, want its init", c.State.PID)
	}
}

// TestPipes checks that the command's ends block, and that closing this process's
// ends interrupts a read.
func TestPipes(t *testing.T) {
	blocks := func(f *os.File) bool {
		raw, err := f.SyscallConn()
		if err != nil {
			t.Fatal(err)
		}
		var flags int
		if err := raw.Control(func(fd uintptr) { flags, _ = unix.FcntlInt(fd, unix.F_GETFL, 0) }); err != nil {
			t.Fatal(err)
		}
		return flags&unix.O_NONBLOCK == 0
	}
	reader, theirOut, err := outputPipe()
	if err != nil {
		t.Fatal(err)
	}
	theirIn, writer, err := inputPipe()
	if err != nil {
		t.Fatal(err)
	}
	master, slave, err := openPTY(os.Getpid())
	if err != nil {
		t.Fatal(err)
	}
	for _, f := range []*os.File{theirOut, theirIn, slave} {
		if !blocks(f) {
			t.Errorf("the command's %s does not block", f.Name())
		}
		defer func() { _ = f.Close() }()
	}
	for _, f := range []*os.File{reader, writer, master} {
		if blocks(f) {
			t.Errorf("our %s blocks", f.Name())
		}
	}
	if err := writer.Close(); err != nil {
		t.Error(err)
	}
	for _, r := range []*os.File{reader, master} {
		read := make(chan error, 1)
		go func() {
			_, err := r.Read(make([]byte, 1))
			read <- err
		}()
		if err := r.Close(); err != nil {
			t.Error(err)
		}
		select {
		case err := <-read:
			if !errors.Is(err, os.ErrClosed) {
				t.Errorf("%s: %v", r.Name(), err)
			}
		case <-time.After(time.Minute):
			t.Errorf("%s: closing it does not interrupt a read", r.Name())
		}
	}
}

// TestPTY checks the size of a terminal, and that its reader sees the end.
func TestPTY(t *testing.T) {
	if _, _, err := openPTY(1 << 30); err == nil {
		t.Error("a container without /dev/ptmx gets a terminal of the machine")
	}
	master, slave, err := openPTY(os.Getpid())
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = master.Close() }()
	if err := setSize(master, 33, 101); err != nil {
		t.Fatal(err)
	}
	size, err := unix.IoctlGetWinsize(int(slave.Fd()), unix.TIOCGWINSZ)
	if err != nil || size.Row != 33 || size.Col != 101 {
		t.Errorf("size %+v, %v", size, err)
	}
	if _, err := slave.WriteString("last words"); err != nil {
		t.Fatal(err)
	}
	if err := slave.Close(); err != nil {
		t.Fatal(err)
	}
	if out, err := io.ReadAll(terminalReader{master}); err != nil || string(out) != "last words" {
		t.Errorf("read %q, %v", out, err)
	}
}

func testImages(t *testing.T) *images.Images {
	t.Helper()
	dir := t.TempDir()
	im, err := images.Open(&config.Config{Log: slog.New(slog.DiscardHandler)}, &config.Folders{RunDir: dir, ImageDir: dir})
	if err != nil {
		t.Fatal(err)
	}
	return im
}
