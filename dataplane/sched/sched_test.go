package sched

import (
	"os"
	"os/exec"
	"runtime"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/lab"
)

// A goroutine that uses the package gets short time slices. Programs that it starts
// do not inherit them.
func TestShortSlices(t *testing.T) {
	runtime.LockOSThread() // and do not unlock: the thread ends with the test
	before, err := unix.SchedGetAttr(0, 0)
	if err != nil {
		t.Skip(err)
	}
	if before.Runtime == 0 {
		t.Skip("a kernel before 6.12")
	}
	new(Pace).Pass()
	after, err := unix.SchedGetAttr(0, 0)
	if err != nil {
		t.Fatal(err)
	}
	if after.Runtime != uint64(slice) || after.Nice != before.Nice || after.Policy != before.Policy {
		t.Errorf("scheduling attributes %+v, want those from before with slices of %d: %+v", after, slice, before)
	}
	child := exec.Command("sleep", "9")
	if err := child.Start(); err != nil {
		t.Fatal(err)
	}
	defer func() { _ = child.Process.Kill(); _ = child.Wait() }()
	if got, err := unix.SchedGetAttr(child.Process.Pid, 0); err != nil || got.Runtime != before.Runtime {
		t.Errorf("attributes of a started program: %+v, error %v", got, err)
	}
}

func TestReserve(t *testing.T) {
	before := runtime.GOMAXPROCS(0)
	for range 2 {
		release := Reserve(2)
		during := runtime.GOMAXPROCS(0)
		if release(); during != before+2 || runtime.GOMAXPROCS(0) != before {
			t.Errorf("GOMAXPROCS went from %d to %d and %d", before, during, runtime.GOMAXPROCS(0))
		}
	}
}

func TestPaceWithoutShortSlices(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		lab.FailCall(t, unix.SYS_SCHED_GETATTR, 0, unix.EPERM)
		var p Pace
		for _, want := range []time.Duration{0, interval / 2, 0} {
			if p.Pass(); time.Since(p.last) != want || p.thread != unix.Gettid() {
				t.Errorf("the last pass was %v ago on thread %d, want %v", time.Since(p.last), p.thread, want)
			}
			time.Sleep(interval / 2)
		}
	})
}

func TestDupOutlivesItsFile(t *testing.T) {
	f, err := os.Open(os.DevNull)
	if err != nil {
		t.Fatal(err)
	}
	fd, err := Dup(f)
	defer unix.Close(fd)
	f.Close()
	if flags, _ := unix.FcntlInt(uintptr(fd), unix.F_GETFD, 0); err != nil || flags != unix.FD_CLOEXEC {
		t.Errorf("flags %d, error %v", flags, err)
	}
	for _, bad := range []*os.File{f, nil} {
		if _, err := Dup(bad); err == nil {
			t.Error("a file that is not open was duplicated")
		}
	}
}
