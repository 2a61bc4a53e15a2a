package keylife

import (
	"testing"

	"github.com/ovnd/ovnd/internal/testutil/claimtest"
)

func TestLimitsAreDocumented(t *testing.T) {
	claimtest.Documented(t, "session-key-age", RejectAfter)
	claimtest.Documented(t, "guest-rekey", RekeyAfter)
	claimtest.Documented(t, "clock-jump", maxJump)
}
