package wire

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"math/big"
	"strings"
	"time"

	"golang.org/x/sys/cpu"
)

const (
	// Protocol is the ALPN name of a guest's connection to a manager's port.
	Protocol = "ovnd-guest/1"
	// serverSuffix follows the invitation's ID in the server name (SNI).
	serverSuffix = ".guest.ovnd.invalid"
	// guestIDLen is that of SwarmKit's IDs.
	guestIDLen = 25
)

// Errors of a handshake.
var (
	// ErrWrongManager means that the other end does not have the invitation's key.
	ErrWrongManager = errors.New("it is not a manager of the invitation's swarm, runs a version of ovnd without guests, or a proxy inspects TLS")
	// ErrUnknownInvitation means that the server name has no invitation of this swarm.
	ErrUnknownInvitation = errors.New("no such invitation")
)

// HasAES reports whether this CPU has instructions for AES-GCM.
func HasAES() bool {
	x86 := cpu.X86.HasAES && cpu.X86.HasPCLMULQDQ
	arm64 := cpu.ARM64.HasAES && cpu.ARM64.HasPMULL
	return x86 || arm64
}

// Certificate wraps a key for TLS. Both ends look only at the key, so wrong clocks do no harm.
func Certificate(key ed25519.PrivateKey) (*tls.Certificate, error) {
	template := &x509.Certificate{SerialNumber: big.NewInt(1), NotBefore: time.Unix(0, 0), NotAfter: time.Date(9999, 12, 31, 23, 59, 59, 0, time.UTC)}
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	if err != nil {
		return nil, fmt.Errorf("certificate: %w", err)
	}
	return &tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key}, nil
}

// ClientTLS returns a guest's configuration. The guest shows its key only after the manager has proved
// the invitation's.
func ClientTLS(invitationID string, pin Pin, own *tls.Certificate) *tls.Config {
	return &tls.Config{
		MinVersion: tls.VersionTLS13, NextProtos: []string{Protocol}, ServerName: invitationID + serverSuffix,
		Certificates:       []tls.Certificate{*own},
		InsecureSkipVerify: true, // the pin takes the place of a chain
		VerifyConnection: func(state tls.ConnectionState) error {
			if key, ok := peerKey(state); !ok || PinOf(key) != pin {
				return ErrWrongManager
			}
			return nil
		},
	}
}

// ServerTLS returns a manager's configuration. keyOf returns the key of an invitation, or nil.
func ServerTLS(keyOf func(invitationID string) *tls.Certificate) *tls.Config {
	return &tls.Config{
		MinVersion: tls.VersionTLS13, NextProtos: []string{Protocol}, SessionTicketsDisabled: true,
		ClientAuth: tls.RequireAnyClientCert,
		GetCertificate: func(hello *tls.ClientHelloInfo) (*tls.Certificate, error) {
			if cert := keyOf(strings.TrimSuffix(hello.ServerName, serverSuffix)); cert != nil {
				return cert, nil
			}
			return nil, ErrUnknownInvitation
		},
	}
}

// Identify returns the ID of the invitation and the guest's key of a manager's connection.
func Identify(state tls.ConnectionState) (invitationID string, key ed25519.PublicKey, ok bool) {
	key, ok = peerKey(state)
	return strings.TrimSuffix(state.ServerName, serverSuffix), key, ok
}

// KeyID names a guest's key under one invitation. It is a digest, so nobody else can have it. A guest's ID is the
// KeyID under its first invitation.
func KeyID(invitationID string, key ed25519.PublicKey) string {
	sum := sha256.Sum256(append([]byte(invitationID), key...))
	return lowerBase32.EncodeToString(sum[:])[:guestIDLen]
}

func peerKey(state tls.ConnectionState) (ed25519.PublicKey, bool) {
	if len(state.PeerCertificates) == 0 {
		return nil, false
	}
	key, ok := state.PeerCertificates[0].PublicKey.(ed25519.PublicKey)
	return key, ok
}
