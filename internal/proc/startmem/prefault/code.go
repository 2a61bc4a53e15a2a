//go:build linux

package prefault

// Code maps all of the program's code with one system call. The initialization would fault on two thirds of it.
func Code() {
	if start, end := firstCode(readStart("/proc/self/maps")); start < end {
		advise(start, end-start, madvPopulateRead)
	}
}
