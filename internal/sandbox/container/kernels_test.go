package container_test

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/sandbox"
	"github.com/ovnd/ovnd/internal/sandbox/container"
	"github.com/ovnd/ovnd/internal/testutil/gocmd"
)

// arch32 is the GOARCH of this machine's 32-bit programs.
var arch32 = map[string]string{"amd64": "386", "arm64": "arm"}[runtime.GOARCH]

// probeLayer returns a layer with testdata/probe. The machines of "make vm" have no compiler, but have that program.
func probeLayer(t *testing.T, goarch string) string {
	t.Helper()
	layer := rootOf(t, "sh", "mkdir", "rm")
	program := filepath.Join(layer, "usr/bin/probe")
	build := gocmd.Command(nil, "build", "-o", program, "./testdata/probe")
	if installed, err := exec.LookPath("ovnd-probe-" + goarch); err == nil {
		build = exec.Command("cp", installed, program)
	}
	build.Env = append(os.Environ(), "GOARCH="+goarch, "CGO_ENABLED=0")
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	if errors.Is(exec.Command(program).Run(), unix.ENOEXEC) {
		t.Skipf("this machine runs no programs for %s", goarch)
	}
	return layer
}

func before519(t *testing.T) {
	lab.FailCall(t, unix.SYS_SECCOMP, unix.SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV, unix.EINVAL)
}

// stepOf returns a build step. Its layer is copied, so that it runs on Linux 5.10 too.
func stepOf(layer, user string) sandbox.Container {
	return sandbox.Container{User: user, Root: container.Root{Layers: []string{layer}, Copy: true, Step: &container.Step{}}}
}

func wantOutput(t *testing.T, c sandbox.Container, script, want string) {
	t.Helper()
	if out := runTask(t, c, false, "exec 2>&1; "+script); out != want {
		t.Errorf("%s:\n%s\nwant:\n%s", script, out, want)
	}
}

// Programs for 64 and 32 bits have the same limits and the same emulated IDs, also where signals interrupt the emulation.
func TestEmulation(t *testing.T) {
	for _, goarch := range []string{runtime.GOARCH, arch32} {
		t.Run(goarch, func(t *testing.T) {
			layer := probeLayer(t, goarch)
			check := func(t *testing.T) {
				wantOutput(t, sandbox.Container{Root: container.Root{Layers: []string{layer}, Copy: true}}, "probe limits", "keyctl: operation not permitted\n")
				wantOutput(t, stepOf(layer, ""), "exec probe ids", "given to 70000 8\nother fields stay: true\nrunning as 70000 8 9\ncreated by 70000\npeer 70000\n")
				wantOutput(t, stepOf(layer, "redis"), "probe signals 300 & probe signals 300; wait", strings.Repeat("0 calls failed, 0 buffers were overwritten\n", 2))
			}
			t.Run("this kernel", check)
			t.Run("before 5.19", func(t *testing.T) { before519(t); check(t) })
		})
	}
}

// Before Linux 5.19 the kernel answers a process that has a debugger, and the step says what that means.
func TestTracedStep(t *testing.T) {
	layer := probeLayer(t, runtime.GOARCH)
	before519(t)
	out := runTask(t, stepOf(layer, "redis"), false, "probe traced /usr/bin/mkdir /a /b && test -d /b")
	if strings.Count(out, "belong to root") != 1 || !strings.Contains(out, "subordinate IDs") {
		t.Errorf("the step printed %q", out)
	}
}

// With vm.memfd_noexec=2 containers start, and change their user.
func TestWithoutExecutableMemfds(t *testing.T) {
	layer := rootOf(t, "sh", "id")
	write(t, filepath.Join(layer, "usr/bin/gosu"), "replaced", 0o755)
	lab.FailCall(t, unix.SYS_MEMFD_CREATE, unix.MFD_EXEC, unix.EACCES)
	wantOutput(t, sandbox.Container{Root: container.Root{Layers: []string{layer}, Copy: true, ReadOnly: true}}, "gosu redis id -u", "999\n")
}

// Before Linux 5.12 mounts are read-only too, with those below them.
func TestWithoutMountSetattr(t *testing.T) {
	c := sandbox.Container{Root: container.Root{
		Layers: []string{rootOf(t, "sh")}, Copy: true, ReadOnly: true,
		Mounts: []container.Mount{{Source: "/dev", Target: "/fixed", ReadOnly: true}, {Source: t.TempDir(), Target: "/fixed-not"}},
	}}
	lab.FailCall(t, unix.SYS_MOUNT_SETATTR, 0, unix.ENOSYS)
	wantOutput(t, c, "for f in / /etc/hosts /fixed/shm /fixed-not; do [ ! -w $f ] || echo $f; done", "/fixed-not\n")
}
