//go:build linux

// Package prefault saves a large program most page faults and all garbage collections of its initialization, which
// otherwise take a third of its start. It only gives advice: if the runtime or the kernel does not follow it, the
// program is slower.
//
// It imports only packages that Go initializes first, so that it can run before the others.
package prefault

import (
	"runtime"
	"syscall"
	"unsafe"
)

const (
	// HugePage is the size of a transparent huge page beside pages of smallPage, in bytes.
	HugePage  = 2 << 20
	smallPage = 4 << 10
	// hugePages is the number of huge pages that Heap asks for. Only the pages that the program touches take memory.
	hugePages = 8
	// The runtime maps its heap in units of heapStep, and allocates large blocks in units of heapPage.
	heapStep = 4 << 20
	heapPage = 8 << 10

	// Advice that package syscall lacks.
	madvCold         = 20
	madvPopulateRead = 22
)

// firstHugePage is the address of the first huge page, or 0.
var firstHugePage uintptr

// Heap has the next 12 to 16 MB of the heap backed by huge pages, and delays the next garbage collection by about 30 MB.
func Heap() {
	// If no huge page is free, a page fault would wait while the kernel compacts memory.
	available := syscall.Getpagesize() == smallPage && freeHugePages(readStart("/proc/buddyinfo")) >= 4*hugePages

	// Advice holds only for memory that is mapped. Each block is too large for the free heap and just too large for whole
	// steps, so it leaves one more step mapped and free behind it. Nothing touches the blocks, so they take no memory.
	// The first one also starts a collection while that is cheap, and sets the goal of the next one.
	ballast := make([]byte, 16*heapStep+heapPage)
	var last []byte
	for _, steps := range []int{2, 3} {
		last = make([]byte, steps*heapStep+heapPage)
	}
	if available {
		firstHugePage = (uintptr(unsafe.Pointer(&last[0])) + uintptr(len(last))) &^ (HugePage - 1)
		advise(firstHugePage, hugePages*HugePage, syscall.MADV_HUGEPAGE)
	}
	runtime.KeepAlive(ballast)
}

// SplitHeap turns the huge pages into small ones, so that the kernel gets each page back that the runtime releases.
func SplitHeap() {
	if firstHugePage == 0 {
		return
	}
	advise(firstHugePage, hugePages*HugePage, syscall.MADV_NOHUGEPAGE)
	for i := range uintptr(hugePages) {
		advise(firstHugePage+i*HugePage, smallPage, madvCold) // the kernel has to split a page to apply that to a part of it
	}
}

func advise(addr, size, advice uintptr) {
	_, _, _ = syscall.Syscall(syscall.SYS_MADVISE, addr, size, advice) // older kernels refuse
}
