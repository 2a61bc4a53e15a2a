package wire

import (
	"testing"

	"github.com/ovnd/ovnd/internal/util/claimtest"
)

func TestTLSIsPostQuantum(t *testing.T) {
	_, manager, _, err := handshake(t, 0x20)
	if err != nil {
		t.Fatal(err)
	}
	claimtest.Documented(t, "security.md", "the post-quantum key exchange %v", manager.ConnectionState().CurveID)
}
