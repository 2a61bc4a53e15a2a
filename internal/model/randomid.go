package model

import (
	"crypto/rand"
	"encoding/hex"
)

// NewID returns 64 hexadecimal digits, the form of Docker's container and
// endpoint IDs.
func NewID() string {
	var b [32]byte
	_, _ = rand.Read(b[:]) // never fails (crypto/rand)
	return hex.EncodeToString(b[:])
}
