package crypto

import (
	"fmt"

	"golang.org/x/sys/cpu"

	"github.com/ovnd/ovnd/crypto/aead"
	"github.com/ovnd/ovnd/crypto/keylife"
)

// A Suite is the AEAD that seals the datagrams of a session. Both have keys of
// 32 bytes, nonces of 12 and tags of 16.
type Suite uint8

const (
	// ChaCha20Poly1305 is the AEAD of RFC 8439.
	ChaCha20Poly1305 Suite = 1 + iota
	// AES256GCM is AES-256 in Galois/Counter Mode, NIST SP 800-38D.
	AES256GCM
)

const keyLen = aead.KeyLen

// String returns the suite's name as users write it.
func (s Suite) String() string {
	switch s {
	case ChaCha20Poly1305:
		return "chacha20-poly1305"
	case AES256GCM:
		return "aes-256-gcm"
	}
	return fmt.Sprintf("suite %d", uint8(s))
}

// aead returns the cipher of s with a key.
func (s Suite) aead(key [keyLen]byte) (aead.AEAD, error) {
	switch s {
	case ChaCha20Poly1305:
		return aead.NewChaCha20Poly1305(key)
	case AES256GCM:
		return aead.NewAES256GCM(key)
	}
	return nil, fmt.Errorf("crypto: unknown %v", s)
}

// limits returns the usage limits of a key of s. Unless the peer's offer has bySize, it refuses the counters
// that would be too many for the largest datagrams.
func (s Suite) limits(theirs suiteSet) keylife.Limits {
	switch {
	case s != AES256GCM:
		return keylife.ChaCha20Poly1305()
	case theirs&bySize != 0:
		return keylife.AESGCM(keylife.SmallDatagram)
	}
	return keylife.AESGCM(keylife.AnyDatagram)
}

// A Policy is the set of suites that a network permits.
type Policy uint8

const (
	// Auto selects AES-256-GCM if both ends have it in hardware, and ChaCha20-Poly1305
	// otherwise.
	Auto Policy = iota
	// OnlyChaCha20Poly1305 permits no other suite.
	OnlyChaCha20Poly1305
	// OnlyAES256GCM permits no other suite, in hardware or not.
	OnlyAES256GCM

	policies = iota
)

// String returns the policy's name as users write it.
func (p Policy) String() string {
	switch p {
	case Auto:
		return "auto"
	case OnlyChaCha20Poly1305:
		return ChaCha20Poly1305.String()
	case OnlyAES256GCM:
		return AES256GCM.String()
	}
	return fmt.Sprintf("policy %d", uint8(p))
}

// A suiteSet has bit s-1 set for each suite s in it, as on the wire.
type suiteSet uint8

// bySize in an offer is no suite. It says that the sender counts the datagrams of AES-GCM by their size.
const bySize suiteSet = 1 << 7

func (set suiteSet) has(s Suite) bool { return s != 0 && s < 8 && set&(1<<(s-1)) != 0 }

func suites(list ...Suite) (set suiteSet) {
	for _, s := range list {
		set |= 1 << (s - 1)
	}
	return set
}

// offer returns the suites that a node offers and accepts under policy p.
func (p Policy) offer(hardware bool) suiteSet {
	switch {
	case p == OnlyAES256GCM:
		return suites(AES256GCM)
	case p == Auto && hardware:
		return suites(AES256GCM, ChaCha20Poly1305)
	}
	return suites(ChaCha20Poly1305)
}

// choose returns the responder's choice among the suites that both ends offer, or false if there is
// none.
func choose(a, b suiteSet) (Suite, bool) {
	for _, s := range []Suite{AES256GCM, ChaCha20Poly1305} {
		if (a & b).has(s) {
			return s, true
		}
	}
	return 0, false
}

// aesInHardware reports whether this CPU has instructions for AES and for the
// multiplication of GCM.
func aesInHardware() bool {
	x86 := cpu.X86.HasAES && cpu.X86.HasPCLMULQDQ
	arm64 := cpu.ARM64.HasAES && cpu.ARM64.HasPMULL
	return x86 || arm64
}
