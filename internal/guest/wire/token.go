package wire

import (
	"crypto/ed25519"
	"crypto/sha256"
	"encoding/base32"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"net"
	"strconv"
	"strings"
	"unicode"
)

const (
	tokenPrefix  = "OVNDINV-"
	tokenVersion = "1-"

	// Sizes in bytes.
	idLen     = 10
	pinLen    = 20
	secretLen = 16
	fixedLen  = idLen + pinLen + secretLen
	maxAddr   = 255

	// MaxManagers limits the addresses in a token, and those that a guest remembers.
	MaxManagers = 16
	// DefaultPort is that of managers.
	DefaultPort = "2377"
)

// lowerBase32 has only characters that a double click selects, and that DNS names may have.
var lowerBase32 = base32.NewEncoding("abcdefghijklmnopqrstuvwxyz234567").WithPadding(base32.NoPadding)

// A Pin is the digest of an invitation's public key, by which a guest knows the managers.
type Pin [pinLen]byte

// PinOf returns the pin of a key.
func PinOf(key ed25519.PublicKey) Pin {
	sum := sha256.Sum256(key)
	return Pin(sum[:pinLen])
}

// A Token is an invitation as users pass it on.
type Token struct {
	ID       [idLen]byte
	Pin      Pin
	Secret   [secretLen]byte
	Managers []string // each passes ManagerAddr
}

// IsToken reports whether s is meant as an invitation, of any version.
func IsToken(s string) bool {
	return strings.HasPrefix(strings.ToUpper(strings.TrimSpace(s)), tokenPrefix)
}

// InvitationID returns the ID as the API shows it.
func (t *Token) InvitationID() string { return lowerBase32.EncodeToString(t.ID[:]) }

// Encode returns the text of the token, with the secret.
func (t *Token) Encode() string {
	b := append(append(append([]byte(nil), t.ID[:]...), t.Pin[:]...), t.Secret[:]...)
	for _, addr := range t.Managers {
		addr = strings.TrimSuffix(addr, ":"+DefaultPort)
		b = append(append(b, byte(len(addr))), addr...)
	}
	b = binary.BigEndian.AppendUint32(b, crc32.ChecksumIEEE(b))
	return tokenPrefix + tokenVersion + lowerBase32.EncodeToString(b)
}

var errDamaged = errors.New("the invitation is incomplete or mistyped: copy it again")

// ParseToken reads a token in any case, and ignores the white space of wrapped lines. Errors do not
// quote it.
func ParseToken(s string) (*Token, error) {
	if !IsToken(s) {
		return nil, fmt.Errorf(`not an invitation: those begin with %s, and "ovnd invite create" prints one on a manager`, tokenPrefix)
	}
	s = strings.ToLower(strings.Join(strings.Fields(s), ""))
	text, ok := strings.CutPrefix(s, strings.ToLower(tokenPrefix)+tokenVersion)
	if !ok {
		return nil, errors.New("the invitation is mistyped, or was made by a newer version of ovnd: copy it again, or upgrade")
	}
	b, err := lowerBase32.DecodeString(text)
	if err != nil || len(b) < fixedLen+crc32.Size {
		return nil, errDamaged
	}
	b, sum := b[:len(b)-crc32.Size], b[len(b)-crc32.Size:]
	if crc32.ChecksumIEEE(b) != binary.BigEndian.Uint32(sum) {
		return nil, errDamaged
	}
	t := &Token{ID: [idLen]byte(b), Pin: Pin(b[idLen:]), Secret: [secretLen]byte(b[idLen+pinLen:])}
	for b = b[fixedLen:]; len(b) > 0; {
		end := 1 + int(b[0])
		if end > len(b) || len(t.Managers) == MaxManagers {
			return nil, errDamaged
		}
		addr, err := ManagerAddr(string(b[1:end]))
		if err != nil {
			return nil, errDamaged
		}
		t.Managers, b = append(t.Managers, addr), b[end:]
	}
	return t, nil
}

// ManagerAddr checks HOST[:PORT] and returns HOST:PORT.
func ManagerAddr(s string) (string, error) {
	host, port, err := net.SplitHostPort(s)
	if err != nil {
		host, port = strings.TrimSuffix(strings.TrimPrefix(s, "["), "]"), DefaultPort
	}
	number, err := strconv.ParseUint(port, 10, 16)
	addr := net.JoinHostPort(host, strconv.FormatUint(number, 10))
	odd := func(r rune) bool {
		return r > unicode.MaxASCII || !unicode.IsLetter(r) && !unicode.IsDigit(r) && !strings.ContainsRune(".-_:%", r)
	}
	if err != nil || number == 0 || host == "" || len(addr) > maxAddr || strings.ContainsFunc(host, odd) {
		return "", fmt.Errorf("%q is not the address of a manager: want HOST or HOST:PORT", s)
	}
	return addr, nil
}
