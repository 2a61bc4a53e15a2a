package statedir

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"
)

var errRunning = errors.New("running")

func testPaths(t *testing.T) Paths {
	t.Helper()
	dir := filepath.Join(t.TempDir(), "s")
	p := Paths{StateDir: dir, RuntimeDir: filepath.Join(dir, "run")}
	if err := p.Prepare(); err != nil {
		t.Fatal(err)
	}
	return p
}

func TestLock(t *testing.T) {
	p := testPaths(t)
	file := filepath.Join(p.StateDir, "lock")
	if err := os.WriteFile(file, []byte("1234567890123\n"+p.RuntimeDir+"/longer\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, running := p.Running(); running {
		t.Error("the file of a daemon that has crashed counts as a daemon")
	}
	lock, err := p.Lock(errRunning)
	if err != nil {
		t.Fatal(err)
	}
	if err := lock.Sign(); err != nil {
		t.Fatal(err)
	}
	if text, _ := os.ReadFile(file); string(text) != fmt.Sprintf("%d\n%s\n", os.Getpid(), p.RuntimeDir) {
		t.Errorf("released versions cannot read %q", text)
	}
	if pid, running := p.Running(); !running || pid != os.Getpid() {
		t.Errorf("Running = %d, %t, want this process", pid, running)
	}
	if _, err := p.Lock(errRunning); !errors.Is(err, errRunning) {
		t.Errorf("a second daemon: %v", err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
	defer cancel()
	if p.WaitStopped(ctx) == nil {
		t.Error("WaitStopped returned while the daemon runs")
	}
	lock.Close()
	if err := p.WaitStopped(t.Context()); err != nil {
		t.Error(err)
	}
}
