package directory

import (
	"testing"

	"github.com/ovnd/ovnd/internal/util/claimtest"
)

func TestLimitsAreDocumented(t *testing.T) {
	claimtest.Documented(t, "security.md", "cut to %d printable bytes", MaxHostname)
}
