//go:build !linux

package allowance

// Memory assumes the memory of a small laptop. These systems have no cgroups, and swap instead of killing a process.
func Memory() uint64 { return 4 << 30 }
