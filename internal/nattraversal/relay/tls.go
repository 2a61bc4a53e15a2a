package relay

import (
	"crypto/tls"
	"errors"

	"github.com/ovnd/ovnd/crypto"
	"github.com/ovnd/ovnd/internal/tcp/clienthello"
)

// Protocol is the ALPN name of this protocol.
const Protocol = "ovnd-relay/1"

// ErrUnsupported reports a TLS server that does not speak the protocol on that port: a manager of
// Docker.
var ErrUnsupported = errors.New("the other end does not speak " + Protocol)

// handshakeError returns ErrUnsupported for the alert of a server that knows other protocols only.
func handshakeError(err error) error {
	if clienthello.IsALPNRefused(err) {
		return ErrUnsupported
	}
	return err
}

// tlsConfig returns the TLS configuration for both ends: each requires the other's swarm
// certificate, and this protocol.
func tlsConfig(own crypto.Credentials, removed func(nodeID string) bool) *tls.Config {
	cfg := own.TLS(removed)
	cfg.NextProtos = []string{Protocol}
	cfg.SessionTicketsDisabled, cfg.DynamicRecordSizingDisabled = true, true
	verify := cfg.VerifyConnection
	cfg.VerifyConnection = func(cs tls.ConnectionState) error {
		err := verify(cs)
		if err == nil && cs.NegotiatedProtocol != Protocol {
			return ErrUnsupported
		}
		return err
	}
	return cfg
}
