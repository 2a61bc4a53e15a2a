package wire

import (
	"crypto/ed25519"
	"crypto/sha256"
	"errors"
	"fmt"
	"net"
	"strconv"
	"strings"
	"unicode"

	"github.com/ovnd/ovnd/internal/text/tokentext"
)

const (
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

// lowerBase32 spells IDs.
var lowerBase32 = tokentext.Base32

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
	found, _ := tokentext.Find(s) // without a token it is empty
	return strings.HasPrefix(found.Token, tokentext.InvitationPrefix)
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
	return tokentext.EncodeInvitation(b)
}

// ParseToken reads an invitation as [tokentext.Find] does. The address in a pasted command replaces those
// in the token. Errors do not quote s.
func ParseToken(s string) (*Token, error) {
	found, err := tokentext.Find(s)
	if errors.Is(err, tokentext.ErrSeveral) {
		return nil, fmt.Errorf("invalid invitation: %w", err)
	}
	if !IsToken(found.Token) {
		return nil, fmt.Errorf(`not an invitation: those begin with %s, and "ovnd invite create" prints one on a manager`, tokentext.InvitationPrefix)
	}
	payload, err := tokentext.DecodeInvitation(found.Token)
	if err != nil {
		return nil, err
	}
	t, err := parsePayload(payload)
	if err != nil || found.Manager == "" {
		return t, err
	}
	addr, err := ManagerAddr(found.Manager)
	if err != nil {
		return nil, err
	}
	t.Managers = []string{addr}
	return t, nil
}

func parsePayload(b []byte) (*Token, error) {
	if len(b) < fixedLen {
		return nil, tokentext.ErrDamaged
	}
	t := &Token{ID: [idLen]byte(b), Pin: Pin(b[idLen:]), Secret: [secretLen]byte(b[idLen+pinLen:])}
	for b = b[fixedLen:]; len(b) > 0; {
		end := 1 + int(b[0])
		if end > len(b) || len(t.Managers) == MaxManagers {
			return nil, tokentext.ErrDamaged
		}
		addr, err := ManagerAddr(string(b[1:end]))
		if err != nil {
			return nil, tokentext.ErrDamaged
		}
		t.Managers, b = append(t.Managers, addr), b[end:]
	}
	return t, nil
}

// ManagerAddr checks HOST[:PORT] and returns HOST:PORT.
func ManagerAddr(s string) (string, error) {
	if tokentext.Contains(s) {
		return "", errors.New("a token was given as the address of a manager: want HOST or HOST:PORT")
	}
	host, port, err := net.SplitHostPort(s)
	if err != nil {
		host, port = strings.TrimSuffix(strings.TrimPrefix(s, "["), "]"), DefaultPort
	}
	number, err := strconv.ParseUint(port, 10, 16)
	addr := net.JoinHostPort(host, strconv.FormatUint(number, 10))
	odd := func(r rune) bool {
		allowed := unicode.IsLetter(r) || unicode.IsDigit(r) || strings.ContainsRune(".-_:%", r)
		return r > unicode.MaxASCII || !allowed
	}
	if err != nil || number == 0 || host == "" || len(addr) > maxAddr || strings.ContainsFunc(host, odd) {
		return "", fmt.Errorf("%q is not the address of a manager: want HOST or HOST:PORT", s)
	}
	return addr, nil
}
