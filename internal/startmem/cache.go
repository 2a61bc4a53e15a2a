//go:build linux

package startmem

import (
	"context"
	"errors"
	"fmt"
	"os"
	"runtime"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/startmem/prefault"
)

// trialBlocks is the number of blocks that are read in vain before CacheProgram gives up.
const trialBlocks = 4

var errSmallPages = errors.New("the file system caches only small pages, or another process has mapped them")

// CacheProgram has the kernel read the program's file again, into huge pages of the page cache. Each later process then
// maps it with some dozen page faults instead of a thousand, until the kernel evicts it. Installers and linkers leave
// small pages behind.
//
// It does nothing if most pages are huge already. The file system needs large folios: XFS has them since Linux 5.18, ext4
// since 6.16.
func CacheProgram(ctx context.Context) error {
	own, err := programMappings()
	if err != nil {
		return err
	}
	exe, err := os.Open("/proc/self/exe")
	if err != nil {
		return err
	}
	defer exe.Close()
	return cacheFile(ctx, exe, own)
}

// cacheFile is CacheProgram for a file of which this process has the mappings own.
func cacheFile(ctx context.Context, f *os.File, own []mapping) error {
	view, err := mapBlocks(f)
	if err != nil {
		return err
	}
	defer unix.Munmap(view) //nolint:errcheck // it is mapped
	var small []block
	for offset := 0; offset < len(view); offset += prefault.HugePage {
		if b := (block{f, int64(offset), view[offset:][:prefault.HugePage]}); !b.isHuge() {
			small = append(small, b)
		}
	}
	tolerated, left := len(view)/prefault.HugePage/4, len(small) // what runs meanwhile stays small
	if left <= tolerated {
		return nil
	}
	// The code that runs here is near the start of the file.
	for i, b := range slices.Backward(small) {
		if err := errors.Join(ctx.Err(), b.reread(own)); err != nil {
			return err
		}
		if b.isHuge() {
			left--
		} else if left == len(small) && len(small)-i == trialBlocks {
			break
		}
	}
	if left > tolerated {
		return errSmallPages
	}
	return nil
}

// mapBlocks maps the whole blocks of a file. A page fault there reads just one, into a huge page.
func mapBlocks(f *os.File) ([]byte, error) {
	info, err := f.Stat()
	if err != nil {
		return nil, err
	}
	view, err := unix.Mmap(int(f.Fd()), 0, int(info.Size())&^(prefault.HugePage-1), unix.PROT_READ, unix.MAP_SHARED)
	if err != nil {
		return nil, os.NewSyscallError("mmap", err)
	}
	if err := errors.Join(unix.Madvise(view, unix.MADV_HUGEPAGE), unix.Madvise(view, unix.MADV_RANDOM)); err != nil {
		_ = unix.Munmap(view) // it is mapped
		return nil, fmt.Errorf("no transparent huge pages: %w", err)
	}
	return view, nil
}

// A block is a part of a file that one huge page can hold.
type block struct {
	file   *os.File
	offset int64
	view   []byte
}

// isHuge reports whether the fault of the block's first page maps its last one too. It leaves the block unmapped.
func (b block) isHuge() bool {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	page := os.Getpagesize()
	var before, after unix.Rusage
	err := errors.Join(
		unix.Madvise(b.view, unix.MADV_DONTNEED),
		unix.Madvise(b.view[:page], unix.MADV_POPULATE_READ),
		unix.Getrusage(unix.RUSAGE_THREAD, &before),
		unix.Madvise(b.view[len(b.view)-page:], unix.MADV_POPULATE_READ),
		unix.Getrusage(unix.RUSAGE_THREAD, &after),
		unix.Madvise(b.view, unix.MADV_DONTNEED),
	)
	return err == nil && after.Minflt+after.Majflt == before.Minflt+before.Majflt
}

// reread evicts the block from the page cache and reads it again. The kernel evicts only pages that are clean and not mapped.
func (b block) reread(own []mapping) error {
	fd, size := int(b.file.Fd()), int64(len(b.view))
	if err := unix.SyncFileRange(fd, b.offset, size, unix.SYNC_FILE_RANGE_WRITE_AND_WAIT); err != nil {
		return os.NewSyscallError("sync_file_range", err)
	}
	if err := unmap(own); err != nil {
		return err
	}
	if err := unix.Fadvise(fd, b.offset, size, unix.FADV_DONTNEED); err != nil {
		return os.NewSyscallError("fadvise", err)
	}
	return os.NewSyscallError("madvise", unix.Madvise(b.view, unix.MADV_POPULATE_READ))
}
