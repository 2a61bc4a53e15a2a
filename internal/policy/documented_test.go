package policy

import (
	"fmt"
	"testing"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/label"
	"github.com/ovnd/ovnd/internal/testutil/claimtest"
)

func TestLimitsAreDocumented(t *testing.T) {
	claimtest.Documented(t, "rules-of-service", maxRules)
	claimtest.Documented(t, "sources-of-rule", maxSources)
}

func TestTooManyRules(t *testing.T) {
	labels := make(map[string]string)
	for port := 1; port <= maxRules+1; port++ {
		labels[fmt.Sprint(label.Allow.Key, port)] = "any"
		if port < maxRules {
			continue
		}
		if _, err := ParseRules(labels); (err != nil) != (port > maxRules) {
			t.Errorf("%d rules: %v", port, err)
		}
	}
}

func TestOwnTasksPassTheRules(t *testing.T) {
	s := newSwarm(map[string]string{"ovnd.allow.80": ""})
	s.add("replica", Owner{Kind: KindTask, ServiceID: "shop_db", Machine: "n4"})
	if got := s.allowed(encap.ProtocolTCP, 81); got != "replica" {
		t.Errorf("%q are allowed, want the service's other task", got)
	}
}

func TestOnlyAValidAuditLiftsTheRules(t *testing.T) {
	for audit, want := range map[string]int{"true": 0, "false": 1, "maybe": 1} {
		if got := Enforced(map[string]string{"ovnd.allow.80": "api", label.Audit.Key: audit}); len(got) != want {
			t.Errorf("with %s=%s the rules are %v", label.Audit, audit, got)
		}
	}
}
