package packaging

import (
	"context"
	"encoding/json"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/ovnd/ovnd/internal/testutil/gocmd"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// launcherScript runs a program for arm64 and what that executes. The kernel keeps emulators
// for each user namespace.
const launcherScript = `
mount -t binfmt_misc none "$1" || exit
printf '%s' ':arm64:M::\x7fELF\x02\x01\x01\x00\x00\x00\x00\x00\x00\x00\x00\x00\x02\x00\xb7\x00:\xff\xff\xff\xff\xff\xff\xff\x00\xff\xff\xff\xff\xff\xff\xff\xff\xfe\xff\xff\xff:'"$2"':OFP' >"$1/register" || exit
exec "$3" -test.v -test.skip TestNewUser # the emulator has threads, which may not enter a user namespace
`

// The launcher of containers' commands is assembly of its own for arm64.
func TestLauncherOnARM64(t *testing.T) {
	tier.Soak(t) // compiles for arm64
	qemu, err := exec.LookPath("qemu-aarch64-static")
	if err != nil {
		t.Skip("no qemu-aarch64-static on this machine (Debian: qemu-user-static)")
	}
	program := filepath.Join(t.TempDir(), "test")
	build := gocmd.Command(nil, "test", "-c", "-vet=off", "-o", program, "../internal/sandbox/container/launch")
	build.Env = append(os.Environ(), "GOARCH=arm64", "CGO_ENABLED=0")
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	out, err := exec.Command("unshare", "-Urm", "sh", "-c", launcherScript, "sh", t.TempDir(), qemu, program).CombinedOutput()
	if strings.Contains(string(out), "unknown filesystem type") || strings.Contains(string(out), "permission denied") {
		t.Skipf("this kernel has no emulators for a namespace (Linux 6.7): %s", out)
	}
	if err != nil || strings.Count(string(out), "--- PASS") < 3 {
		t.Errorf("%v: %s", err, out)
	}
}

// The program for arm64 runs in an emulator, as a node, too. It takes minutes to compile,
// so only `make soak` runs this test.
func TestARM64(t *testing.T) {
	tier.Soak(t) // compiles everything for arm64
	qemu, err := exec.LookPath("qemu-aarch64-static")
	if err != nil {
		t.Skip("no qemu-aarch64-static on this machine (Debian: qemu-user-static)")
	}
	dir := t.TempDir()
	program := filepath.Join(dir, "ovnd")
	build := gocmd.Command(nil, "build", "-trimpath", "-ldflags", "-s -w", "-o", program, "../cmd/ovnd")
	build.Env = append(os.Environ(), "GOARCH=arm64", "CGO_ENABLED=0")
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	defer cancel()
	ovnd := func(args ...string) *exec.Cmd {
		return exec.CommandContext(ctx, qemu, append([]string{program, "--state-dir", filepath.Join(dir, "state")}, args...)...)
	}
	node := ovnd("up", "--foreground", "--tun", "never", "--advertise-addr", "127.0.0.77")
	var log strings.Builder
	node.Stderr = &log
	if err := node.Start(); err != nil {
		t.Fatal(err)
	}
	for _, args := range [][]string{{"status", "--wait=2m"}, {"version"}, {"node", "ls"}, {"down"}} {
		out, err := ovnd(args...).CombinedOutput()
		if err != nil || args[0] == "version" && strings.Count(string(out), "linux/arm64") != 2 {
			t.Errorf("%s: %v: %s", args, err, out)
		}
	}
	if err := node.Wait(); err != nil {
		t.Errorf("%v: %s", err, log.String())
	}
	var report struct {
		Findings []struct{ Check, Level string }
	}
	out, _ := ovnd("doctor", "--json", "--advertise-addr", "127.0.0.1").Output() // this machine may fail
	if err := json.Unmarshal(out, &report); err != nil || len(report.Findings) < 10 {
		t.Errorf("doctor: %v: %s", err, out)
	}
}
