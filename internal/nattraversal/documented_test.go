package nattraversal

import (
	"net/netip"
	"testing"
	"time"

	"github.com/ovnd/ovnd/internal/testutil/claimtest"
)

func TestLimitsAreDocumented(t *testing.T) {
	claimtest.Documented(t, "path-searches", meetInterval)
}

// The message with a peer's public addresses may be forged.
func TestSitesCauseFewSearches(t *testing.T) {
	sites := []netip.Addr{netip.MustParseAddr("192.0.2.1")}
	traversal, p, began := &Traversal{sites: sites}, new(peer), time.Now()
	searches := 0
	for d := time.Duration(0); d < 3*meetInterval; d += time.Second {
		p.awake = false
		if traversal.handleSite(p, sites, began.Add(d)); p.awake {
			searches++
		}
	}
	if searches != 3 {
		t.Errorf("%d searches in %v", searches, 3*meetInterval)
	}
}
