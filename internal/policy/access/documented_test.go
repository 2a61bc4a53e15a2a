package access

import (
	"testing"

	"github.com/ovnd/ovnd/crypto/swarmtest"
	"github.com/ovnd/ovnd/internal/testutil/claimtest"
)

func TestLimitsAreDocumented(t *testing.T) {
	claimtest.Documented(t, "feed-handshakes", maxHandshakes, maxHandshakesOfAddr, messageTimeout)
}

func TestIdleHandshakesAreEvicted(t *testing.T) {
	ca, err := swarmtest.New("cluster")
	if err != nil {
		t.Fatal(err)
	}
	claimtest.Evicts(t, serve(t, feedOf(t, ca.Manager, store{}), stateWith(nil)), nil, maxHandshakesOfAddr, messageTimeout)
}
