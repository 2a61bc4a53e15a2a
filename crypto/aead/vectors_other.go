//go:build !amd64 || purego

package aead

// Other architectures have no assembly, so nothing calls these functions.
const hasLanes, hasVectorAES = false, false

func xorKeyStream(*batch, *byte, int, int, int) { panic("aead: no assembly") }

func absorb(*batch, *byte, int, int, int) { panic("aead: no assembly") }

func expandKey(*gcmKey, *[KeyLen]byte) { panic("aead: no assembly") }

func cryptGCM(*gcmKey, *byte, int, direction, *[TagLen]byte) { panic("aead: no assembly") }
