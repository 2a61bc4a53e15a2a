//go:build linux

package startmem

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/startmem/prefault"
)

const testBlocks = 8

var testContent = bytes.Repeat([]byte("ovnd"), testBlocks*prefault.HugePage/4+1000)

// writtenFile returns a read-only file with testContent, which was written in pieces of a size.
func writtenFile(t *testing.T, piece int) *os.File {
	t.Helper()
	w, err := os.Create(filepath.Join(t.TempDir(), "program"))
	if err != nil {
		t.Fatal(err)
	}
	defer w.Close()
	for b := range slices.Chunk(testContent, piece) {
		if _, err := w.Write(b); err != nil {
			t.Fatal(err)
		}
	}
	f, err := os.Open(w.Name())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { f.Close() })
	return f
}

// mapFile maps all pages of a file.
func mapFile(t *testing.T, f *os.File) []byte {
	t.Helper()
	view, err := unix.Mmap(int(f.Fd()), 0, len(testContent), unix.PROT_READ, unix.MAP_PRIVATE|unix.MAP_POPULATE)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { unix.Munmap(view) })
	return view
}

func mappingOf(view []byte) mapping {
	start := reflect.ValueOf(view).Pointer()
	return mapping{start, start + uintptr(len(view))}
}

// hugeBlocks returns the number of huge pages that the kernel reports for a mapping.
func hugeBlocks(t *testing.T, view []byte) (count int) {
	t.Helper()
	smaps, err := os.ReadFile("/proc/self/smaps")
	if err != nil {
		t.Fatal(err)
	}
	_, fields, _ := strings.Cut(string(smaps), fmt.Sprintf("\n%08x-", mappingOf(view).start))
	_, kB, _ := strings.Cut(fields, "FilePmdMapped:")
	fmt.Sscan(kB, &count)
	return count << 10 / prefault.HugePage
}

// needsHugeCache skips a test unless a file that is written at once gets huge pages, which the kernel can evict.
func needsHugeCache(t *testing.T) {
	t.Helper()
	var disk unix.Statfs_t
	control := writtenFile(t, len(testContent))
	if err := unix.Fstatfs(int(control.Fd()), &disk); err != nil || disk.Type == unix.TMPFS_MAGIC {
		t.Skip("the kernel cannot evict temporary files")
	}
	if hugeBlocks(t, mapFile(t, control)) < testBlocks {
		t.Skip("this machine does not cache files in huge pages")
	}
}

func TestCacheFile(t *testing.T) {
	needsHugeCache(t)
	f := writtenFile(t, 4096)
	view := mapFile(t, f)
	if hugeBlocks(t, view) > 0 {
		t.Skip("this machine caches all files in huge pages")
	}
	if err := cacheFile(t.Context(), f, nil); !errors.Is(err, errSmallPages) {
		t.Errorf("error %v for a file that others have mapped", err)
	}
	if err := cacheFile(t.Context(), f, []mapping{mappingOf(view)}); err != nil {
		needsHugeCache(t) // the free ones may have run out
		t.Error(err)
	}
	if !bytes.Equal(view, testContent) {
		t.Error("the content has changed")
	}
	if got := hugeBlocks(t, view); got < testBlocks*3/4 {
		t.Errorf("%d of %d blocks are huge", got, testBlocks)
	}
	// A second call evicts nothing, for which it would unmap the file.
	if err := cacheFile(t.Context(), f, []mapping{mappingOf(view)}); err != nil || hugeBlocks(t, view) == 0 {
		t.Errorf("the second call has read the file again, or error %v", err)
	}
}
