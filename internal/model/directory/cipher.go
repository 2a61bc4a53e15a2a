package directory

import (
	"fmt"
	"strings"
)

// A Cipher is the AEAD that the nodes of an encrypted network use.
type Cipher uint8

const (
	// Auto selects AES-256-GCM if both nodes support it in hardware, else
	// ChaCha20-Poly1305.
	Auto Cipher = iota
	// ChaCha20Poly1305 is defined in RFC 8439.
	ChaCha20Poly1305
	// AES256GCM is defined in NIST SP 800-38D. The key has 256 bits.
	AES256GCM
)

// ciphers are the names of ciphers in [OptionEncrypted].
var ciphers = [...]string{ChaCha20Poly1305: "chacha20-poly1305", AES256GCM: "aes-256-gcm"}

// String returns "auto" or the cipher's name in [OptionEncrypted].
func (c Cipher) String() string {
	switch {
	case c == Auto:
		return "auto"
	case int(c) < len(ciphers):
		return ciphers[c]
	}
	return fmt.Sprintf("cipher %d", uint8(c))
}

// parseCipher reads a value of [OptionEncrypted].
func parseCipher(value string) (Cipher, error) {
	if value == "" || value == "true" {
		return Auto, nil
	}
	for i, name := range ciphers {
		if value == name {
			return Cipher(i), nil
		}
	}
	return 0, fmt.Errorf(`want no value or "true" (the nodes choose), or "%s"; for a network without encryption leave the option out`,
		strings.Join(ciphers[ChaCha20Poly1305:], `" or "`))
}
