package node

import (
	"crypto/rand"
	"encoding/hex"
)

// randomID returns 64 hexadecimal digits, the form of Docker's container and
// endpoint IDs.
func randomID() string {
	var b [32]byte
	_, _ = rand.Read(b[:]) // never fails (crypto/rand)
	return hex.EncodeToString(b[:])
}
