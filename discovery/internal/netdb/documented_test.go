package netdb

import (
	"testing"

	"github.com/ovnd/ovnd/internal/util/claimtest"
)

func TestLimitsAreDocumented(t *testing.T) {
	claimtest.Documented(t, "security.md", "one sync in %v s, after a burst of %d", repairInterval.Seconds(), repairBurst)
}
