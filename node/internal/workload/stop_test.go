package workload

import (
	"errors"
	"os/exec"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/sandbox"
)

func TestStopOptions(t *testing.T) {
	forever, short := -time.Second, time.Second
	spec := &serviceRecord().Task.Task
	for _, tt := range []struct {
		spec  *model.Task
		opts  model.StopOptions
		sig   syscall.Signal
		grace time.Duration
	}{
		{spec, model.StopOptions{}, unix.SIGQUIT, 3 * time.Second},
		{spec, model.StopOptions{Signal: unix.SIGINT, Grace: &short}, unix.SIGINT, short},
		{spec, model.StopOptions{Grace: &forever}, unix.SIGQUIT, forever},
		{&model.Task{}, model.StopOptions{}, unix.SIGTERM, 0},
		{nil, model.StopOptions{}, unix.SIGTERM, DefaultGrace},
	} {
		sig, grace, err := stopOptions(tt.spec, tt.opts)
		if sig != tt.sig || grace != tt.grace || err != nil {
			t.Errorf("%+v: %v, %v, %v; want %v, %v", tt.opts, sig, grace, err, tt.sig, tt.grace)
		}
	}
}

// TestStopWhileEnding stops a task whose command has just ended by itself.
func TestStopWhileEnding(t *testing.T) {
	r := testRunner(t)
	synctest.Test(t, func(t *testing.T) {
		task := addTask(r, serviceRecord())
		close(task.connected)
		refused := errors.New("refused")
		if err := task.callInit(t.Context(), func(*sandbox.Session) error { return refused }); !errors.Is(err, refused) {
			t.Errorf("a running task: %v", err)
		}
		time.AfterFunc(10*time.Millisecond, func() { finish(task, 0) })
		if err := task.callInit(t.Context(), func(*sandbox.Session) error { return sandbox.ErrDetached }); err != nil {
			t.Errorf("its init has disconnected: %v", err)
		}
	})
}

// An init that was blocked when the node restarted never reconnects. A stop kills it, but no
// other program that has its process ID.
func TestStopSilentInit(t *testing.T) {
	t.Parallel()
	for name, want := range map[string]syscall.Signal{"ovnd-init": unix.SIGKILL, "sleep": unix.SIGTERM} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			init := exec.Command("sh", "-c", "read line")
			init.Args[0] = name
			if _, err := init.StdinPipe(); err != nil {
				t.Fatal(err)
			}
			if err := init.Start(); err != nil {
				t.Fatal(err)
			}
			rec := serviceRecord()
			rec.Init, rec.Task.Ready = processOf(init.Process.Pid), true
			task := addTask(joinedRunner(t), rec)
			if err := task.Stop(t.Context(), model.StopOptions{Grace: new(time.Millisecond)}); err != nil || !task.hasEnded() {
				t.Errorf("stop: %v; ended: %t", err, task.hasEnded())
			}
			_ = init.Process.Signal(unix.SIGTERM) // it may have been killed
			_ = init.Wait()                       // the signal is an error
			if got := init.ProcessState.Sys().(syscall.WaitStatus).Signal(); got != want {
				t.Errorf("the process was ended by %v, want %v", got, want)
			}
		})
	}
}
