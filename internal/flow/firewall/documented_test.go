package firewall

import (
	"testing"

	"github.com/ovnd/ovnd/internal/testutil/claimtest"
)

func TestLimitsAreDocumented(t *testing.T) {
	claimtest.Documented(t, "flows-of-task", New(nil).table.limit)
}
