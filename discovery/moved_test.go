package discovery

import (
	"testing"

	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// A machine loses its address, and gets another one after the other nodes have declared
// its node dead. The next run announces the same endpoints from there.
func TestMovedAfterFailure(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	_, worker, c := threeNodes(t)
	c.kill()
	worker.waitGone(0, c.Host)
	c.Addr = freshAddr()
	c.start(t, nil)
	eventually.True(t, "the endpoint at its new address", func() bool {
		ep := worker.find(0, c.Host)
		return ep != nil && ep.VTEP == c.Addr
	})
}
