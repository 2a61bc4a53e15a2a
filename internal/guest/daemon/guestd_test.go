package daemon

import (
	"context"
	"errors"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/guest"
)

// node/e2e tests the daemon with a manager: TestGuestDaemon and TestWine.

func TestLock(t *testing.T) {
	p := Paths{StateDir: t.TempDir()}
	if err := os.WriteFile(p.lockFile(), []byte("1234567890123\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, running := p.Running(); running {
		t.Error("the file of a daemon that has crashed counts as a daemon")
	}
	unlock, err := p.lock()
	if err != nil {
		t.Fatal(err)
	}
	if pid, running := p.Running(); !running || pid != os.Getpid() {
		t.Errorf("Running = %d, %t, want this process", pid, running)
	}
	if _, err := p.lock(); !errors.Is(err, ErrRunning) {
		t.Errorf("a second daemon: %v", err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
	defer cancel()
	if p.WaitStopped(ctx) == nil {
		t.Error("WaitStopped returned while the daemon runs")
	}
	unlock()
	if err := p.WaitStopped(t.Context()); err != nil {
		t.Error(err)
	}
}

func TestWarnings(t *testing.T) {
	if got := warnings(guest.Status{Manager: "server:2377"}); len(got) > 0 {
		t.Errorf("connected: %v", got)
	}
	got := warnings(guest.Status{Err: errors.New("no manager answers: refused\ntimeout")})
	if len(got) != 1 || got[0].Code != types.WarnNoManager || !strings.HasPrefix(got[0].String(), "No manager answers: refused; timeout. The guest") {
		t.Errorf("without a manager: %v", got)
	}
}
