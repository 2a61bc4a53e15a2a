//go:build unix

package pkt

import "golang.org/x/sys/unix"

// An Iovec is a piece of a super-packet, as writev(2) takes it.
type Iovec = unix.Iovec

// Piece returns b as a piece of a super-packet. b must not be empty.
func Piece(b []byte) unix.Iovec {
	iov := unix.Iovec{Base: &b[0]} // by the alias SetLen would not be inlined
	iov.SetLen(len(b))
	return iov
}
