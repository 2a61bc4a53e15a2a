//go:build !linux

package allowance

// Memory returns the bytes that a small laptop has. These systems have no cgroups, and swap instead of killing.
func Memory() uint64 { return 4 << 30 }
