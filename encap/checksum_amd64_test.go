//go:build !purego

package encap

import "testing"

// TestSumBytesSSE2 tests the code for older CPUs on newer ones.
func TestSumBytesSSE2(t *testing.T) {
	if !hasAVX2 {
		t.Skip("TestSumBytes does it on this processor")
	}
	hasAVX2 = false
	defer func() { hasAVX2 = true }()
	TestSumBytes(t)
}
