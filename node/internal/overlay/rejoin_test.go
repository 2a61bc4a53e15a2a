package overlay

import (
	"errors"
	"testing"
)

func TestNeedsRejoin(t *testing.T) {
	for text, want := range map[string]bool{
		"rpc error: code = Unknown desc = node not found": true,
		"transport: authentication handshake failed: tls: failed to verify certificate: x509: certificate signed by unknown authority": true,
		"dial tcp 192.0.2.1:2377: connect: connection refused":                                                                         false,
	} {
		if needsRejoin(errors.New(text)) != want {
			t.Errorf("%s: want %v", text, want)
		}
	}
}
