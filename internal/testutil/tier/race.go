//go:build race

package tier

// Race reports whether this program has the race detector, which makes tests ten times slower. Long tests do less work then.
const Race = true
