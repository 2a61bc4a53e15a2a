// Package keylife says how long and how often a transport key may be used, for the sessions of nodes and
// the links of guests.
package keylife

import "time"

// The lifetime of a key is WireGuard's.
const (
	// RekeyAfter is the age at which a new key is requested.
	RekeyAfter = 120 * time.Second
	// RejectAfter is the age at which a key is no longer used.
	RejectAfter = 180 * time.Second
)

// Sizes of datagrams, in bytes, for which RFC 9001 appendix B.1.1 has limits.
const (
	SmallDatagram = 1 << 11
	AnyDatagram   = 1 << 16
)

// Limits are the usage limits of one key.
type Limits struct {
	Size    int    // a larger datagram counts as its length divided by Size, rounded up
	Rekey   uint64 // datagrams sealed before a new key is requested
	Refuse  uint64 // datagrams that may be sealed at most
	Forgery uint64 // datagrams that may fail authentication before the key is retired
}

// AESGCM returns the limits of AES-GCM for datagrams of up to size bytes. One key may seal 2^35 blocks of
// 16 bytes (RFC 9001 appendix B.1.1), and see 2^52 forgeries (section 6.6).
func AESGCM(size int) Limits {
	datagrams := (1 << 35) * 16 / uint64(size)
	return Limits{Size: size, Rekey: datagrams / 2, Refuse: datagrams, Forgery: 1 << 52}
}

// ChaCha20Poly1305 returns the limits of that cipher, whose security margin shrinks only with forgeries (RFC 9001 section
// 6.6). The limits stay far enough below 2^64 that concurrent senders cannot make a counter wrap around.
func ChaCha20Poly1305() Limits {
	return Limits{Size: AnyDatagram, Rekey: 1 << 60, Refuse: 1<<64 - 1<<13, Forgery: 1 << 36}
}

// maxJump is how far the wall clock may get ahead of the monotonic clock. Smaller steps are corrections.
const maxJump = 2 * time.Second

// ClockJumped reports whether the wall clock has jumped ahead between two results of [time.Now]. A jump shows that the
// machine was suspended, or reverted to a snapshot. An existing key may then be older than it seems, and its next nonces
// may already have been used.
func ClockJumped(before, now time.Time) bool {
	return now.Round(0).Sub(before.Round(0))-now.Sub(before) > maxJump
}
