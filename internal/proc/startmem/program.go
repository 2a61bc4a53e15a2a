//go:build linux

package startmem

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"os"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/proc/startmem/prefault"
)

// ReleaseProgram unmaps the program's code and constants. The start reads most of them, but a running node needs a third
// and a shim far less; the kernel maps them again from the page cache when they are needed. The process also works if
// this fails.
func ReleaseProgram() error {
	mappings, err := programMappings()
	return errors.Join(err, unmap(mappings))
}

// ShedProgram is ReleaseProgram for a process that will only wait. It then gets small pages even if the page cache has huge
// ones. That would slow down a process that keeps working.
func ShedProgram() error {
	mappings, err := programMappings()
	for _, m := range mappings {
		m.divide()
	}
	return errors.Join(err, unmap(mappings))
}

// unmap removes the pages of mappings from the page tables.
func unmap(mappings []mapping) error {
	for _, m := range mappings {
		if err := m.advise(unix.MADV_DONTNEED); err != nil {
			return err
		}
	}
	return nil
}

// A mapping is a part of the program's file in this process's memory.
type mapping struct{ start, end uintptr }

// divide keeps the kernel from mapping a whole huge page of the page cache for one byte. It does that unless the page
// spans two areas of the address space, so the second half of each gets flags of its own.
func (m mapping) divide() {
	const half = prefault.HugePage / 2
	for at := m.start&^(prefault.HugePage-1) + half; at < m.end; at += prefault.HugePage {
		_ = mapping{max(at, m.start), min(at+half, m.end)}.advise(unix.MADV_NOHUGEPAGE) // the kernel may have no huge pages
	}
}

func (m mapping) advise(advice uintptr) error {
	if _, _, errno := unix.Syscall(unix.SYS_MADVISE, m.start, m.end-m.start, advice); errno != 0 {
		return os.NewSyscallError("madvise", errno)
	}
	return nil
}

// programMappings returns the read-only mappings of the program's file that have no changed pages.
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
			// Changed pages cannot be read back from the file. In a program with cgo some are read-only: the
			// dynamic linker has written the addresses of the C library to them.
			if current.start < current.end && string(bytes.TrimSpace(changed)) == "0 kB" {
				found = append(found, current)
			}
			current = mapping{}
		} else if bytes.HasSuffix(line, suffix) {
			var m mapping
			var perms string
			if n, _ := fmt.Sscanf(string(line), "%x-%x %s", &m.start, &m.end, &perms); n == 3 && !strings.Contains(perms, "w") {
				current = m
			}
		}
	}
	return found, lines.Err()
}
