package channel

import (
	"strings"
	"testing"

	"github.com/ovnd/ovnd/internal/util/claimtest"
)

func TestLimitsAreDocumented(t *testing.T) {
	claimtest.Documented(t, "security.md", "| channel | connections of managers | %d |", maxConnections)
	claimtest.Documented(t, "security.md", "| channel | handshakes | %d, and %d from one address, for %v s each", maxHandshakes, maxHandshakesOfAddr, handshakeTimeout.Seconds())
	claimtest.Documented(t, "security.md", "checks that list again at intervals of %v s", recheckInterval.Seconds())
	claimtest.Documented(t, "security.md", "logs the first %d refusals", loggedRefusals)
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
