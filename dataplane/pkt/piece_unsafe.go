package pkt

import "unsafe"

// Bytes returns the bytes of a piece.
func Bytes(piece *Iovec) []byte { return unsafe.Slice(piece.Base, piece.Len) }
