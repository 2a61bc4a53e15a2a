package access

import (
	"testing"

	"github.com/ovnd/ovnd/crypto/swarmtest"
	"github.com/ovnd/ovnd/internal/util/claimtest"
)

func TestLimitsAreDocumented(t *testing.T) {
	claimtest.Documented(t, "security.md", "the feed of rules | %d, and %d from one address, for %v s each", maxHandshakes, maxHandshakesOfAddr, silenceLimit.Seconds())
}

func TestIdleHandshakesAreEvicted(t *testing.T) {
	ca, err := swarmtest.New("cluster")
	if err != nil {
		t.Fatal(err)
	}
	claimtest.Evicts(t, serve(t, feedOf(t, ca.Manager, store{}), stateWith(nil)), nil, maxHandshakesOfAddr, silenceLimit)
}
