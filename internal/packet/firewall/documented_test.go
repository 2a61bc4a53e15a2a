package firewall

import (
	"testing"

	"github.com/ovnd/ovnd/internal/util/claimtest"
)

func TestLimitsAreDocumented(t *testing.T) {
	claimtest.Documented(t, "access-reference.md", "| flows of one task on one network | %d", New(nil).table.limit)
}
