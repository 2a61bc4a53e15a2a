package channel

import (
	"strings"
	"testing"

	"github.com/ovnd/ovnd/internal/testutil/claimtest"
)

func TestLimitsAreDocumented(t *testing.T) {
	claimtest.Documented(t, "channel-connections", maxConnections)
	claimtest.Documented(t, "channel-handshakes", maxHandshakes, maxHandshakesOfAddr, handshakeTimeout)
	claimtest.Documented(t, "manager-list", recheckInterval)
	claimtest.Documented(t, "logged-refusals", loggedRefusals)
}

func TestIdleHandshakesAreEvicted(t *testing.T) {
	claimtest.Evicts(t, startNode(t, nil).addr, nil, maxHandshakesOfAddr, handshakeTimeout)
}

func TestFullListenerRefuses(t *testing.T) {
	n := startNode(t, nil)
	for range maxConnections - 1 {
		n.slots <- struct{}{}
	}
	n.connect()
	if _, err := n.open(must(n.ca.Manager("m")), "w"); err == nil || !strings.Contains(err.Error(), errFull.Error()) {
		t.Errorf("one connection too many: %v", err)
	}
}
