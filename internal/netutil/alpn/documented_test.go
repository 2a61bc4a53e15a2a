package alpn

import (
	"testing"

	"github.com/ovnd/ovnd/internal/util/claimtest"
)

func TestLimitsAreDocumented(t *testing.T) {
	claimtest.Documented(t, "security.md", "sent no ClientHello | 1024, and 256 from one address, for %v s each", helloTimeout.Seconds())
}
