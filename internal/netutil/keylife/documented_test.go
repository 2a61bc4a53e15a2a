package keylife

import (
	"testing"

	"github.com/ovnd/ovnd/internal/util/claimtest"
)

func TestLimitsAreDocumented(t *testing.T) {
	claimtest.Documented(t, "security.md", "No session key is used for more than %v minutes", RejectAfter.Minutes())
	claimtest.Documented(t, "security.md", "every %v minutes, with forward secrecy", RekeyAfter.Minutes())
	claimtest.Documented(t, "security.md", "jumps ahead by more than %v s", maxJump.Seconds())
}
