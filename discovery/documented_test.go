package discovery

import (
	"testing"

	"github.com/ovnd/ovnd/internal/testutil/claimtest"
)

func TestLimitsAreDocumented(t *testing.T) {
	claimtest.Documented(t, "gossip-strangers", maxStrangerStreams, maxAddrStreams, claimtest.Bytes(maxStrangerBytes))
}
