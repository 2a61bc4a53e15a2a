package crypto

import (
	"crypto/tls"
	"net"
	"testing"

	"github.com/ovnd/ovnd/internal/testutil/claimtest"
)

func TestLimitsAreDocumented(t *testing.T) {
	claimtest.Documented(t, "cookie-replies", addressRate)
}

func TestTLSIsPostQuantum(t *testing.T) {
	ca, removed := newTestCA(t), func(string) bool { return false }
	near, far := net.Pipe()
	defer near.Close()
	go tls.Client(near, ca.credentials(t, "a", roleWorker).TLS(removed)).Read(make([]byte, 1))
	server := tls.Server(far, ca.credentials(t, "b", roleManager).TLS(removed))
	if err := server.Handshake(); err != nil {
		t.Fatal(err)
	}
	claimtest.Documented(t, "key-exchange", server.ConnectionState().CurveID.String())
}
