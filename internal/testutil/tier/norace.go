//go:build !race

package tier

// Race reports whether this program has the race detector.
const Race = false
