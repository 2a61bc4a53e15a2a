//go:build !unix

package pkt

// An Iovec is a piece of a super-packet.
type Iovec struct {
	Base *byte
	Len  int
}

// Piece returns b as a piece of a super-packet. b must not be empty.
func Piece(b []byte) Iovec { return Iovec{Base: &b[0], Len: len(b)} }
