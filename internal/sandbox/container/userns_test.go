package container

import (
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"
)

// outputWithOneID runs a script as user 7 and group 8 of a new user namespace, and returns the words that it prints.
func outputWithOneID(t *testing.T, script string, files ...*os.File) string {
	t.Helper()
	out, err := os.Create(filepath.Join(t.TempDir(), "output")) // with a pipe, cmd would open the highest descriptor
	if err != nil {
		t.Fatal(err)
	}
	defer out.Close()
	cmd := exec.Command("sh", "-c", script)
	cmd.Stdin, cmd.Stdout, cmd.Stderr, cmd.ExtraFiles = os.Stdin, out, out, files
	cmd.SysProcAttr = &syscall.SysProcAttr{
		Cloneflags:  unix.CLONE_NEWUSER,
		UidMappings: []syscall.SysProcIDMap{{ContainerID: 7, HostID: os.Geteuid(), Size: 1}},
		GidMappings: []syscall.SysProcIDMap{{ContainerID: 8, HostID: os.Getegid(), Size: 1}},
	}
	var oneID *IDs
	if err := oneID.Start(cmd); err != nil {
		t.Fatal(err)
	}
	err = cmd.Wait()
	text, _ := os.ReadFile(out.Name())
	if err != nil {
		t.Fatalf("%v: %s", err, text)
	}
	return strings.Join(strings.Fields(string(text)), " ")
}

// Go moves a file whose descriptor is lower than its number in the child behind the highest one.
func TestStartWithOneID(t *testing.T) {
	got := outputWithOneID(t, `id -u; id -g; for fd in 8 9 10 11; do [ ! -e /proc/$$/fd/$fd ] || echo $fd; done`, slices.Repeat([]*os.File{os.Stdin}, 6)...)
	if want := "7 8 8"; got != want {
		t.Errorf("user, group and last descriptors are %q, want %q", got, want)
	}
}

// After a full fork each page of the parent would fault once more.
func TestStartSharesMemory(t *testing.T) {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	const pages = 200
	memory, err := unix.Mmap(-1, 0, pages*os.Getpagesize(), unix.PROT_READ|unix.PROT_WRITE, unix.MAP_PRIVATE|unix.MAP_ANONYMOUS|unix.MAP_POPULATE)
	if err != nil {
		t.Fatal(err)
	}
	defer unix.Munmap(memory)
	outputWithOneID(t, "true")
	var before, after unix.Rusage
	unix.Getrusage(unix.RUSAGE_THREAD, &before)
	clear(memory)
	unix.Getrusage(unix.RUSAGE_THREAD, &after)
	if faults := after.Minflt - before.Minflt; faults >= pages {
		t.Errorf("%d page faults for %d pages", faults, pages)
	}
}
