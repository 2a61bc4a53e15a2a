package relay

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"net"
	"slices"

	"github.com/ovnd/ovnd/crypto"
)

// Protocol is the ALPN name of this protocol.
const Protocol = "ovnd-relay/1"

// ErrUnsupported reports a TLS server that does not speak the protocol on that port: a manager of
// Docker, or of an earlier version.
var ErrUnsupported = errors.New("the other end does not speak " + Protocol)

// handshakeError returns ErrUnsupported for the alert of a server that knows other protocols only.
func handshakeError(err error) error {
	if op, ok := errors.AsType[*net.OpError](err); ok && op.Err.Error() == tls.AlertError(alertNoProtocol).Error() {
		return ErrUnsupported
	}
	return err
}

// alertNoProtocol is no_application_protocol (RFC 7301 section 3.2).
const alertNoProtocol = 120

// isManager reports whether a verified certificate of the swarm is a manager's.
func isManager(cert *x509.Certificate) bool {
	return slices.Contains(cert.Subject.OrganizationalUnit, "swarm-manager")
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
