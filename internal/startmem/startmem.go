//go:build linux

// Package startmem gives back the memory that only the start of a long-running process has needed.
package startmem

import (
	"fmt"
	"os"
	"runtime"
	"runtime/debug"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/startmem/prefault"
)

// Release frees the garbage of the start, and unmaps the program's code and constants. The start reads most of them,
// but a running node needs a third and a shim far less; the kernel maps them again from the page cache when they are
// needed. It takes some milliseconds. The process also works if it fails.
func Release() error {
	mappings, err := programMappings()
	// The runtime releases only pages that it has used, so use the rest of the last huge page.
	runtime.KeepAlive(make([]byte, prefault.HugePage))
	prefault.SplitHeap()
	debug.FreeOSMemory()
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
	maps, err := os.ReadFile("/proc/self/smaps")
	if err != nil {
		return nil, err
	}
	var current mapping // zero for one of another file
	for line := range strings.Lines(string(maps)) {
		fields := strings.Fields(line)
		switch {
		case len(fields) < 3:
		case !strings.HasSuffix(fields[0], ":"):
			current = mapping{}
			if strings.HasSuffix(line, " "+exe+"\n") && !strings.Contains(fields[1], "w") {
				_, _ = fmt.Sscanf(fields[0], "%x-%x", &current.start, &current.end) // the kernel wrote it
			}
		// Pages with changes are in no file. In a program with cgo some are read-only: the
		// dynamic linker has written the addresses of the C library to them.
		case fields[0] == "Anonymous:" && fields[1] == "0" && current.start < current.end:
			found = append(found, current)
		}
	}
	return found, nil
}
