package e2e

import (
	"path/filepath"
	"testing"

	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// A node starts if its state and its sockets have the same directory.
func TestStateInRuntimeDirectory(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	n := newNode(t, lab.New(t).Host("machine"), "n", "127.0.0.2")
	home := filepath.Dir(n.stateDir)
	run := func(args ...string) result {
		return n.program(nil, "env", append([]string{"-u", "OVND_STATE_DIR", "-u", "OVND_HOST", "HOME=" + home, "XDG_STATE_HOME=" + home, "XDG_RUNTIME_DIR=" + home, n.exe}, args...)...)
	}
	defer run("down")
	if r := run("up", "--advertise-addr", n.addr); r.code != 0 {
		t.Fatalf("%+v", r)
	}
	if r := run("status", "--format", "{{.StateDir}} {{.Addresses.API}}"); r.stdout != home+"/ovnd "+home+"/ovnd/ovnd.sock\n" {
		t.Errorf("%+v", r)
	}
}
