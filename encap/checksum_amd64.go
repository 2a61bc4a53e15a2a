//go:build !purego

package encap

import "golang.org/x/sys/cpu"

var hasAVX2 = cpu.X86.HasAVX2

// sumBlocks returns the sum of the n bytes at b as little-endian words, of any
// width that is a multiple of 16 bits. n is a positive multiple of sumBlock and
// less than 1<<32.
//
//go:noescape
func sumBlocks(b *byte, n int) (sum uint64)
