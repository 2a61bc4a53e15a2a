//go:build !race

package israce

// Enabled reports whether this program has the race detector.
const Enabled = false
