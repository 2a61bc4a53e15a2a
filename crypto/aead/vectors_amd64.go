//go:build !purego

package aead

import "golang.org/x/sys/cpu"

var (
	hasAVX512    = cpu.X86.HasAVX512F && cpu.X86.HasAVX512VL && cpu.X86.HasAVX512BW && cpu.X86.HasBMI2
	hasLanes     = hasAVX512 && cpu.X86.HasAVX512IFMA
	hasVectorAES = hasAVX512 && cpu.X86.HasAES && cpu.X86.HasAVX512VAES && cpu.X86.HasAVX512VPCLMULQDQ
)

// xorKeyStream sets t.macKeys to block 0 of the key stream. It XORs the stream from block
// 1 on into n texts of size bytes, 1 ≤ n ≤ lanes. The first text is at p, the others
// follow at distances of stride bytes.
//
//go:noescape
func xorKeyStream(t *batch, p *byte, stride, n, size int)

// absorb adds n such texts to the Poly1305 accumulators, each padded with zeros to a
// multiple of 16 bytes.
//
//go:noescape
func absorb(t *batch, p *byte, stride, n, size int)

// expandKey sets k.rounds to the round keys.
//
//go:noescape
func expandKey(k *gcmKey, secret *[KeyLen]byte)

// cryptGCM XORs the key stream into the size bytes after the header of a datagram, and
// computes the tag.
//
//go:noescape
func cryptGCM(k *gcmKey, datagram *byte, size int, dir direction, tag *[TagLen]byte)
