package container_test

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/ovnd/ovnd/internal/sandbox"
	"github.com/ovnd/ovnd/internal/sandbox/container"
)

// The kernel's view of a container under a real shim is that of Docker's defaults.
func TestDefaultConfinement(t *testing.T) {
	ipc, err := os.Readlink("/proc/self/ns/ipc")
	if err != nil {
		t.Skip(err)
	}
	c := sandbox.Container{Root: container.Root{Layers: []string{rootOf(t, "sh", "cat", "readlink", "unshare")}}}
	out := runTask(t, c, false, `cat /proc/self/status /proc/self/mounts; readlink /proc/self/ns/ipc
		unshare -Un sh -c : 2>/dev/null || echo refused; [ -f /proc/interrupts ] || echo masked`)
	for _, want := range []string{"CapBnd:\t00000000a80425fb\n", "\nipc:[", "\nrefused\n", "\nmasked\n", " /proc/sys proc ro,"} {
		if !strings.Contains(out, want) {
			t.Errorf("no %q in:\n%s", want, out)
		}
	}
	if strings.Contains(out, ipc) {
		t.Error("the container has the machine's IPC namespace")
	}
}

func TestSubpathStaysInItsVolume(t *testing.T) {
	outer, base := t.TempDir(), rootOf(t, "cat")
	write(t, filepath.Join(outer, "key"), "secret", 0o644)
	write(t, filepath.Join(outer, "volume/file"), "", 0o644)
	symlink(t, "../key", filepath.Join(outer, "volume/relative"))
	symlink(t, filepath.Join(outer, "key"), filepath.Join(outer, "volume/absolute"))
	for _, subpath := range []string{"../key", "relative", "absolute"} {
		out, code := run(t, testContainer{Args: []string{"cat", "/m"}, Root: container.Root{
			Layers: []string{base}, Dir: t.TempDir(), Mounts: []container.Mount{{Source: filepath.Join(outer, "volume"), Subpath: subpath, Target: "/m"}},
		}})
		if code != 125 || strings.Contains(out, "secret") {
			t.Errorf("%s: exit %d: %q", subpath, code, out)
		}
	}
}

func TestSystemDirectoriesAreNoLinks(t *testing.T) {
	base := rootOf(t, "sh")
	for _, name := range []string{"proc", "sys", "dev"} {
		layer := t.TempDir()
		symlink(t, t.TempDir(), filepath.Join(layer, name))
		out, code := run(t, testContainer{Args: []string{"sh", "-c", ":"}, Root: container.Root{Layers: []string{layer, base}, Dir: t.TempDir()}})
		if code != 125 || !strings.Contains(out, fmt.Sprintf("/%s must be a directory", name)) {
			t.Errorf("%s: exit %d: %q", name, code, out)
		}
	}
}

func TestOnlyTheStartOfPasswdIsRead(t *testing.T) {
	const limit, entry = 16 << 20, "late:x:7:7::/:/bin/sh\n" // as in docs/reference/security.md
	base := rootOf(t, "sh")
	comment := "#" + strings.Repeat("x", 1<<10-2) + "\n"
	for size, want := range map[int]int{limit - len(comment): 0, limit: 125} {
		write(t, filepath.Join(base, "etc/passwd"), strings.Repeat(comment, size/len(comment))+entry, 0o644)
		out, code := run(t, testContainer{User: "late", Args: []string{"sh", "-c", ":"}, Root: container.Root{Layers: []string{base}, Dir: t.TempDir()}})
		if code != want {
			t.Errorf("a user after %d bytes: exit %d: %q", size, code, out)
		}
	}
}
