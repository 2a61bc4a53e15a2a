//go:build linux

// Package startmem gives back the memory that only the start of a long-running process has needed.
package startmem

import (
	"bufio"
	"bytes"
	"fmt"
	"os"
	"runtime"
	"runtime/debug"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/startmem/prefault"
)

// ReleaseHeap frees the garbage of the start and undoes [prefault.Heap], whose ballast counts as live until then.
// Call it before allocating large buffers that mostly stay untouched: in reused memory the runtime has to clear them.
// It takes some milliseconds.
func ReleaseHeap() {
	// The runtime releases only pages that it has used, so use the rest of the last huge page.
	runtime.KeepAlive(make([]byte, prefault.HugePage))
	prefault.SplitHeap()
	debug.FreeOSMemory()
}

// ReleaseProgram unmaps the program's code and constants. The start reads most of them, but a running node needs a third
// and a shim far less; the kernel maps them again from the page cache when they are needed. The process also works if
// this fails.
func ReleaseProgram() error {
	mappings, err := programMappings()
	for _, m := range mappings {
		if _, _, errno := unix.Syscall(unix.SYS_MADVISE, m.start, m.end-m.start, unix.MADV_DONTNEED); errno != 0 {
			return fmt.Errorf("madvise: %w", errno)
		}
	}
	return err
}

type mapping struct{ start, end uintptr }

// programMappings returns the mappings of the program's file that have no changed pages.
func programMappings() (found []mapping, err error) {
	exe, err := os.Readlink("/proc/self/exe")
	if err != nil {
		return nil, err
	}
	smaps, err := os.Open("/proc/self/smaps")
	if err != nil {
		return nil, err
	}
	defer smaps.Close()
	suffix := []byte(" " + exe)
	var current mapping // zero for one of another file
	lines := bufio.NewScanner(smaps)
	for lines.Scan() { // without garbage for most lines, which would stay in an idle shim
		line := lines.Bytes()
		if changed, ok := bytes.CutPrefix(line, []byte("Anonymous:")); ok {
			// Pages with changes are in no file. In a program with cgo some are read-only: the
			// dynamic linker has written the addresses of the C library to them.
			if current.start < current.end && string(bytes.TrimSpace(changed)) == "0 kB" {
				found = append(found, current)
			}
			current = mapping{}
		} else if bytes.HasSuffix(line, suffix) {
			var start, end uintptr
			var perms string
			if n, _ := fmt.Sscanf(string(line), "%x-%x %s", &start, &end, &perms); n == 3 && !strings.Contains(perms, "w") {
				current = mapping{start, end}
			}
		}
	}
	return found, lines.Err()
}
