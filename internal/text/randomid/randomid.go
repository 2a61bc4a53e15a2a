// Package randomid generates IDs of containers, endpoints and networks.
package randomid

import (
	"crypto/rand"
	"encoding/hex"
)

// New returns 64 hexadecimal digits, the form of Docker's container and
// endpoint IDs.
func New() string {
	var b [32]byte
	_, _ = rand.Read(b[:]) // never fails (crypto/rand)
	return hex.EncodeToString(b[:])
}
