package netdb

import (
	"testing"

	"github.com/ovnd/ovnd/internal/testutil/claimtest"
)

func TestLimitsAreDocumented(t *testing.T) {
	claimtest.Documented(t, "repair-syncs", repairInterval, repairBurst)
}
