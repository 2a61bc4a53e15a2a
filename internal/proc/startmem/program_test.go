//go:build linux

package startmem

import (
	"os"
	"testing"

	"golang.org/x/sys/unix"
)

// TestReleaseKeepsChanges: changes of pages that are read-only by now stay, as those of the
// dynamic linker in a program with cgo.
func TestReleaseKeepsChanges(t *testing.T) {
	exe, err := os.Open("/proc/self/exe")
	if err != nil {
		t.Fatal(err)
	}
	defer exe.Close()
	page, err := unix.Mmap(int(exe.Fd()), 0, os.Getpagesize(), unix.PROT_READ|unix.PROT_WRITE, unix.MAP_PRIVATE)
	if err != nil {
		t.Fatal(err)
	}
	defer unix.Munmap(page)
	page[0] = 'x'
	if err := unix.Mprotect(page, unix.PROT_READ); err != nil {
		t.Fatal(err)
	}
	if err := ReleaseProgram(); err != nil {
		t.Fatal(err)
	}
	if page[0] != 'x' {
		t.Error("a changed page has its old content")
	}
}
