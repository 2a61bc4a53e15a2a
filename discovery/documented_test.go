package discovery

import (
	"testing"

	"github.com/ovnd/ovnd/internal/util/claimtest"
)

func TestLimitsAreDocumented(t *testing.T) {
	claimtest.Documented(t, "security.md", "connections of strangers | %d, and %d from one address, with %d MiB in all", maxStrangerStreams, maxAddrStreams, maxStrangerBytes>>20)
}
