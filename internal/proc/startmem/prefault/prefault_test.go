//go:build linux

package prefault

import (
	"os"
	"reflect"
	"runtime"
	"strings"
	"testing"
	"unsafe"
)

func TestFreeHugePages(t *testing.T) {
	for text, want := range map[string]uintptr{
		"": 0,
		"Node 0, zone   Normal   1615  15890  12846   8372   3066   2109    808    265     33      0      0 \n":   0,
		"Node 0, zone DMA32 3 3 4 3 5 3 2 1 1 2 753 \nNode 1, zone Normal 9 9 9 9 9 9 9 9 9 10 54 \nNode 2, zone": 2 + 2*753 + 10 + 2*54,
		"Node 0, zone Normal 1 2 3\n": 0,
	} {
		if got := freeHugePages(splitLines(text)); got != want {
			t.Errorf("%q: %d huge pages, want %d", text, got, want)
		}
	}
}

func TestFirstCode(t *testing.T) {
	start, end := firstCode(readStart("/proc/self/maps"))
	if own := reflect.ValueOf(TestFirstCode).Pointer(); own < start || own >= end {
		t.Errorf("the code is at %#x to %#x, but this test at %#x", start, end, own)
	}
}

// TestHeap fails if Go's runtime no longer grows its heap, or times its collections, as Heap expects.
func TestHeap(t *testing.T) {
	Heap()
	if firstHugePage == 0 {
		t.Skip("this machine has no free huge pages")
	}
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	blocks := make([][]byte, 10)
	for i := range blocks {
		blocks[i] = make([]byte, 1<<20)
	}
	runtime.ReadMemStats(&after)
	if after.HeapSys > before.HeapSys+1<<20 || after.NumGC > before.NumGC+1 {
		t.Errorf("10 MB have grown the heap from %d to %d bytes, in %d collections", before.HeapSys, after.HeapSys, after.NumGC-before.NumGC)
	}
	if at := uintptr(unsafe.Pointer(&blocks[6][0])); at < firstHugePage || at >= firstHugePage+hugePages*HugePage {
		t.Errorf("a block is at %#x, but the huge pages begin at %#x", at, firstHugePage)
	}
	if _, err := os.Stat("/sys/kernel/mm/transparent_hugepage"); err != nil {
		return
	}
	advised := func() bool {
		smaps, _ := os.ReadFile("/proc/self/smaps")
		return strings.Contains(string(smaps), " hg")
	}
	if !advised() {
		t.Error("no mapping asks for huge pages")
	}
	if SplitHeap(); advised() {
		t.Error("a mapping still asks for huge pages")
	}
}
