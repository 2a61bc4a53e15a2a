package shim

import (
	"strings"
	"syscall"
	"testing"

	"github.com/ovnd/ovnd/internal/sandbox/container"
	"github.com/ovnd/ovnd/internal/sandbox/internal/protocol"
)

// Images that docker import has made set no PATH. chroot is in a directory for administrators.
func TestLookPathWithoutPATH(t *testing.T) {
	if path, err := lookPath("chroot", nil, "/"); err != nil {
		t.Errorf("chroot is found at %q, error %v", path, err)
	}
}

// TestUnknownGroup: an unknown group is no fault of the program, so the exit code is not
// that of a program that cannot be executed.
func TestUnknownGroup(t *testing.T) {
	cfg := &config{}
	cfg.Task = &protocol.Task{Container: &protocol.Container{IDs: &container.IDs{}, Groups: []string{"no-such-group"}}}
	_, err := cfg.forkExec("", "/bin/true", []string{"true"}, &syscall.ProcAttr{Sys: &syscall.SysProcAttr{}})
	err = execError("true", err)
	if protocol.ExitCode(err) != protocol.ExitFailure || !strings.Contains(err.Error(), "no-such-group") {
		t.Errorf("exit code %d: %v", protocol.ExitCode(err), err)
	}
}
