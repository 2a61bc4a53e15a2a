package wire

import (
	"testing"

	"github.com/ovnd/ovnd/internal/testutil/claimtest"
)

func TestTLSIsPostQuantum(t *testing.T) {
	_, manager, _, err := handshake(t, 0x20)
	if err != nil {
		t.Fatal(err)
	}
	claimtest.Documented(t, "key-exchange", manager.ConnectionState().CurveID.String())
}
