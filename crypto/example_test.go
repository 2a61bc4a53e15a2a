package crypto_test

import (
	"fmt"
	"slices"

	"github.com/ovnd/ovnd/crypto"
)

// This example seals a packet on one node, and opens it on another. Nodes get their sessions from the handshakes of an
// [crypto.Engine]; Pair skips the handshake.
func Example() {
	sender, receiver, err := crypto.Pair(crypto.ChaCha20Poly1305)
	if err != nil {
		panic(err)
	}

	// The plaintext is the VXLAN ID in three bytes, one byte of flags, and the inner frame.
	plaintext := append([]byte{0, 0, 42, 0}, "an inner frame"...)
	datagram := slices.Concat(make([]byte, crypto.HeaderLen), plaintext, make([]byte, crypto.TagLen))
	counter, ok := sender.Reserve(1)
	if !ok {
		panic("the session has expired")
	}
	sender.Seal(datagram, len(datagram), counter)

	// Only the header is in clear text. A node passes the index to Engine.Receiving to find the session.
	kind, _ := crypto.ParseType(datagram)
	fmt.Printf("%d bytes, transport: %v, index %d\n", len(datagram), kind == crypto.Transport, crypto.Index(datagram))

	receive := func(datagram []byte) {
		var o crypto.Opened
		if receiver.Open(datagram, len(datagram), &o) == 0 {
			fmt.Println("dropped: not authentic")
			return
		}
		if receiver.Accept(o.Counters[:1], o.Fresh[:1]); !o.Fresh[0] {
			fmt.Println("dropped: a replay")
			return
		}
		fmt.Printf("VXLAN ID %d: %s\n", o.Plaintexts[0][2], o.Plaintexts[0][4:])
	}
	receive(slices.Clone(datagram)) // Open decrypts in place
	receive(slices.Clone(datagram))
	datagram[crypto.HeaderLen] ^= 1
	receive(datagram)
	// Output:
	// 46 bytes, transport: true, index 1
	// VXLAN ID 42: an inner frame
	// dropped: a replay
	// dropped: not authentic
}
